"""Under gevent and eventlet a process uses a node that another one hosts, and says so where there is none."""

from __future__ import annotations

import _thread
import select
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.process import ProcessNode
from tests.support.nodes import cluster, read, write


def patch(monkeypatch: pytest.MonkeyPatch, library: str) -> None:
    """What of its monkey-patching a node has to do with."""

    def start_new_thread(*_arguments: Any) -> None:
        raise AssertionError("threading has its own name for it")

    start_new_thread.__module__ = f"{library}.thread"
    monkeypatch.setattr(_thread, "start_new_thread", start_new_thread)
    if library == "eventlet":
        monkeypatch.delattr(select, "poll")


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_greenlets_never_host_a_node_but_use_that_of_another_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, library: str
) -> None:
    with cluster(tmp_path, 1) as nodes:
        write(nodes.nodes[0], "CREATE TABLE t(x)")
        patch(monkeypatch, library)
        with closing(ProcessNode(replace(nodes.configs[0], timeout=1.0))) as guest:
            write(guest, "INSERT INTO t VALUES (1)")
            assert read(guest, "SELECT x FROM t") == [(1,)]
            nodes.close()
            with pytest.raises(OperationalError, match=f"{library} has replaced .* Start `manage.py raft node`"):
                write(guest, "INSERT INTO t VALUES (2)")

"""A node obeys a failure as soon as its status shows it, although its loop handles the failure a moment later."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from tests.support.nodes import cluster, eventually, read, write

INSERT = "INSERT INTO t VALUES (2)"


@pytest.fixture
def leader(tmp_path):
    with cluster(tmp_path, 2) as pair:
        node = pair.nodes[pair.leader()]
        write(node, "CREATE TABLE t AS SELECT 1 AS n")
        pair.quiet()
        yield node


def withhold_views(host, monkeypatch):
    monkeypatch.setattr(host._driver, "_announce", lambda: None)


def test_a_node_that_has_just_been_removed_neither_sends_a_write_nor_serves_a_read(leader, monkeypatch):
    host = leader.backend()
    withhold_views(host, monkeypatch)
    host._driver.call(host._driver._handle, lambda replica: replica.admission.leave("it has yielded"))
    eventually(lambda: leader.status()["removed"], "the status shows it")
    with pytest.raises(Unavailable, match="it has yielded"):
        read(leader, "SELECT n FROM t")
    with pytest.raises(Unavailable, match="it has yielded"):
        write(leader, INSERT, timeout=0.2)


def test_no_write_is_sent_once_the_log_has_failed(leader, monkeypatch):
    host = leader.backend()
    withhold_views(host, monkeypatch)
    host._driver.call(host._driver.fail, "the log is damaged")
    assert leader.status()["role"] == "failed"
    with pytest.raises(Unavailable, match="the log is damaged"):
        write(leader, INSERT, timeout=0.2)


def test_no_write_is_sent_once_another_thread_has_stopped_the_node(leader, monkeypatch):
    host = leader.backend()
    monkeypatch.setattr(host._health, "fail", lambda _: None)
    monkeypatch.setattr(host._driver, "fail", lambda _: None)
    host.fail("the file is damaged")
    assert leader.status()["role"] == "failed"
    with pytest.raises(Unavailable, match="the file is damaged"):
        write(leader, INSERT, timeout=0.2)


def test_no_write_is_sent_once_the_file_is_suspect(leader, monkeypatch):
    host = leader.backend()
    monkeypatch.setattr(host, "on_suspect", lambda _: None)
    host.distrust("the file differs")
    assert leader.status()["suspect"]
    with pytest.raises(Unavailable, match="the file differs"):
        write(leader, INSERT, timeout=0.2)

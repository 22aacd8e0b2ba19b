"""The backup commands and the archive on the members of a real cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest
from django.core.management.base import CommandError

from django_raftsqlite.node.registry import close_node
from tests.support.nodes import group, read, write
from tests.support.ports import free_ports

from .test_backups import command


@pytest.mark.parametrize("verb", ["restore", "load"])
def test_a_machine_that_has_just_joined_asks_before_it_replaces_the_cluster(tmp_path, verb):
    with group(tmp_path, 1, durable=False) as live:
        write(live.nodes[0], "CREATE TABLE t AS SELECT 'old' AS x")
        command(live.configs[0], "backup", str(tmp_path / "old"))
        close_node(live.configs[0].name)
        write(live.nodes[0], "UPDATE t SET x = 'live'")
        address = f"127.0.0.1:{free_ports(1)[0]}"
        new = replace(
            live.configs[0], name=tmp_path / "new", address=address, peers=(), join=live.peers, learner=True
        )
        try:
            with pytest.raises(CommandError, match="add --yes"):
                command(new, verb, str(tmp_path / "old"))
        finally:
            close_node(new.name)
        assert read(live.nodes[0], "SELECT x FROM t") == [("live",)]

"""One process hosts a machine's nodes: a follower's failure stays its own."""

from __future__ import annotations

from unittest.mock import Mock

import apsw
import pytest
from django.core.management import CommandError
from django.db import connections

from django_raftsqlite.core.raft.storage.log import RaftLog
from django_raftsqlite.management.serve import hosting


@pytest.fixture
def opened(monkeypatch, tmp_path):
    """The nodes that were opened, in order."""
    nodes = []

    def open_node(config):
        nodes.append(Mock(config=config, closed=False, **{"status.return_value": {"role": "follower"}}))
        return nodes[-1]

    engine = {"ENGINE": "django_raftsqlite"}
    monkeypatch.setitem(connections.settings, "site", {**engine, "NAME": tmp_path / "db", "OPTIONS": {"host": False}})
    monkeypatch.setitem(connections.settings, "cache", {**engine, "OPTIONS": {"follows": "site"}})
    monkeypatch.setattr(hosting, "open_node", open_node)
    return nodes


def test_a_failed_follower_is_reopened_alone_and_after_a_pause(opened):
    with hosting.Hosting(["site", "cache"], lambda _line: None) as machine:
        machine.check()
        site, cache = opened
        cache.status.return_value = {"role": "failed", "reason": "the disk is full"}
        machine.check()
        assert "reopened in 1 s: the disk is full" in machine.summary
        assert (site.close.called, cache.close.called) == (False, True)
        assert (opened[2].config, opened[2].status.called) == (cache.config, False)
        assert cache.config.host
    assert site.close.called
    assert opened[2].close.called


def test_a_node_whose_log_only_lacks_room_is_left_to_reopen_itself(opened, tmp_path):
    log = RaftLog(tmp_path / "log")
    reason = str(log._unwritable(apsw.FullError("database or disk is full")))
    log.close()
    with hosting.Hosting(["site", "cache"], lambda _line: None) as machine:
        for node in opened:
            node.status.return_value = {"role": "failed", "reason": reason, "log_full": True}
        machine.check()
        assert machine.summary.count("is waiting for disk space") == 2
        assert not any(node.close.called for node in opened)


def test_a_failed_first_group_ends_the_hosting(opened):
    with hosting.Hosting(["site", "cache"], lambda _line: None) as machine:
        opened[0].status.return_value = {"role": "failed", "reason": "the disk is full"}
        with pytest.raises(CommandError, match="the disk is full"):
            machine.check()

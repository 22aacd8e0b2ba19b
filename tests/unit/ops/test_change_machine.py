"""A change of a machine in several groups, while one of them elects a leader."""

from contextlib import nullcontext

import pytest

from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.ops import machines


class Electing:
    """A node that knows no leader the first ``looks`` times that it is asked."""

    def __init__(self, looks):
        self.looks, self.changes = looks, []

    def status(self):
        self.looks -= 1
        return {"leader": None if self.looks >= 0 else "a:1", "commit_index": 5, "members": []}

    def change_members(self, verb, address, **_options):
        self.changes.append((verb, address))
        return "done"


@pytest.fixture(autouse=True)
def _offset(monkeypatch):
    monkeypatch.setattr(machines, "port_offset", lambda _alias: 10)


@pytest.mark.parametrize("electing", ["default", "cache"])
def test_a_change_waits_for_an_election(electing):
    nodes = {"default": Electing(0), "cache": Electing(0), electing: Electing(2)}
    list(machines.change_machine(nodes, "add", "d:1", learner=False, timeout=30))
    assert [node.changes for node in nodes.values()] == [[("add", "d:1")], [("add", "d:11")]]


def test_nothing_is_changed_if_a_group_has_no_leader_in_time():
    nodes = {"default": Electing(0), "cache": Electing(float("inf"))}
    with pytest.raises(OperationalError, match="nothing was changed, because cache has no reachable leader"):
        list(machines.change_machine(nodes, "add", "d:1", learner=False, timeout=0.1))
    assert not nodes["default"].changes


@pytest.mark.parametrize("is_up", [True, False])
def test_only_a_machine_that_is_down_is_removed_before_a_follower_has_started_here(is_up):
    members = [{"address": each, "role": "voter", "reachable": is_up or each == "b:1"} for each in ("a:1", "b:1")]
    nodes = {"default": Electing(0), "files": Electing(0)}
    nodes["default"].status = lambda: {"node": "b:1", "leader": "b:1", "commit_index": 5, "members": members}
    nodes["files"].status = lambda: {"leader": None, "commit_index": 0, "members": []}
    with pytest.raises(OperationalError, match="only a:1 may have its data") if is_up else nullcontext():
        list(machines.change_machine(nodes, "remove", "a:1", learner=False, timeout=1))
    assert nodes["default"].changes == ([] if is_up else [("remove", "a:1")])

"""A change of a machine in several groups, while one of them elects a leader."""

import pytest

from django_raftsqlite import machines
from django_raftsqlite.exceptions import OperationalError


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

"""Orders of requests that the simulation's clients do not reach."""

from django_raftsqlite.node.messages.locks import Access, Action, Ids, LockCall, Owner
from django_raftsqlite.node.rows.lock_manager import LockManager


def test_a_commit_enters_the_log_although_it_ends_the_wait_of_its_owners_abandoned_list():
    manager = LockManager(1, 0, 0)
    manager.set_lease(None, is_open=True)
    manager.request("node", LockCall(Owner("other"), Action.WAIT, ids=[Ids("item", 1, 1)], number=1))
    manager.request("node", LockCall(Owner("other"), Action.RELEASE, number=2, term=1))
    manager.set_lease(b"lease", is_open=False)
    manager.request("node", LockCall(Owner("job"), Action.LIST, number=1, lease=b"lease"))
    commit = Access(owner="job", number=2)
    assert manager.admits(commit)
    assert manager.take_counters(commit.locks) == {"item": 1}
    manager.enter(commit)
    assert len(manager) == 0

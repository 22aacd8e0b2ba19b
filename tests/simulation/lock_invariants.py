"""What must be true of a lock manager between any two of its calls."""

from collections import defaultdict
from itertools import combinations

from django_raftsqlite.core.node.rows.lock_table import LONG_AGO, HolderState, LockTable
from django_raftsqlite.core.sqlite.lock_modes import KEY, LOCKED, SHARED, WHOLE

from .world import Violation

_BLOCKERS = LockTable.blockers


def check_locks(manager):
    """Raise Violation if an invariant is broken, unless the test has switched all locks off."""
    if LockTable.blockers is _BLOCKERS:
        for faults in (_states, _index, _exclusion, _queues):
            for fault in faults(manager):
                raise Violation(f"the lock manager of term {manager.term} is wrong: {fault}")


def _states(manager):
    """Each holder is where its state says, so that something will end its locks."""
    places = [
        (manager._holders.values(), {HolderState.ACTIVE, HolderState.REPORTING}),
        (manager.recovery.hinted.values(), {HolderState.HINTED}),
        (manager.revoked, {HolderState.REVOKED}),
    ]
    known = {holder: states for holders, states in places for holder in holders}
    for holder, states in known.items():
        if holder.state not in states or (holder.call and holder.state is not HolderState.ACTIVE):
            yield f"{holder.id} cannot be {holder.state.name}"
    if set(manager.table.holders) != {holder for holder in known if holder.held}:
        yield "some locks belong to nobody, or are not in the table"
    if not manager._ended.keys().isdisjoint(manager._holders):
        yield "a transaction goes on after its end"


def _index(manager):
    """A table's index finds each held lock, and no other."""
    for holder in manager.table.holders:
        for name, keys in holder.held.items():
            table = manager.table._tables[name]
            for key, mode in keys.items():
                is_found = holder in table.unindexed or holder in table.index.get(key, ())
                if not is_found or mode & ~table.modes.get(holder, 0):
                    yield f"the index of {name} lacks key {key} of {holder.id}"
    for name, table in manager.table._tables.items():
        stale = [holder for holder in (*table.modes, *table.unindexed) if name not in holder.held]
        stale += [
            each for key, holders in table.index.items() for each in holders if key not in each.held.get(name, ())
        ]
        if stale:
            yield f"the index of {name} keeps a lock that {stale[0].id} has given up"


def _exclusion(manager):
    """No two holders have conflicting locks. Only a report may overlap a hint, or a rival that it has revoked."""
    for pair in combinations(manager.table.holders, 2):
        live = [each for each in pair if each.state in {HolderState.ACTIVE, HolderState.REPORTING}]
        may_overlap = len(live) < 2 and all(
            each.state is HolderState.REPORTING or each.began == LONG_AGO for each in live
        )
        if not may_overlap and (row := _conflict(*pair) or _conflict(*reversed(pair))):
            yield f"{pair[0].id} and {pair[1].id} both have {row}"


def _conflict(one, other):
    if "" in one.held:
        return "all tables"
    for name in one.held.keys() & other.held.keys():
        for key, mode in one.held[name].items():
            theirs = other.held[name].get(key, 0) | other.held[name].get(WHOLE, 0)
            if mode & theirs & LOCKED or (mode & KEY and theirs & SHARED) or (mode & SHARED and theirs & KEY):
                return f"key {key} of {name}"
    return None


def _queues(manager):
    """Each unanswered request is in one queue, and has something to wait for."""
    queues, found = manager.queues, defaultdict(list)
    for name, queue in (*queues.rows.items(), ("tables", queues.tables), ("deferred", queues.deferred)):
        if not queue and name in queues.rows:
            yield f"the queue for {name} is empty"
        for holder in queue:
            found[holder].append(name)
    if found.keys() != {each for each in manager._holders.values() if each.call}:
        yield "the queues do not have exactly the unanswered requests"
    if not queues.table_waits.keys() <= queues.tables.keys():
        yield "a wait for a table has outlived its request"
    for holder, names in found.items():
        wanted = holder.wanted
        if names not in ([["deferred"]] if wanted is None else [["tables"], [wanted[:2]]]):
            yield f"{holder.id} wants {wanted}, and is in the queues {names}"
        elif wanted is not None and not queues.blockers(holder):
            yield f"{holder.id} waits for {wanted}, which is free"

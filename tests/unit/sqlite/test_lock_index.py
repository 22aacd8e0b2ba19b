"""The indexes of locks give the answers of a plain search through all records."""

from math import inf
from random import Random

import apsw
import pytest

from django_raftsqlite.node.rows.deadlocks import WaitGraph
from django_raftsqlite.sqlite.entry import RowLock
from django_raftsqlite.sqlite.replay import locks, row_locks
from django_raftsqlite.sqlite.replay.locks import INTERNAL, LockAction, LockRequest, Locks, load_known, read_claims
from django_raftsqlite.sqlite.replay.row_locks import (
    ADMISSION,
    CHANGED,
    EVERYTHING,
    KEY,
    LOCKED,
    UNQUEUED,
    WHOLE,
    Holder,
    Holders,
    Segment,
)

pytestmark = pytest.mark.slow

NAMES = "abcdefg"
REQUESTS = [
    EVERYTHING,
    *(RowLock(table, WHOLE, mode) for table in "st" for mode in (LOCKED, ADMISSION, UNQUEUED, KEY)),
    *(RowLock(table, key, mode) for table in "st" for key in (1, 2) for mode in (LOCKED, LOCKED, KEY, CHANGED)),
]


def database():
    connection = apsw.Connection("")
    connection.execute("CREATE TABLE _raftsqlite_meta (key TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID")
    return connection


def publish(connection, random, name, since, requests=REQUESTS):
    def keys(chance):
        modes = (LOCKED, LOCKED | CHANGED, LOCKED | KEY)
        return {key: random.choice(modes) for key in (WHOLE, 1, 1, 2, 2) if random.random() < chance}

    held = {table: found for table in "st" if (found := keys(0.05))}
    segments = {table: [Segment.of(found)] for table in "st" if (found := keys(0.02))}
    wanted = random.choice(requests) if random.random() < 0.8 else None
    thread = name if random.random() < 0.8 else "shared"
    holder = Holder(held, wanted, since, "node", 1, "", thread, 0.0, "", random.randrange(2), segments)
    for write in row_locks.publication(name, holder, None):
        connection.execute(*write)
    return holder


def plain_blockers(records, transaction, lock):
    mine, place = records.get(transaction), inf
    if lock is None or (mine and lock.key != WHOLE and mine.mode_of(lock.table, lock.key)):
        return set()
    if mine:
        place = -inf if mine.mode_of(lock.table, WHOLE) else mine.since if mine.wanted == lock else inf
    ahead = {name for name, other in records.items() if other.since < place}
    queued = {name for name in ahead if records[name].queues_for(lock, has_waited=place < inf)}
    return (queued | {name for name, other in records.items() if other.holds(lock)}) - {transaction}


def plain_victims(records):
    waits = {name: plain_blockers(records, name, each.wanted) for name, each in records.items()}

    def obstacles(name):
        holding = {other for other in waits[name] if records[other].holds(records[name].wanted)}
        siblings = {
            other for other in records if waits[other] and records[other].thread_id == records[name].thread_id
        }
        return holding or waits[name] or siblings

    def is_victim(name):
        rank = {other: (each.work, -each.since) for other, each in records.items()}
        allowed, reached = {other for other in records if not waits[other] or rank[other] >= rank[name]}, set()
        for _ in records:
            reached = allowed & obstacles(name).union(*map(obstacles, reached))
        return name in reached

    return {name for name in records if waits[name] and is_victim(name)}


@pytest.mark.parametrize("seed", range(4))
def test_the_index_finds_the_same_blockers_and_victims_as_a_comparison_of_all_pairs(seed):
    random, connection, holders, records, deadlocks = Random(seed), database(), Holders(), {}, 0
    for since in range(300):
        name, before = random.choice(NAMES), holders
        if name in records and random.random() < 0.2:
            del records[name]
            connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'rows ' || ?", (name,))
        else:
            records[name] = publish(connection, random, name, since, REQUESTS[-6:] if seed % 2 else REQUESTS)
        holders = holders.reread(connection, random.choice([name, None]))
        assert holders == records and holders.changes_since(before) == {name}
        assert holders.tables(without=name) == {t for other in records.keys() - {name} for t in records[other].tables}
        for lock in REQUESTS:
            assert set(holders.blockers(name, lock)) == plain_blockers(records, name, lock)
        for other, record in records.items():
            assert holders.last_awaited_by(other) in (plain_blockers(records, other, record.wanted) or {None})
        graph = WaitGraph(holders)
        victims = {each for each in graph.suspects() if any(holders.awaited_by(each)) and graph.circle_of(each)}
        assert victims == plain_victims(records)
        deadlocks += bool(victims)
    assert deadlocks


class PlainLocks(Locks):
    """Locks that never rely on their count or their earliest expiry."""

    _earliest = property(lambda _: -inf, lambda *_: None)

    def take_possibly_ended(self):
        return None


@pytest.mark.parametrize("seed", range(3))
def test_apply_stores_the_same_claims_and_records_as_if_it_looked_at_all_for_each_request(seed, monkeypatch):
    monkeypatch.setattr(locks, "MAX_CLAIMS", 6)

    def replay(kind):
        random, connection, holders, time = Random(seed), database(), Holders(), 0
        state = load_known(connection)
        for _ in range(400):
            entry = kind(state, time, time := time + random.choice([0, 10, 300, 5000]))
            for _ in range(random.randrange(4)):
                holders = row_locks.drop_unclaimed(connection, holders, entry)
                action, name = random.choice(list(LockAction)), random.choice(NAMES)
                if action is LockAction.TAKE:
                    publish(connection, random, name, time)
                    holders = holders.reread(connection, name)
                owner, lease = bytes([random.randrange(2)]), random.choice([0, 500, 3750, 3750, 9000])
                yield entry.decide(LockRequest(action, INTERNAL + name, owner, lease))
                if random.random() < 0.01:
                    entry.begin_lineage()
            holders = row_locks.drop_unclaimed(connection, holders, entry)
            state = entry.save(connection)
            assert load_known(connection).lines == state.lines
            yield read_claims(connection), connection.execute("SELECT * FROM _raftsqlite_meta").fetchall()

    assert list(replay(Locks)) == list(replay(PlainLocks))

"""The indexes of locks give the answers of a plain search through all records."""

from math import inf
from random import Random

import apsw
import pytest

from django_raftsqlite.core.sqlite.entry import pack
from django_raftsqlite.core.sqlite.replay import locks, row_locks
from django_raftsqlite.core.sqlite.replay.locks import (
    INTERNAL,
    LockAction,
    LockRequest,
    Locks,
    load_known,
    read_claims,
)

pytestmark = pytest.mark.slow

NAMES = "abcdefg"


def database():
    connection = apsw.Connection("")
    connection.execute("CREATE TABLE _raftsqlite_meta (key TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID")
    return connection


class PlainLocks(Locks):
    """Locks that never rely on their count or their earliest expiry."""

    _earliest = property(lambda _: -inf, lambda *_: None)

    def take_possibly_ended(self):
        return None


@pytest.mark.parametrize("seed", range(3))
def test_apply_stores_the_same_claims_and_records_as_if_it_looked_at_all_for_each_request(seed, monkeypatch):
    monkeypatch.setattr(locks, "MAX_CLAIMS", 6)

    def replay(kind):
        random, connection, holders, time = Random(seed), database(), {}, 0
        state = load_known(connection)
        for _ in range(400):
            entry = kind(state, time, time := time + random.choice([0, 10, 300, 5000]))
            for _ in range(random.randrange(4)):
                holders = row_locks.drop_unclaimed(connection, holders, entry)
                action, name = random.choice(list(LockAction)), random.choice(NAMES)
                if action is LockAction.TAKE:
                    connection.execute(
                        "INSERT OR REPLACE INTO _raftsqlite_meta VALUES ('rows ' || ?, ?)",
                        (name, pack(({"t": {1: 1}}, None, time))),
                    )
                    holders = row_locks.read_holders(connection)
                owner, lease = bytes([random.randrange(2)]), random.choice([0, 500, 3750, 3750, 9000])
                yield entry.decide(LockRequest(action, INTERNAL + name, owner, lease))
                if random.random() < 0.01:
                    entry.begin_lineage()
            holders = row_locks.drop_unclaimed(connection, holders, entry)
            state = entry.save(connection)
            assert load_known(connection).lines == state.lines
            yield read_claims(connection), connection.execute("SELECT * FROM _raftsqlite_meta").fetchall()

    assert list(replay(Locks)) == list(replay(PlainLocks))

"""What a transaction saw on the speculative connection is what is committed, or nothing is.

Answers alone do not tell: another row may change, with the same number of rows.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator

import pytest

from django_raftsqlite.core.common.protocols import NEWEST
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.core.sqlite.entry import (
    SEEN_BYTES,
    ChangeFormat,
    Item,
    Outcome,
    SeenChanges,
    Status,
    result_digest,
    with_seen,
)
from django_raftsqlite.core.sqlite.errors import StatementError
from django_raftsqlite.core.sqlite.replay.digest import Recorder
from django_raftsqlite.core.sqlite.replay.transactions import MAX_ROWS

from .replay import REGISTRARS, Replica, statement, use_protocol

FILL = "INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {}) SELECT i, 0, {} FROM n"


@pytest.fixture
def replica(make_replica: Callable[..., Replica]) -> Replica:
    replica = make_replica("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b)", "CREATE VIRTUAL TABLE ft USING fts5(x)")
    replica.done(FILL.format(20, "'old'"))
    replica.apply(use_protocol(NEWEST))
    return replica


class Author:
    """Does dry runs; ``sent`` is what was committed, ``seen`` what was told of it."""

    def __init__(self, replica: Replica) -> None:
        self.replica = replica
        self.speculative = SpeculativeConnection(replica.path, REGISTRARS, durable=False)
        self.seen: SeenChanges | None = None

    def run(self, *program: str, sent: tuple[str, ...] | None = None) -> Outcome:
        """Run a program, and replicate it; ``sent`` are the statements that are sent in place of all."""
        base = self.speculative.begin({})
        self.speculative.record()
        digests = {}
        for sql in program:
            try:
                digests[sql] = result_digest(0, self.speculative.execute(statement(sql)))
            except StatementError as error:
                digests[sql] = result_digest(error.code, None)
        self.seen = self.speculative.seen()
        self.speculative.rollback()
        writes = [statement(sql)._replace(expect=digests.get(sql)) for sql in sent or program]
        (outcome,) = self.replica.apply(self.item(self.replica.next(*writes, base=base)))
        return outcome

    def item(self, item: Item) -> Item:
        return item if self.seen is None else with_seen(item, self.seen)

    @property
    def way(self) -> ChangeFormat | None:
        return None if self.seen is None else self.seen.way


@pytest.fixture
def author(replica: Replica) -> Iterator[Author]:
    author = Author(replica)
    yield author
    author.speculative.close()


PROGRAMS = [
    ("UPDATE t SET a = 1 WHERE id = 3",),
    ("UPDATE t SET id = id + 100", "DELETE FROM t WHERE id = 103", "INSERT INTO t VALUES (3, 1, 1)"),
    ("INSERT INTO ft VALUES ('one'), ('two')", "UPDATE t SET b = (SELECT count(*) FROM ft)"),
    ("UPDATE t SET a = 1 WHERE 0",),
    ("INSERT INTO t VALUES (1, 1, 1)", "INSERT INTO t VALUES (30, x'80', CAST(x'80' AS TEXT))"),
]


@pytest.mark.parametrize("program", PROGRAMS)
def test_the_same_changes_are_committed(author: Author, program: tuple[str, ...]) -> None:
    assert author.run(*program).status is Status.DONE
    assert author.way is ChangeFormat.BY_KEY


@pytest.mark.parametrize(
    "undone", ["DELETE FROM t", "UPDATE t SET a = 5", FILL.format(900, "NULL").replace("t W", "ft(x) W")]
)
@pytest.mark.parametrize("program", PROGRAMS[:4])
def test_what_was_undone_makes_no_difference(author: Author, program: tuple[str, ...], undone: str) -> None:
    whole = ("SAVEPOINT s", undone, "ROLLBACK TO s", "RELEASE s", *program)
    assert author.run(*whole, sent=program).status is Status.DONE
    assert author.way is ChangeFormat.BY_KEY


@pytest.mark.parametrize("switches", [False, True])
@pytest.mark.parametrize("way", [ChangeFormat.RECORDED, ChangeFormat.BY_ROW])
@pytest.mark.parametrize(("row", "status"), [(3, Status.DONE), (4, Status.REPLAY_DIFFERS)])
def test_a_dry_run_under_protocol_9_is_compared_by_its_own_rule(make_replica, switches, way, row, status) -> None:
    replica = make_replica("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b)", FILL.format(20, "'old'"))
    replica.apply(use_protocol(9))
    author = Author(replica)
    item, recorder = author.item, author.speculative._recorder

    def seen_by_0_9_0() -> SeenChanges:
        if way is ChangeFormat.BY_ROW:
            return SeenChanges(way, recorder.by_row())
        recorder.feed(digest := hashlib.blake2b(digest_size=32), keyed=False)
        return SeenChanges(way, digest.digest()[:SEEN_BYTES])

    author.speculative.seen = seen_by_0_9_0
    author.item = lambda each: (replica.apply(use_protocol(NEWEST if switches else 9)), item(each))[1]
    undone = ("SAVEPOINT s", "DELETE FROM t", "ROLLBACK TO s") * (way is ChangeFormat.BY_ROW)
    outcome = author.run(*undone, *PROGRAMS[0], sent=(f"UPDATE t SET a = 1 WHERE id = {row}",))
    author.speculative.close()
    assert (author.way, outcome.status) == (way, status)


@pytest.mark.parametrize("kind", ["real", "double precision", "integer", "decimal", "text", "blob"])
def test_an_undone_change_of_a_row_that_is_older_than_a_column_is_harmless(author: Author, kind: str) -> None:
    defaults = ["0", "0.0", "-0.0", "0.5", "1e18", "9007199254740993", "'1'", "''", "x'31'", "TRUE", "NULL"]
    for number, default in enumerate(defaults):
        author.replica.done(f"ALTER TABLE t ADD c{number} {kind} DEFAULT {default}")
        kept = (f"UPDATE t SET a = a WHERE id = {number + 2}", "UPDATE t SET a = a + 1 WHERE id = 1")
        for undone in ("UPDATE t SET a = 5", "DELETE FROM t", "REPLACE INTO t(id) VALUES (20)"):
            assert author.run("SAVEPOINT s", undone, "ROLLBACK TO s", *kept, sent=kept).status is Status.DONE
    assert author.replica.rows("SELECT sum(a) FROM t") == [(3 * len(defaults),)]


def test_real_changes_of_rows_that_are_older_than_a_column_are_still_compared(author: Author) -> None:
    author.replica.done("ALTER TABLE t ADD c real DEFAULT 0.0")
    saw, sent = "UPDATE t SET a = 1 WHERE id = 3", "UPDATE t SET a = 1 WHERE id = 4"
    assert author.run("SAVEPOINT s", saw, "ROLLBACK TO s", saw, sent=(sent,)).status is Status.REPLAY_DIFFERS


def test_an_undone_change_of_the_spelling_of_a_key_is_harmless(author: Author) -> None:
    author.replica.done("CREATE TABLE tag(name text PRIMARY KEY COLLATE NOCASE)")
    author.replica.done("INSERT INTO tag VALUES ('sale')")
    undone = ("SAVEPOINT s", "UPDATE tag SET name = 'Sale'", "ROLLBACK TO s")
    assert author.run(*undone, *PROGRAMS[0], sent=PROGRAMS[0]).status is Status.DONE


@pytest.mark.parametrize("undone", [(), ("SAVEPOINT s", "DELETE FROM t", "ROLLBACK TO s")])
@pytest.mark.parametrize(
    ("saw", "sent"),
    [
        ("UPDATE t SET a = 1 WHERE id = 3", "UPDATE t SET a = 1 WHERE id = 4"),
        ("UPDATE t SET a = 1 WHERE id = 3", "UPDATE t SET a = 2 WHERE id = 3"),
        ("UPDATE t SET a = 1 WHERE id = 3", "UPDATE t SET b = 1 WHERE id = 3"),
        ("DELETE FROM t WHERE id = 3", "DELETE FROM t WHERE id = 4"),
        ("INSERT INTO t VALUES (50, 1, 1)", "INSERT INTO t VALUES (50, 1, 1.0)"),
    ],
)
def test_another_row_or_value_with_the_same_answer_is_not_committed(
    author: Author, saw: str, sent: str, undone: tuple[str, ...]
) -> None:
    before = author.replica.rows("SELECT * FROM t")
    outcome = author.run(*undone, saw, sent=(sent,))
    assert outcome.status is Status.REPLAY_DIFFERS
    assert "rows that its author saw" in outcome.message
    assert author.replica.rows("SELECT * FROM t") == before
    assert author.run(saw).status is Status.DONE


def test_a_table_that_came_later_is_known_on_the_speculative_connection(author: Author) -> None:
    """What a virtual table keeps in tables of its own is not compared."""
    author.run("INSERT INTO ft VALUES ('x')")
    author.replica.done("CREATE VIRTUAL TABLE later USING fts5(x)")
    assert author.run("SAVEPOINT s", "INSERT INTO later VALUES ('y')").status is Status.DONE


class TestMemory:
    """A record of changes has the former content of each row that was changed: it is given up when it grows."""

    def test_a_transaction_that_is_too_large_is_compared_by_its_answers(
        self, author: Author, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("django_raftsqlite.core.sqlite.dry_run.speculative.MAX_MEMORY_BYTES", 1000)
        assert author.run("UPDATE t SET a = a + 1").status is Status.DONE
        assert author.seen == SeenChanges(ChangeFormat.COUNTED, b"")
        assert author.replica.rows("SELECT DISTINCT a FROM t") == [(1,)]

    @pytest.mark.parametrize("rows", [10, MAX_ROWS, MAX_ROWS + 1])
    def test_what_a_node_has_of_it_is_nowhere_in_the_digest(
        self, make_replica: Callable[..., Replica], monkeypatch: pytest.MonkeyPatch, rows: int
    ) -> None:
        digests = set()
        for limit in (0, 1 << 40):
            monkeypatch.setattr("django_raftsqlite.core.sqlite.replay.transactions.MAX_MEMORY_BYTES", limit)
            replica = make_replica("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b)")
            replica.apply(use_protocol(NEWEST))
            replica.done(FILL.format(rows, "zeroblob(100)"))
            for sql in ("UPDATE t SET a = a + 1", "UPDATE t SET a = 7, b = NULL", "DELETE FROM t WHERE id > 3"):
                replica.done(sql)
            assert replica.rows("SELECT count(*), sum(a) FROM t") == [(3, 21)]
            digests.add(replica.machine.digest)
        assert len(digests) == 1

    def test_a_difference_is_in_the_digest_up_to_some_number_of_rows(
        self, make_replica: Callable[..., Replica]
    ) -> None:
        def digest(rows: int, value: int) -> bytes:
            replica = make_replica("CREATE TABLE t(id INTEGER PRIMARY KEY, a, b)")
            replica.apply(use_protocol(NEWEST))
            replica.done(FILL.format(rows, value))
            return replica.machine.digest

        assert digest(MAX_ROWS, 1) != digest(MAX_ROWS, 2)
        assert digest(MAX_ROWS + 1, 1) == digest(MAX_ROWS + 1, 2)

    def test_one_statement_does_not_record_a_whole_table(self, replica: Replica) -> None:
        replica.done("DELETE FROM t")
        replica.done(FILL.format(4000, "zeroblob(5000)"))
        connection = replica.machine._connection
        recorder = Recorder(connection)
        recorder.start(1_000_000)
        connection.execute("UPDATE t SET a = 1")
        assert recorder._session is not None
        used = recorder._session.memory_used
        recorder.stop()
        assert 1_000_000 < used < 5_000_000

    def test_nor_do_many_small_ones(self, replica: Replica) -> None:
        connection = replica.machine._connection
        recorder = Recorder(connection)
        recorder.start(3_000)
        for row in range(200):
            connection.execute(f"UPDATE t SET b = zeroblob(100 + {row}) WHERE id = {row % 20}")
            recorder.check_size()
        assert not recorder.complete
        recorder.stop()


WIDE = ", ".join(f"x{n} DEFAULT 1" for n in range(2000))
KEY = ", ".join(f"x{n}" for n in range(900))


@pytest.mark.parametrize("table", [f"CREATE TABLE w({WIDE})", f"CREATE TABLE w({WIDE}, PRIMARY KEY({KEY}))"])
@pytest.mark.parametrize("protocol", [2, NEWEST])
def test_a_table_whose_changes_sqlite_cannot_tell_is_written_all_the_same(
    make_replica: Callable[..., Replica], table: str, protocol: int
) -> None:
    """It has all the columns that a table may have, or very many in its key. Digests have the number of rows."""
    replica = make_replica(table)
    replica.apply(use_protocol(protocol))
    replica.done("INSERT INTO w(x1) VALUES (0)", "UPDATE w SET x1 = 1")
    replica.apply(use_protocol(NEWEST))
    author = Author(replica)
    assert author.run("UPDATE w SET x1 = 2").status is Status.DONE
    assert author.way is ChangeFormat.COUNTED
    assert (
        author.run("UPDATE w SET x1 = 3", "SELECT 1 FROM nowhere", sent=("UPDATE w SET x1 = 3",)).status
        is Status.DONE
    )
    author.speculative.close()
    assert replica.rows("SELECT x1 FROM w") == [(3,)]


def test_a_delete_of_all_rows_is_recorded_although_it_first_ran_unrecorded(author: Author, replica: Replica) -> None:
    """Otherwise only the nodes that were restarted since would commit it."""
    large = with_seen(
        replica.next("DELETE FROM t", base=replica.machine.base), SeenChanges(ChangeFormat.COUNTED, b"")
    )
    assert replica.apply(large)[0].status is Status.DONE
    replica.done(FILL.format(3, "'new'"))
    assert author.run("DELETE FROM t").status is Status.DONE
    assert replica.rows("SELECT * FROM t") == []


def test_the_speculative_connection_records_a_delete_of_all_rows_that_it_ran_below_another_transaction(
    author: Author,
) -> None:
    author.speculative.begin({})
    author.speculative.execute(statement("DELETE FROM t"))
    author.speculative.rollback()
    assert author.run("DELETE FROM t").status is Status.DONE

"""Rows that SQLite treats specially: orphans, very large ones, and those after the largest rowid."""

from __future__ import annotations

from collections.abc import Callable

import apsw
import pytest

from django_raftsqlite.core.common.protocols import NEWEST
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.core.sqlite.entry import Status
from django_raftsqlite.core.sqlite.replay.digest import MAX_MEMORY_BYTES, Recorder

from .replay import Replica, encoded, statement, use_protocol

Make = Callable[..., Replica]

LARGEST = 2**63 - 1
MEND = ("UPDATE book SET author = 7 WHERE id = 1", "INSERT INTO author VALUES (7)")
"""SQLite's count of open foreign keys goes to 1, and then to -2."""
TWO_ORPHANS = "INSERT INTO book(author) VALUES (98), (99)"


@pytest.fixture
def make(make_replica: Make) -> Make:
    def newest(*schema: str, protocol: int = NEWEST) -> Replica:
        replica = make_replica()
        replica.apply(use_protocol(protocol))
        for sql in schema:
            replica.done(sql)
        return replica

    return newest


@pytest.fixture
def library(make: Make) -> Replica:
    """Three books whose author is gone."""
    replica = make(
        "CREATE TABLE author(id INTEGER PRIMARY KEY)",
        "CREATE TABLE book(id INTEGER PRIMARY KEY, author REFERENCES author DEFERRABLE INITIALLY DEFERRED)",
    )
    replica.done("INSERT INTO book(author) VALUES (7), (7), (7)", pragmas={"foreign_keys": 0}, solo=True)
    return replica


class TestOrphans:
    @pytest.mark.parametrize("pragmas", [{}, {"defer_foreign_keys": 1}])
    def test_a_transaction_that_gives_them_their_parent_is_committed(self, library: Replica, pragmas: dict) -> None:
        library.done(*MEND, pragmas=pragmas)
        assert library.rows("SELECT * FROM author") == [(7,)]

    def test_so_is_one_statement(self, library: Replica) -> None:
        library.done("INSERT INTO author VALUES (1)", "INSERT INTO book VALUES (4, 1)")
        library.done("UPDATE author SET id = 7")
        assert library.rows("SELECT * FROM author") == [(7,)]

    @pytest.mark.parametrize("grouped", [False, True])
    @pytest.mark.usefixtures("long_batches")
    def test_the_next_transaction_cannot_make_up_the_difference(self, library: Replica, grouped: bool) -> None:
        """Nodes put different entries into one SQLite transaction, so they would keep different rows."""
        mend, violate = library.next(*MEND), library.next(TWO_ORPHANS)
        if grouped:
            machine, index = library.machine, library.machine.applied_index
            with machine.batch():
                outcomes = [machine.apply(index + n, 1, encoded(item))[0][1] for n, item in ((1, mend), (2, violate))]
        else:
            outcomes = library.apply(mend, violate)
        assert [outcome.code for outcome in outcomes] == [0, apsw.SQLITE_CONSTRAINT_FOREIGNKEY]
        assert library.rows("PRAGMA foreign_key_check") == []

    def test_nor_can_it_on_the_speculative_connection(self, library: Replica) -> None:
        speculative = SpeculativeConnection(library.path, library.registrars, durable=False)
        speculative.begin({})
        for sql in MEND:
            speculative.execute(statement(sql))
        speculative.keep()
        speculative.begin_on_top({})
        speculative.execute(statement(TWO_ORPHANS))
        assert speculative.deferred_violations()
        speculative.close()


@pytest.mark.slow
class TestLargeRows:
    @staticmethod
    def attachments(make: Make, rows: int, fill: str = "a", **options: int) -> Replica:
        replica = make("CREATE TABLE t(id INTEGER PRIMARY KEY, seen, short AS (seen + 1), data)", **options)
        numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {rows})"
        replica.done(f"{numbers} INSERT INTO t(data) SELECT zeroblob(500000) FROM n")
        replica.machine._connection.execute("UPDATE t SET seen = ?", (fill,))  # not in the digest
        return replica

    @pytest.mark.parametrize("sql", ["UPDATE t SET seen = 3", "DELETE FROM t"])
    def test_a_write_does_not_hold_all_of_them_in_memory(
        self, make: Make, monkeypatch: pytest.MonkeyPatch, sql: str
    ) -> None:
        replica, used, stop = self.attachments(make, 120), [0], Recorder.stop

        def measure_and_stop(recorder: Recorder) -> None:
            used.append(0 if recorder._session is None else recorder._session.memory_used)
            stop(recorder)

        monkeypatch.setattr(Recorder, "stop", measure_and_stop)
        assert replica.done(sql).rowcount == 120
        assert MAX_MEMORY_BYTES < max(used) < 4 * MAX_MEMORY_BYTES

    @pytest.mark.parametrize(
        ("rows", "protocol", "noticed"), [(20, NEWEST, True), (40, NEWEST, False), (40, 3, True)]
    )
    def test_their_size_and_the_protocol_decide_whether_their_values_are_in_the_digest(
        self, make: Make, rows: int, protocol: int, noticed: bool
    ) -> None:
        one, other = (self.attachments(make, rows, fill, protocol=protocol) for fill in "ab")
        for replica in (one, other):
            replica.done("UPDATE t SET seen = 3")
        assert (one.machine.digest != other.machine.digest) is noticed


class TestTheLargestRowid:
    TAG = "CREATE TABLE tag(id INTEGER PRIMARY KEY, name)"
    LAST = f"INSERT INTO tag VALUES ({LARGEST}, 'last')"
    TRIGGER = "CREATE TRIGGER r AFTER INSERT ON other BEGIN INSERT INTO tag(name) VALUES ('new'); END"

    @pytest.mark.parametrize(
        ("before", "statements"),
        [
            ([LAST], ["INSERT INTO tag(name) VALUES ('new')"]),
            ([LAST], ["INSERT INTO tag VALUES (NULL, 'new'), (5, 'five')"]),
            ([LAST], ["INSERT INTO tag(name) VALUES ('new')", "DELETE FROM tag WHERE name = 'last'"]),
            ([LAST, TRIGGER], ["INSERT INTO other VALUES (1)"]),
            ([], [f"{LAST}, (NULL, 'new'), (5, 'five')"]),
            ([], [LAST, "INSERT INTO tag(name) VALUES ('new')"]),
            ([], [TRIGGER, LAST, "INSERT INTO other VALUES (1)"]),
        ],
    )
    def test_a_rowid_that_sqlite_draws_at_random_fails_its_transaction(
        self, make: Make, before: list[str], statements: list[str]
    ) -> None:
        replica = make(self.TAG, "CREATE TABLE other(a)", "INSERT INTO other VALUES (0)", *before)
        rows = replica.rows("SELECT * FROM tag")
        outcome = replica.run(*statements)
        assert (outcome.status, outcome.code) == (Status.ERROR, apsw.SQLITE_FULL)
        assert replica.rows("SELECT * FROM tag") == rows

    @pytest.mark.parametrize(
        "column", ["autoincrement_id", "note DEFAULT 'AUTOINCREMENT'", "note /* AUTOINCREMENT */"]
    )
    def test_the_word_autoincrement_hides_no_random_rowid(self, make: Make, column: str) -> None:
        replica = make(f"CREATE TABLE tag(id INTEGER PRIMARY KEY, {column})", self.LAST)
        outcome = replica.run("INSERT INTO tag VALUES (NULL, 'new')")
        assert (outcome.status, outcome.code) == (Status.ERROR, apsw.SQLITE_FULL)

    def test_rows_with_their_own_ids_can_be_added_and_copied(self, make: Make) -> None:
        replica = make(self.TAG, self.LAST, "INSERT INTO tag VALUES (2 + 3, 'five'), (2 * 3, 'six')")
        replica.done(self.TAG.replace("tag", "copy"), "INSERT INTO copy SELECT * FROM tag ORDER BY id DESC")
        assert replica.rows("SELECT id FROM copy") == [(5,), (6,), (LARGEST,)]

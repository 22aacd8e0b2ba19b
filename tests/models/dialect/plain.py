"""The plain SQLite connection, whose answers are the right ones."""

from __future__ import annotations

from typing import Any, NamedTuple

import apsw

_DML = ("INSERT", "REPLACE", "UPDATE", "DELETE", "WITH")


class Outcome(NamedTuple):
    """What a statement gave. ``error`` is the name of PEP 249's exception."""

    error: str = ""
    columns: tuple[str, ...] = ()
    rows: tuple[Any, ...] = ()
    rowcount: int = -1


def in_order(rows: Any) -> tuple[str, ...]:
    return tuple(sorted(map(repr, rows)))


class Plain:
    """A database in memory. ``changes`` and ``rowid`` are the counters that the client's statements have left.

    As the manual says, a failed write leaves the rowid as it was, unless it has kept rows. FTS5 puts its own
    writes off until the next savepoint, and SQLite would count those within the next statement.
    """

    def __init__(self) -> None:
        self.connection = apsw.Connection(":memory:", statementcachesize=0)
        self.connection.execute("""
            PRAGMA foreign_keys = ON; ATTACH ':memory:' AS own;
            CREATE TABLE own.numbers AS WITH a(n) AS (SELECT 1 UNION SELECT n + 1 FROM a LIMIT 99) SELECT n FROM a
        """)
        self.changes = 0
        self.rowid = 0

    def run(self, sql: str) -> Outcome:
        """Run a statement of the client."""
        connection = self.connection
        connection.execute("SAVEPOINT flush; RELEASE flush")
        connection.execute("UPDATE own.numbers SET n = n WHERE n <= ?", (self.changes,))
        connection.set_last_insert_rowid(self.rowid)
        outcome = self.run_for_another(sql)
        if not sql.startswith(_DML) or outcome.error == "OperationalError":
            return outcome
        self.changes = connection.changes()
        if (self.changes or not outcome.error) and self._makes_rowids(sql):
            self.rowid = connection.last_insert_rowid()
        return outcome if outcome.error else outcome._replace(rowcount=self.changes)

    def _makes_rowids(self, sql: str) -> bool:
        """Return False for a write after which a new rowid is only that of FTS5's own pending writes."""
        is_keyed = "INTO keyed" in sql and self.connection.execute("SELECT wr FROM pragma_table_list('keyed')").get
        return not (is_keyed or sql.startswith(("UPDATE", "DELETE")))

    def run_for_another(self, sql: str) -> Outcome:
        """Run a statement of another connection, which has its own counters."""
        columns: list[str] = []

        def describe(cursor: apsw.Cursor, *_: object) -> bool:
            columns.extend(name for name, _ in cursor.get_description())
            return True

        cursor = self.connection.cursor()
        cursor.exec_trace = describe
        try:
            rows = cursor.execute(sql).fetchall()
        except apsw.ConstraintError:
            return Outcome("IntegrityError")
        except apsw.SQLError:
            return Outcome("OperationalError")
        return Outcome("", tuple(columns), in_order(rows))

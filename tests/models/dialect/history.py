"""One seed's history: a client on a random node, beside a connection on the leader, compared with plain SQLite."""

from __future__ import annotations

import threading
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock

from django_raftsqlite import dbapi
from django_raftsqlite.core.driver.freshness import LOCAL
from tests.support.nodes import InProcessNodes, cluster

from .grammar import ODD_NAMES, Grammar, Sql
from .plain import Outcome, Plain, in_order

STEPS = 9
LAG_SECONDS = 0.01
"""The time for which a member lags, or a row stays locked. Any length must give the same results."""

_NEW_ROWS = (
    "INSERT INTO {} VALUES ('mine', 0)",
    "INSERT INTO {} VALUES ('my rowid', 0)",
    "INSERT INTO {} (name, oid) VALUES ('mine', 0)",
)
_OBJECTS = r"""
SELECT type, name, sql FROM sqlite_schema WHERE name NOT GLOB '*raftsqlite*' AND name NOT GLOB 'sqlite_*'
AND name NOT GLOB 'found_*' ORDER BY rowid DESC
"""


class Difference(AssertionError):
    """The cluster has neither done what plain SQLite does, nor rightly refused."""


@contextmanager
def three_nodes(folder: Path) -> Iterator[InProcessNodes]:
    """Yield a cluster on which any number of histories can run, until one fails."""
    with cluster(folder, 3, durable=False, timeout=20.0) as nodes:
        nodes.leader()
        yield nodes


def run(nodes: InProcessNodes, seed: int) -> History:
    """Run a seed's history, and return it. Raise Difference, with the history's statements."""
    with ExitStack() as stack, warnings.catch_warnings(action="ignore"):  # a warning excuses nothing
        history = History(nodes, seed, stack)
        try:
            history.run()
        except (Difference, dbapi.Error) as error:
            raise Difference("\n  ".join([f"seed {seed}: {error!r}", *history.lines])) from error
    return history


class History:
    """``lines`` describes what has run, and ``refusals`` counts the refused statements."""

    def __init__(self, nodes: InProcessNodes, seed: int, stack: ExitStack) -> None:
        self._nodes = nodes
        self._stack = stack
        self._random = Random(seed)
        self._grammar = Grammar(self._random)
        self._plain = Plain()
        stack.callback(self._plain.connection.close)
        self._leader = nodes.leader()
        self._number = (self._leader + self._random.randrange(3)) % 3
        self._other = self._connect(self._leader)
        self._client = self._connect(self._number)
        self._client.read_committed = self._random.random() < 0.5
        self._has_outside_definition = False
        self._has_hidden_rowids = False
        self.lines = [f"-- read committed: {self._client.read_committed}"]
        self.refusals = 0

    def _connect(self, number: int) -> Any:
        node = self._nodes.nodes[number]
        return self._stack.enter_context(closing(dbapi.connect(node.config, node=node, reads=lambda: LOCAL)))

    def run(self) -> None:
        self._begin_anew()
        steps = {
            self._write: 40,
            self._read: 14,
            self._define: 12,
            self._control: 16,
            self._define_and_use: 4,
            self._use_while_lagging: 4,
            self._insert_beside_another: 2,
            self._insert_by_rowid: 2,
            self._write_a_locked_row: 1,
            self._hide_a_table: 1,
            self._count_after_search: 20 * self._grammar.has_search,
            self._read_content: 10 * self._grammar.has_search,
        }
        for step in self._random.choices(list(steps), list(steps.values()), k=STEPS):
            step()
        self._leave_transaction()
        self._compare_content()

    def _begin_anew(self) -> None:
        self._other.execute("BEGIN IMMEDIATE")
        old = [(kind, name) for kind, name, _ in self._other.execute(_OBJECTS).fetchall() if kind != "index"]
        for kind, name in sorted(old, key=lambda each: each[0] == "table"):
            self._other.execute(f'DROP {kind} "{name}"')
        for sql in self._grammar.schema():
            self._has_hidden_rowids |= sql.text.endswith("PRIMARY KEY, n)")
            self._as_other(sql)
        self._other.execute("COMMIT")
        self._catch_up(self._number)

    def _catch_up(self, number: int) -> None:
        self._nodes.nodes[number].read_barrier(timeout=20)

    def _as_other(self, sql: Sql) -> None:
        self.lines.append(f"{sql.text}  -- by another")
        expected = self._plain.run_for_another(sql.text)
        self._require(sql, _outcome(self._other, sql.text)[0].error, expected.error)
        self._has_outside_definition |= sql.is_outside

    # ---- the comparison

    def _step(self, sql: Sql) -> bool:
        """Run a statement of the client on both. Return whether it has succeeded."""
        return self._compare(sql, *_outcome(self._client, sql.text))

    def _compare(self, sql: Sql, outcome: Outcome, cursor: Any) -> bool:
        self.lines.append(f"{sql.text}  -- {outcome.error or outcome.rows}")
        if outcome.error == "NotSupportedError":
            self._require(sql, "refused", "refused" if self._may_be_refused(sql) else "not refused")
            self.refusals += 1
        else:
            self._require(sql, outcome, self._plain.run(sql.text))
            self._has_outside_definition |= sql.is_outside and sql.text.startswith("CREATE")
        self._require(sql, self._client.in_transaction, self._plain.connection.in_transaction)
        if outcome.error == "OperationalError":  # SQLite's count then depends on how far the statement got
            self._step(Sql("DELETE FROM aside WHERE 0"))
        elif outcome.rowcount > 0 and sql.text.startswith(("INSERT", "REPLACE")):
            self._compare_lastrowid(sql, cursor)
        return not outcome.error

    def _may_be_refused(self, sql: Sql) -> bool:
        asks_for_rowid = "last_insert_rowid" in sql.text or "counted" in sql.text
        is_write = not sql.text.startswith(("SELECT", "BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT"))
        is_outside = sql.is_outside or (is_write and self._has_outside_definition)
        return is_outside or (asks_for_rowid and self._rowids_may_change)

    @property
    def _rowids_may_change(self) -> bool:
        return bool(self._client.read_committed and self._has_hidden_rowids)

    def _compare_lastrowid(self, sql: Sql, cursor: Any) -> None:
        with suppress(*[dbapi.NotSupportedError] * self._rowids_may_change):
            self._require(sql, cursor.lastrowid or 0, self._plain.rowid)

    def _require(self, sql: Sql, found: object, expected: object) -> None:
        if found != expected:
            raise Difference(f"{sql.text}: {found}, and not {expected}")

    def _compare_content(self) -> None:
        objects: Any = self._plain.connection.execute(_OBJECTS).fetchall()
        tables = [name for kind, name, _ in objects if kind == "table" and name != "pages"]
        queries = [_OBJECTS, *(f'SELECT * FROM main."{table}"' for table in tables)]
        expected = {query: self._plain.run_for_another(query).rows for query in queries}
        for number in range(3):
            self._catch_up(number)
            reader = self._connect(number)
            for query, rows in expected.items():
                self._require(Sql(f"node {number}: {query}"), in_order(reader.execute(query)), rows)

    # ---- the steps

    def _write(self) -> None:
        self._step(self._grammar.write())

    def _read(self) -> None:
        self._step(self._grammar.read())

    def _define(self) -> None:
        if self._client.in_transaction or self._random.random() < 0.5:
            self._step(self._grammar.definition())
        elif not (sql := self._grammar.definition()).text.startswith("CREATE TABLE"):
            self._as_other(sql)
            self._catch_up(self._number)

    def _control(self) -> None:
        within = ["COMMIT", "COMMIT", "ROLLBACK", "SAVEPOINT here", "ROLLBACK TO here"]
        self._step(Sql(self._random.choice(within) if self._client.in_transaction else "BEGIN"))

    def _leave_transaction(self) -> None:
        if self._client.in_transaction:
            self._step(Sql("COMMIT"))

    def _define_and_use(self) -> None:
        for sql in self._grammar.first_use():
            self._step(sql)

    def _count_after_search(self) -> None:
        for sql in [*[Sql("BEGIN")] * (not self._client.in_transaction), *self._grammar.after_search()]:
            self._step(sql)

    def _read_content(self) -> None:
        view, *rest = self._grammar.content()
        for sql in rest if self._step(view) else ():
            self._step(sql)

    def _use_while_lagging(self) -> None:
        """Write what another node has just defined, before the client's node has applied that."""
        self._leave_transaction()
        definition, write = self._grammar.first_use()
        if self._random.random() < 0.5:
            self._step(write)  # so that the text is known
        with ExitStack() as lag:
            if self._number != self._leader:
                release = lag.enter_context(self._lagging())
                self._as_other(definition)
                release.start()
            else:
                self._as_other(definition)
            if self._random.random() < 0.6:
                self._step(Sql("BEGIN"))
            self._step(write)
        self._catch_up(self._number)

    @contextmanager
    def _lagging(self) -> Iterator[threading.Timer]:
        """Keep the client's node from applying entries, until the yielded timer has been started and has run out."""
        host = self._nodes.host(self._number)
        wake = host._applier.wake
        released = threading.Event()

        def release() -> None:
            released.set()
            host._driver.call(wake)

        timer = threading.Timer(LAG_SECONDS, release)
        with mock.patch.object(host._applier, "wake", lambda: released.is_set() and wake()):
            try:
                yield timer
            finally:
                timer.cancel()
                release()

    def _new_table(self, name: str, columns: str) -> None:
        self._leave_transaction()
        self._as_other(Sql(f'CREATE TABLE IF NOT EXISTS "{name}" ({columns})'))
        self._catch_up(self._number)

    def _insert_beside_another(self) -> None:
        """Ask for a new row's rowid in a transaction, before whose COMMIT another row is added."""
        if not self._client.read_committed:
            return
        self._new_table(table := self._grammar.name("keys"), "name TEXT PRIMARY KEY, oid")
        self._has_hidden_rowids = True
        insert = self._random.choice(_NEW_ROWS).format(table)
        query = self._random.choice(["", "SELECT last_insert_rowid()", f"SELECT rowid FROM {table}"])
        if self._random.random() < 0.2:
            query = f"SELECT rowid FROM {table}"
            self._as_other(Sql(f"CREATE TABLE {table}_source (id INTEGER PRIMARY KEY)"))
            self._as_other(Sql(f"CREATE TRIGGER {table}_fill INSERT ON {table}_source BEGIN {insert}; END"))
            self._catch_up(self._number)
            insert = f"INSERT INTO {table}_source VALUES (9)"
        self._step(Sql("BEGIN"))
        cursor = self._client.execute(insert)
        self.lines.append(f"{insert}; {query or 'lastrowid'}")
        rowid = None
        with suppress(dbapi.NotSupportedError):
            rowid = self._client.execute(query).fetchone()[0] if query else cursor.lastrowid
        self._other.execute(theirs := f"INSERT INTO {table} VALUES ('theirs', 0)")
        self._plain.run_for_another(theirs)
        self._plain.run(insert)
        self._step(Sql("COMMIT"))
        if rowid is not None:
            stored = self._plain.connection.execute(f"SELECT rowid FROM {table} WHERE name != 'theirs'").get
            self._require(Sql("the new row's rowid"), rowid, stored)

    def _insert_by_rowid(self) -> None:
        self._new_table(table := self._grammar.name("keys"), "name TEXT PRIMARY KEY")
        self._has_hidden_rowids = True
        insert = f"INSERT INTO {table} ({self._random.choice(['rowid', 'oid'])}, name) VALUES (70, 'a')"
        move = f"UPDATE {table} SET rowid = {self._random.choice([70, 80])} WHERE name = 'a'"
        for sql in ("BEGIN", insert, "COMMIT", "BEGIN", move, "COMMIT", f"SELECT rowid FROM {table}"):
            self._step(Sql(sql))

    def _write_a_locked_row(self) -> None:
        """Change a row that another transaction has changed. The write must wait, and both must commit."""
        self._new_table(table := self._random.choice(ODD_NAMES), "id INTEGER PRIMARY KEY, n")
        self._as_other(Sql(f'REPLACE INTO "{table}" VALUES (1, 1)'))
        holder = self._connect(self._leader)
        holder.read_committed = True
        holder.execute("BEGIN")
        holder.execute(theirs := f'UPDATE "{table}" SET n = n + 1 WHERE id = 1')
        self._plain.run_for_another(theirs)
        self.lines.append(f"{theirs}  -- in another's open transaction")
        begin = self._random.choice(["", "", "WITH replace AS (VALUES (1)) "])
        sql = Sql(f"{begin}UPDATE {table} SET n = n * 10 WHERE id = 1", bool(begin))
        with ThreadPoolExecutor(1) as thread:
            ours = thread.submit(_outcome, self._client, sql.text)
            wait([ours], LAG_SECONDS)
            holder.execute("COMMIT")
        self._compare(sql, *ours.result())

    def _hide_a_table(self) -> None:
        """Try to commit a temporary table with a real one's name. No other connection may ever see it."""
        self._leave_transaction()
        table = self._grammar.name("source")
        with closing(self._connect(self._number)) as connection, suppress(dbapi.NotSupportedError):
            self.lines.append(f"BEGIN; CREATE TABLE {table}; CREATE TEMP TABLE aside AS ...; COMMIT  -- by another")
            connection.execute("BEGIN")
            connection.execute(create := f"CREATE TABLE {table} (a)")
            connection.execute(f"CREATE TEMP TABLE aside AS SELECT a FROM {table}")
            connection.execute("COMMIT")
            self._plain.run_for_another(create)
        self._as_other(Sql("INSERT INTO aside VALUES (1)"))
        self._catch_up(self._number)


def _outcome(connection: Any, sql: str) -> tuple[Outcome, Any]:
    """Run a statement on the cluster. Return its outcome and its cursor."""
    try:
        cursor = connection.execute(sql)
        rows = cursor.fetchall()
    except dbapi.TransactionConflict:  # no history has a reason for one
        raise
    except dbapi.Error as error:
        return Outcome(type(error).__name__), None
    return Outcome("", tuple(each[0] for each in cursor.description or ()), in_order(rows), cursor.rowcount), cursor

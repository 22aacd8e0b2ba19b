"""No statement stops the cluster, whatever it is; and one that plain SQLite accepts does here what it does there."""

from __future__ import annotations

import os
import re
import secrets
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import apsw
import pytest
from django.db.backends.sqlite3._functions import register as django_functions

from django_raftsqlite import dbapi
from django_raftsqlite.core.driver.executor import Executor
from django_raftsqlite.core.exceptions import Error, NotSupportedError
from django_raftsqlite.core.node.apply.applier import Applier
from django_raftsqlite.core.sqlite.determinism import functions
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry
from django_raftsqlite.core.sqlite.determinism.patterns import limited
from tests.support.absurd import ROWS, SCHEMA, Absurdities, Spoken
from tests.support.dumps import dump
from tests.support.nodes import InProcessNodes, cluster, write

SOAK = "RAFTSQLITE_SOAK_SECONDS" in os.environ
STATEMENTS = int(os.environ.get("RAFTSQLITE_STATEMENTS") or (2500 if SOAK else 200))
SEED = int(os.environ.get("RAFTSQLITE_SEED") or (secrets.randbits(32) if SOAK else 1))
"""`make test-slow` asks the same statements each time; `make soak` asks others."""

WAIT_SECONDS = 0.25
"""Seconds after which plain SQLite has no answer."""
SHORT = 0.5
"""The ``timeout`` of a statement without an answer; that of others is long, since machines are busy."""

_DIFFER = re.compile(
    r"random|rand\(|now|current_|localtime|sqlite_|total_changes|uuid|subtype|fts5_locale"
    r"|(julianday|unixepoch|time|date|strftime)\(",
    re.IGNORECASE | re.DOTALL,
)
"""What plain SQLite answers otherwise each time, or on another connection."""


# What somebody else has written ------------------------------------------------------------------------------


def fail(how: int) -> None:
    def sink(depth: int) -> int:
        return sink(depth + 1) + 1

    if how == 0:
        sink(0)
    raise (ValueError, KeyError, MemoryError, OSError, OverflowError, UnicodeError, StopIteration, apsw.BusyError)[
        how - 1
    ]("%s of a function")


def odd(what: int) -> Any:
    return ([1], 2**70, "\ud800", float("nan"), object(), b"\xff" * 9, True, "", {})[what]


class SourSum:
    def __init__(self) -> None:
        self.sum = 0

    def step(self, value: Any) -> None:
        self.sum += value

    def finalize(self) -> int:
        return self.sum


def sour(left: str, right: str) -> int:
    if "y" in left + right:
        raise ValueError("too sour")
    return (left > right) - (left < right)


def own_functions(registry: FunctionRegistry) -> None:
    registry.create_function("fail", 1, fail)
    registry.create_function("odd", 1, odd, deterministic=True)
    registry.create_function("nap", 1, time.sleep)
    registry.create_aggregate("sour_sum", 1, SourSum)
    registry.create_collation("sour", sour)


REGISTRARS = (django_functions, own_functions)


# Those who run it --------------------------------------------------------------------------------------------


class NoAnswer(Exception):
    """Plain SQLite was interrupted."""


class Plain:
    """SQLite with the same functions, on a copy of a member's file."""

    def __init__(self, path: Path) -> None:
        self.connection = apsw.Connection(":memory:")
        with closing(apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READONLY)) as source:
            source.set_busy_timeout(5000)
            with self.connection.backup("main", source, "main") as backup:
                backup.step()
        registry = FunctionRegistry(self.connection)
        for registrar in REGISTRARS:
            registrar(registry)
        for name, count, bounded in functions._BOUNDED:  # else Python makes texts that no SQLite takes
            self.connection.create_scalar_function(
                name, bounded(registry.registered(name, count)), count, deterministic=True
            )
        self.connection.create_scalar_function(
            "regexp", limited(registry.registered("regexp", 2), WAIT_SECONDS), 2, deterministic=True
        )
        self.connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)
        self.connection.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 1)
        self._end = 0.0
        self.connection.set_progress_handler(lambda: time.monotonic() > self._end, 10_000)

    def execute(self, sql: str, parameters: Any = ()) -> tuple[Any, int]:
        writes = sql.split(maxsplit=1)[0] in {"INSERT", "UPDATE", "DELETE"}
        self._end = time.monotonic() + WAIT_SECONDS
        try:
            with self._undone_by_exceptions() if writes and not self.in_transaction else nullcontext():
                rows = self.connection.execute(sql, parameters).fetchall()
                changes = self.connection.changes()  # COMMIT has others: what a virtual table writes then
        except (apsw.InterruptError, TimeoutError) as error:
            raise NoAnswer from error
        if time.monotonic() > self._end:  # one call of a function, which nothing interrupts
            raise NoAnswer
        return rows, changes if writes else -1

    @contextmanager
    def _undone_by_exceptions(self) -> Iterator[None]:
        """APSW commits what a collation or the end of an aggregate had raised an exception for."""
        self.connection.execute("BEGIN")
        try:
            yield
        except apsw.Error:
            if self.in_transaction:
                self.connection.execute("COMMIT")
            raise
        except Exception:
            self.connection.execute("ROLLBACK")
            raise
        try:
            self.connection.execute("COMMIT")
        except apsw.Error:
            self.connection.execute("ROLLBACK")
            raise

    @property
    def in_transaction(self) -> bool:
        return self.connection.in_transaction


class Ours:
    def __init__(self, connection: dbapi.Connection) -> None:
        self.connection = connection

    def execute(self, sql: str, parameters: Any = ()) -> tuple[Any, int]:
        cursor = self.connection.execute(sql, parameters)
        return cursor.fetchall(), cursor.rowcount

    @property
    def in_transaction(self) -> bool:
        return self.connection.in_transaction


def play(on: Plain | Ours, script: list[Spoken], *, atomic: bool) -> Iterator[Any]:
    """What each statement gives, or the exception; within atomic(), as Django does it, each in a savepoint."""
    if atomic:
        on.execute("BEGIN")
        on.execute("INSERT INTO t(id) VALUES (100)")
    for spoken in script:
        if atomic:
            on.execute("SAVEPOINT s")
        try:
            answer: Any = on.execute(*spoken)
        except NoAnswer:
            raise
        except Exception as error:
            answer = error
        yield answer
        if atomic:
            if not on.in_transaction:
                return
            if isinstance(on, Ours) and on.connection.lost:
                on.execute("ROLLBACK")
                return
            if isinstance(answer, Exception):
                on.execute("ROLLBACK TO s")
            on.execute("RELEASE s")
    if atomic:
        try:
            yield on.execute("COMMIT")
        except Exception as error:
            yield error
            if on.in_transaction:
                on.execute("ROLLBACK")


def content(plain: Plain) -> dict[str, Any]:
    """What is in the user's tables, and their definitions."""
    tables = plain.execute(
        "SELECT l.name, s.sql FROM pragma_table_list AS l JOIN sqlite_schema AS s USING (name) WHERE schema = 'main'"
        " AND l.type IN ('table', 'virtual')"
        " AND name NOT LIKE '%raftsqlite%' AND name NOT LIKE 'sqlite_stat%' AND name <> 'other'"
    )[0]
    found: dict[str, Any] = {}
    for name, sql in tables:
        try:
            found[name] = sql, repr(plain.execute(f'SELECT * FROM "{name}"')[0])
        except Exception as error:
            found[name] = sql, type(error)
    return found


# The test ----------------------------------------------------------------------------------------------------


class CheckedMembers:
    """Three members, and what is asked of them after each statement."""

    def __init__(self, members: InProcessNodes) -> None:
        self.members = members
        with self.connect(0) as connection:
            for sql in (*SCHEMA, "CREATE TABLE other(x)"):
                connection.execute(sql)
        members.quiet()
        self.clean()

    def connect(self, number: int, timeout: float = 30.0) -> closing[dbapi.Connection]:
        return closing(dbapi.connect(self.members.configs[number], node=self.members.nodes[number], timeout=timeout))

    def copy(self, number: int) -> Plain:
        return Plain(self.members.configs[number].name)

    def clean(self) -> None:
        """Take away what the last statement left."""
        with self.connect(0) as connection:
            made = connection.execute("SELECT type FROM sqlite_schema WHERE name = 'made'").fetchall()
            for (kind,) in made:
                connection.execute(f"DROP {kind} made")
            connection.execute("BEGIN")
            for spoken in ROWS:
                connection.execute(*spoken)
            connection.commit()
        self.members.settle()

    def others_write(self) -> None:
        """Each member's users write to a table that has nothing to do with it, in time."""
        end = time.monotonic() + SHORT + 5
        for node in self.members.nodes:
            write(node, "INSERT INTO other VALUES (1)", timeout=max(end - time.monotonic(), 0.0))

    @contextmanager
    def others_writing(self, connection: dbapi.Connection) -> Iterator[None]:
        """They do so again and again while the block runs: what nobody waits for may take for ever.

        A read of a connection keeps nobody from anything. So it has no limit, and somebody interrupts it.
        """
        raised: list[BaseException] = []
        over = threading.Event()
        enough = time.monotonic() + SHORT

        def run() -> None:
            try:
                while not over.is_set():
                    self.others_write()
                    if time.monotonic() > enough:
                        connection.interrupt()
            except BaseException as error:
                raised.append(error)
                print(f"others cannot write: {error!r}", flush=True)

        thread = threading.Thread(target=run)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()
        if raised:
            raise raised[0]


class Counted:
    """How often statements were tried first, and how often one could not be applied."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.tried = 0
        self.stuck: list[str] = []
        try_first, get_stuck = Executor._try, Applier._get_stuck

        def trying(*arguments: Any) -> Any:
            self.tried += 1
            return try_first(*arguments)

        def getting_stuck(applier: Applier, index: int, error: Exception, *more: Any, **named: Any) -> None:
            get_stuck(applier, index, error, *more, **named)
            self.stuck.append(str(applier.stuck))

        monkeypatch.setattr(Executor, "_try", trying)
        monkeypatch.setattr(Applier, "_get_stuck", getting_stuck)


def different(expected: list[Any], got: list[Any]) -> str | None:
    """How the answers differ from plain SQLite's, if they do."""
    for at, (theirs, ours) in enumerate(zip(expected, got, strict=False)):
        if isinstance(ours, Exception) and isinstance(theirs, Exception):
            continue
        if repr(ours) != repr(theirs):
            return f"{at}: {ours!r:.300} in place of {theirs!r:.300}"
    return None if len(expected) == len(got) else f"{got} in place of {expected}"


def attempt(site: CheckedMembers, script: list[Spoken], author: int, *, atomic: bool) -> tuple[str, str | None]:
    """Run it on plain SQLite and on a member: what became of it, and how that differs, if it does."""
    plain = site.copy(author)
    expected: list[Any] | None = None
    with suppress(NoAnswer):
        expected = list(play(plain, script, atomic=atomic))
    if expected is None:
        if len(script) > 1:
            atomic = False  # where a transaction has changed the schema, its statements may take for ever
        with site.connect(author, SHORT) as connection, site.others_writing(connection):
            got = list(play(Ours(connection), script, atomic=atomic))
            open_still = connection.in_transaction
    else:
        with site.connect(author) as connection:
            got = list(play(Ours(connection), script, atomic=atomic))
            open_still = connection.in_transaction
    site.others_write()
    site.members.settle()
    if open_still:
        return "", "a transaction was left open"
    strange = [
        error
        for error in got
        if isinstance(error, Exception) and not isinstance(error, Error | MemoryError | RecursionError)
    ]
    if strange:
        return "", f"{strange} are no exceptions of PEP 249"
    if expected is None:
        return "had no answer", None
    if any(isinstance(answer, NotSupportedError) for answer in got):
        return "were refused", None
    kind = "failed" if any(isinstance(answer, Exception) for answer in expected) else "were done"
    if any(_DIFFER.search(f"{sql} {parameters}") for sql, parameters in script):
        return kind, None
    if atomic and got and isinstance(got[-1], MemoryError):
        return kind, None  # it ends a transaction here, and only the statement on plain SQLite
    problem = different(expected, got)
    if problem is None:
        theirs, ours = content(plain), content(site.copy(author))
        slow = {name for side in (theirs, ours) for name, (_, rows) in side.items() if rows is NoAnswer}
        names = [name for name in {**theirs, **ours} if theirs.get(name) != ours.get(name) and name not in slow]
        if names:
            told = (f"{name}: {ours.get(name)!r:.500}\nin place of {theirs.get(name)!r:.500}" for name in names)
            problem = "\n".join(told)
    return kind, problem


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_no_statement_stops_the_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After each one all members write, and are equal; what plain SQLite accepts has the same effect."""
    monkeypatch.setattr(functions, "TIMEOUT_SECONDS", WAIT_SECONDS)
    counted, became, problems = Counted(monkeypatch), Counter[str](), []
    known = apsw.Connection(":memory:")
    django_functions(FunctionRegistry(known))
    callable_: list[Any] = known.execute(
        "SELECT DISTINCT name, narg FROM pragma_function_list WHERE type = 's' AND name NOT LIKE 'load_extension'"
    ).fetchall()
    scripts = Absurdities(SEED, callable_)
    print(f"\nRAFTSQLITE_SEED={SEED} RAFTSQLITE_STATEMENTS={STATEMENTS}")
    settings = {"registrars": REGISTRARS, "apply_timeout": 1.0, "election_timeout": 1.0, "durable": False}
    with cluster(tmp_path, 3, **settings) as members:
        site = CheckedMembers(members)
        for number in range(STATEMENTS):
            script, atomic = scripts.script(), number % 3 == 2
            try:
                kind, problem = attempt(site, script, number % 3, atomic=atomic)
                site.clean()
            except BaseException:
                print(f"statement {number}, atomic={atomic}: {script}")
                raise
            became[kind] += 1
            if problem is not None:
                problems.append(f"statement {number}, atomic={atomic}: {script}\n  {problem}")
                print(problems[-1][:3000], flush=True)
        for path in [config.name for config in members.configs][1:]:
            assert dump(path) == dump(members.configs[0].name)
    told = ", ".join(f"{count} {kind}" for kind, count in became.most_common())
    print(f"{STATEMENTS} statements: {told}; {counted.tried} were tried first, {len(counted.stuck)} not applied")
    print(*counted.stuck, sep="\n")
    assert not problems

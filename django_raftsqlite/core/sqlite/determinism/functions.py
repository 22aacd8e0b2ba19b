"""The SQL functions and collations of every connection, with replacements for the nondeterministic functions."""

from __future__ import annotations

import os
import sys
import uuid
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import apsw

from ...exceptions import OperationalError
from ..entry import Counts
from ..errors import POSTGRESQL_MODULES, POSTGRESQL_PREFIXES, StatementError
from . import clock
from .extensions import Extension, Library, SetupResult, install
from .names import Names, registrations, scan, without_kind
from .patterns import APPLY_TIMEOUT_SECONDS, TIMEOUT_SECONDS, limited

Registrar = Callable[["FunctionRegistry"], None]

COLLATION: Final = -2
"""The number of arguments under which :class:`FunctionRegistry` records a collation, to tell it from a function."""

_MAX_INTEGER = (1 << 63) - 1
_MAX_LENGTH = 1_000_000_000  # SQLITE_MAX_LENGTH
_OURS = frozenset({"rand", "uuidv4", "uuidv7"})
_TOO_BIG = apsw.zeroblob(_MAX_LENGTH + 1)
"""A value above SQLite's length limit, which SQLite refuses with the error "string or blob too big"."""


class FunctionRegistry:
    """A wrapper with :mod:`sqlite3`'s method signatures, through which functions are added to an APSW connection.

    Each registrar, a callable that sets up new connections, receives this object. ``names`` holds the (lower-case
    name, number of arguments) of each function, or (name, -2) for a collation. Every node must have the same set.

    ``extensions`` lists the loaded extensions. ``impure``, ``direct_only`` and ``unwritable`` are the unions of the
    attributes of those names in each :class:`~.extensions.Extension`. ``search_seconds`` is the time limit for one
    search with a regular expression.

    A registry changes only while the connection is being opened, and only on the opening thread.
    """

    def __init__(self, connection: apsw.Connection, *, applies: bool = False) -> None:
        self._connection = connection
        self.search_seconds = APPLY_TIMEOUT_SECONDS if applies else TIMEOUT_SECONDS
        self._names: dict[tuple[str, int], Callable[..., Any] | None] = {}
        self._cursors: weakref.WeakSet[apsw.Cursor] = weakref.WeakSet()
        self.extensions: list[Extension] = []
        self.impure: Names = frozenset()
        self.direct_only: Names = frozenset()
        self.unwritable: Names = frozenset()

    @property
    def names(self) -> frozenset[tuple[str, int]]:
        return frozenset(self._names)

    @property
    def foreign(self) -> frozenset[str]:
        """The names of the functions, collations and modules that the project or an extension added, not Django."""
        loaded = frozenset(without_kind(name) for extension in self.extensions for name in extension.names)
        return loaded.union(
            name
            for (name, _), registered in self._names.items()
            if name not in _OURS
            and not name.startswith(POSTGRESQL_PREFIXES)
            and not _is_from(registered, "django.db.", POSTGRESQL_MODULES)
        )

    def create_function(
        self, name: str, narg: int, func: Callable[..., Any] | None, *, deterministic: bool = False
    ) -> None:
        """Register a function like :meth:`sqlite3.Connection.create_function`. None removes the function."""
        self._connection.create_scalar_function(name, func, narg, deterministic=deterministic)
        self._names[name.lower(), narg] = func

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Callable[[], Any] | None) -> None:
        """Register a class with ``step`` and ``finalize``, like :meth:`sqlite3.Connection.create_aggregate`."""
        factory = None if aggregate_class is None else _aggregate_factory(aggregate_class)
        self._connection.create_aggregate_function(name, factory, n_arg)
        self._names[name.lower(), n_arg] = aggregate_class

    def create_window_function(
        self, name: str, num_params: int, aggregate_class: Callable[[], Any] | None, /
    ) -> None:
        """Register a window function like :meth:`sqlite3.Connection.create_window_function`.

        The class needs the methods ``step``, ``inverse``, ``value`` and ``finalize``.
        """
        factory = None if aggregate_class is None else _window_factory(aggregate_class)
        self._connection.create_window_function(name, factory, num_params)
        self._names[name.lower(), num_params] = aggregate_class

    def create_collation(self, name: str, callable: Callable[[str, str], int] | None, /) -> None:
        """Register a collation like :meth:`sqlite3.Connection.create_collation`. None removes the collation."""
        self._connection.create_collation(name, callable)
        self._names[name.lower(), COLLATION] = callable

    def enable_load_extension(self, enabled: bool, /) -> None:
        """Do nothing: :meth:`load_extension` always works, and SQL's `load_extension()` never does."""

    def load_extension(
        self,
        path: str | os.PathLike[str],
        /,
        *,
        entrypoint: str | None = None,
        setup: str = "",
        version: str | None = None,
        writes: bool = False,
    ) -> None:
        """Load an extension, as :meth:`sqlite3.Connection.load_extension` does. Raises OperationalError.

        ``setup``
            SQL that runs after loading, such as ``"SELECT icu_load_collation('de', 'german')"``. It must not write.
        ``version``
            Any text that changes whenever the extension's results may change. Members compare the text.
        ``writes``
            Whether writes and the schema may use the extension's functions and collations, which must then give the
            same results on every machine. True requires a ``version``, and members that differ refuse each other.
        """
        library = Library(os.fspath(path), entrypoint)
        extension = install(self._connection, library, version=version, writes=writes, setup=setup)
        self.extensions.append(extension)
        self.impure |= extension.impure
        self.direct_only |= extension.direct_only
        self.unwritable |= extension.unwritable
        for name, narg in self._names:
            if f"{name}()" in extension.names and name not in _OURS:
                self._names[name, narg] = None  # so that register() does not put Django's function back

    def has_loaded(self, library: Library) -> bool:
        """Return whether this extension has been loaded on the connection."""
        return any(library.is_same(each.library) for each in self.extensions)

    def setup_result(self, wording: str) -> SetupResult | None:
        """Return the saved result of a statement in an extension's setup SQL, or None for any other statement.

        ``wording`` is the statement's text, as normalized by :func:`~.extensions.wording`.
        """
        return next((each.setup[wording] for each in self.extensions if wording in each.setup), None)

    def execute(self, sql: str, parameters: Any = None) -> apsw.Cursor:
        """Run a statement, so that code which sets up the connection can query SQLite's capabilities.

        Raises OperationalError if the statement makes an extension register functions, collations or modules. Members
        could not compare names that were added this way.
        """
        before = registrations(self._connection) if self.may_register(sql) else None
        cursor = self._connection.execute(sql, parameters)
        if before is not None and registrations(self._connection) != before:
            cursor.close(True)
            raise OperationalError(
                f'OPTIONS["functions"] sets up an extension with execute({sql!r}): pass that SQL to '
                "load_extension(..., setup=...) instead, so that members can compare it"
            )
        self._cursors.add(cursor)
        return cursor

    def close_cursors(self) -> None:
        """End the statements of :meth:`execute` whose cursors are still held, as by a profiler that keeps frames.

        SQLite replaces no function while a statement runs, and the statement's snapshot would hide later commits.
        """
        for cursor in list(self._cursors):
            cursor.close(True)

    def may_register(self, sql: str) -> bool:
        """Return whether a statement calls a nondeterministic function of an extension.

        Such a call might register more functions, collations or modules.
        """
        return bool(self.impure) and not self.impure.isdisjoint(scan(sql).names)

    def registered(self, name: str, narg: int) -> Callable[..., Any] | None:
        """Return the Python callable that was registered under this name and number of arguments, or None."""
        return self._names.get((name.lower(), narg))


COUNTING = frozenset({"last_insert_rowid", "changes", "total_changes"})
"""The SQL functions whose results depend on earlier statements of the same connection."""

NO_ROW = -(1 << 63)
"""The rowid that means "no row was inserted". A row has this rowid only if a statement sets it explicitly."""

PROVISIONAL = (
    "at read committed, a new row may get another rowid at COMMIT, unless its table has an INTEGER PRIMARY KEY."
    " Use the primary key, or INSERT ... RETURNING rowid."
)

_FILL_SINK = """
WITH RECURSIVE numbers(n) AS (SELECT 1 WHERE ?1 UNION ALL SELECT n + 1 FROM numbers WHERE n < ?1)
INSERT INTO _raftsqlite_sink SELECT n FROM numbers
"""


class _Sink:
    """A virtual table that stores nothing. SQLite counts its inserts as changes, and calls no hook for them."""

    def Connect(self, *_: Any) -> tuple[str, _Sink]:
        return "CREATE TABLE sink(n)", self

    def UpdateInsertRow(self, *_: Any) -> int:
        return 0


class StatementCounters:
    """The values of `changes()`, `total_changes()` and `last_insert_rowid()` on one connection.

    The values must not depend on the connection's history, which differs between nodes (after restarts) and between
    the speculative and apply connections. So every transaction begins with all counters at 0 (:meth:`restart`). A
    statement that reads a counter carries the values from the connection that issued it (:meth:`continue_from`). This
    class replaces the first two SQL functions. For `last_insert_rowid()`, it sets SQLite's own value.
    """

    def __init__(self, connection: apsw.Connection) -> None:
        # The reference is weak, because the connection holds this object through the registered functions and would
        # otherwise never be collected.
        self._connection: apsw.Connection = weakref.proxy(connection)
        self._start = self._began = 0
        self._nothing: int | None = None
        # SQLite's changes() before the statement, and the value to report instead
        self._changes_baseline: tuple[int, int] | None = None
        self._has_sink = self._is_steady = False
        self._sent: Counts | None = None

    def restart(self, *, marked: bool = False, steady: bool = False) -> None:
        """Reset all counters to 0 at the start of a transaction.

        With ``marked``, `last_insert_rowid()` is set to a sentinel instead, so that :meth:`inserted` can detect
        whether a row was inserted. Pass ``marked`` only from protocol version 3 on, where a statement that reads the
        rowid carries its own value and so never sees the sentinel.

        With ``steady``, the counts that a statement carries hold until it ends. Otherwise they follow SQLite's own,
        which also count the writes that a full-text table has put off until that statement.
        """
        self._is_steady = steady
        self._nothing = NO_ROW if marked else None
        self._connection.set_last_insert_rowid(self._nothing or 0)
        _forget_changes(self._connection)
        self._start = self._began = self._connection.total_changes()

    def written(self) -> int:
        """Return the number of rows changed since :meth:`restart`, including by triggers and foreign key actions."""
        return self._connection.total_changes() - self._began

    def continue_from(self, counts: Counts) -> None:
        """Set the counters to ``counts``, the values on the connection where the statement was first issued.

        The value for `changes()` applies to one statement, until :meth:`end_statement` is called.
        """
        if counts.changes < 0:
            self._set_changes(~counts.changes)
        self._connection.set_last_insert_rowid(counts.rowid)
        self._changes_baseline = (self._connection.changes(), counts.changes) if counts.changes >= 0 else None
        self._sent = counts if self._is_steady and counts.changes >= 0 else None
        self._start = self._connection.total_changes() - counts.total

    def _set_changes(self, count: int) -> None:
        """Set SQLite's own `changes()` to ``count``, by inserting that many rows into a table that stores nothing.

        Overriding the SQL function is not enough inside a trigger. The override ends when SQLite's own count changes,
        and so would miss a step of the trigger that happens to leave that count as it was.
        """
        if count == self._connection.changes():
            return
        if not self._has_sink:
            self._connection.create_module("_raftsqlite_sink", _Sink(), eponymous_only=True)  # type: ignore[arg-type]
            self._has_sink = True
        self._connection.execute(_FILL_SINK, (count,))
        self._began += count

    def end_statement(self) -> None:
        """Stop overriding `changes()` with the value from :meth:`continue_from`."""
        self._changes_baseline = self._sent = None

    def forget_rowid(self) -> None:
        """Make :meth:`inserted` report only later rows. SQLite may hold an undone rowid, or a virtual table's."""
        self._connection.set_last_insert_rowid(NO_ROW)

    def inserted(self) -> int | None:
        """Return the rowid of the last inserted row, or None if none was inserted since ``restart(marked=True)``."""
        rowid = self._connection.last_insert_rowid()
        return None if rowid == self._nothing else rowid

    def refuse_unknown(self) -> None:
        """Let the functions raise StatementError if a statement lacks their values. Apply must not call this.

        The driver sends the values only if it expects the statement to call one of the functions. It can miss a call
        inside a view that its cached schema does not have yet.
        """
        for read in (self.last_insert_rowid, self.changes, self.total_changes):
            self._connection.create_scalar_function(read.__name__, partial(self._if_known, read), 0)

    def _if_known(self, read: Callable[[], int]) -> int:
        if self._nothing is not None and self._changes_baseline is None:  # a dry run, without continue_from()
            why = "is in a view that was created while this statement began. Run the statement again."
            raise StatementError(0, f"{read.__name__}() {why}", "unsupported")
        return read()

    def last_insert_rowid(self) -> int:
        """Implement `last_insert_rowid()`. Raises StatementError if the rowid is provisional."""
        if (rowid := self._connection.last_insert_rowid()) == NO_ROW:
            raise StatementError(0, f"last_insert_rowid() is refused here: {PROVISIONAL}", "unsupported")
        return rowid

    def changes(self) -> int:
        """Implement `changes()`: return the row count of the last completed statement, also within a trigger."""
        if self._sent is not None:
            return self._sent.changes
        now = self._connection.changes()
        baseline = self._changes_baseline
        return baseline[1] if baseline is not None and baseline[0] == now else now

    @contextmanager
    def uncounted(self) -> Iterator[None]:
        """Exclude the writes in this block from the counters. `changes()` is 0 afterwards."""
        before = self._connection.total_changes()
        rowid = self._connection.last_insert_rowid()
        began = self._began
        yield
        self._start += self._connection.total_changes() - before
        self._began = began + self._connection.total_changes() - before
        self._connection.set_last_insert_rowid(rowid)
        _forget_changes(self._connection)

    def total_changes(self) -> int:
        """Implement `total_changes()`, counting from :meth:`restart` or from the value of :meth:`continue_from`."""
        return self._connection.total_changes() - self._start if self._sent is None else self._sent.total


def register(
    connection: apsw.Connection, registrars: Iterable[Registrar], *, applies: bool = False
) -> tuple[FunctionRegistry, StatementCounters]:
    """Register all SQL functions on a connection, and return the registry and the connection's counters.

    The ``registrars`` add Django's and the project's functions. Then functions such as `random()` are replaced, so
    that all nodes get the same results, and functions such as REGEXP get a limit on their cost. SQLite's own random
    functions read the process's random pool, which no log entry could carry. ``applies`` is true for the connection
    that applies log entries.
    """
    registry = FunctionRegistry(connection, applies=applies)
    for registrar in registrars:
        registrar(registry)
        registry.close_cursors()
    counters = StatementCounters(connection)
    scalar: Callable[..., None] = connection.create_scalar_function
    scalar("random", _random, 0)
    scalar("randomblob", _randomblob, 1)
    scalar("changes", counters.changes, 0)
    scalar("total_changes", counters.total_changes, 0)
    scalar("raftsqlite_time", _log_time(connection), 0)
    if registry.registered("RAND", 0):
        scalar("RAND", lambda: clock.generator().random(), 0)
    for name, version in (("UUIDV4", 4), ("UUIDV7", 7)):
        original = registry.registered(name, 0)
        if original is not None:
            scalar(name, _uuid_function(version, dashes="-" in str(original())), 0)
    search = registry.registered("regexp", 2)
    if search is not None and _is_from(search, "django.db."):
        scalar("regexp", limited(search, registry.search_seconds), 2, deterministic=True)
    for name, narg, bounded in _BOUNDED:
        original = registry.registered(name, narg)
        if original is not None:
            scalar(name, bounded(original), narg, deterministic=True)
    return registry, counters


def _log_time(connection: apsw.Connection) -> Callable[[], int]:
    """Build `raftsqlite_time()`, which returns the current entry's log time, in ms since the cluster began."""
    reference = weakref.ref(connection)

    def log_time() -> int:
        time: int | None = getattr(reference(), "log_time", None)
        if time is None:
            raise apsw.SQLError(
                "raftsqlite_time() is known only to a write outside of a transaction that needs no dry run, since it"
                " is the time of the log entry"
            )
        return time

    return log_time


def _is_from(function: object, *packages: str) -> bool:
    return str(getattr(function, "__module__", "")).startswith(packages)


def _forget_changes(connection: apsw.Connection) -> None:
    if connection.changes():
        # Only a completed INSERT, UPDATE or DELETE sets changes(). This DELETE touches no row.
        connection.execute("DELETE FROM _raftsqlite_state WHERE 0")


def _random() -> int:
    # SQLite's random() never returns the lowest 64-bit integer, so that abs(random()) cannot overflow.
    value = clock.generator().getrandbits(64) - (1 << 63)
    return value if value >= 0 else -(value & _MAX_INTEGER)


def _randomblob(size: Any) -> bytes:
    # "If N is less than 1 then a 1-byte random blob is returned" (https://sqlite.org/lang_corefunc.html).
    try:
        wanted = int(size or 0)
    except (ValueError, OverflowError):
        wanted = 0  # sqlite3_value_int64() also reads a non-number as 0
    if wanted > _MAX_LENGTH:
        raise apsw.TooBigError("string or blob too big")
    return clock.generator().randbytes(max(1, wanted))


def _uuid_function(version: int, *, dashes: bool) -> Callable[[], str]:
    """Build Django's SQL function for UUIDs of ``version`` 4 or 7, using the statement's clock and random seed."""

    def make() -> str:
        draw = clock.generator()
        if version == 4:
            value = draw.getrandbits(128)
        else:  # RFC 9562, section 5.7: 48 bits of milliseconds, then random bits
            value = (clock.now_ms() & ((1 << 48) - 1)) << 80 | draw.getrandbits(80)
        value = value & ~(0xF << 76) | version << 76
        value = value & ~(0x3 << 62) | 0x2 << 62
        made = uuid.UUID(int=value)
        return str(made) if dashes else made.hex

    return make


# The wrappers below preserve the results of Django's functions that build long texts, but never build a text above
# SQLite's limit. A machine's amount of memory must not decide the outcome of a statement.


def _repeat(original: Callable[..., Any]) -> Callable[..., Any]:
    def repeat(text: Any, count: Any) -> Any:
        repeatable = isinstance(text, str) and isinstance(count, int) and _fits(text, count)
        if repeatable and len(text.encode(errors="surrogatepass")) * count > _MAX_LENGTH:
            return _TOO_BIG
        return original(text, count)

    return repeat


def _padding(original: Callable[..., Any], *, left: bool = False) -> Callable[..., Any]:
    def pad(text: Any, length: Any, fill: Any) -> Any:
        if not (isinstance(text, str) and isinstance(length, int) and isinstance(fill, str)):
            return original(text, length, fill)
        missing = length - len(text)
        if missing <= 0 or not fill or not _fits(fill, length):
            return original(text, length, fill)
        if length > _MAX_LENGTH:
            return _TOO_BIG
        padding = (fill * -(-missing // len(fill)))[:missing]
        return padding + text if left else text + padding

    return pad


def _fits(text: str, count: int) -> bool:
    """Return whether the length of ``text * count`` fits in a Python index.

    If not, Python raises OverflowError before allocating memory, so the error is the same on every node.
    """
    return len(text) * count <= sys.maxsize


_BOUNDED: Final = (("REPEAT", 2, _repeat), ("LPAD", 3, partial(_padding, left=True)), ("RPAD", 3, _padding))


def _aggregate_factory(aggregate_class: Callable[[], Any]) -> Callable[[], Any]:
    # As in sqlite3, the class is instantiated at the first row. An aggregate of no rows is NULL, without a call of
    # finalize().
    def step(context: list[Any], *values: Any) -> None:
        if not context:
            context.append(aggregate_class())
        context[0].step(*values)

    def final(context: list[Any]) -> Any:
        return context[0].finalize() if context else None

    return lambda: ([], step, final)


def _window_factory(aggregate_class: Callable[[], Any]) -> Callable[[], Any]:
    def factory() -> Any:
        aggregate = aggregate_class()
        return (
            aggregate,
            lambda context, *values: context.step(*values),
            lambda context: context.finalize(),
            lambda context: context.value(),
            lambda context, *values: context.inverse(*values),
        )

    return factory

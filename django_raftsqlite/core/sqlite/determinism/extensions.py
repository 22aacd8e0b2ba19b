"""The loading of SQLite extensions, with a record of the names that each extension registers."""

from __future__ import annotations

import hashlib
import os
from contextlib import closing
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import apsw

from ...common.unhooked import UnhookedConnection
from ...exceptions import OperationalError
from .. import forking
from ..text import statements, tokens
from .names import Names, Registration, collation, impure, module, names_of, registrations, without_kind

_SUFFIXES: Final = (".so", ".dylib")
"""The suffixes that SQLite tries when an extension's path does not exist."""


class Library(NamedTuple):
    """An extension's file and entry point, as passed to :meth:`sqlite3.Connection.load_extension`."""

    path: str
    entrypoint: str | None

    @property
    def name(self) -> str:
        """The name of the file without suffixes."""
        return Path(self.path).name.partition(".")[0]

    def is_same(self, other: Library) -> bool:
        """Return whether both libraries have the same entry point and resolve to the same file."""
        return self.entrypoint == other.entrypoint and self._file() == other._file()

    def _file(self) -> str:
        paths = (self.path + suffix for suffix in ("", *_SUFFIXES))
        return next((os.path.realpath(path) for path in paths if Path(path).is_file()), self.path)

    def load(self, connection: apsw.Connection) -> frozenset[Registration]:
        """Load the extension, and return the functions, collations and modules that it added or replaced.

        Raises apsw.Error.
        """
        before = registrations(connection)
        connection.load_extension(self.path, self.entrypoint)
        return (registrations(connection) - before) | _registered_alone(self)


@lru_cache(maxsize=64)
def _registered_alone(library: Library) -> frozenset[Registration]:
    """Load an extension on an empty connection, and return the functions, collations and modules that it registers.

    On a normal connection, SQLite's lists would not show that the extension replaced a collation or one of Django's
    functions. The empty connection has no Django functions, so a replacement appears as a new function. Each built-in
    collation is overridden by a stub that records calls. If a stub is no longer called, the extension replaced it.
    """
    collations = {"binary", "nocase", "rtrim"}
    called = set()

    def stand_in(name: str, _left: str, _right: str) -> int:
        called.add(name)
        return 0

    with forking.opening, closing(UnhookedConnection(":memory:")) as empty:
        for name in collations:
            empty.create_collation(name, partial(stand_in, name))
        before = registrations(empty)
        empty.enable_load_extension(True)
        try:
            empty.load_extension(library.path, library.entrypoint)
        except apsw.Error:  # the extension needs another extension, or tables
            return frozenset()
        for name in collations:
            empty.execute(f"SELECT 'a' < 'b' COLLATE {name}").fetchall()
        return (registrations(empty) - before) | {Registration(collation(name)) for name in collations - called}


class SetupResult(NamedTuple):
    """The columns and rows that one statement of an extension's setup returned."""

    columns: tuple[tuple[str, str], ...]
    rows: list[Any]


@dataclass(frozen=True, slots=True)
class Extension:
    """An extension that is loaded on every connection of a node.

    - ``names`` holds the functions, collations and modules that the extension and its setup SQL registered.
    - ``setup`` maps each setup statement, normalized by :func:`wording`, to its result.
    - ``impure`` holds the nondeterministic functions. Calling one may register more functions, collations or modules.
    - ``direct_only`` holds the functions with declared side effects (https://sqlite.org/c3ref/c_deterministic.html).
    - ``writes`` is true if statements that write may use the extension's functions and collations.
    """

    library: Library
    version: str | None
    writes: bool
    names: Names
    impure: Names
    direct_only: Names
    setup: dict[str, SetupResult]

    @property
    def unwritable(self) -> Names:
        """The extension's functions, collations and modules that statements which write must not use.

        If ``writes`` is false, all are forbidden. If it is true, only the functions with side effects are, and the
        virtual table modules, whose internal state cannot be compared between nodes.
        """
        modules = {name for name in self.names if name == module(without_kind(name))}
        return self.direct_only | modules if self.writes else self.names

    @property
    def description(self) -> str:
        """The text `name=version+digest`, by which members check that they have loaded the same extension."""
        digest = hashlib.sha256("\n".join([*sorted(self.names), *self.setup]).encode()).hexdigest()[:8]
        return "_".join(f"{self.library.name}={self.version or ''}+{digest}".split())


def wording(sql: str) -> str:
    """Return a statement in normalized form, without differences in spacing, comments, case and semicolons."""
    return " ".join(
        each.text.lower() if each.kind == "word" else each.text for each in tokens(sql) if each.text != ";"
    )


def install(
    connection: apsw.Connection, library: Library, *, version: str | None, writes: bool, setup: str
) -> Extension:
    """Load an extension, run the ``setup`` SQL, and return a record of both. Raises OperationalError."""
    where = f'OPTIONS["functions"] loads the extension {library.path}'
    if writes and not version:
        raise OperationalError(
            f'{where} with writes=True: add its version, such as version="1.2", so that members can compare it'
        )
    before = registrations(connection)
    # Enable only the C interface. SQL's load_extension() stays off.
    connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 1)
    try:
        added = library.load(connection)
    except apsw.Error as error:
        raise OperationalError(f"{where}, which fails: {error}") from error
    finally:
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 0)
    results = {}
    for sql in statements(setup):
        try:
            results[wording(sql)] = _set_up(connection, sql)
        except apsw.Error as error:
            raise OperationalError(f"{where}, whose setup {sql!r} fails: {error}") from error
    if results:
        added |= registrations(connection) - before
    replaced = names_of(added) & names_of(before)
    if replaced and not writes:
        raise OperationalError(
            f"{where}, which replaces {', '.join(sorted(replaced))}. Writes depend on that, so pass writes=True and "
            "a version. If the database has data, follow the steps in docs/functions.md"
        )
    direct_only = names_of(each for each in added if each.flags & apsw.SQLITE_DIRECTONLY)
    return Extension(library, version, writes, names_of(added), impure(added), direct_only, results)


def _set_up(connection: apsw.Connection, sql: str) -> SetupResult:
    """Run one statement of an extension's setup SQL, and return the result.

    Raises apsw.Error if the statement fails, or if it writes, since the write would bypass the log.
    """
    columns: tuple[tuple[str, str], ...] = ()

    def reads_only(cursor: apsw.Cursor, _sql: str, _bindings: object) -> bool:
        nonlocal columns
        if not cursor.is_readonly:
            raise apsw.SQLError("an extension's setup may not write; create tables in a migration")
        columns = cursor.get_description()
        return True

    cursor = connection.cursor()
    cursor.exec_trace = reads_only
    rows = cursor.execute(sql).fetchall()
    return SetupResult(columns, rows)

"""Checks that each function, collation and module means the same in all statements of a connection.

A statement runs on one of three kinds of SQLite connection. A reader has every function, collation and module.
The speculative connection, which runs the reads of a transaction that holds the write lease, lacks those that the
application registered on one Connection only. The connections on which members apply the log may also lack extensions
that are not meant for writes, or compute different results. A statement whose meaning would depend on the kind of
connection is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

import apsw

from ...exceptions import NotSupportedError
from ...sqlite.determinism.extensions import Library, wording
from ...sqlite.determinism.functions import COLLATION, FunctionRegistry
from ...sqlite.determinism.names import (
    Names,
    Registration,
    SchemaUses,
    Text,
    collation,
    function,
    impure,
    names_of,
    registrations,
    scan,
    schema_uses,
)
from ...sqlite.sql.classify import private_names
from ...sqlite.text import traits
from ..errors import operational
from ..reading import Answer, Reader, Readers, bind, select
from ..script import Read

_LOAD: Final = function("load_extension")
_ADVICE: Final = "Register it with OPTIONS['functions'] instead (docs/functions.md)."
_TEMP: Final = "Create an extension's virtual tables in the schema temp."


class Functions:
    """The functions, collations and modules of one Connection. The caller holds the Connection's lock.

    ``_local`` holds the names that the application has defined or redefined on this Connection only. ``_impure``
    holds the functions that may register further names when called, such as ``load_extension``. The names that every
    connection has are tracked by each reader's ``registry``.
    """

    def __init__(self, readers: Readers) -> None:
        self._readers = readers
        self._local: Names = frozenset()
        self._impure: Names = frozenset()
        self._shared: Names = frozenset()  # The names that a reader had before the first local name was added.
        self._loading = False
        self._readers_load = False
        self._uses: tuple[object, SchemaUses] | None = None

    def is_projects(self, name: str) -> bool:
        """Return whether the project or an extension has registered a function of this lower-case name."""
        return function(name) in self._local or name in self._registry.foreign

    # ---- registering

    def create(self, name: str, narg: int, code: object, register: Callable[[FunctionRegistry], None]) -> None:
        """Register a Python function or collation on this Connection's readers.

        Do nothing if the same callable, ``code``, is already registered under that name on every connection of the
        node. The function then stays usable in writes.
        """
        shared = code is not None and self._registry.registered(name, narg) == code
        name = collation(name) if narg == COLLATION else function(name)
        if shared and name not in self._local:
            return
        self._note_shared()
        self._readers.alter(lambda connection: register(FunctionRegistry(connection)))
        self._local |= {name}

    def enable_loading(self, *, enabled: bool) -> None:
        """Allow or forbid :meth:`load`, and SQL's `load_extension()`."""
        self._loading = enabled
        if not enabled:
            self._apply_loading()
        self._impure |= {_LOAD}

    def _apply_loading(self) -> None:
        """Allow or forbid the loading of extensions on the readers, as :meth:`enable_loading` last requested.

        Callers allow loading only when a load needs it, because a reader whose settings were changed can no longer be
        returned to the shared pool.
        """
        if (enabled := self._loading) != self._readers_load:
            self._readers.alter(lambda connection: connection.enable_load_extension(enabled))
            self._readers_load = enabled

    def load(self, library: Library) -> None:
        """Load an extension on this Connection's readers. Raise OperationalError on failure.

        Do nothing if ``OPTIONS["functions"]`` has already loaded the same extension on every connection.
        """
        if self._registry.has_loaded(library):
            return
        self._note_shared()
        self._apply_loading()
        try:
            self._add(self._readers.alter(library.load))
        except apsw.Error as error:
            raise operational(str(error)) from error

    def _add(self, added: frozenset[Registration]) -> None:
        self._local |= names_of(added)
        self._impure |= impure(added)

    def _note_shared(self) -> None:
        self._shared = self._shared or names_of(registrations(self._readers.current().connection))

    @property
    def _registry(self) -> FunctionRegistry:
        return self._readers.current().connection.registry

    # ---- statements on a reader

    def select(self, reader: Reader, sql: str, parameters: Any, read: Read | None = None) -> Answer:
        """Start a statement on a reader, and return the answer.

        Some statements, such as ``SELECT load_extension(...)``, register new functions. Those are recorded as local
        to this Connection.
        """
        registry = reader.connection.registry
        if not (self._local or self._impure or registry.impure):
            return select(reader, sql, parameters, self._readers, read)
        text = scan(sql)
        self._check_indexes(text)
        if text.names.isdisjoint(self._impure) and text.names.isdisjoint(registry.impure):
            return select(reader, sql, parameters, self._readers, read)
        done = registry.setup_result(wording(sql))
        if done is not None:  # SQLite would refuse to register the same names again.
            if read is not None:
                read.complete = True
                read.add(done.rows)
            return Answer(done.columns, list(done.rows))
        self._note_shared()
        if _LOAD in text.names:
            self._apply_loading()
        before = registrations(reader.connection)
        try:
            return select(reader, sql, parameters, self._readers, read)
        finally:
            if added := registrations(reader.connection) - before:
                self._add(added)
                self._repeat_on_others(reader, sql, parameters)

    def _repeat_on_others(self, reader: Reader, sql: str, parameters: Any) -> None:
        """Run a statement again on this Connection's other readers, after it registered new functions on ``reader``.

        All readers of a Connection must have the same functions.
        """
        bound = bind(reader, sql, parameters)

        def repeat(connection: apsw.Connection) -> None:
            if connection is not reader.connection:
                with suppress(apsw.Error):  # A statement that needs the missing name will report the error.
                    connection.execute(sql, bound).fetchall()

        reader.set_apart()
        self._readers.alter(repeat)

    def _check_indexes(self, text: Text) -> None:
        """Refuse a read that could search an index with a function or collation that this connection has redefined.

        The index was built with the original definition, so the search could miss rows.
        """
        replaced = self._local & self._shared
        if not replaced:
            return
        uses = self._schema_uses()
        used = _first(replaced & (text.names | _through(text, uses.reading)), text, uses.indexed, named=False)
        if used is not None:
            raise NotSupportedError(
                f"{used} is registered on this connection only, but the index was built without it, so a search could"
                f" miss rows. {_ADVICE}"
            )

    # ---- statements on the speculative connection, and in the log

    def reader_only(self, sql: str) -> str | None:
        """Return why a read must run on this Connection's own readers, or None if the host may also run it.

        For example, the read may call a function that the speculative connection lacks.
        """
        registry = self._registry
        if not (self._local or registry.direct_only):
            return None
        text = scan(sql)
        if self._local and (used := _first(self._local, text, self._schema_uses().reading)):
            return f"{used} is registered on this connection only, not with OPTIONS['functions']"
        if used := _first(registry.direct_only, text, {}):
            return f"{used} has side effects, and belongs in the setup of its extension in OPTIONS['functions']"
        return None

    def check_locked_read(self, sql: str) -> None:
        """Raise NotSupportedError if the host cannot run a read, as it must once the transaction has the lease."""
        self._check_tables(sql)
        if (why := self.reader_only(sql)) is not None:
            raise NotSupportedError(
                f"{why}, so a transaction cannot use it after its first write, with select_for_update(), or in the"
                " mode IMMEDIATE (docs/functions.md)."
            )

    def check_write(self, sql: str) -> None:
        """Raise NotSupportedError if a write uses a function, collation or module that another member may lack.

        Uses through the schema, such as in a trigger or an index, count too.
        """
        self._check_tables(sql)
        unwritable = self._registry.unwritable
        if not (self._local or unwritable) or traits(sql).verb == "DROP":
            return
        text = scan(sql)
        writing = self._schema_uses().writing
        if used := _first(self._local, text, writing):
            raise NotSupportedError(
                f"{used} is registered on this connection only; a write may use only functions, collations and"
                f" modules that every node has. {_ADVICE} {_TEMP}"
            )
        if used := _first(unwritable, text, writing):
            raise NotSupportedError(
                f"{used} comes from an extension, and is for reads only: read the result first, and pass it to the"
                " write. With writes=True in OPTIONS['functions'], a write may use an extension's collations, and its"
                f" functions without side effects. {_TEMP}"
            )

    def _check_tables(self, sql: str) -> None:
        """Refuse a statement that would find a replicated table in place of this connection's temporary one."""
        reader = self._readers.current().connection
        for name in sorted(private_names(reader, sql)) if reader.private else ():
            if {("main",), ("temp",)} <= set(reader.execute("SELECT schema FROM pragma_table_list(?)", (name,))):
                raise NotSupportedError(
                    f"the temporary table {name} exists on this connection only, and cannot be used in or after a"
                    f" replicated write; for the replicated table, write main.{name}"
                )

    def _schema_uses(self) -> SchemaUses:
        connection = self._readers.current().connection
        wanted = self._local | connection.registry.unwritable
        key = (connection.generation, connection.pragma("schema_version"), wanted)
        if self._uses is None or self._uses[0] != key:
            self._uses = (key, schema_uses(connection, wanted))
        return self._uses[1]


def _through(text: Text, uses: Mapping[str, Names]) -> Names:
    """Return the functions, collations and modules used in the definitions of a statement's tables and views."""
    return frozenset().union(*(uses[table] for table in uses.keys() & text.words))


def _first(names: Names, text: Text, uses: Mapping[str, Names], *, named: bool = True) -> str | None:
    """Return one of ``names`` that a statement uses, worded for an error message, or None if there is none.

    Uses through the schema always count. Uses in the statement's own text count only if ``named`` is true.
    """
    if named and (used := names & text.names):
        return min(used)
    for table in sorted(uses.keys() & text.words):
        if used := names & uses[table]:
            return f"{min(used)}, which the schema uses for {table},"
    return None

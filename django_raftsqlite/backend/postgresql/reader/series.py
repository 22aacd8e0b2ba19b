"""Prepares the statements of a batch, all before the first one runs.

A statement may name a table that an earlier one creates or changes. So those changes are rehearsed on an empty copy
of the schema.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Any

import apsw
from django.db import DatabaseError, NotSupportedError

from ....core.common.interruptions import suppress
from ....core.common.unhooked import UnhookedConnection
from ....core.sqlite import forking
from ....core.sqlite.determinism.functions import register
from ....core.sqlite.text import first_word
from ...placeholders import driver_style
from ..marker import look_up
from .sqlites import registrars_of
from .statements import Prepared, prepare
from .tables import Definition, definition_in


class _Rehearsal:
    """The tables and the views of a database, without their rows."""

    def __init__(self, connection: Any, stack: ExitStack) -> None:
        with forking.opening:
            self._copy = stack.enter_context(closing(UnhookedConnection(":memory:")))
        register(self._copy, registrars_of(connection))
        for (sql,) in look_up(connection, "SELECT sql FROM sqlite_schema WHERE type IN ('table', 'view')"):
            self.run(sql, None)

    def run(self, sql: str, params: Any) -> None:
        with suppress(apsw.Error):  # the real statement reports its own errors
            self._copy.execute(sql, params)

    def define(self, _connection: Any, table: str) -> Definition:
        return definition_in(self._copy, table)


def _single(prepared: Prepared) -> Prepared:
    """Refuse a CREATE TABLE AS that needs two statements: a batch might run the second after the first has failed."""
    if prepared.table_sql:
        raise NotSupportedError("In a batch, CREATE TABLE AS takes only integers, floats and texts. Use a cursor.")
    return prepared


def prepare_all(statements: Sequence[tuple[str, Any]], connection: Any) -> list[Prepared | DatabaseError]:
    """Return each statement as SQLite must run it, or the error that its reading has raised."""
    found: list[Prepared | DatabaseError] = []
    rehearsal: _Rehearsal | None = None
    with ExitStack() as stack:
        for sql, params in statements:
            try:
                prepared = _single(prepare(sql, params, connection, rehearsal.define if rehearsal else None))
            except DatabaseError as error:
                found.append(error)
                continue
            found.append(prepared)
            if len(found) < len(statements) and first_word(str(sql)) in {"CREATE", "ALTER", "DROP"}:
                rehearsal = rehearsal or _Rehearsal(connection, stack)
                rehearsal.run(*driver_style(prepared.sql, prepared.params))
    return found

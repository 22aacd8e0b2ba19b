"""Takes the row locks for a ``select_for_update()`` in the subquery of a write.

The driver honours FOR UPDATE only in a SELECT. So the subquery runs first, on its own, and its rows then replace it
in the write.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import time
from typing import Any

from django.db import NotSupportedError
from django.db.transaction import TransactionManagementError

from ..core import exceptions
from ..core.sqlite.sql.classify import FOR_UPDATE, markers
from ..core.sqlite.text import masked, shortened, traits

_MARKER = FOR_UPDATE.removesuffix(" */")
_ADVICE = "Lock the rows first, as with list(queryset.select_for_update()), and then write."


def locks_in_subquery(driver: Any, sql: str) -> bool:
    """Return whether a statement is a write whose subquery needs row locks. A serializable write locks everything."""
    return (
        isinstance(sql, str) and _MARKER in sql and bool(driver.read_committed and traits(sql).dml and markers(sql))
    )


def unsupported(sql: str, where: str) -> NotSupportedError:
    """Return the error for a write whose subquery cannot be run before it."""
    return NotSupportedError(f"select_for_update() cannot lock {where}: {shortened(sql)}\n{_ADVICE}")


def with_locked_rows(connection: Any, sql: str, params: Any, run: Callable[[str, Any], Any]) -> tuple[str, Any]:
    """Run a write's locking subqueries, and return the write with their rows in their place.

    - ``connection`` is Django's.
    - ``sql`` and ``params`` are in the driver's style.
    - ``run`` executes a query in the write's transaction, and returns the cursor.
    """
    if connection.autocommit and not connection.connection.in_transaction:
        raise TransactionManagementError("select_for_update cannot be used outside of a transaction.")
    if isinstance(params, Mapping):
        raise unsupported(sql, "in a write with named parameters")
    values = list(params)
    while found := markers(sql):
        code = masked(sql)
        start, end = _parentheses_around(code, min(found))
        first, last = (code.count("?", 0, each) for each in (start, end))
        try:
            cursor = run(sql[start:end], values[first:last])
        except exceptions.OperationalError as error:
            if not str(error).startswith(("no such column", "no such table")):
                raise
            raise unsupported(sql, "in a write's subquery that refers to the rest of the write") from error
        rows = cursor.fetchall()
        row = ", ".join("?" * len(cursor.description))
        listed = (
            f"VALUES {', '.join([f'({row})'] * len(rows))}" if rows else f"SELECT {row.replace('?', 'NULL')} LIMIT 0"
        )
        sql = f"{sql[:start]}SELECT * FROM ({listed}){sql[end:]}"
        # The driver parses a time of day, but binds none.
        values[first:last] = [str(value) if isinstance(value, time) else value for each in rows for value in each]
    return sql, values


def _parentheses_around(code: str, position: int) -> tuple[int, int]:
    """Return the span between the innermost parentheses around a position."""
    opened = []
    for found in re.finditer(r"[()]", code):
        if found[0] == "(":
            opened.append(found.end())
        elif opened and (start := opened.pop()) <= position <= found.start():
            return start, found.start()
    raise unsupported(code, "in a write, outside of a subquery")

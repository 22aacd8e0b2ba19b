"""The rewritten form of a write (``Pinned``): SQL that names the rows which the write changed, and their new values.

Unlike the original, such a statement is not affected by what others commit later. ``DELETE FROM t WHERE n < 5``, for
example, becomes a DELETE by the primary keys of the rows that it found. A row that another transaction adds before
the COMMIT is then not deleted, even if it matches.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from ..entry import AccessSet, Pinned, Row
from ..service_tables import IN_COMMIT_ORDER
from ..sql.table_keys import TableKeys, picker
from ..text import quoted
from .touched_rows import TouchedRow, TouchedRows


def access_set(
    locked: AccessSet, touched: TouchedRows, rowcount: int, assigned: set[int], most_parameters: int
) -> AccessSet:
    """Return the access set ``locked``, completed with the way to repeat the write that ``touched`` has recorded.

    ``assigned`` holds the positions of the columns that the same SQL has changed before, and is extended. The
    rewritten form sets all of these, so that a loop's statements keep one shape, and can be merged.
    """
    table = touched.target
    rows = [row for row in touched.rows if not row.indirect]
    if table is not None and table.hides_rowid:
        locked = locked._replace(hides_rowid=True)
    if provisional := touched.provisional_tables():
        locked = locked._replace(provisional=provisional)
    are_notices = touched.has_values and 0 < len(touched.notices) == rowcount
    if table is not None and table.name == IN_COMMIT_ORDER and are_notices:
        pinned = _filled(_shape_of_insert(table, table.columns[1:]), touched.notices)
        return locked._replace(pinned=pinned, is_row_local=True)
    if table is not None and not touched.wrote and not rowcount:
        return locked._replace(is_row_local=True)
    if why := _why_not_pinned(touched, rows, rowcount):
        return locked._replace(
            digest=touched.digest(), unrepeatable=why, escalated=touched.is_escalated, passes=touched.is_passing
        )
    return _with_pinned_form(locked, touched, rows, assigned, most_parameters)


def _with_pinned_form(
    locked: AccessSet, touched: TouchedRows, rows: list[TouchedRow], assigned: set[int], most_parameters: int
) -> AccessSet:
    """Add the statement that names ``rows`` to ``locked``, and decide whether it depends on any other rows."""
    table = touched.target
    assert table is not None
    assigned.update(place for row in rows for place in row.replaced)
    changed = [table.columns[place] for place in sorted(assigned)]
    rekeys = not table.unique_columns.isdisjoint(changed)
    # One row may take the unique value that an earlier row has given up. So such rows must keep their order.
    ordered = rekeys and "_rowid_" not in table.columns
    is_isolated = len(rows) == len(touched.rows) and table.is_isolated(rekeys=rekeys or rows[0].operation == "DELETE")
    if is_isolated and (ordered or not rekeys):
        return _as_row_local(locked, table, rows, changed, ordered=ordered)
    pinned = _pinned(table, rows, changed or table.columns[-1:], ordered=ordered)
    if touched.is_large or len(pinned.values) > most_parameters:
        return locked._replace(
            digest=touched.digest(), unrepeatable=f"one statement changed many rows of {table.name}"
        )
    binds_at_once = table.has_immediate_parents and _refers_to_parents(locked)
    why = f"a foreign key of {table.name} is not deferred" if binds_at_once else ""
    return locked._replace(digest=touched.digest(), pinned=pinned, unrepeatable=why)


def _as_row_local(
    locked: AccessSet, table: TableKeys, rows: list[TouchedRow], changed: list[str], *, ordered: bool
) -> AccessSet:
    """Describe a write that depends only on its own rows: by their hashes, and a statement for those that differ."""
    written = [(table.name, table.identify(row.values), row.left) for row in rows]
    differing = [row for row in rows if row.replaced or row.operation != "UPDATE"]
    pinned = _pinned(table, differing, changed, ordered=ordered) if differing else None
    return locked._replace(pinned=pinned, is_row_local=True, rows=written)


def _refers_to_parents(locked: AccessSet) -> bool:
    return any(parent is not None for *_, parent in locked.references)


def _why_not_pinned(touched: TouchedRows, rows: list[TouchedRow], rowcount: int) -> str:
    """Return the reason why no statement can name the rows of a write, or "" if one can."""
    table = touched.target
    if table is None:
        return "it wrote to a view or a virtual table"
    # With ON CONFLICT FAIL, the rewritten form would be a write that the backend's SQL dialect refuses.
    if table.has_triggers or table.resolves_by_fail:
        return f"{table.name} has {'triggers' if table.has_triggers else 'ON CONFLICT FAIL'}"
    if touched.keeps_rowids:
        return f"it names the rowid of {table.name}"
    if touched.tables or not touched.has_values:
        return f"one statement's rows of {table.name} were too many, too large or not known"
    if not rows or len(rows) != rowcount or _has_lost_identities(touched, table, rows):
        return f"a statement replaced rows of {table.name}, or changed their primary keys"
    return ""


def _has_lost_identities(touched: TouchedRows, table: TableKeys, rows: list[TouchedRow]) -> bool:
    """Return whether a row has no key that names it, or whether a write both deleted and wrote rows."""
    if not table.is_named_by_rowid and any(None in table.identify(row.values) for row in rows):
        return True
    operations = {row.operation for row in rows}
    # A row that REPLACE has put in its own place looks updated, but its deletion may have affected the other rows.
    affects = "UPDATE" in operations and len(touched.rows) > 1 and (table.cascades or table.uniques)
    if affects and touched.judgement.is_insert and touched.judgement.collisions.replaces:
        return True
    return "DELETE" in operations and len(operations) > 1


def _pinned(table: TableKeys, rows: list[TouchedRow], changed: list[str], *, ordered: bool) -> Pinned:
    """Return the statement that writes ``rows``. Unless it is ``ordered``, SQLite chooses the order of an UPDATE."""
    return _filled(_shape(table, frozenset([row.operation for row in rows]), tuple(changed), ordered=ordered), rows)


class _Shape(NamedTuple):
    """A rewritten form without values, and a function that takes those from a row."""

    pinned: Pinned
    values_of: Callable[[Row], Row]


def _filled(shape: _Shape, rows: list[TouchedRow]) -> Pinned:
    values = [*chain.from_iterable(map(shape.values_of, map(attrgetter("values"), rows)))]
    return shape.pinned._replace(values=values)


@lru_cache(maxsize=512)
def _shape(table: TableKeys, operations: frozenset[str], changed: tuple[str, ...], *, ordered: bool) -> _Shape:
    name = quoted(table.name)
    key = table.identity.expressions
    if "DELETE" in operations:
        before = f"DELETE FROM {name} WHERE ({', '.join(key)}) IN (SELECT * FROM ("
        single = f"DELETE FROM {name} WHERE {table.by_key}"
        return _Shape(Pinned(before, "))", len(key), 0, (), single, table.may_scan), table.identify)
    stored = table.columns[table.stored]
    if "UPDATE" not in operations:
        return _shape_of_insert(table, stored)
    upsert = (
        f" ON CONFLICT ({', '.join(key)}) DO UPDATE SET {', '.join(f'{each} = excluded.{each}' for each in changed)}"
    )
    if "INSERT" in operations:
        return _shape_of_insert(table, stored, upsert)
    numbers = {column: number for number, column in enumerate(changed, len(key) + 1)}
    given = {column: f"_raftsqlite.column{number}" for column, number in numbers.items()}
    where = " AND ".join(f"{name}.{column} = _raftsqlite.column{number}" for number, column in enumerate(key, 1))
    # Only an INSERT keeps the order of its rows, so use an upsert. It reads the unchanged columns from the table.
    if ordered:
        selected = ", ".join(given.get(column, f"{name}.{column}") for column in stored)
        before = f"INSERT INTO {name} ({', '.join(stored)}) SELECT {selected} FROM ("
        after = f") AS _raftsqlite CROSS JOIN {name} WHERE {where}{upsert}"
    else:
        before = f"UPDATE {name} SET {', '.join(map(' = '.join, given.items()))} FROM ("
        after = f") AS _raftsqlite WHERE {where}"
    single = f"UPDATE {name} SET {', '.join(f'{each} = ?{numbers[each]}' for each in changed)} WHERE {table.by_key}"
    places = table.places([*key, *changed])
    pinned = Pinned(before, after, len(places), 0 if ordered else len(key), (), single, table.may_scan)
    return _Shape(pinned, picker(places))


def _shape_of_insert(table: TableKeys, columns: list[str], after: str = "") -> _Shape:
    before = f"INSERT INTO {quoted(table.name)} ({', '.join(columns)}) "
    return _Shape(Pinned(before, after, len(columns), 0, ()), picker(table.places(columns)))

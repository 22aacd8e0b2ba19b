"""The rows of a statement that is too large to record. They are read from the tables, before and after it runs.

A recording holds every former value of each row. To need less memory, this module keeps only each row's keys, and the
values that the statement sets:

1. The statement runs once, which tells the rowids that it writes, and is undone.
2. :class:`RereadRows` reads the keys of those rows.
3. The statement runs again, and :meth:`RereadRows.name_rows` reads the rows as it has left them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, NamedTuple

import apsw

from ..entry import Row, pack, short_hash
from ..sql.table_keys import TableKeys
from ..text import quoted
from .touched_rows import TouchedRow, TouchedRows

MAX_VALUE_BYTES = 32 * 1024 * 1024
"""The most bytes of new values that are kept. Above that, the write locks its rows, but has no rewritten form."""


class _FormerTable(NamedTuple):
    """A table that the statement writes, as it was before the statement.

    ``former`` has the values at ``key_places`` for each written rowid, or None if that row did not exist yet.
    ``size`` is the number of all rows in the table.
    """

    keys: TableKeys
    key_places: list[int]
    former: dict[int, Row | None]
    size: int


class _Unnamed(Exception):
    """The rowids do not tell which rows a statement has written."""


def can_reread(touched: TouchedRows) -> bool:
    """Return whether a statement's tables have rowids, and it neither replaces rows nor sets their primary keys."""
    judgement = touched.judgement
    target = touched.target
    if target is None or judgement.collisions.replaces:
        return False
    updated = target.columns_named(judgement.updated)
    sets_key = "rowid" in judgement.updated or not updated.isdisjoint(target.identity.expressions)
    return not sets_key and all(table.has_rowid for table, _ in touched.rowids())


class RereadRows:
    """A reader of the rows that one statement writes. Create it while the database is as before the statement.

    ``first`` is the recording of a run that has been undone, which tells the rowids.
    """

    def __init__(self, connection: apsw.Connection, first: TouchedRows) -> None:
        self._connection = connection
        self._judgement = first.judgement
        self._value_bytes = 0
        self._tables: dict[str, _FormerTable] = {}
        with suppress(UnicodeDecodeError):
            for keys, rowids in first.rowids():
                places = _key_places(keys)
                former: dict[int, Row | None] = dict.fromkeys(rowids)
                former.update(self._select(keys, [keys.columns[place] for place in places], rowids))
                self._tables[keys.name] = _FormerTable(keys, places, former, self._count(keys))

    def name_rows(self, second: TouchedRows) -> None:
        """Read the rows after the second run, and pass them to its recording, ``second``.

        Do nothing if the rows cannot be identified, for example because the two runs have written different rowids.
        """
        try:
            rows = [row for keys, rowids in second.rowids() for row in self._rows(keys, rowids)]
        except (_Unnamed, UnicodeDecodeError):
            return
        second.adopt(rows, has_values=self._value_bytes <= MAX_VALUE_BYTES)

    def _rows(self, keys: TableKeys, rowids: Sequence[int]) -> Iterator[TouchedRow]:
        """Yield the rows of one table in the order in which they were written, and then those that are gone."""
        table = self._tables.pop(keys.name, None)
        if table is None or table.former.keys() != set(rowids):
            raise _Unnamed
        is_target = keys.name == self._judgement.target
        assigned = self._assigned_places(table) if is_target else []
        size = table.size
        for rowid, now in self._select(keys, keys.selected, list(table.former)):
            values = self._kept_values(table, now, assigned)
            row = TouchedRow(keys, values, {}, "INSERT", not is_target, short_hash(now[keys.stored]))
            if (former := table.former.pop(rowid)) is not None:
                row.operation = "UPDATE"
                row.replaced = dict.fromkeys(assigned) | _changed_keys(table, former, now)
            size += former is None
            yield row
        for former in filter(None, table.former.values()):
            by_place = dict(zip(table.key_places, former, strict=True))
            yield TouchedRow(keys, tuple(map(by_place.get, range(len(keys.columns)))), {}, "DELETE", not is_target)
            size -= 1
        if size != self._count(keys):  # a trigger has replaced a row, or a rowid has changed
            raise _Unnamed

    def _count(self, keys: TableKeys) -> int:
        count: int = self._connection.execute(f"SELECT count(*) FROM {quoted(keys.name)}").get
        return count

    def _assigned_places(self, table: _FormerTable) -> list[int]:
        """Return the places of the columns that the statement sets, apart from the keys. All count as changed."""
        places = map(table.keys.columns.index, table.keys.columns_named(self._judgement.updated))
        return sorted(set(places).difference(table.key_places))

    def _kept_values(self, table: _FormerTable, row: Row, assigned: list[int]) -> Row:
        """Return ``row`` with None for all columns but its keys and, within MAX_VALUE_BYTES, its new values."""
        width = len(table.keys.columns)
        written = range(width) if self._judgement.is_insert else assigned
        if self._value_bytes <= MAX_VALUE_BYTES:
            self._value_bytes += len(pack([row[place] for place in written]))
        values: list[Any] = [None] * width
        for place in chain(table.key_places, written if self._value_bytes <= MAX_VALUE_BYTES else ()):
            values[place] = row[place]
        return (*values, *row[width:])

    def _select(self, keys: TableKeys, terms: Sequence[str], rowids: Sequence[int]) -> Iterator[tuple[int, Row]]:
        select = f"SELECT {', '.join(terms)}, _rowid_ FROM {quoted(keys.name)} WHERE _rowid_ = ?"
        cursor = self._connection.cursor()
        try:
            yield from ((row[-1], row[:-1]) for row in cursor.executemany(select, zip(rowids)))
        finally:
            cursor.close(True)


def _key_places(keys: TableKeys) -> list[int]:
    """Return the places of the columns that name a row, are unique, or refer to a parent."""
    referring = (column for _, columns, _ in keys.parents for column in columns)
    needed = {*keys.identity.expressions, *keys.unique_columns, *referring}
    return [place for place, column in enumerate(keys.columns) if column in needed]


def _changed_keys(table: _FormerTable, former: Row, now: Row) -> dict[int, Any]:
    """Return the former values of the changed key columns, by place. Raise _Unnamed if the row's identity changed."""
    pairs = zip(table.key_places, former, strict=True)
    changed = {place: old for place, old in pairs if old != now[place] or type(old) is not type(now[place])}
    if any(table.keys.columns[place] in table.keys.identity.expressions for place in changed):
        raise _Unnamed
    return changed

"""The proof that a large statement has met none of the others' row locks, without finding its own.

Others have few locks, and get no new ones under the write lease. So it is far quicker to look for theirs among the
statement's rowids than to name and lock each of its rows, while all writers wait.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import apsw

from ..lock_modes import HASHED, WHOLE
from ..sql.table_keys import TableKeys
from ..text import quoted
from .reread_rows import can_reread
from .touched_rows import TouchedRows

OthersLocks = Mapping[str, Collection[int]]
"""The keys that other transactions hold or await, by table. The table "" stands for all."""


def passes(connection: apsw.Connection, others: OthersLocks, touched: TouchedRows) -> bool:
    """Return whether a statement certainly needs no lock that one of the ``others`` could keep from it."""
    judgement = touched.judgement
    target = touched.target
    may_collide = judgement.collisions.skips or judgement.is_upsert  # with rows that it does not write
    if "" in others or target is None or may_collide or not can_reread(touched):
        return False
    assigned = set(target.columns) if judgement.is_insert else target.columns_named(judgement.updated)
    rekeys = not target.unique_columns.isdisjoint(assigned)
    refers = any(parent in others and not assigned.isdisjoint(columns) for parent, columns, _ in target.parents)
    if refers or (rekeys and target.cascades and not judgement.is_insert):
        return False
    for table, rowids in touched.rowids():
        keys = set(others.get(table.name, ()))
        is_target = table.name == target.name
        if table.has_triggers or _has_table_or_value(keys, rekeys=rekeys if is_target else bool(table.uniques)):
            return False
        is_readable = is_target and judgement.operation != "DELETE"
        if keys and _has_row(connection, table, rowids, keys, is_readable=is_readable):
            return False
    return True


def _has_table_or_value(keys: set[int], *, rekeys: bool) -> bool:
    """Return whether the ``keys`` have their whole table, or may have a unique value that a statement has set."""
    return WHOLE in keys or (rekeys and max(keys, default=0) >= HASHED)


def _has_row(
    connection: apsw.Connection, table: TableKeys, rowids: Sequence[int], keys: set[int], *, is_readable: bool
) -> bool:
    """Return whether one of the written rows may have one of the ``keys``. Deleted rows are not readable."""
    if table.is_named_by_rowid and min(rowids, default=1) > 0 and max(rowids, default=0) < HASHED:
        return not keys.isdisjoint(rowids)
    if not is_readable:
        return True
    select = f"SELECT {', '.join(table.identity.expressions)} FROM {quoted(table.name)} WHERE _rowid_ = ?"
    cursor = connection.cursor()
    try:
        rows: Any = cursor.executemany(select, zip(rowids))
        return not keys.isdisjoint(map(table.identity.key, rows))
    except UnicodeDecodeError:
        return True
    finally:
        cursor.close(True)

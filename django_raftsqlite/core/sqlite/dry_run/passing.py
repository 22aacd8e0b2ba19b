"""A proof that a large statement has written no row that another transaction has locked.

Other transactions have few locks, and get no new ones while this one has the write lease. So it is far quicker to
look for their keys among the statement's rowids than to read and lock each of its rows, while all writers wait. If
the proof succeeds, the statement holds its tables *in passing*: all of them but the rows that others have locked.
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
    """Return whether a statement certainly needs no lock that conflicts with the ``others``. False if in doubt."""
    judgement = touched.judgement
    target = touched.target
    # A write that skips rows, or an upsert, may have collided with rows that are not among its rowids.
    may_collide = judgement.collisions.skips or judgement.is_upsert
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
    """Return whether ``keys`` lock the whole table, or may lock a unique value that the statement has set.

    ``rekeys`` says whether the statement may have set any unique value. The key of such a value is a hash.
    """
    return WHOLE in keys or (rekeys and max(keys, default=0) >= HASHED)


def _has_row(
    connection: apsw.Connection, table: TableKeys, rowids: Sequence[int], keys: set[int], *, is_readable: bool
) -> bool:
    """Return whether one of the rows with these ``rowids`` may have one of the lock ``keys``.

    If a row's key is not its rowid, it must be read. If the rows are not readable, as after a DELETE, the answer is
    True.
    """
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

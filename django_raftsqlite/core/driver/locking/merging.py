"""The merging of a write set's neighbouring writes into statements of many rows, which are quicker to replay.

This works on each write's rewritten form (``Pinned``): SQL that names the changed rows and their new values. Writes
have the same *shape* if those forms differ only in their values, as a loop's INSERTs into one table do.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, groupby

from ...sqlite.entry import Pinned, SQLiteValue, Statement, rowcount_digest
from ...sqlite.sql.table_keys import values_clause
from ...sqlite.text import target_table

MAX_ROWS = 500
"""The most rows in one merged statement."""
MAX_PARAMETERS = 4000
"""The most parameters in one merged statement, unless a single row has more.

Both limits keep the SQL short and make the same text recur, so that SQLite prepares it only once.
"""


def merged(writes: Iterable[tuple[Statement, Pinned]]) -> Iterator[Statement]:
    """Yield statements that make the same changes as ``writes``: pairs of an original and its rewritten form.

    All writes must be row-local, that is, depend on no rows but their own. Merging them is safe for three reasons:

    1. Such a write depends on no other table. So the writes can be grouped by table, each table's in their order.
    2. Where the order of rows can matter, the rewritten form is an INSERT or an upsert, which keeps that order.
    3. The values already hold whatever a write's clock and random seed have decided. So a merged statement can use
       the clock and seed of its first write.
    """
    by_table: dict[str, list[tuple[Statement, Pinned]]] = {}
    for write in writes:
        by_table.setdefault(target_table(write[1].before), []).append(write)
    for _, group in groupby(chain.from_iterable(by_table.values()), lambda write: write[1][:4]):
        neighbours = list(group)
        first, shape = neighbours[0]
        values = [*chain.from_iterable(pinned.values for _, pinned in neighbours)]
        if shape.key_width:
            values = _last_of_each_row(values, shape)
        elif shape.width == 1 and shape.before.startswith("DELETE"):
            values.sort(key=lambda key: key if isinstance(key, int) else 0)  # so that a statement touches fewer pages
        size = shape.width * (1 if shape.one_by_one else max(min(MAX_ROWS, MAX_PARAMETERS // shape.width), 1))
        for start in range(0, len(values), size):
            yield pinned_statement(first._replace(counts=None), shape, values[start : start + size])


def pinned_statement(original: Statement, shape: Pinned, values: Sequence[SQLiteValue]) -> Statement:
    """Return the statement that writes some rows' ``values``, with the clock and seed of the ``original``."""
    rows = len(values) // shape.width
    sql = shape.single if shape.single and rows == 1 else _text(shape.before, shape.after, shape.width, rows)
    return original._replace(sql=sql, parameters=values, expect=rowcount_digest(rows))


@lru_cache(maxsize=64)
def _text(before: str, after: str, width: int, rows: int) -> str:
    return before + values_clause(rows, width) + after


def _last_of_each_row(values: list[SQLiteValue], shape: Pinned) -> list[SQLiteValue]:
    """Leave out the updates that a later one overwrites, since UPDATE FROM changes each row only once."""
    rows = (values[start : start + shape.width] for start in range(0, len(values), shape.width))
    return [*chain.from_iterable({tuple(row[: shape.key_width]): row for row in rows}.values())]

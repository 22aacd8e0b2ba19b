"""The statements that replace a transaction's pinned writes: neighbours of one shape become one of many rows."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, groupby

from ...sqlite.entry import Pinned, SQLiteValue, Statement, rowcount_digest
from ...sqlite.sql.table_keys import values_clause
from ...sqlite.text import target_table

MAX_ROWS = 500
MAX_PARAMETERS = 4000
"""The size of a merged statement. With a short text that recurs, SQLite prepares the statement only once."""


def merged(writes: Iterable[tuple[Statement, Pinned]]) -> Iterator[Statement]:
    """Yield statements that make the changes of some writes, each given with its row-local pinned form.

    The rows keep their order wherever it can matter, since such a write is pinned as an INSERT or an upsert. The
    values hold all that each write's clock and seed have decided. A row-local write depends on no other table, so
    each table's writes become neighbours.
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

"""The ORM's SELECT within a site's SQL, as in ``f"DELETE FROM t WHERE id IN ({sql})"``.

That SELECT is SQLite's, and the text around it is PostgreSQL's. So a compiler ends the SQL that it hands out with a
*label*: a comment with its length, its checksum, and the names and types of its columns. The reader takes the SELECT
for a table. If a site has edited the SELECT, the label no longer fits, and the whole text is SQLite's.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote
from zlib import crc32

from ....core.sqlite.sql.classify import markers
from ....core.sqlite.text import comments, folded, names, quoted
from ...own_sql import MARK
from ..expressions.sql import fill
from ..translations import Sql
from .datatypes import name_of_type, type_named
from .errors import OnlyForSqlite
from .parameters import Parameters
from .parser import Tree, nodes_of, numbered
from .rows import Shape, name_at
from .sources import Cte
from .values import as_sqlites

_LABEL: Final = re.compile(rf" {re.escape(MARK)} (/\* rows (\d{{1,9}}) ([0-9a-f]{{8}}) ([^*]*) \*/)")


class Embedded(NamedTuple):
    """A SELECT of the ORM's. ``places`` are those of its parameters among the parameters of the whole text."""

    sql: str
    shapes: list[Shape]
    places: range


def as_tables(selects: Mapping[str, Embedded], trees: list[Tree], parameters: Parameters) -> dict[str, Cte]:
    """Return the tables for some SELECTs. Raise OnlyForSqlite if one reads a CTE of the trees, which we rename."""
    ctes = {folded(each["ctename"]) for kind, each in nodes_of(trees if selects else []) if kind == "CommonTableExpr"}
    tables = {}
    for name, (sql, shapes, places) in selects.items():
        if not ctes.isdisjoint(names(sql)):
            raise OnlyForSqlite
        tables[name] = table_of((sql, [parameters.spelled(each, as_sqlites) for each in places]), shapes)
    return tables


def table_of(sql: Sql, shapes: Sequence[Shape]) -> Cte:
    """Return the ORM's SELECT as a table that a site's SQL can read."""
    columns = ", ".join(map(name_at, range(len(shapes))))
    return Cte(fill(f'(WITH "the rows"({columns}) AS ({{0}}) SELECT * FROM "the rows")', sql), shapes)


def _checksum(sql: str) -> str:
    return f"{crc32(sql.encode(errors='replace')):08x}"


def labelled(sql: str, shapes: Sequence[Shape]) -> str:
    """Return the ORM's SQL with the comment that says that it is SQLite's, and a plain SELECT also with its label."""
    if not shapes or markers(sql):  # the driver finds no row locks within a subquery
        return f"{sql} {MARK}"
    # Django would interpret a percent sign.
    columns = (f"{quote(each.name, safe='').replace('%', '=')}:{name_of_type(each.field)}" for each in shapes)
    return f"{sql} {MARK} /* rows {len(sql)} {_checksum(sql)} {' '.join(columns)} */"


def _shape(column: str) -> Shape:
    name, _, type_name = column.partition(":")
    return Shape(unquote(name.replace("=", "%")), type_named(type_name))


def taken_apart(sql: str, params: Any) -> tuple[str, dict[str, Embedded]]:
    """Return a text in which a table's name stands for each labelled SELECT, and those SELECTs by name."""
    if "/* rows " not in sql or not isinstance(params, list | tuple):
        return sql, {}
    starts = {start for start, _ in comments(sql)}  # a label within a string is a part of that string
    found: dict[str, Embedded] = {}
    parts = []
    end = count = 0
    for label in (each for each in _LABEL.finditer(sql) if each.start(1) in starts):
        start = label.start() - int(label[2])
        select = sql[start : label.start()]
        if start < end or _checksum(select) != label[3]:
            return sql, {}
        before = count + _placeholders(sql[end:start])
        count = before + _placeholders(select)
        name = f"raftsqlite select {len(found)}"
        found[name] = Embedded(select, list(map(_shape, label[4].split())), range(before, count))
        # The placeholders stay in a comment, so that all parameters keep their numbers.
        parts += [sql[end:start], f"SELECT * FROM {quoted(name)} /* {'%s ' * (count - before)}*/"]
        end = label.end()
    return "".join([*parts, sql[end:]]), found


def _placeholders(sql: str) -> int:
    return len(numbered(sql, has_parameters=True).keys)

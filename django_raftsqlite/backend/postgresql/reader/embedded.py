"""The ORM's SELECT within a site's SQL, as in ``f"DELETE FROM t WHERE id IN ({sql})"``.

That SELECT is SQLite's, and the text around it is PostgreSQL's. So a compiler ends the SQL that it hands out with a
*label*: a comment with the number and the checksum of its tokens, and the names and types of its columns. The reader
takes the SELECT for a table. An edited SELECT mixes both dialects, and is refused.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple
from zlib import crc32

from django.db.models import TextField

from ....core.sqlite.sql.classify import markers
from ....core.sqlite.text import (
    Token,
    comments,
    folded,
    from_comment,
    in_comment,
    located_tokens,
    outer_tokens,
    quoted,
    tokens,
)
from ...own_sql import MARK, is_marked
from ..expressions.sql import fill
from ..translations import Sql
from .datatypes import name_of_type, type_named
from .errors import unsupported
from .parameters import Parameters
from .parser import Tree, nodes_of, numbered
from .rows import Shape, name_at
from .scopes import Reading
from .sources import Cte
from .values import as_sqlites

_LABEL: Final = re.compile(rf" {re.escape(MARK)} (/\* rows (\d{{1,9}}) ([0-9a-f]{{8}}) ([^*]*) \*/)")
_SET_OPERATORS: Final = frozenset(("UNION", "INTERSECT", "EXCEPT", "ALL", "DISTINCT"))
_OF_A_WHOLE_SELECT: Final = frozenset(("UNION", "INTERSECT", "EXCEPT", "ORDER", "LIMIT"))
"""The clauses of the ORM's SELECT that would reach into a site's union, unless parentheses end them."""
_AFTER_A_TABLE: Final = frozenset(
    (
        *(")", ";", "ORDER", "LIMIT", "OFFSET", "FETCH", "FOR", "ON", "RETURNING", "WITH"),
        *_SET_OPERATORS,
    )
)
"""The tokens that may follow the ORM's SELECT. Any other, such as AND, would continue one of its clauses."""


class Embedded(NamedTuple):
    """A SELECT of the ORM's, found within a site's SQL.

    ``shapes`` describes its columns. ``places`` are the indexes of its parameters among those of the whole text.
    """

    sql: str
    shapes: list[Shape]
    places: range

    @property
    def locks_rows(self) -> bool:
        return bool(markers(self.sql))

    def with_slots(self, parameters: Parameters) -> Sql:
        return self.sql, [parameters.spelled(each, as_sqlites) for each in self.places]


def as_tables(
    selects: Mapping[str, Embedded], trees: list[Tree], parameters: Parameters, reading: Reading
) -> dict[str, Cte]:
    """Return each of the ORM's ``selects`` as a table, by name.

    Refuse a SELECT that reads a table with the name of a CTE in the site's ``trees``. The reader renames those CTEs,
    so the SELECT would not see them. Only a recursive CTE that consists of the SELECT may be read by it.
    """
    ctes = {folded(each["ctename"]) for kind, each in nodes_of(trees if selects else []) if kind == "CommonTableExpr"}
    tables = {}
    for name, select in selects.items():
        sql, params = select.with_slots(parameters)
        both = ctes & _tables_of(sql) if ctes else set()
        if both and (cte := _recursive_cte_of(name, trees)) and folded(cte["ctename"]) in both:
            both.remove(folded(cte["ctename"]))
            sql = _with_own_recursion(sql, cte)
        if both:
            raise unsupported(f'a CTE named "{min(both)}" beside the ORM\'s SELECT of a table of that name')
        reading.locks_rows |= select.locks_rows
        tables[name] = table_of((sql, params), select.shapes)
    return tables


def _recursive_cte_of(name: str, trees: list[Tree]) -> Tree | None:
    """Return the CTE of a WITH RECURSIVE whose whole query is the ORM's SELECT ``name``, if there is one."""
    clauses = (each.get("withClause") or {} for kind, each in nodes_of(trees) if kind == "SelectStmt")
    for item in (item for each in clauses if each.get("recursive") for item in each["ctes"]):
        cte: Tree = item["CommonTableExpr"]
        sources = cte["ctequery"].get("SelectStmt", {}).get("fromClause") or []
        if [each.get("RangeVar", {}).get("relname") for each in sources] == [name]:
            return cte
    return None


def _with_own_recursion(sql: str, cte: Tree) -> str:
    """Return a SELECT of a recursive CTE's rows, in which the ORM's ``sql`` finds the CTE by its own name."""
    name = quoted(cte["ctename"])
    columns = ", ".join(quoted(each["String"]["sval"]) for each in cte.get("aliascolnames") or ())
    return f"WITH RECURSIVE {name}{f' ({columns})' if columns else ''} AS ({sql}) SELECT * FROM {name}"


def _tables_of(sql: str) -> set[str]:
    """Return the names that may be tables in the ORM's SQL.

    A name after a comma counts too, unless a dot or a parenthesis follows: the ORM writes a column as `table.column`.
    """
    words = [*tokens(sql), Token("other", "")]
    return {
        folded(name.name)
        for before, name, after in zip(words, words[1:], words[2:], strict=False)
        if before.text.upper() in {"FROM", "JOIN", ","} and after.text not in {".", "("}
    }


def table_of(sql: Sql, shapes: Sequence[Shape]) -> Cte:
    """Return the ORM's SELECT as a table that a site's SQL can read."""
    columns = ", ".join(map(name_at, range(len(shapes))))
    return Cte(fill(f'(WITH "the rows"({columns}) AS ({{0}}) SELECT * FROM "the rows")', sql), shapes)


def _outline(sql: str) -> list[tuple[int, str]]:
    """Return the tokens of a text with their positions, and with "?" for each placeholder and constant.

    So `n > %s` has the same tokens as `n > -4`, which ``str(queryset.query)`` makes of it.
    """
    text = re.sub(r"%|-(?=\d)", " ", sql.replace("%s", "? "))
    return [
        (start, "?" if kind == "string" or word[0].isdigit() or word in {"True", "False"} else word)
        for start, (kind, word) in located_tokens(text)
    ]


def _checksum(outline: list[tuple[int, str]]) -> str:
    return f"{crc32(' '.join(word for _, word in outline).encode(errors='replace')):08x}"


def labelled(sql: str, shapes: Sequence[Shape]) -> str:
    """Return the ORM's SQL with the comment that says that it is SQLite's, and a SELECT also with its label."""
    if not shapes:
        return f"{sql} {MARK}"
    outline = _outline(sql)
    columns = map(_in_label, shapes)
    return f"{sql} {MARK} /* rows {len(outline)} {_checksum(outline)} {' '.join(columns)} */"


def _in_label(shape: Shape) -> str:
    collation = getattr(shape.field, "db_collation", None)
    column = f"{in_comment(shape.name)}:{name_of_type(shape.field)}"
    return f"{column}@{in_comment(collation)}" if collation else column


def _shape(column: str) -> Shape:
    column, _, collation = column.partition("@")
    name, _, type_name = column.partition(":")
    field = TextField(db_collation=from_comment(collation)) if collation else type_named(type_name)
    return Shape(from_comment(name), field)


def is_marked_by_site(sql: str) -> bool:
    """Return whether a text has the comment that says that it is SQLite's, apart from the ORM's labels."""
    return is_marked(_LABEL.sub("", sql))


def taken_apart(sql: str, params: Any) -> tuple[str, dict[str, Embedded]]:
    """Return a text in which a table's name stands for each labelled SELECT, and those SELECTs by name."""
    if "/* rows " not in sql or is_marked_by_site(sql):
        return sql, {}
    starts = {start for start, _ in comments(sql)}  # a label within a string is a part of that string
    found: dict[str, Embedded] = {}
    parts = []
    end = count = 0
    for label in (each for each in _LABEL.finditer(sql) if each.start(1) in starts):
        start = _start_of_select(sql, label, end)
        select = sql[start : label.start()]
        before = count + _placeholders(sql[end:start], params)
        count = before + _placeholders(select, params)
        name = f"raftsqlite select {len(found)}"
        in_format_style = select.replace("%", "%%") if params is None else select
        found[name] = Embedded(in_format_style, list(map(_shape, label[4].split())), range(before, count))
        # The placeholders stay in a comment, so that all parameters keep their numbers.
        parts += [sql[end:start], f"SELECT * FROM {quoted(name)} /* {'%s ' * (count - before)}*/"]
        end = label.end()
    return "".join([*parts, sql[end:]]), found


def _start_of_select(sql: str, label: re.Match[str], earliest: int) -> int:
    """Return where the SELECT before a label begins. Refuse it if a site has edited it."""
    before_label = [(0, ""), *_outline(sql[earliest : label.start()])]
    outline = before_label[-int(label[2]) :]
    following = next(tokens(sql[label.end() :]), Token("other", ";")).text.upper()
    if _checksum(outline) != label[3] or following not in _AFTER_A_TABLE:
        raise unsupported("the ORM's SELECT with a changed text, unlike one in a subquery,")
    start = earliest + outline[0][0]
    if _SET_OPERATORS & {before_label[-len(outline) - 1][1].upper(), following}:
        clauses = {each.text for _, each in outer_tokens(sql[start : label.start()])}
        if clauses & _OF_A_WHOLE_SELECT:
            raise unsupported("in a union, the ORM's SELECT with its own union, order or slice but no parentheses")
    return start


def only_select(outer_sql: str, selects: Mapping[str, Embedded]) -> Embedded | None:
    """Return the ORM's SELECT if the site's text is nothing else. The arguments come from :func:`taken_apart`."""
    words = [each.name for each in tokens(outer_sql) if each.text != ";"] if len(selects) == 1 else []
    return selects.get(words[3]) if len(words) == 4 and words[:3] == ["SELECT", "*", "FROM"] else None


def _placeholders(sql: str, params: Any) -> int:
    return len(numbered(sql, has_parameters=True).keys) if isinstance(params, list | tuple) else 0

"""Refuses a project's own SQL that turns a value into another text than PostgreSQL does.

For example, `CAST(%(expressions)s AS TEXT)` gives a UUID without its hyphens, and 10 for the decimal 10.00.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final

from django.db import models
from django.db.models.expressions import Col, SQLiteNumericMixin

from ....core.sqlite.text import masked
from ...compiler import WithinLimits
from ..containers import kind_of
from ..table import AS_TEXT, Mark
from ..translations import Sql, writes_own_sql
from . import calls, formulas, types
from .sql import argument, refusal

_MAY_CONVERT: Final = re.compile(r"\|\||\b(cast|concat|concat_ws|format|json_array|json_object)\s*\(", re.IGNORECASE)
_CONVERTING: Final = frozenset(("concat", "concat_ws", "format", "json_array", "json_object"))
"""The functions that both databases have, and that take values of any type for a text."""
_PASSING_ON: Final = frozenset(("abs", "coalesce", "max", "min", "nullif", "round", "sum", "avg"))
_BEFORE_PARENTHESES: Final = r"and|or|not|when|then|else|case|select|distinct|like|between|is"
_INNERMOST: Final = re.compile(
    rf"(?:\b(?!(?:{_BEFORE_PARENTHESES})\b)(?P<name>\w+)\s*)?\((?P<arguments>[^()]*)\)"
    r"|\bcase\b(?P<branches>(?:(?!\bcase\b)[^()])*?)\bend\b"
)
_TO_TEXT: Final = re.compile(r"(.*)\bas\s+(?:text|varchar|char|character)\b.*", re.DOTALL)
_WITHOUT_HYPHENS: Final = re.compile(
    r"replace\s*\(\s*cast\s*\(\s*_\d+\s+as\s+\w+\s*(\(3[6-9]\))?\s*\)\s*,\s*'-'\s*,\s*''\s*\)", re.IGNORECASE
)
_VALUE: Final = "_value"


def checked(node: Any, compiler: Any, sql: Sql | None) -> Sql | None:
    """Return a node's SQL, unless it must be refused. None stands for the SQL that the node itself writes."""
    if not isinstance(node, models.Func | models.Lookup) or _has_sql_for_sqlite(node):
        return sql
    text = formulas.template_of(node) if isinstance(node, models.Func) else None
    if text is not None and not _MAY_CONVERT.search(text):
        return sql
    operands = node.source_expressions if isinstance(node, models.Func) else node.get_source_expressions()
    doubtful = {place: each for place, each in enumerate(operands) if _has_another_text(each)}
    if not doubtful:
        return sql
    if text is None:
        sql = sql or WithinLimits.compile(compiler, node)
        text = _as_template(sql[0], doubtful, compiler)
    for place, each in doubtful.items():
        kind = kind_of(each)
        if _converts(_WITHOUT_HYPHENS.sub("''", text) if kind == "uuid" else text, place):
            raise refusal(
                f"turning the type {kind} into text in the SQL of {type(node).__name__}",
                "SQLite spells it otherwise. Pass Cast(..., TextField()), or give the class a method as_sqlite().",
            )
    return sql


def _has_sql_for_sqlite(node: Any) -> bool:
    generic = SQLiteNumericMixin.as_sqlite
    return getattr(type(node), "as_sqlite", generic) is not generic


def _has_another_text(node: Any) -> bool:
    """Return whether a node's type is known, and SQLite spells it otherwise than PostgreSQL."""
    if isinstance(node, models.Func) and writes_own_sql(node) and calls.is_inferred(node):
        return False
    is_whole = type(node) is Col and types.type_of(node) == types.Type("numeric", 0)
    return not is_whole and AS_TEXT.marks.get(kind_of(node)) is Mark.TRANSLATE


def _as_template(sql: str, operands: dict[int, Any], compiler: Any) -> str:
    """Return SQL with `_0`, `_1` and so on for some operands. A parameter cannot be told from the others."""
    if not _MAY_CONVERT.search(sql):
        return ""
    for place, each in operands.items():
        if (part := argument(each, compiler, lambda operand, _: compiler.compile(operand))[0]) != "%s":
            sql = sql.replace(part, f" _{place} ")
    return sql


@lru_cache(maxsize=1024)
def _converts(template: str, place: int) -> bool:
    """Return whether a template turns an operand into text. Each call is replaced by its value, from the inside."""
    code = re.sub(rf"\b_{place}\b", _VALUE, masked(template).lower())
    while not re.search(rf"\b{_VALUE}\s*\|\||\|\|\s*{_VALUE}\b(?!\s*->)", code):
        if (found := _INNERMOST.search(code)) is None:
            return False
        name = found["name"] or ""
        if found["branches"] is not None:
            parts = re.findall(r"\b(?:then|else)\b(.*?)(?=\bwhen\b|\belse\b|$)", found["branches"], re.DOTALL)
        elif to_text := name == "cast" and _TO_TEXT.fullmatch(found["arguments"]):
            parts = [to_text[1]]
        else:
            parts = found["arguments"].split(",")
        has_value = any(map(_is_value, parts))
        if has_value and name in {"cast", *_CONVERTING}:
            return True
        result = _VALUE if has_value and name in {"", *_PASSING_ON} else name or "0"
        code = f"{code[: found.start()]} {result} {code[found.end() :]}"
    return True


def _is_value(code: str) -> bool:
    """Return whether some SQL is the operand, or arithmetic with it."""
    terms = [each.strip() for each in re.split(r"[-+*/%]", code.strip().removeprefix("distinct "))]
    return _VALUE in terms and all(re.fullmatch(r"[\w.]*", each) for each in terms)

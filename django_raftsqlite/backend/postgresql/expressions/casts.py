"""Conversions between types: those that ``Cast`` asks for, and those that PostgreSQL makes by itself."""

from __future__ import annotations

from functools import partial
from typing import Any

from django.db import models
from django.db.models import functions
from django.db.models.expressions import CombinedExpression, TemporalSubtraction

from ...functions.numbers import INTEGER_NAMES
from ..table import AS_TEXT, Mark
from ..translations import Sql, translates
from . import decimals, quick_decimals, types
from .float4 import is_real
from .rewriting import repeating, rewritten
from .sql import Rewritten, argument, by_django, call, fill, is_repeatable, ordinary, refusal
from .types import MOMENTS, Type, type_of
from .units import PLACES_IN, UNUSUAL_TEXT


def is_difference(node: Any) -> bool:
    """Return true if a duration is the difference of two times, and false if it is a column or a constant.

    Raise NotSupportedError for any other duration, such as a sum. PostgreSQL keeps a duration's days apart from its
    hours, so a sum may have 0 days and 30 hours. SQLite has only one number, from which that split cannot be
    recovered.
    """
    while unwrap := types.rule_for(types.WRAPPED, node):
        node = unwrap(node)
    if isinstance(node, CombinedExpression) and (
        isinstance(node, TemporalSubtraction) or type_of(node.rhs).kind in MOMENTS
    ):
        return True
    if isinstance(node, models.expressions.Col | models.Value):
        return False
    if isinstance(node, (models.sql.Query, *types.CHOOSING)):
        parts = types.selected(node) if isinstance(node, models.sql.Query) else types.branches(node)
        if len(kinds := {is_difference(each) for each in parts if type_of(each) != types.UNKNOWN}) < 2:
            return True in kinds
    raise refusal("a part or the text of a computed duration", 'Use Extract(..., "epoch"), or split it in Python.')


def as_text(node: Any, compiler: Any) -> Sql:
    """Return a node as the text that PostgreSQL's cast gives."""
    kind = type_of(node).kind
    if kind in {"integer", "numeric"}:
        return decimals.exact_text(node, compiler)
    if kind == "json":
        return ordinary(functions.Cast(node, models.TextField()), compiler)
    sql = ordinary(node, compiler)
    if kind == "float" and is_real(node):
        sql = call("pg1_real_shortest", sql)
    if kind == "boolean":
        return fill("CASE {0} WHEN 1 THEN 'true' WHEN 0 THEN 'false' END", sql)
    if kind == "duration":
        return fill(f"pg1_duration_text({{0}}, {is_difference(node):d})", sql)
    if kind == "datetime":
        return fill("pg1_text('datetime', {0}, {1})", sql, ("%s", [compiler.connection.timezone_name]))
    if AS_TEXT.marks.get(kind) is Mark.TRANSLATE:
        return fill(f"pg1_text('{kind}', {{0}})", sql)
    return sql


def as_float(node: Any, compiler: Any) -> Sql:
    if (constant := types.number_of(node)) is not None:
        return "%s", [float(constant)]
    if decimals.is_computed(node):
        quick = rewritten(node, compiler, quick_decimals.as_float, as_float)
        return quick or call("pg1_float", decimals.exact(node, compiler))
    return _parsed(node, compiler, types.FLOAT) or fill("CAST({0} AS REAL)", ordinary(node, compiler))


def _as_integer(node: Any, compiler: Any, target: Type) -> Sql:
    found = type_of(node)
    sql = decimals.exact(node, compiler)
    if found.kind == "boolean" or (found.kind == "integer" and found.bits <= target.bits):
        return sql
    slow = f"pg1_integer({{0}}, {target.bits})"
    if found.kind == "integer" and is_repeatable([node], sql):
        return fill(f"CASE WHEN {{0}} NOT {within(target.bits)} THEN {slow} ELSE {{0}} END", sql)
    quick = partial(_quick_integer, sql=sql, bits=target.bits)
    return rewritten(node, compiler, quick, partial(_as_integer, target=target)) or fill(slow, sql)


def _quick_integer(node: Any, compiler: Any, sql: Sql, bits: int) -> Sql | None:
    kind = type_of(node).kind
    if kind == "float":
        return float_as_integer(node, sql, bits)
    return quick_decimals.as_integer(node, compiler, bits) if kind in {"integer", "numeric"} else None


def float_as_integer(node: Any, sql: Sql, bits: int) -> Sql | None:
    """Return SQL that rounds a float half to even, or None if one call of Python is better.

    The SQL adds 3 * 2**51 and subtracts it again. A float of that size has no bits left for a fraction, so the
    addition rounds. A value that is too large for this trick, or for ``bits``, goes to Python.
    """
    large = f"{3 * 2**51}.0"
    limit = 2 ** min(bits - 1, 51) - 1
    even = f"CAST({{0}} + {large} - {large} AS INTEGER)"
    return repeating(f"iif(abs({{0}}) > {limit}, pg1_integer({{0}}, {bits}), {even})", [node], sql)


def within(bits: int) -> str:
    """Return the `BETWEEN ...` that tests whether a value fits an integer of so many ``bits``.

    For 64 bits, the range leaves out -2**63. SQLite gives a float when an integer overflows, and that float may equal
    -2**63.
    """
    greatest = 2 ** (bits - 1) - 1
    least = -greatest if bits == 64 else -greatest - 1
    return f"BETWEEN {least} AND {greatest}"


def _parsed(node: Any, compiler: Any, target: Type) -> Sql | None:
    """Return the conversion of a text to another type, or None if the node is no text."""
    if type_of(node).kind not in {"text", "unknown"}:
        return None
    sql = ordinary(node, compiler)
    if sql[0] == "NULL":
        return sql
    if target.kind in {"duration", "binary"}:
        raise refusal(f"a cast from text to {target.kind}", "Convert the value in Python.")
    if target.kind == "datetime":
        return fill("pg1_parse('datetime', {0}, {1})", sql, ("%s", [compiler.connection.timezone_name]))
    parsed = fill(f"pg1_parse('{INTEGER_NAMES.get(target.bits, target.kind)}', {{0}})", sql)
    if target.kind == "numeric":
        return call("pg1_number", parsed)
    quick = partial(_quick_number, sql=sql, target=target)
    return rewritten(node, compiler, quick, partial(convert, target=target)) or parsed


def _quick_number(node: Any, _compiler: Any, sql: Sql, target: Type) -> Sql | None:
    """Return SQL in which SQLite converts a plainly spelled number, such as '12'. Only other texts call Python."""
    if target.kind == "integer":
        fast = "CAST({0} AS INTEGER)"
        rare = f"{fast} || '' <> {{0}} OR {fast} NOT {within(target.bits)}"
    elif target.kind == "float":
        fast = f"replace({{0}}, '.', '') / ('1e' || {PLACES_IN})"  # this division rounds correctly
        rare = UNUSUAL_TEXT
    else:
        return None
    name = INTEGER_NAMES.get(target.bits, target.kind)
    return repeating(f"iif({rare}, pg1_parse('{name}', {{0}}), {fast})", [node], sql)


_TEMPLATES = {
    ("date", "datetime"): "({0} || ' 00:00:00')",
    ("date", "timestamp"): "({0} || ' 00:00:00')",
    ("datetime", "date"): "substr({0}, 1, 10)",
    ("timestamp", "date"): "substr({0}, 1, 10)",
    ("datetime", "time"): "substr({0}, 12)",
    ("timestamp", "time"): "substr({0}, 12)",
    ("timestamp", "datetime"): "{0}",
    ("integer", "boolean"): "({0} <> 0)",
    ("integer", "numeric"): "{0}",
    ("time", "duration"): "pg1_between('2000-01-01 ' || {0}, '2000-01-01')",
    ("duration", "time"): "pg1_shift_time('00:00:00', {0})",
}


def convert(node: Any, compiler: Any, target: Type) -> Sql:
    """Return a node as a value of another type. Raise NotSupportedError if PostgreSQL has no such cast."""
    kind = type_of(node).kind
    if target.kind == "text":
        return as_text(node, compiler)
    if (parsed := _parsed(node, compiler, target)) is not None:
        return parsed
    if target.kind == "integer" and kind in {*types.NUMBERS, "boolean", "other"}:
        return _as_integer(node, compiler, target)
    if target.kind == "float" and kind in {"integer", "numeric", "other"}:
        return as_float(node, compiler)
    template = "{0}" if kind in {target.kind, "other"} else _TEMPLATES.get((kind, target.kind))
    if template is None:
        raise refusal(f"a cast from {kind} to {target.kind}", "PostgreSQL has no such cast either.")
    return fill(template, ordinary(node, compiler))


def coerced(node: Any, target: Type) -> Any:
    """Return a node that may be combined with values of the type ``target``: the node itself, or its conversion."""
    kind = type_of(node).kind
    if kind == "unknown":
        is_null = getattr(types.unwrapped(node), "value", None) is None
        needed = not is_null and target.kind not in {"unknown", "text", "json", "other"}
    else:
        needed = kind != target.kind and (target.kind == "float" or (kind == "date" and target.kind in MOMENTS))
    return Rewritten(node, partial(convert, target=target)) if needed else node


@translates(functions.Cast)
def _cast(node: Any, compiler: Any) -> Sql | None:
    (source,) = node.source_expressions
    target = type_of(node)
    kind = type_of(source).kind
    if target.kind in {"numeric", "json", "other"} or kind == "json":
        return None
    if kind == "other" and target.kind not in types.NUMBERS:
        return by_django(node, compiler)
    sql = argument(source, compiler, partial(convert, target=target))
    if target.kind != "text":
        # ORDER BY would take a bare integer for the position of a column.
        return fill("CAST({0} AS INTEGER)", sql) if isinstance(source, models.Value) and target.bits else sql
    field = types.column_field(node.output_field)
    if isinstance(field, models.TextField) or field.max_length is None:
        return fill("CAST({0} AS TEXT)", sql)
    return fill(f"substr({{0}}, 1, {field.max_length:d})", sql)


def without_midnight(node: Any, compiler: Any) -> Sql:
    """Return a datetime's text without a final ' 00:00:00', so that it compares correctly with a date's text.

    The date's side of the comparison then needs no conversion, and can use its index.
    """
    return fill("replace({0}, ' 00:00:00', '')", ordinary(node, compiler))


def as_address(node: Any, compiler: Any) -> Sql:
    """Return a text that compares as an IP address does."""
    return fill("{0} COLLATE pg1_inet", ordinary(node, compiler))


def refuse_time_beside_duration(found: list[Type]) -> None:
    """Raise NotSupportedError if the types include both a time of day and a duration.

    PostgreSQL would convert the time to a duration. SQLite stores the time as a text, and the duration as a number.
    """
    if {each.kind for each in found} >= {"time", "duration"}:
        raise refusal("a time beside a duration", "Cast the time to a DurationField.")


@translates(*types.CHOOSING)
def _choice(node: Any, compiler: Any) -> Sql:
    """Convert all branches to their common type."""
    refuse_time_beside_duration(found := list(map(type_of, types.branches(node))))
    target = types.common_type(found)
    if isinstance(node, functions.NullIf) and type_of(node).kind == "date" != target.kind:
        first, second = node.source_expressions
        return call("NULLIF", argument(first, compiler), argument(second, compiler, without_midnight))
    copy = types.with_branches(node, partial(coerced, target=target))
    if target.kind == "inet" and isinstance(node, models.Max | models.Min):
        copy = types.with_branches(copy, lambda each: Rewritten(each, as_address))
    if not isinstance(node, functions.Greatest | functions.Least):
        return by_django(copy, compiler)
    # These two skip NULL, so NULL becomes a value that never wins.
    # SQLite sorts minus infinity first, and a blob last.
    greatest = isinstance(node, functions.Greatest)
    write = as_address if target.kind == "inet" else ordinary
    parts = [argument(each, compiler, write) for each in copy.source_expressions]
    if target.kind in {"float", "binary", "other"}:
        return call("pg1_extreme", decimals.literal(greatest), *parts)
    function, neutral = ("max", "-9e999") if greatest else ("min", "x''")
    parts = [fill(f"ifnull({{0}}, {neutral})", each) for each in parts]
    return fill(f"nullif({{0}}, {neutral})", call(function, *parts))

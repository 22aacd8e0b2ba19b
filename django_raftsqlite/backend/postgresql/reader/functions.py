"""The functions of numbers, text, arrays, JSON and search. ``signatures`` explains the tables."""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, Final

from django.db import DataError, models
from django.db.models import functions

from ...functions.search import QUERY_FUNCTIONS
from ..expressions.containers import container_text
from ..expressions.search import SearchCall
from ..expressions.sql import RANDOM_UUID, Rewritten
from . import containers, datatypes, operators
from .containers import call
from .conversions import as_text, cast, converted, resolved, unified
from .datatypes import BIGINT, BOOLEAN, FLOAT, INTEGER, JSON, JSONB, TEXT, TEXTS, TSQUERY, TSVECTOR, field_of_value
from .errors import unsupported
from .nodes import Volatile, Written, kind, null, repeatable, typed
from .parameters import integer_of, value_of
from .patterns import without_collation
from .signatures import Signatures

Builder = Callable[..., Any]


def _django(function: Any, field: Any = None) -> Builder:
    """Return the builder of one of Django's functions. Without a field, its type follows from the arguments."""
    return lambda *nodes: typed(function(*nodes)) if field is None else function(*nodes, output_field=field)


def _sql(function: str, field: Any) -> Builder:
    return partial(call, function, field)


def _written(text: str, field: Any) -> Builder:
    """Return the builder for SQL that may repeat its arguments."""
    return lambda *nodes: Written(text, field, *(repeatable(each, "this function") for each in nodes))


# ---- numbers


def _by_type(of_decimal: Builder, of_float: Builder) -> Signatures:
    """Return the signatures of a function that PostgreSQL has for decimals and floats. An integer becomes a float."""
    return {"number": lambda node: of_decimal(node) if kind(node) == "numeric" else of_float(converted(node, FLOAT))}


def _rounded(number: Any, places: Any = None) -> Any:
    return typed(functions.Round(number, 0 if places is None else places))


def _truncated(number: Any, places: Any = None) -> Any:
    count = 0 if places is None else integer_of(places, "the number of places in trunc()")
    if count is None:
        return _rounded(number, places)
    if abs(count) > 1000:
        raise unsupported("trunc() with more than 1,000 places")
    unit = converted(models.Value(Decimal(1).scaleb(-count)), datatypes.NUMERIC)
    rest = operators.operate("%", repeatable(number, "trunc()"), unit)
    return _rounded(operators.operate("-", number, rest), models.Value(count))


def _bucket(value: Any, low: Any, high: Any, count: Any) -> Any:
    """Return `width_bucket()`. A value before the range gets the bucket 0, and one after it ``count`` + 1."""
    buckets = integer_of(count, "the count of width_bucket()")
    if buckets is None:
        return null(INTEGER)
    if buckets <= 0:
        raise DataError("count must be greater than zero")
    kinds = set(map(kind, (value, low, high)))
    field = datatypes.NUMERIC if "numeric" in kinds and "float" not in kinds else FLOAT
    value, low, high = (converted(each, field) for each in (value, repeatable(low, "a bound"), high))
    scaled = operators.operate("*", operators.operate("-", value, low), models.Value(buckets))
    place = typed(functions.Floor(operators.operate("/", scaled, operators.operate("-", high, low))))
    return Written(f"CAST(max(-1, min({{0}}, {buckets})) + 1 AS INTEGER)", INTEGER, place)


def _power(base: Any, exponent: Any) -> Any:
    is_untyped = kind(base) == kind(exponent) == "unknown"
    return operators.operate("^", converted(base, FLOAT) if is_untyped else base, exponent)


def _common_logarithm(number: Any) -> Any:
    return typed(functions.Log(converted(models.Value(10), datatypes.NUMERIC), number))


_LOG10: Final = _by_type(_common_logarithm, _written("iif({0} > 0, log10({0}), pg1_ln({0}))", FLOAT))
_OUT_OF_DOMAIN: Final = "pg1_acos(2 + 0 * sign({0}))"
"""Raises PostgreSQL's error for an argument outside of a function's domain, unless the argument is NULL."""
_OF_FLOATS: Final = ("ACos", "ASin", "ATan", "Cos", "Cot", "Sin", "Tan", "Degrees", "Radians")

_NUMBERS: Final[dict[str, Signatures]] = {
    **{name.lower(): {"number": _django(getattr(functions, name))} for name in ("Abs", "Sign", "Sqrt", "Exp", "Ln")},
    **{name.lower(): {"float": _django(getattr(functions, name), FLOAT)} for name in _OF_FLOATS},
    **{name: {"float": _sql(name, FLOAT)} for name in ("sinh", "cosh", "tanh", "asinh")},
    **{name: {"float": _written(f"ifnull({name}({{0}}), {_OUT_OF_DOMAIN})", FLOAT)} for name in ("acosh", "atanh")},
    **{name: {"number": _django(functions.Ceil)} for name in ("ceil", "ceiling")},
    **{name: {"any any": _power} for name in ("power", "pow")},
    "floor": {"number": _django(functions.Floor)},
    "atan2": {"float float": _django(functions.ATan2, FLOAT)},
    "round": {
        # A cast to an integer rounds a float half to even, as PostgreSQL's round() does.
        **_by_type(_rounded, lambda node: cast(cast(node, BIGINT), FLOAT)),
        "numeric integer": _rounded,
        # PostgreSQL lacks round(float, integer). It is accepted because SQL for SQLite often uses it.
        "float integer": lambda node, places: cast(_rounded(cast(node, datatypes.NUMERIC), places), FLOAT),
    },
    "trunc": {**_by_type(_truncated, _sql("trunc", FLOAT)), "numeric integer": _truncated},
    "mod": {"any any": partial(operators.operate, "%")},
    "log": {**_LOG10, "numeric numeric": _django(functions.Log)},
    "log10": _LOG10,
    "width_bucket": {"any any any integer": _bucket},
    "pi": {"": _django(functions.Pi, FLOAT)},
    "random": {"": partial(Volatile, "rand()", FLOAT)},
    "gen_random_uuid": {"": partial(Volatile, RANDOM_UUID, datatypes.UUID)},
}

# ---- text


def _printed(node: Any) -> Any:
    """Return a value as PostgreSQL prints it. That is its cast to text, except for a boolean and an IP address."""
    if kind(node) == "boolean":
        return Written("CASE {0} WHEN 1 THEN 't' WHEN 0 THEN 'f' END", TEXT, node)
    return Written("{0}", TEXT, node) if kind(node) == "inet" else as_text(node)


def _concatenated(*nodes: Any) -> Any:
    return call("concat", TEXT, *map(_printed, nodes))


def _formatted(template: Any, *nodes: Any) -> Any:
    text = value_of(template, "a template of format()")
    if text is None:
        return template
    parts = []
    rest = list(nodes)
    for piece in re.split("(?s)(%.?)", text):
        if piece.startswith("%") and piece not in {"%s", "%%"}:
            raise unsupported(f"{piece} in format(), which takes only %s and %%,")
        if piece == "%s" and not rest:
            raise DataError("too few arguments for format()")
        parts.append(rest.pop(0) if piece == "%s" else models.Value(piece.replace("%%", "%")))
    return _concatenated(*parts)


def _part_of_bytes(whole: Any, *counts: Any) -> Any:
    """Return `substr()` of bytes.

    The length of the result comes from the translated `substr()` of a dummy text, which is at least as long as the
    bytes. So PostgreSQL's rules for the start and the count apply here too.
    """
    whole, start = (repeatable(each, "substr() of bytes") for each in (whole, counts[0]))
    length = functions.Substr(Written("hex(zeroblob(length({0})))", TEXT, whole), *counts, output_field=TEXT)
    text = "iif({0} || {2} ISNULL, NULL, ifnull(substr({0}, max({1}, 1), length({2})), x''))"
    return Written(text, datatypes.BINARY, whole, start, length)


def _in_other_case(function: Any) -> Signatures:
    return {"text": lambda text: function(without_collation(text), output_field=TEXT)}


_SUBSTR: Final = {
    **dict.fromkeys(("text integer", "text integer integer"), _django(functions.Substr, TEXT)),
    **dict.fromkeys(("binary integer", "binary integer integer"), _part_of_bytes),
}
_LENGTH: Final = {"text": _django(functions.Length, INTEGER)}
_POSITION: Final = {"text text": _django(functions.StrIndex, INTEGER)}


def _substring(text: Any, start: Any) -> Any:
    """Return `substring(text, start)`, in which a text in the second place is a regular expression."""
    if kind(start) in {"text", "unknown"}:
        return call("pg3_regexp_substring", TEXT, text, resolved(start))
    return functions.Substr(text, converted(start, INTEGER), output_field=TEXT)


_TEXT: Final[dict[str, Signatures]] = {
    "lower": _in_other_case(functions.Lower),
    "upper": _in_other_case(functions.Upper),
    "reverse": {"text": _django(functions.Reverse, TEXT)},
    "md5": {"text": _django(functions.MD5, TEXT)},
    "left": {"text integer": _django(functions.Left, TEXT)},
    "right": {"text integer": _django(functions.Right, TEXT)},
    "repeat": {"text integer": _django(functions.Repeat, TEXT)},
    "lpad": dict.fromkeys(("text integer", "text integer text"), _django(functions.LPad, TEXT)),
    "rpad": dict.fromkeys(("text integer", "text integer text"), _django(functions.RPad, TEXT)),
    "btrim": dict.fromkeys(("text", "text text"), _sql("trim", TEXT)),
    "ltrim": dict.fromkeys(("text", "text text"), _sql("ltrim", TEXT)),
    "rtrim": dict.fromkeys(("text", "text text"), _sql("rtrim", TEXT)),
    **dict.fromkeys(("char_length", "character_length"), _LENGTH),
    **dict.fromkeys(("position", "strpos"), _POSITION),
    "length": {**_LENGTH, "binary": _sql("length", INTEGER)},
    "octet_length": dict.fromkeys(("text", "binary"), _sql("octet_length", INTEGER)),
    "substr": _SUBSTR,
    "substring": {"text any": _substring, **_SUBSTR},
    "replace": {"text text text": _django(functions.Replace, TEXT)},
    "translate": {"text text text": _sql("translate", TEXT)},
    "split_part": {"text text integer": _sql("split_part", TEXT)},
    "starts_with": {"text text": partial(Written, "(instr({0}, {1}) = 1)", BOOLEAN)},
    "initcap": {"text": lambda text: call("pg3_initcap", TEXT, without_collation(text))},
    "unistr": {"text": _sql("unistr", TEXT)},
    "chr": {"integer": _django(functions.Chr, TEXT)},
    "ascii": {"text": _django(functions.Ord, INTEGER)},
    "concat": {"any any ...": _concatenated},
    "concat_ws": {"text any any ...": lambda gap, *nodes: call("concat_ws", TEXT, gap, *map(_printed, nodes))},
    "format": {"text any ...": _formatted},
    "regexp_replace": {
        "text text text": partial(Written, "pg3_regexp_replace({0}, {1}, {2}, '')", TEXT),
        "text text text text": _sql("pg3_regexp_replace", TEXT),
    },
    "levenshtein": dict.fromkeys(("text text", "text text integer integer integer"), _sql("levenshtein", INTEGER)),
}

# ---- arrays


def _with_element(function: str, field: Any = None) -> Signatures:
    """Return the signatures of a function that takes an array and an element, such as `array_append()`.

    ``field`` is the type of the result. Without it, the result is an array of the arguments' common type.
    """

    def build(whole: Any, value: Any) -> Any:
        if {kind(whole), kind(value)} <= {"unknown", "other"}:
            whole = converted(whole, TEXTS)
        listed = value if kind(value) == "unknown" else containers.array([value])
        whole, _, common = containers.same_arrays(whole, whole if listed is value else listed, function)
        return call(function, field or common, whole, converted(value, common.base_field))

    return {"any any": build}


def _joined(left: Any, right: Any) -> Any:
    left, right, field = containers.same_arrays(left, right, "array_cat")
    return call("array_cat", field, left, right)


def _array_to_string(whole: Any, *others: Any) -> Any:
    is_printed_so = datatypes.kind_of_field(field_of_value(whole).base_field) in {"text", "integer", "other"}
    return call("array_to_string", TEXT, whole if is_printed_so else Rewritten(whole, container_text, TEXT), *others)


_ARRAYS: Final[dict[str, Signatures]] = {
    "array_append": _with_element("array_append"),
    "array_remove": _with_element("array_remove"),
    "array_position": _with_element("array_position", INTEGER),
    "array_cat": {"any any": _joined},
    "array_length": {"array integer": _sql("array_length", INTEGER)},
    "cardinality": {"array": _sql("cardinality", INTEGER)},
    "array_to_string": dict.fromkeys(("array text", "array text text"), _array_to_string),
    "string_to_array": dict.fromkeys(("text text", "text text text"), _sql("string_to_array", TEXTS)),
}

# ---- JSON


def _at_keys(document: Any, *steps: Any) -> Any:
    return containers.at_path(document, containers.array(steps, TEXT))


def _set(document: Any, path: Any, *others: Any) -> Any:
    return call("pg2_jsonb_set", JSONB, document, converted(path, TEXTS), *others)


def _for_both_types(prefix: str, field: Any) -> dict[str, Signatures]:
    return {
        f"{prefix}_array_length": {"json": _sql("jsonb_array_length", INTEGER)},
        f"{prefix}_typeof": {"json": _sql("jsonb_typeof", TEXT)},
        f"{prefix}_build_array": {"any ...": lambda *nodes: containers.json_array(nodes, field)},
        f"{prefix}_build_object": {"any ...": lambda *nodes: containers.json_object(nodes, field)},
        f"{prefix}_extract_path_text": {"json text text ...": lambda *nodes: containers.text_of(_at_keys(*nodes))},
        f"to_{prefix}": {"any": partial(containers.json_value, field=field)},
    }


_JSON: Final[dict[str, Signatures]] = {
    **_for_both_types("jsonb", datatypes.BUILT_JSONB),
    **_for_both_types("json", JSON),
    "row_to_json": {"any": partial(containers.json_value, field=JSON)},
    "array_to_json": {"array": partial(containers.json_value, field=JSON)},
    "jsonb_extract_path": {"json text text ...": _at_keys},
    "jsonb_set": dict.fromkeys(("json any json", "json any json boolean"), _set),
    "jsonb_strip_nulls": {"json": _sql("pg3_json_strip_nulls", JSONB)},
}

# ---- search


def _search(name: str, field: Any, *signatures: str) -> Signatures:
    return dict.fromkeys(signatures, lambda *nodes: SearchCall(name, field, *map(resolved, nodes)))


_SIMILARITIES: Final = ("similarity", "word_similarity", "strict_word_similarity")
_SEARCH: Final[dict[str, Signatures]] = {
    "to_tsvector": _search("to_tsvector", TSVECTOR, "text", "text text"),
    **{name: _search(name, TSQUERY, "text", "text text") for name in QUERY_FUNCTIONS},
    **{name: _search(name, FLOAT, "any any", "any any any", "any any any any") for name in ("ts_rank", "ts_rank_cd")},
    **{name: _search(name, FLOAT, "text text") for name in _SIMILARITIES},
    "setweight": _search("setweight", TSVECTOR, "any text"),
    "unaccent": _search("unaccent", TEXT, "text"),
}

FUNCTIONS: Final = _NUMBERS | _TEXT | _ARRAYS | _JSON | _SEARCH

OF_DJANGO: Final[dict[str, Signatures]] = {
    "rand": _NUMBERS["random"],
    "uuidv4": _NUMBERS["gen_random_uuid"],
    "uuidv7": {"": partial(Volatile, "uuidv7()", datatypes.UUID)},
}
"""The random functions that Django gives SQLite. PostgreSQL 15 lacks them, but a statement with one is still read."""


# ---- the functions with a syntax of their own


def chosen(function: Any, nodes: list[Any]) -> Any:
    """Return COALESCE, GREATEST or LEAST, given Django's class for it."""
    nodes, field = unified(nodes, function.function)
    return function(*nodes, output_field=field) if len(nodes) > 1 else nodes[0]


def null_if(first: Any, second: Any) -> Any:
    operators.operate("=", first, second)  # which fails unless the two can be compared
    both, field = unified([first, second], "NULLIF")
    if kind(first) in {"date", "timestamp"} or kind(first) == kind(second) == "integer":
        other = both[1] if kind(second) == "unknown" else second
        return functions.NullIf(first, other, output_field=field_of_value(first))
    return functions.NullIf(*both, output_field=field)

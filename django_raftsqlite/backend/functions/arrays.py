"""Arrays, which are stored as JSON text, and their conversions from and to PostgreSQL's text.

Each element has the form in which a column of its type stores it, except that bytes are hexadecimal. A whole number
has no `.0`, so equal arrays have equal texts. The *type* of the elements is a key of ``_READERS``, with optional
limits, such as ``text(20)``, ``integer(32)`` and ``numeric(5,2)``, or with a time zone, as in ``datetime(UTC)``.
"""

from __future__ import annotations

import json
import math
import operator
import re
import struct
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache, partial, reduce
from json.encoder import encode_basestring
from typing import Any, Final

from ...core.common.interruptions import raise_if_interruption
from ...core.exceptions import DataError
from . import casts, decimals, times
from . import json as jsonb
from .numbers import in_range

MAX_DIMENSIONS: Final = 6
_HALF: Final = 2**63
_SPACE: Final = " \t\n\r\v\f"
_BARE: Final = r'(?:[^\s{},"\\]|\\.)'
_TOKEN: Final = re.compile(rf'\s*(?:([{{}},])|"([^"\\]*(?:\\.[^"\\]*)*)"|({_BARE}(?:\s*{_BARE})*))', re.ASCII | re.S)
_INTERVAL: Final = re.compile(r"(?:([-+]?\d+) days? ?)?(?:([-+]?)(\d+):(\d\d):(\d\d(?:\.\d+)?))?", re.ASCII)
_NEEDS_QUOTES: Final = re.compile(r'[\s{},"\\]|\A(?:null)?\Z', re.ASCII | re.IGNORECASE)
_DECODER: Final = json.JSONDecoder()


def _text(value: Any, length: str | None = None) -> str:
    if isinstance(value, bool):
        value = "true" if value else "false"
    text = str.__str__(value) if isinstance(value, str) else str(value)
    if "\0" in text:
        raise DataError("a text cannot contain NUL (0x00) characters")
    return text[: int(length)] if length else text


def _integer(value: Any, bits: str = "64") -> int:
    if isinstance(value, str):
        value = casts.parse("bigint", value)
    return in_range(int(value if isinstance(value, int) else decimals.rounded(Decimal(str(value)), 0)), int(bits))


def _float(value: Any) -> float:
    number = float(casts.parse("float", value) if isinstance(value, str) else value)
    if math.isnan(number):
        raise DataError("the float NaN is not supported, because SQLite has no such value")
    return int(number) if number.is_integer() and abs(number) < 2**53 else number


def _numeric(value: Any, *size: str) -> float:
    number = Decimal(casts.parse("numeric", value))
    return decimals.stored(number, int(size[0]), int(size[1])) if size else decimals.to_sqlite(number)


def _duration(value: Any) -> int:
    if not isinstance(value, str):
        return int(value)
    match = _INTERVAL.fullmatch(value)
    if match is None or not value:
        raise ValueError(value)
    days, sign, hours, minutes, seconds = match.groups("0")
    clock = (int(hours) * 60 + int(minutes)) * 60_000_000 + int(Decimal(f"{seconds}e6"))
    return int(days) * 86_400_000_000 + (-clock if sign == "-" else clock)


_READERS: Final[dict[str, Callable[..., Any]]] = {
    "text": _text,
    "varchar": lambda value, length: casts.limited(_text(value), int(length)),
    "integer": _integer,
    "float": _float,
    "numeric": _numeric,
    "boolean": lambda value: int(casts.parse("boolean", value) if isinstance(value, str) else bool(value)),
    **{name: partial(casts.parse, name) for name in ("date", "time", "datetime", "uuid", "inet")},
    "duration": _duration,
    "json": jsonb.canonical,
    "binary": lambda value: (bytes.fromhex(value.removeprefix("\\x")) if isinstance(value, str) else value).hex(),
}
"""For each type, the function that makes an element of a stored value, of a Python value, or of PostgreSQL's text."""


@lru_cache(maxsize=256)
def _split(element_type: str) -> tuple[str, tuple[str, ...]]:
    name, *limits = re.findall(r"[^][(),]+", element_type)
    return name, tuple(limits)


def _parse_literal(text: str) -> list[Any]:
    """Return the nested lists of texts in PostgreSQL's `{a,"b c",NULL}`."""
    stack: list[list[Any]] = [[]]
    position = 0
    last = "{"
    end = len(text.rstrip(_SPACE))
    while position < end and (match := _TOKEN.match(text, position)) and len(stack) <= MAX_DIMENSIONS + 1:
        position = match.end()
        (mark, quoted, bare) = match.groups()
        allowed = {",": "}v", "}": "{}v"}.get(mark, "{,")
        if last not in allowed or (len(stack) == 1 and (mark != "{" or stack[0])):
            break
        if mark == "{":
            stack[-1].append([])
            stack.append(stack[-1][-1])
        elif mark == "}":
            stack.pop()
            if len(stack) == 1 and position == end:
                return list(stack[0][0])
        elif mark is None:
            is_null = bare is not None and bare.isascii() and bare.lower() == "null"
            stack[-1].append(None if is_null else re.sub(r"(?s)\\(.)", r"\1", bare or quoted))
        last = mark or "v"
    raise DataError(f"malformed array literal: {text[:60]}")


def shape_of(value: Any, depth: int = 0) -> tuple[int, ...]:
    """Return the sizes of nested lists. Raise DataError if they are no array."""
    if not isinstance(value, list | tuple):
        return ()
    if depth == MAX_DIMENSIONS:
        raise DataError(f"the number of array dimensions exceeds the maximum allowed ({MAX_DIMENSIONS})")
    shapes = {shape_of(each, depth + 1) for each in value}
    if len(shapes) > 1:
        raise DataError("multidimensional arrays must have sub-arrays with matching dimensions")
    return (len(value), *next(iter(shapes), ()))


def mapped(function: Callable[[Any], Any], value: Any) -> Any:
    """Apply a function to each element of nested lists that is not None."""
    if isinstance(value, list | tuple):
        return [mapped(function, each) for each in value]
    return None if value is None else function(value)


def dump(value: Any) -> str:
    """Return the stored text of nested lists of stored values."""
    if isinstance(value, list):
        return "[" + ",".join(map(dump, value)) + "]"
    if isinstance(value, str):
        return encode_basestring(value)
    return "null" if value is None else repr(value).replace("inf", "9e999")


def encode(values: Any, element_type: str) -> str:
    """Return the stored text of nested lists. Raise DataError for what PostgreSQL refuses."""
    name, limits = _split(element_type)

    def read(value: Any) -> Any:
        try:
            return _READERS[name](value, *limits)
        except (ValueError, ArithmeticError, KeyError, TypeError, AttributeError) as error:
            raise_if_interruption(error)
            raise DataError(f"invalid input for an array of type {name}: {str(value)[:60]}") from None

    return "[]" if 0 in shape_of(values) else dump(mapped(read, values))


def decode(text: str) -> list[Any]:
    """Return the nested lists of stored values in a stored text."""
    if not text.startswith("["):
        raise DataError(
            f"the array {text[:60]} is still stored as PostgreSQL's text; docs/postgresql.md has the cure"
        )
    values: list[Any] = _DECODER.raw_decode(text)[0]
    return values


def from_text(text: str | None, element_type: str) -> str | None:
    """`pg1_array_from_text(text, type)`: return the stored text of an array in PostgreSQL's text."""
    return None if text is None else encode(_parse_literal(str(text)), element_type)


def canonical(text: str | None, element_type: str) -> str | None:
    """`pg1_array(text, type)`: return the stored text of an array in JSON or in PostgreSQL's text."""
    if not isinstance(text, str) or not text.startswith("["):
        return from_text(text, element_type)
    return encode(jsonb.parse(text), element_type)


def stack(text: str | None) -> str | None:
    """`pg1_array_stack(json)`: return a list of arrays as one array with another dimension."""
    rows = decode(text or "[]")
    if not all(rows):
        raise DataError("cannot accumulate null or empty arrays")
    shape_of(rows)
    return text


def _element_text(value: Any, element_type: str) -> str:
    """Return PostgreSQL's text of a stored value."""
    name, limits = _split(element_type)
    if name == "numeric":
        return decimals.as_text(decimals.from_sqlite(value, int(limits[1]) if limits else None))
    if name == "duration":
        return str(times.FUNCTIONS["pg1_duration_text", 2](value, False))
    if name == "json":
        return str(value if value[0] in '"n' else jsonb.as_text(value))
    if name in {"float", "time", "datetime", "uuid"}:
        return str(casts.write(name, value, *limits))
    return "ft"[bool(value)] if name == "boolean" else f"\\x{value}" if name == "binary" else str(value)


def as_text(text: str | None, element_type: str) -> str | None:
    """`pg1_array_text(array, type)`: return PostgreSQL's text of an array."""

    def write(value: Any) -> str:
        if isinstance(value, list):
            return "{" + ",".join(map(write, value)) + "}"
        if value is None:
            return "NULL"
        found = _element_text(value, element_type)
        return '"' + found.replace("\\", "\\\\").replace('"', '\\"') + '"' if _NEEDS_QUOTES.search(found) else found

    return None if text is None else write(decode(text))


def to_json(value: Any, value_type: str) -> str | None:
    """`pg1_to_json(value, type)`: return a stored value as `to_jsonb()` does. The type of an array ends in `[]`."""
    name = _split(value_type)[0]

    def convert(each: Any) -> Any:
        if name in {"boolean", "json"}:
            return jsonb.parse(each) if name == "json" else bool(each)
        text = _element_text(each, value_type)
        if name in {"integer", "float", "numeric"} and "Infinity" not in text:
            return Decimal(text)
        return text.replace(" ", "T") + ":00" * (text[-3] in "+-") if name == "datetime" else text

    if value is None:
        return None
    return jsonb.dump(mapped(convert, decode(value) if value_type.endswith("[]") else value))


def flattened(text: str) -> list[Any]:
    """Return the elements of all dimensions in one list."""
    values = decode(text)
    while values and isinstance(values[0], list):
        values = [each for row in values for each in row]
    return values


@lru_cache(maxsize=16)
def _members(text: str) -> frozenset[Any]:
    return frozenset(flattened(text))


def contains(whole: str | None, part: str | None) -> bool | None:
    """`pg1_array_contains(array, array)`: the operator `@>`, for which NULL equals nothing."""
    if whole is None or part is None:
        return None
    return None not in (members := _members(part)) and members <= _members(whole)


def overlap(left: str | None, right: str | None) -> bool | None:
    """`pg1_array_overlap(array, array)`: the operator `&&`."""
    return None if left is None or right is None else bool((_members(left) & _members(right)) - {None})


def sliced(text: str | None, start: int, end: int | None) -> str | None:
    """`pg1_array_slice(array, start, end)`: return the elements between two positions, which count from 1."""
    return None if text is None else dump(decode(text)[max(start - 1, 0) : None if end is None else max(end, 0)])


def _element_order(value: Any, text_key: Callable[[str], bytes] = str.encode) -> bytes:
    """Return a tag and bytes that sort as an element does. A number is its floor, followed by any exact rest."""
    if type(value) is int and -_HALF <= value < _HALF:
        return ((value + 7 * _HALF) << 8).to_bytes(10)  # the tag is 3
    if type(value) is str:
        return b"\1%b\0" % text_key(value)
    if value is None:
        return b"\5"
    exact = struct.pack(">d", value) if value >= 0 else bytes(255 - each for each in struct.pack(">d", -value))
    if not -_HALF <= value < _HALF:
        return (b"\4" if value > 0 else b"\2") + exact
    floor = _element_order(math.floor(value))
    return floor if value.is_integer() else floor[:-1] + b"\1" + exact


def order(text: str | None, text_key: Callable[[str], bytes] = str.encode) -> bytes | None:
    """`pg1_array_order(array)`: return bytes that sort as arrays do: by their elements, and then by their shape."""
    if text is None:
        return None
    if text[1:2] != "[":
        return b"".join([_element_order(each, text_key) for each in decode(text)]) + b"\0"
    shape = shape_of(decode(text))
    elements = (_element_order(each, text_key) for each in flattened(text))
    return b"".join([*elements, b"\0", *(n.to_bytes(4) for n in (len(shape), *shape))])


def join(text: str | None, delimiter: str | None) -> str | None:
    """`pg1_array_join(array, delimiter)`: concatenate the elements that are not NULL, as `string_agg()` does."""
    values = [str(each) for each in flattened(text or "[]") if each is not None]
    return (delimiter or "").join(values) if values else None


def bits(text: str | None, operation: str) -> int | None:
    """`pg1_array_bits(array, operation)`: combine the elements that are not NULL by `and`, `or` or `xor`."""
    values = [each for each in flattened(text or "[]") if each is not None]
    function = {"and": operator.and_, "or": operator.or_, "xor": operator.xor}[operation]
    return reduce(function, values) if values else None


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg1_array", 2): canonical,
    ("pg1_array_from_text", 2): from_text,
    ("pg1_array_stack", 1): stack,
    ("pg1_array_text", 2): as_text,
    ("pg1_array_contains", 2): contains,
    ("pg1_array_overlap", 2): overlap,
    ("pg1_array_slice", 3): sliced,
    ("pg1_array_order", 1): order,
    ("pg1_array_join", 2): join,
    ("pg1_array_bits", 2): bits,
    ("pg1_to_json", 2): to_json,
}
COLLATIONS: Final = {"pg1_array": order}

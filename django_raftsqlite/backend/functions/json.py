"""The canonical text of JSON values, and the operations of jsonb that SQLite's own functions lack.

The canonical text has no white space, the keys in jsonb's order, and the shortest escapes. A number has no exponent
and no trailing zero, except in `2.0`, which must come back as a float. So equal values have equal texts, apart from
those `.0`. All functions except :func:`canonical` expect canonical text.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache
from itertools import accumulate, repeat
from json.encoder import encode_basestring as quote
from typing import Any, Final

from ...core.exceptions import DataError

MAX_DEPTH: Final = 200
"""The deepest nesting of a value. Python's own limit differs between versions, and must never decide."""

_STRING: Final = r'"[^"\\]*(?:\\.[^"\\]*)*"'
_STRING_OR_BRACKET: Final = re.compile(rf"{_STRING}?|[][{{}}]", re.DOTALL)
_STRING_OR_ZERO: Final = re.compile(rf"({_STRING})|\.0(?![0-9])")
_STRING_OR_SEPARATOR: Final = re.compile(rf"{_STRING}|([,:])")
_REFUSED: Final = re.compile("[\0\ud800-\udfff]")
_INDEX: Final = re.compile(r"[ \t-\r]*[-+]?[0-9]{1,10}")
_MOST_CACHED_CHARACTERS: Final = 500
_INVERTED: Final = bytes(range(255, -1, -1))


def _refuse_constant(name: str) -> None:
    raise DataError(f"invalid input syntax for type json: {name} is not a JSON number")


def _number(text: str) -> Decimal:
    if len(text.lower().partition("e")[2].lstrip("+-0")) < 7:
        number = Decimal(text)
        if number.adjusted() < 131072 and int(number.as_tuple().exponent) >= -16383:
            return number
    raise DataError("a JSON number overflows the numeric format")


_DECODER: Final = json.JSONDecoder(parse_float=_number, parse_int=Decimal, parse_constant=_refuse_constant)


def parse(text: str) -> Any:
    """Return the value of a JSON text, with all numbers as Decimal. Raise DataError."""
    if len(text) > MAX_DEPTH and text.count("[") + text.count("{") > MAX_DEPTH:
        steps = ((each in "[{") - (each in "]}") for each in _STRING_OR_BRACKET.findall(text))
        if max(accumulate(steps)) > MAX_DEPTH:
            raise DataError(f"a JSON value is nested deeper than {MAX_DEPTH} levels")
    try:
        return _DECODER.decode(text)
    except ValueError:
        raise DataError(f"invalid input syntax for type json: {text[:60]}") from None


def key_order(key: str) -> tuple[int, str]:
    """Return what jsonb sorts the keys of an object by."""
    return len(key.encode(errors="surrogatepass")), key


def dump(value: Any) -> str:
    """Return the canonical text of a result of :func:`parse`."""
    if isinstance(value, str):
        if _REFUSED.search(value):
            raise DataError("unsupported Unicode escape sequence: PostgreSQL refuses \\u0000 and lone surrogates")
        return quote(value)
    if isinstance(value, Decimal):
        whole, point, places = format(value if value else value.copy_abs(), "f").partition(".")
        return f"{whole}.{places.rstrip('0') or 0}" if point else whole
    if isinstance(value, dict):
        return "{" + ",".join([f"{dump(key)}:{dump(value[key])}" for key in sorted(value, key=key_order)]) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(dump, value)) + "]"
    return "null" if value is None else "true" if value else "false"


def canonical(text: Any) -> str | None:
    """`pg1_json(text)`: return the canonical text of any JSON text. Raise DataError for what jsonb refuses."""
    return None if text is None else dump(parse(text.decode() if isinstance(text, bytes) else str(text)))


def canonical_of_plain(value: Any, depth: int = 0) -> str:
    """Return the canonical text of a value, without writing and parsing another text first.

    Raise TypeError unless it has only Python's own lists, dictionaries, texts, small integers, booleans and None.
    """
    kind = type(value)
    if kind is str and not _REFUSED.search(value):
        return quote(value)
    if kind is int and value.bit_length() <= 64:
        return str(value)
    if kind is bool or value is None:
        return dump(value)
    if kind is list and depth < MAX_DEPTH:
        return "[" + ",".join([canonical_of_plain(each, depth + 1) for each in value]) + "]"
    if kind is dict and depth < MAX_DEPTH and {str}.issuperset(map(type, value)):
        is_small = sum(map(len, value)) <= _MOST_CACHED_CHARACTERS
        keys = (_recent_labels if is_small else _labels)(tuple(value))
        return "{" + ",".join([label + canonical_of_plain(value[key], depth + 1) for key, label in keys]) + "}"
    raise TypeError


def _labels(keys: tuple[str, ...]) -> list[tuple[str, str]]:
    """Return an object's keys in their order, each with the text that precedes its value."""
    return [(key, canonical_of_plain(key) + ":") for key in sorted(keys, key=key_order)]


_recent_labels = lru_cache(maxsize=256)(_labels)  # the rows of a table mostly have the same keys


def by_value(text: str | None) -> str | None:
    """`pg1_json_value(json)`: return a text that is the same for all equal values."""
    return _STRING_OR_ZERO.sub(r"\1", text) if text and ".0" in text else text


def spellings(text: str, limit: int) -> list[str] | None:
    """Return all canonical texts whose value equals that of ``text``, or None if there are more than ``limit``."""
    text = by_value(text) or ""
    found = [""]
    start = 0
    for match in re.finditer(rf"{_STRING}|[0-9]+\.[0-9]+|([0-9]+)", text):
        if match[1]:
            found = [each + text[start : match.end()] + zero for each in found for zero in ("", ".0")]
            start = match.end()
            if len(found) > limit:
                return None
    return [each + text[start:] for each in found]


def common_start(text: str) -> str:
    """Return a prefix of all :func:`spellings` of a value: its text up to the first digit of its first number.

    Without a number, that is the whole text. Otherwise the next character of each spelling, if any, is ASCII.
    """
    digit = next((match for match in re.finditer(rf"{_STRING}|([0-9])", text) if match[1]), None)
    return text[: digit.end()] if digit else text


def as_text(text: str | None) -> str | None:
    """`pg1_json_text(json)`: return what the operator `->>` makes of a value."""
    if text is None or text == "null":
        return None
    if text[0] == '"':
        return str(parse(text))
    return _STRING_OR_SEPARATOR.sub(lambda match: f"{match[1]} " if match[1] else match[0], text)


def index_of(step: str) -> int | None:
    """Return the position that a step of a path means in an array, or None."""
    return int(step) if _INDEX.fullmatch(step) else None


def get(text: str | None, *path: str | int) -> str | None:
    """`pg1_json_get(json, step, ...)`: return the value at a path like `#>`, or at one integer like `->`."""
    if text is None:
        return None
    value = parse(text)
    if isinstance(path[0], int) and not isinstance(value, list | dict):
        value = [value]
    for step in path:
        index = step if isinstance(step, int) else index_of(step)
        if isinstance(value, dict) and step in value:
            value = value[step]
        elif isinstance(value, list) and index is not None and -len(value) <= index < len(value):
            value = value[index]
        else:
            return None
    return dump(value)


_parse_constant = lru_cache(maxsize=4)(parse)


def _contains(whole: Any, part: Any) -> bool:
    """Return whether one value contains another. Generators would double the depth of the recursion."""
    if type(whole) is not type(part):
        return False
    if isinstance(part, dict):
        return part.keys() <= whole.keys() and all(map(_contains, map(whole.get, part), part.values()))
    if not isinstance(part, list):
        return bool(whole == part)
    scalars = {(type(each), each) for each in whole if not isinstance(each, list | dict)}
    for each in part:
        nested = isinstance(each, list | dict)
        if not (any(map(_contains, whole, repeat(each))) if nested else (type(each), each) in scalars):
            return False
    return True


def contains(whole: str | None, part: str | None) -> bool | None:
    """`pg1_json_contains(json, json)`: the operator `@>`."""
    if whole is None or part is None:
        return None
    outer = _parse_constant(whole)
    inner = _parse_constant(part)
    return _contains(outer, [inner] if isinstance(outer, list) and not isinstance(inner, list | dict) else inner)


def has_keys(text: str | None, keys: str, needs_all: int) -> bool | None:
    """`pg1_json_has_keys(json, array, all)`: the operators `?&` and `?|`."""
    if text is None or keys == "[null]":
        return None
    value = parse(text)
    present = value if isinstance(value, list | dict) else [value]
    return (all if needs_all else any)(key in present for key in _parse_constant(keys))


def _number_order(text: str) -> bytes:
    """Return a sort key for the text of a number without an exponent. No such key is a prefix of another."""
    whole, _, places = text.lstrip("-").partition(".")
    found = len(whole).to_bytes(3) + (whole + places).rstrip("0").encode() + b"\0"
    return b"\0" + found.translate(_INVERTED) if text[0] == "-" else b"\1" + found


def _code_points(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


def _order(value: Any, text_key: Callable[[str], bytes]) -> bytes:
    if isinstance(value, str):
        return b"\2" + text_key(value) + b"\0"
    if isinstance(value, Decimal):
        return b"\3" + _number_order(dump(value))
    if isinstance(value, list):
        return b"\6" + len(value).to_bytes(4) + b"".join([_order(each, text_key) for each in value])
    if isinstance(value, dict):
        parts = [_order(each, text_key) for pair in value.items() for each in pair]
        return b"\7" + len(value).to_bytes(4) + b"".join(parts)
    return b"\1" if value is None else b"\5" if value else b"\4"


def order(text: str | None, text_key: Callable[[str], bytes] = _code_points) -> bytes | None:
    """`pg1_json_order(json)`: return bytes that sort as jsonb does, where an outermost `[]` comes first."""
    if text is None:
        return None
    if text[0] in "0123456789" and "." not in text:  # the most frequent kinds need no parser
        return b"\3\1%b%b\0" % (len(text).to_bytes(3), text.rstrip("0").encode())
    if text[0] in "-0123456789":
        return b"\3" + _number_order(text)
    if text[0] == '"' and "\\" not in text:
        return b"\2" + text_key(text[1:-1]) + b"\0"
    return b"\0" if text == "[]" else _order(parse(text), text_key)


def scalar(text: str | None, target: str) -> str | None:
    """`pg1_json_scalar(json, type)`: return the text of a value that can be cast to that type. Raise DataError."""
    if text is None:
        return None
    kinds = {'"': "string", "[": "array", "{": "object", "n": "null", "t": "boolean", "f": "boolean"}
    kind = kinds.get(text[0], "numeric")
    if kind != ("boolean" if target == "boolean" else "numeric"):
        raise DataError(f"cannot cast jsonb {kind} to type {target}")
    return format(Decimal(text).to_integral_value("ROUND_HALF_UP"), "f") if target == "integer" else text


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg1_json", 1): canonical,
    ("pg1_json_value", 1): by_value,
    ("pg1_json_text", 1): as_text,
    ("pg1_json_get", -1): get,
    ("pg1_json_contains", 2): contains,
    ("pg1_json_has_keys", 3): has_keys,
    ("pg1_json_order", 1): order,
    ("pg1_json_scalar", 2): scalar,
}
COLLATIONS: Final = {"pg1_json": order}

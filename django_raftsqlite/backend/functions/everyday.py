"""PostgreSQL's everyday functions, under their own names, for ``Func`` and raw SQL.

Each is registered for any number of arguments, so that SQLite prefers a project's function of the same name. SQL has
no types here: a function takes each value in the form in which a column stores it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

from ...core.exceptions import DataError, NotSupportedError, ProgrammingError
from . import arrays, casts, unicode
from . import json as jsonb
from .text import MAX_CHARACTERS
from .times import SECOND

if TYPE_CHECKING:
    from ...core.sqlite.determinism.functions import FunctionRegistry

_MAX_COMPARED: Final = 255
_EPOCH: Final = datetime(1970, 1, 1)

# ---- text


def _split_part(text: str, delimiter: str, place: int) -> str:
    if not place:
        raise DataError("field position must not be zero")
    parts = text.split(delimiter) if delimiter else [text]
    return parts[place - (place > 0)] if abs(place) <= len(parts) else ""


def _translate(text: str, old: str, new: str) -> str:
    return text.translate({ord(old[place]): new[place : place + 1] for place in reversed(range(len(old)))})


def _levenshtein(source: str, target: str, insertion: int = 1, deletion: int = 1, change: int = 1) -> int:
    if source and target and max(len(source), len(target)) > _MAX_COMPARED:
        raise DataError(f"levenshtein argument exceeds maximum length of {_MAX_COMPARED} characters")
    row = [place * insertion for place in range(len(target) + 1)]
    for letter in source:
        before = row
        cost = row[0] + deletion
        row = [cost]
        for other, diagonal, above in zip(target, before, before[1:], strict=False):
            cost = min(cost + insertion, above + deletion, diagonal if letter == other else diagonal + change)
            row.append(cost)
    return row[-1]


# ---- arrays


def _array(text: str) -> list[Any]:
    """Return the nested lists of a stored array. The elements of PostgreSQL's `{a,b}` are taken for texts."""
    if not text.startswith("["):
        return arrays.decode(arrays.from_text(text, "text") or "")
    jsonb.parse(text)  # it limits the depth
    values = arrays.decode(text)
    if any(isinstance(each, dict | bool) for each in _flattened(values)):
        raise DataError(f"malformed array: {text[:60]}")
    return values


def _flattened(values: list[Any]) -> list[Any]:
    for _ in arrays.shape_of(values)[1:]:
        values = [each for row in values for each in row]
    return values


def _typed(*texts: str | None) -> list[list[Any]]:
    """Return arrays whose elements will be compared or stored, so that a number must not be taken for a text."""
    for text in texts:
        if text and re.fullmatch(r"\s*\{[-+{},.\s0-9]*\}\s*", text, re.ASCII) and re.search("[0-9]", text):
            raise NotSupportedError(f"the array {text[:60]} has no type here: write it as JSON, such as '[1,2]'")
    return [_array("[]" if text is None else text) for text in texts]


def _with_element(text: str | None, value: Any, error: type[Exception]) -> tuple[list[Any], Any]:
    """Return an array of one dimension, and a value in the form of its elements."""
    (values,) = _typed(text)
    if values and isinstance(values[0], list):
        raise error("the array must be empty or one-dimensional")
    if isinstance(value, str) and any(isinstance(each, int | float) for each in values):
        value = arrays.decode(arrays.encode([value], "numeric"))[0]
    if isinstance(value, float):
        value = arrays.decode(arrays.encode([value], "float"))[0]
    return values, value.hex() if isinstance(value, bytes) else value


def _array_length(text: str, dimension: int) -> int | None:
    sizes = arrays.shape_of(_array(text))
    return sizes[dimension - 1] if 0 < dimension <= len(sizes) and all(sizes) else None


def _array_append(text: str | None, value: Any) -> str:
    values, value = _with_element(text, value, DataError)
    return arrays.dump([*values, value])


def _array_remove(text: str | None, value: Any) -> str | None:
    values, value = _with_element(text, value, NotSupportedError)
    return None if text is None else arrays.dump([each for each in values if each != value])


def _array_position(text: str | None, value: Any) -> int | None:
    values, value = _with_element(text, value, NotSupportedError)
    return values.index(value) + 1 if value in values else None


def _array_cat(*texts: str | None) -> str | None:
    first, second = _typed(*texts)
    more = len(arrays.shape_of(first)) - len(arrays.shape_of(second)) if first and second else 0
    values = [*([first] if more == -1 else first), *([second] if more == 1 else second)]
    arrays.shape_of(values)  # it refuses dimensions that do not match
    return None if texts == (None, None) else arrays.dump(values)


def _array_to_string(text: str, delimiter: str, null: str | None = None) -> str:
    parts = [str(null if each is None else each) for each in _flattened(_array(text)) if (each, null) != (None, None)]
    if sum(map(len, parts)) + len(parts) * len(delimiter) > MAX_CHARACTERS:
        raise DataError("requested length too large")
    return delimiter.join(parts)


def _string_to_array(text: str, delimiter: str | None, null: str | None = None) -> str:
    parts = list(text) if delimiter is None or not text else text.split(delimiter) if delimiter else [text]
    return arrays.encode([None if each == null else each for each in parts], "text")


# ---- JSON


def _jsonb_array_length(text: str) -> int:
    if not isinstance(value := jsonb.parse(text), list):
        raise DataError(f"cannot get array length of a {'non-array' if isinstance(value, dict) else 'scalar'}")
    return len(value)


def _jsonb_typeof(text: str) -> str:
    names = {dict: "object", list: "array", str: "string", Decimal: "number", bool: "boolean"}
    return names.get(type(jsonb.parse(text)), "null")


def _jsonb_set(text: str, path: str, new: str, creates: int = 1) -> str:
    root = jsonb.parse(text)
    value = jsonb.parse(new)
    steps = _array(path)
    if len(arrays.shape_of(steps)) > 1:
        raise DataError("wrong number of array subscripts")
    if not isinstance(root, dict | list):
        raise DataError("cannot set path in scalar")
    jsonb.parse("[" * len(steps) + new + "]" * len(steps))  # it limits the depth of the result
    parent: Any = root
    for place, step in enumerate(steps if root or creates else (), 1):
        if step is None:
            raise DataError(f"path element at position {place} is null")
        if not isinstance(parent, dict | list):
            break
        key: Any = str(step) if isinstance(parent, dict) else jsonb.index_of(str(step))
        if key is None or (isinstance(key, int) and not -(2**31) <= key < 2**31):
            raise DataError(f'path element at position {place} is not an integer: "{str(step)[:60]}"')
        exists = key in parent if isinstance(parent, dict) else -len(parent) <= key < len(parent)
        if place < len(steps):
            if not exists:
                break
            parent = parent[key]
        elif creates and not exists and isinstance(parent, list):
            parent.insert(key, value)
        elif creates or exists:
            parent[key] = value
    return jsonb.dump(root)


# ---- times

_TRUNCATED: Final[dict[str, Callable[[datetime], datetime]]] = {
    "microsecond": lambda at: at,
    "millisecond": lambda at: at.replace(microsecond=at.microsecond // 1000 * 1000),
    "second": lambda at: at.replace(microsecond=0),
    "minute": lambda at: datetime(at.year, at.month, at.day, at.hour, at.minute),
    "hour": lambda at: datetime(at.year, at.month, at.day, at.hour),
    "day": lambda at: datetime(at.year, at.month, at.day),
    "week": lambda at: datetime(at.year, at.month, at.day) - timedelta(at.weekday()),
    "month": lambda at: datetime(at.year, at.month, 1),
    "quarter": lambda at: datetime(at.year, at.month - (at.month - 1) % 3, 1),
    "year": lambda at: datetime(at.year, 1, 1),
    "decade": lambda at: datetime(at.year // 10 * 10, 1, 1),
    "century": lambda at: datetime((at.year - 1) // 100 * 100 + 1, 1, 1),
}
_PARTS: Final[dict[str, Callable[[datetime], float]]] = {
    "microsecond": lambda at: at.second * SECOND + at.microsecond,
    "millisecond": lambda at: at.second * 1000 + at.microsecond / 1000,
    "second": lambda at: at.second + at.microsecond / SECOND,
    "minute": lambda at: at.minute,
    "hour": lambda at: at.hour,
    "day": lambda at: at.day,
    "dow": lambda at: at.isoweekday() % 7,
    "isodow": datetime.isoweekday,
    "doy": lambda at: at.timetuple().tm_yday,
    "week": lambda at: at.isocalendar().week,
    "month": lambda at: at.month,
    "quarter": lambda at: (at.month + 2) // 3,
    "year": lambda at: at.year,
    "isoyear": lambda at: at.isocalendar().year,
    "decade": lambda at: at.year // 10,
    "century": lambda at: (at.year + 99) // 100,
    "epoch": lambda at: (at - _EPOCH).total_seconds(),
}
_OF_TIME: Final = ("microsecond", "millisecond", "second", "minute", "hour", "epoch")


def _unit(name: str, known: Any) -> str:
    if (unit := unicode.lower(name).removesuffix("s")) not in known:
        raise NotSupportedError(f"the unit {name!r:.60} is not supported for this value; use {', '.join(known)}")
    return unit


def _moment(value: Any) -> datetime:
    return datetime.fromisoformat(casts.parse("datetime", value, "UTC"))


def _date_trunc(unit: str, value: Any) -> str:
    try:
        return str(_TRUNCATED[_unit(unit, _TRUNCATED)](_moment(value)))
    except ValueError:
        raise DataError("timestamp out of range: the year must be from 1 to 9999") from None


def _date_part(unit: str, value: Any) -> float:
    if isinstance(value, int):  # a duration, whose other parts depend on how it was computed
        _unit(unit, ["epoch"])
        return value / SECOND
    if str(value)[2:3] == ":":
        return float(_PARTS[_unit(unit, _OF_TIME)](_moment(f"{_EPOCH.date()} {value}")))
    return float(_PARTS[_unit(unit, _PARTS)](_moment(value)))


SIGNATURES: Final[dict[str, tuple[Callable[..., Any], str]]] = {
    "char_length": (len, "T"),
    "levenshtein": (_levenshtein, "TT TTIII"),
    "split_part": (_split_part, "TTI"),
    "strpos": (lambda text, part: text.find(part) + 1, "TT"),
    "translate": (_translate, "TTT"),
    "array_append": (_array_append, "ae"),
    "array_cat": (_array_cat, "aa"),
    "array_length": (_array_length, "AI"),
    "array_position": (_array_position, "ae"),
    "array_remove": (_array_remove, "ae"),
    "array_to_string": (_array_to_string, "AT ATt"),
    "cardinality": (lambda text: len(_flattened(_array(text))), "A"),
    "string_to_array": (_string_to_array, "Tt Ttt"),
    "jsonb_array_length": (_jsonb_array_length, "J"),
    "jsonb_typeof": (_jsonb_typeof, "J"),
    "pg2_jsonb_set": (_jsonb_set, "JPJ JPJB"),  # SQLite has a jsonb_set of its own, with other paths
    "date_part": (_date_part, "TM"),
    "date_trunc": (_date_trunc, "TM"),
}
"""Each function with its lists of arguments. NULL for a capital letter makes the result NULL.

The letters are text, integer, boolean, array, element, JSON, path and moment.
"""


def _argument(letter: str, value: Any) -> Any:
    if value is None or letter in "eM":
        return value
    if isinstance(value, bytes):
        raise DataError("a function for texts cannot take bytes")
    return casts.parse({"I": "integer", "B": "boolean"}[letter], value) if letter in "IB" else str(value)


def _checking(name: str, function: Callable[..., Any], signatures: str) -> Callable[..., Any]:
    by_count = {len(letters): letters for letters in signatures.split()}

    def call(*values: Any) -> Any:
        if (letters := by_count.get(len(values))) is None:
            raise ProgrammingError(f"{name}() takes {' or '.join(map(str, by_count))} arguments, not {len(values)}")
        if any(value is None and letter.isupper() for letter, value in zip(letters, values, strict=True)):
            return None
        return function(*map(_argument, letters, values))

    return call


FUNCTIONS: Final = {name: _checking(name, *signature) for name, signature in SIGNATURES.items()}


def register(registry: FunctionRegistry) -> None:
    """Register the functions on one connection."""
    for name, function in FUNCTIONS.items():
        registry.create_function(name, -1, function, deterministic=True)

"""The operators of jsonb that pick, join and remove parts. They take and return canonical text."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from decimal import Decimal
from itertools import zip_longest
from typing import Any, Final

from ...core.exceptions import DataError, NotSupportedError
from . import arrays
from . import json as jsonb
from .nulls import strict

_INDEX: Final = re.compile(r"[ \t-\r]*([-+]?)0*([0-9]{1,10})")


def _texts(array: str, *, may_nest: bool = False) -> list[str | None]:
    if not may_nest and len(arrays.shape_of(arrays.decode(array))) > 1:
        raise DataError("wrong number of array subscripts")
    return [None if each is None else str(each) for each in arrays.flattened(array)]


def _place(parent: Any, step: str) -> str | int | None:
    """Return the key or the position that a step of a path means in a value. Return None if it can mean none."""
    if not isinstance(parent, list):
        return step if isinstance(parent, dict) else None
    found = _INDEX.fullmatch(step)
    return index if found and -(2**31) <= (index := int(found[1] + found[2])) < 2**31 else None


def _has(parent: Any, place: Any) -> bool:
    return place is not None and (
        place in parent if isinstance(parent, dict) else -len(parent) <= place < len(parent)
    )


def _key(text: str, key: Any) -> str | None:
    return jsonb.get(text, str(key)) if text.startswith("{") else None


def _path(text: str, path: str) -> str | None:
    value = jsonb.parse(text)
    for step in _texts(path, may_nest=True):
        if step is None or not _has(value, place := _place(value, step)):
            return None
        value = value[place]
    return jsonb.dump(value)


def _concat(left: str, right: str) -> str:
    one, other = map(jsonb.parse, (left, right))
    if isinstance(one, dict) and isinstance(other, dict):
        return jsonb.dump(one | other)
    joined = jsonb.dump([each for side in (one, other) for each in (side if isinstance(side, list) else [side])])
    jsonb.parse(joined)  # it limits the depth, which grows if an object moves into an array
    return joined


def _container(text: str, complaint: str = "cannot delete from scalar") -> Any:
    if not isinstance(value := jsonb.parse(text), list | dict):
        raise DataError(complaint)
    return value


def _without(text: str, keys: set[str | None]) -> str:
    value = _container(text)
    if isinstance(value, dict):
        return jsonb.dump({key: each for key, each in value.items() if key not in keys})
    return jsonb.dump([each for each in value if not (isinstance(each, str) and each in keys)])


def _remove(text: str, key: Any) -> str:
    if not isinstance(key, int):
        return _without(text, {str(key)})
    if isinstance(value := _container(text), dict):
        raise DataError("cannot delete from object using integer index")
    if _has(value, key):
        del value[key]
    return jsonb.dump(value)


def _remove_path(text: str, path: str) -> str:
    steps = _texts(path)
    root = parent = _container(text, "cannot delete path in scalar")
    for position, step in enumerate(steps if root else (), 1):
        if step is None:
            raise DataError(f"path element at position {position} is null")
        place = _place(parent, step)
        if place is None and isinstance(parent, list):
            raise DataError(f'path element at position {position} is not an integer: "{step[:60]}"')
        if not _has(parent, place):
            break
        parent = parent[place] if position < len(steps) else parent.pop(place)
    return jsonb.dump(root)


def _stripped(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _stripped(each) for key, each in value.items() if each is not None}
    return list(map(_stripped, value)) if isinstance(value, list) else value


def _expect(text: str, kind: str) -> str:
    """Return the text if it is an array or an object, as ``kind`` demands. Otherwise raise DataError."""
    if kind not in {"array", "object"}:
        raise NotSupportedError(f"pg3_json_expect() takes 'array' or 'object', and not {kind!r:.40}")
    found = {"[": "array", "{": "object"}.get(str(text)[:1])
    if found == kind:
        return text
    if kind == "object":
        raise DataError("cannot call jsonb_each on a non-object")
    raise DataError(f"cannot extract elements from {'an object' if found else 'a scalar'}")


def _zipped(text: str) -> str:
    """Return the rows of some arrays side by side, given a list of their texts. NULL fills a shorter one."""
    columns = (arrays.flattened(each or "[]") for each in json.loads(text))
    return arrays.dump(list(map(list, zip_longest(*columns))))


def _intact(text: str) -> str:
    """Return a document, unless it is one number that a column declared `jsonb` would round."""
    if text[:1] in "-0123456789" and Decimal(text) != Decimal(repr(float(text))) and not _is_int64(text):
        raise DataError(f"the JSON number {text:.40} would be rounded, because SQLite stores it as a number")
    return text


def _is_int64(text: str) -> bool:
    return text.lstrip("-").isdigit() and abs(Decimal(text)) < 2**63


def _label(key: str | None) -> str:
    if key is None:
        raise DataError("null value not allowed for object key")
    return key


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg3_array_flat", 1): strict(lambda text: arrays.dump(arrays.flattened(text)) if text[1:2] == "[" else text),
    ("pg3_array_zip", 1): strict(_zipped),
    ("pg3_json_key", 2): strict(_key),
    ("pg3_json_path", 2): strict(_path),
    ("pg3_json_concat", 2): strict(_concat),
    ("pg3_json_remove", 2): strict(_remove),
    ("pg3_json_remove_keys", 2): strict(lambda text, keys: _without(text, set(_texts(keys)))),
    ("pg3_json_remove_path", 2): strict(_remove_path),
    ("pg3_json_strip_nulls", 1): strict(lambda text: jsonb.dump(_stripped(jsonb.parse(text)))),
    ("pg3_json_expect", 2): strict(_expect),
    ("pg3_json_intact", 1): strict(_intact),
    ("pg3_json_label", 1): _label,
}

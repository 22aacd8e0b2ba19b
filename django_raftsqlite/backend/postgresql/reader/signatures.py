"""Chooses among a function's signatures, and converts the arguments for the chosen one.

A signature lists the kinds of the arguments, as in "text integer". Three dots repeat the last kind zero or more
times: "text any ..." takes a text, and then any number of further arguments.

A kind is a key of ``_FIELDS``, or "any". An argument is converted to that kind's type, with these exceptions, which
keep their own type: an integer, a decimal or a float for "number"; a date or a timestamp for "moment"; an array for
"array"; and every argument for "any".
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from ..expressions.types import MOMENTS, NUMBERS
from . import datatypes
from .conversions import adopted, converted, converts
from .errors import invalid, unsupported
from .nodes import kind, operand, refuse_months

Signatures: TypeAlias = Mapping[str, Callable[..., Any]]
"""For each signature of a function, what builds its expression. The first signature that fits is chosen."""

_FIELDS: Final = {
    "integer": datatypes.INTEGER,
    "numeric": datatypes.NUMERIC,
    "float": datatypes.FLOAT,
    "number": datatypes.FLOAT,
    "text": datatypes.TEXT,
    "boolean": datatypes.BOOLEAN,
    "binary": datatypes.BINARY,
    "date": datatypes.DATE,
    "datetime": datatypes.DATETIME,
    "moment": datatypes.DATETIME,
    "time": datatypes.TIME,
    "duration": datatypes.DURATION,
    "json": datatypes.JSONB,
    "array": datatypes.TEXTS,
}
_KEPT: Final = {"number": NUMBERS, "moment": MOMENTS, "array": ("array",)}
_UNLISTED: Final = {
    **dict.fromkeys(("percentile_cont", "percentile_disc"), ("array",)),
    **dict.fromkeys(("btrim", "ltrim", "rtrim", "position", "string_agg"), ("binary binary",)),
    **dict.fromkeys(("array_to_json", "row_to_json"), ("any boolean",)),
    "array_position": ("any any integer",),
    "md5": ("binary",),
    "regexp_replace": ("text text text integer any ...",),
    "setweight": ("any text array",),
    "substring": ("text text text",),
    "timezone": ("duration any", "text time"),
    "to_timestamp": ("text text",),
    "to_tsvector": ("json", "text json"),
    "unaccent": ("text text",),
    "width_bucket": ("any array",),
}
"""The signatures that PostgreSQL has for these functions, but this package lacks.

The error for a call that fits one says that the call is unsupported, and not that the function "does not exist".
"""


def _wanted(signature: str, count: int) -> list[str] | None:
    """Return the kind of each of ``count`` arguments, or None if the signature does not take that many."""
    wanted = signature.split()
    if wanted[-1:] == ["..."]:
        *fixed, repeated, _ = wanted
        return [*fixed, *[repeated] * (count - len(fixed))] if count >= len(fixed) else None
    return wanted if len(wanted) == count else None


def takes(signatures: Signatures, count: int) -> bool:
    """Return whether one of a function's signatures takes ``count`` arguments."""
    return any(_wanted(each, count) is not None for each in signatures)


def _fits(node: Any, wanted: str) -> bool:
    node = adopted(node, datatypes.JSONB) if wanted == "json" else node
    return wanted == "any" or any(converts(kind(node), each) for each in _KEPT.get(wanted, (wanted,)))


def _match(signature: str, nodes: Sequence[Any]) -> list[str] | None:
    """Return the kind that a signature wants for each argument, or None if the arguments do not fit."""
    wanted = _wanted(signature, len(nodes))
    return wanted if wanted is not None and all(map(_fits, nodes, wanted)) else None


def _argument(node: Any, wanted: str) -> Any:
    keeps_type = wanted == "any" or kind(node) in _KEPT.get(wanted, ())
    return operand(node) if keeps_type else converted(node, _FIELDS[wanted])


def choose(name: str, signatures: Signatures, nodes: Sequence[Any]) -> tuple[Callable[..., Any], list[Any]]:
    """Return the builder for a call, and its converted arguments. Raise ProgrammingError if no signature fits."""
    for signature, build in signatures.items():
        if (wanted := _match(signature, nodes)) is not None:
            return build, list(map(_argument, nodes, wanted))
    refuse_months(nodes)
    call = f"{name}({', '.join(datatypes.shown(kind(each)) for each in nodes)})"
    if any(_match(each, nodes) is not None for each in _UNLISTED.get(name, ())):
        raise unsupported(f"the function {call}")
    raise invalid(f"function {call} does not exist")

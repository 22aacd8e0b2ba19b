"""Compares two answers, and recognizes the differences that docs/postgresql.md lists under "What differs"."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

from django.db import DataError, IntegrityError, ProgrammingError

from .cases import Case
from .ways import Unordered


@dataclass(frozen=True)
class Mismatch:
    """A place at which two answers differ, with what PostgreSQL has there and what we have."""

    place: tuple[Any, ...]
    expected: Any
    seen: Any


def mismatches(expected: Any, seen: Any, place: tuple[Any, ...] = ()) -> Iterator[Mismatch]:
    """Compare two answers, each of which may be an exception."""
    if isinstance(expected, Unordered) and isinstance(seen, Unordered):
        expected, seen = (sorted(each, key=lambda row: (_rough(row), repr(row))) for each in (expected, seen))
    if type(expected) is not type(seen):
        yield Mismatch(place, expected, seen)
    elif isinstance(expected, dict) and expected.keys() == seen.keys():
        for key in expected:
            yield from mismatches(expected[key], seen[key], (*place, key))
    elif isinstance(expected, list | tuple) and len(expected) == len(seen):
        for index, pair in enumerate(zip(expected, seen, strict=True)):
            yield from mismatches(*pair, (*place, index))
    elif not _is_same(expected, seen):
        yield Mismatch(place, expected, seen)


def _is_same(expected: Any, seen: Any) -> bool:
    match expected:
        case Exception():
            return True
        case float():
            return math.isclose(expected, seen, rel_tol=1e-12, abs_tol=1e-13)
        case Decimal():
            return str(expected) == str(seen)
        case datetime():
            return expected.isoformat() == seen.isoformat()
    return expected == seen


def _rough(value: Any) -> str:
    """Return a key for sorting, which is the same for values that are nearly equal."""
    match value:
        case dict():
            return _rough(sorted(value.items()))
        case list() | tuple():
            return f"[{', '.join(map(_rough, value))}]"
        case int() | float() | Decimal():
            return f"{round(float(value), 10) + 0.0:.9g}"
    return _without_zeros(str(value)).replace(" ", "")


def _without_zeros(text: str) -> str:
    return re.sub(r"(\.\d+?)0+\b", r"\1", text)


@dataclass(frozen=True)
class Difference:
    case: Case
    expected: Any
    seen: Any
    found: list[Mismatch]
    answers: Callable[[Case], tuple[Any, Any]]
    """Runs another case, on PostgreSQL and here."""

    def has(self, pattern: str) -> bool:
        return bool(re.search(pattern, self.case.code, re.IGNORECASE))

    def only(self, kind: type, accept: Callable[[Any, Any], bool]) -> bool:
        """Return whether all values that differ are of this type, and are accepted."""
        return all(
            type(each.expected) is type(each.seen) is kind and accept(each.expected, each.seen) for each in self.found
        )


Rule = Callable[[Difference], bool]
RULES: dict[str, Rule] = {}
"""For some words of a row in the manual's table, the rule that recognizes the difference."""


def listed(name: str) -> Callable[[Rule], Rule]:
    return lambda rule: RULES.setdefault(name, rule)


@listed("Values that SQLite cannot hold")
def _beyond_sqlite(difference: Difference) -> bool:
    is_named = isinstance(difference.seen, DataError) and ", because SQLite " in str(difference.seen)
    return is_named and not isinstance(difference.expected, Exception)


@listed("Computed decimals have only 15 digits in an array")
def _long_decimals_in_array(difference: Difference) -> bool:
    return difference.has(r"array_agg\(|ARRAY[\[(]|CREATE VIEW") and difference.only(
        Decimal, lambda left, right: len(left.as_tuple().digits) > 15 and f"{left:.14e}" == f"{right:.14e}"
    )


@listed("Of equal decimals with different places")
def _equal_decimals(difference: Difference) -> bool:
    merges = difference.has(
        r"UNION(?! ALL)|UNION .*ORDER BY|INTERSECT|EXCEPT|(?<!IS )(?<!NOT )DISTINCT|GROUP BY|m(ax|in)['(]|values\(x="
    )
    if not (merges and difference.only(Decimal, lambda left, right: left == right)):
        return False
    # PostgreSQL must have our places too, for some row.
    spellings = "".join(repr(difference.answers(part)[0]) for part in difference.case.parts())
    return {str(each.seen) for each in difference.found} <= set(re.findall(r"-?\d[\d.E-]*", spellings))


@listed("If an array takes decimals with different places")
def _places_in_array(difference: Difference) -> bool:
    return difference.has(r"ARRAY\[") and difference.only(
        Decimal, lambda left, right: left == right and right.as_tuple().exponent < left.as_tuple().exponent
    )


@listed("A decimal whose places vary from row to row loses its last zeros")
def _varying_places(difference: Difference) -> bool:
    is_stored = difference.has(r"array_agg\(|ARRAY[\[(]|CREATE VIEW")
    may_vary = difference.has(
        r"CASE|COALESCE|GREATEST|LEAST| [/^] |(power|pow|avg|sqrt|exp|ln|log)\(|::numeric(?!\()"
    )
    return is_stored and may_vary and all(_has_fewer_digits(each.expected, each.seen) for each in difference.found)


def _has_fewer_digits(expected: Any, seen: Any) -> bool:
    """Return whether two decimals, or two texts with decimals, are equal in their first 15 digits."""
    if type(expected) is not type(seen) or type(seen) not in {Decimal, str}:
        return False
    number = re.compile(r"-?\d+(?:\.\d+)?(?:E[-+]\d+)?")
    theirs, ours = (list(map(Decimal, number.findall(str(each)))) for each in (expected, seen))
    return number.split(str(expected)) == number.split(str(seen)) and all(
        math.isclose(left, right, rel_tol=1e-14) for left, right in zip(theirs, ours, strict=True)
    )


@listed("NULL for an automatic id")
def _null_for_id(difference: Difference) -> bool:
    is_rejected = 'null value in column "id"' in str(difference.expected)
    return is_rejected and isinstance(difference.expected, IntegrityError) and difference.has("INSERT INTO")


@listed("`round()` of a float to some places")
def _rounded_float(difference: Difference) -> bool:
    return "function round(double precision, integer) does not exist" in str(difference.expected)


@listed("a NULL whose type PostgreSQL cannot tell")
def _untyped_null(difference: Difference) -> bool:
    is_undecided = re.search("is not unique|could not determine|has type unknown", str(difference.expected))
    return bool(is_undecided) and isinstance(difference.expected, ProgrammingError) and difference.has(r"None|NULL")


@listed("An averaged or multiplied duration can differ by a microsecond")
def _rounded_duration(difference: Difference) -> bool:
    return difference.has(r"avg\(| [*/] ") and difference.only(
        timedelta, lambda left, right: abs(left - right) <= timedelta(microseconds=1)
    )


@listed("Trailing zeros in the text of JSON are dropped")
def _zeros_in_json(difference: Difference) -> bool:
    return difference.has(r"to_json|jsonb?_build|jsonb?_(object_)?agg") and difference.only(
        str, lambda left, right: _without_zeros(left) == right
    )


@listed("has the spaces and the order of keys of `jsonb`")
def _part_of_plain_json(difference: Difference) -> bool:
    def is_same_document(left: str, right: str) -> bool:
        return left.startswith(("[", "{")) and right.startswith(left[0]) and json.loads(left) == json.loads(right)

    return difference.has(r"json_build|to_json\(|::json\b") and difference.only(str, is_same_document)


@listed("Errors in values that the answer does not need")
def _unneeded_error(difference: Difference) -> bool:
    """Only one database raises DataError, and some part of the case raises it on both when it runs for all rows.

    A plain selection has no plan to choose, so there an error of ours must be PostgreSQL's too.
    """
    if not any(isinstance(each, DataError) for each in (difference.expected, difference.seen)):
        return False
    errors = [each for each in (difference.expected, difference.seen) if isinstance(each, Exception)]
    if any(type(each).__name__ not in {"DataError", "IntegrityError"} for each in errors):
        return False
    is_planned = difference.has(
        r"WHERE|JOIN|LIMIT|HAVING|\(SELECT|filter\(|exclude\(|restricting\(|\bNULL\b|None[,\]}]"
    )
    if not (is_planned or isinstance(difference.expected, DataError)):
        return False
    answers = map(difference.answers, difference.case.parts())
    return any(isinstance(expected, DataError) and isinstance(seen, DataError) for expected, seen in answers)


@listed("Raw SQL that fails on PostgreSQL may get an answer")
def _tolerated_spelling(difference: Difference) -> bool:
    """A name has other capitals, or 1 or 0 stands for a boolean. Our answer is PostgreSQL's to the right spelling."""
    if not isinstance(difference.expected, ProgrammingError) or isinstance(difference.seen, Exception):
        return False
    message = str(difference.expected)
    if name := re.match(r'(?:column|relation) ("\w+") does not exist', message):
        mended = difference.case.rewritten(name[1], name[1].lower())
    elif re.search(r"exist: boolean (=|<>) integer|type boolean but expression is of type integer", message):
        mended = difference.case.rewritten(r"(flag (?:=|<>) )([01])\b", r"\1\2::boolean")
    else:
        return False
    left = mismatches(difference.answers(mended)[0], difference.seen)
    return all(each.place[:1] == ("columns",) and each.expected == str(each.seen).lower() for each in left)


def excuse(difference: Difference) -> str | None:
    """Return the name of the listed difference that explains a case, if there is one."""
    return next((name for name, rule in RULES.items() if rule(difference)), None)

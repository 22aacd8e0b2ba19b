"""Finds the arithmetic whose result SQLite can get wrong, and writes the checks that raise DataError instead."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Final, NamedTuple

from django.db import models

from ...functions.decimals import STORED_DIGITS
from ..expressions.types import column_field, type_of_field
from .functions import AVERAGE, FRACTION, ROUNDING, WHOLE
from .outline import Node, items, span
from .scopes import Operand, Scope, kind_of

DIVISOR: Final = "nullif(ifnull(nullif(ifnull({}, ''), 0), pg1_float(1, '/', 0)), '')"
"""A divisor that raises DataError if it is zero. It stands only once, since it may have parameters."""
LARGEST_PARAMETER: Final = 2**62
"""The size below which a parameter must stay if a computation with it has no check."""
_LARGEST_COUNTER: Final = 2**61
"""The size that no automatic id reaches, and no counter of a recursive query."""
_OVERFLOW: Final = 2**63
_INEXACT: Final = 2**53
"""The size from which one float stands for several integers."""
_MOST_CHECKS: Final = 16
"""A longer computation has only its result checked, since SQLite limits the depth of an expression."""
_JOINING: Final = frozenset(("||", "->", "->>"))


def within(low: str, high: str | None, error: str) -> str:
    """Return the template that passes on a number between two limits, and else runs the call ``error``.

    The number stands only once, and only a bad one costs a call of Python.
    """
    limited = f"max(({{}}) + 0, {low})" if high is None else f"max(min(({{}}) + 0, {high}), {low})"
    checked = f"nullif(ifnull({limited}, ''), {low})"
    return f"nullif(ifnull({checked if high is None else f'nullif({checked}, {high})'}, {error}), '')"


INTEGER_RESULT: Final = within(f"-{_OVERFLOW}.0", f"{_OVERFLOW}.0", "pg1_integer(1e19, 64)")
"""A result that raises DataError if it has left the integers, where SQLite goes on with a float."""
ROUNDED_RESULT: Final = within(
    f"-{_INEXACT}",
    f"{_INEXACT}",
    "pg1_parse('float', 'over 53 bits, which SQLite rounds in another way. Allow it with /* sqlite */')",
)
"""A result of floor() that raises DataError if a float may not hold it. PostgreSQL's is a float for an integer."""
HALF_TO_EVEN: Final = "CAST(pg1_integer({}, 64) AS REAL)"
"""Rounds a float as PostgreSQL does, and has it only once. One that no integer holds raises DataError."""


def may_exceed_floats(node: Node, scope: Scope) -> bool:
    """Return whether an operand is computed from integers, and can have more digits than a float."""
    fields = scope.fields(node)
    others = [each for each in fields if each is not FRACTION]
    if (fields and not others) or any(each is WHOLE or kind_of(each) != "integer" for each in others):
        return False
    return _size(node, scope, frozenset()) >= _INEXACT


def overflowing(chain: Node, scope: Scope) -> list[Node]:
    """Return the steps of a computation with integers whose results can need more than 64 bits, from the first."""
    found: list[Node] = []
    if scope.kinds(chain) <= {"integer", "duration"} and not any(each.word in _JOINING for each in chain.parts):
        _size_of_chain(chain, scope, frozenset(), found)
    return found if len(found) <= _MOST_CHECKS else found[-1:]


def _size_of_chain(chain: Node, scope: Scope, seen: frozenset[Node], found: list[Node]) -> int:
    def step(first: Node, last: Node, size: int) -> int:
        if size >= _OVERFLOW:
            found.append(span(first, last))
        return min(size, _OVERFLOW)

    total = None
    for term in _terms(chain):
        product = _size(term[0], scope, seen)
        for operator, operand in zip(term[1::2], term[2::2], strict=True):
            if operator.word == "*":
                product = step(term[0], operand, product * _size(operand, scope, seen))
        total = product if total is None else step(chain, term[-1], total + product)
    return total or 0


def _terms(chain: Node) -> Iterator[list[Node]]:
    """Yield the runs of operands and operators that a chain adds or subtracts."""
    start = 0
    for place, node in enumerate(chain.parts):
        if node.word in {"+", "-"}:
            yield chain.parts[start:place]
            start = place + 1
    yield chain.parts[start:]


def _size(node: Node, scope: Scope, seen: frozenset[Node]) -> int:
    """Return a number that an integer's absolute value does not exceed. It is 0 for what only SQLite can compute."""
    if node in seen:
        return _LARGEST_COUNTER
    if node.kind == "number" and node.text.lstrip("-").isdigit():
        return abs(int(node.text))
    if node.kind in {"parameter", "string"}:
        return LARGEST_PARAMETER
    if node.kind == "chain":
        return _size_of_chain(node, scope.inner[node], seen | {node}, [])
    if node.kind == "call" and node.text == "sum":
        return _OVERFLOW
    if node.kind == "name":
        fields, operands = scope.meanings(node)
    else:
        operands = scope.passed_on(node)
        fields = [] if operands else scope.fields(node)
    sizes = [*map(_size_of_column, fields), *(_size(each, inner, seen | {node}) for each, inner in operands)]
    return max(sizes, default=0)


def _size_of_column(field: Any) -> int:
    bits = type_of_field(field).bits or 64
    is_counted = isinstance(column_field(field), models.AutoField)
    return min(1 << bits - 1, _LARGEST_COUNTER if is_counted else _OVERFLOW)


class Step(NamedTuple):
    """One ``operator`` of a chain, with the runs of nodes that are its ``left`` and its ``right`` operand."""

    left: list[Node]
    operator: Node
    right: list[Node]


def float_steps(chain: Node, scope: Scope) -> list[Step]:
    """Return the steps of a computation that PostgreSQL takes in floats, each after those within it."""
    if not scope.kinds(chain) <= {"integer", "float"} or any(each.word in _JOINING for each in chain.parts):
        return []
    floats = {each for each in chain.parts[::2] if any(map(is_float, scope.fields(each)))}
    return [
        step for step in _steps(chain) if step.operator.word != "%" and not floats.isdisjoint(step.left + step.right)
    ]


def _steps(chain: Node) -> Iterator[Step]:
    start = 0
    for term in _terms(chain):
        for place in range(1, len(term), 2):
            yield Step(term[:place], term[place], [term[place + 1]])
        if start:
            yield Step(chain.parts[: start - 1], chain.parts[start - 1], term)
        start += len(term) + 1


def unless_ordinary(copy: str) -> str:
    """Return the template that computes its operand only if SQLite's ``copy`` of it is infinite, zero or NULL."""
    return f"ifnull(nullif(nullif(nullif({copy}, 9e999), -9e999), 0), {{}})"


def bits_of(node: Node, scope: Scope) -> int | None:
    """Return the size of the type that PostgreSQL gives a constant or a column of integers, and else None."""
    if node.kind == "number" and node.text.isdigit() and int(node.text) < _OVERFLOW:
        return 32 if int(node.text) < 2**31 else 64
    sizes = {type_of_field(each).bits for each in scope.fields(node)} if scope.is_column(node) else set()
    return (sizes.pop() or None) if len(sizes) == 1 else None


def is_float(field: Any) -> bool:
    """Return whether a field's values are floats on PostgreSQL too."""
    return kind_of(field) == "float" and field is not FRACTION and field is not AVERAGE


def rounding(node: Node, scope: Scope) -> str:
    """Return the template that makes an integer's value of an operand as PostgreSQL does. SQLite would cut it."""
    if any(map(is_float, scope.fields(node))):
        return "pg1_integer({}, 64)"
    return "round({})" if "float" in scope.kinds(node) and not is_rounded(node) else "{}"


def is_rounded(node: Node) -> bool:
    """Return whether an operand is a call that leaves no fraction."""
    return node.kind == "call" and node.text in ROUNDING | {"round"} and len(items(node.parts[0].parts)) == 1


def is_exact(chain: Node, scope: Scope) -> bool:
    """Return whether PostgreSQL computes a chain in integers or in decimals, and not in floats."""
    return not any(each.word in _JOINING for each in chain.parts) and all(
        all(field is FRACTION or kind_of(field) == "integer" for field in fields)
        if (fields := scope.fields(each))
        else scope.terms(each)
        for each in chain.parts[::2]
    )


def has_no_float(number: Any) -> bool:
    """Return whether no float equals a constant's text or a float's shortest digits, such as 0.1."""
    try:
        exact = Decimal(str(number))
    except ArithmeticError:  # hexadecimal
        return False
    return exact != float(exact) and not _is_integer(exact)


def is_long(number: Decimal) -> bool:
    """Return whether a decimal has more digits than SQLite tells apart."""
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0")
    return len(digits) > STORED_DIGITS and not _is_integer(number)


def _is_integer(number: Decimal) -> bool:
    return -_OVERFLOW <= number < _OVERFLOW and number == int(number)


def untyped_roundings(node: Node, scope: Scope, seen: frozenset[Node] = frozenset()) -> Iterator[Operand]:
    """Yield the calls such as floor(7) that give an operand its type, if no column or fraction gives them theirs."""
    if node.kind == "call" and node.text in ROUNDING:
        if not scope.fields(node):
            yield node, scope
    elif node not in seen:
        for each, inner in scope.meanings(node).operands if node.kind == "name" else scope.passed_on(node):
            yield from untyped_roundings(each, inner, seen | {node})


def constants_of(node: Node, scope: Scope, seen: frozenset[Node] = frozenset()) -> list[Node]:
    """Return the constants and parameters from which an operand is computed, or none if it needs anything else."""
    if node.kind in {"number", "string", "parameter"}:
        return [node]
    if node.kind == "call" and node.text in ROUNDING:
        operands = scope.inner[node].arguments(node)
    else:
        operands = scope.meanings(node).operands if node.kind == "name" else scope.passed_on(node)
    found = [constants_of(each, inner, seen | {node}) for each, inner in operands if each not in seen]
    return [each for some in found for each in some] if all(found) else []


def drops_rest(chain: Node, scope: Scope) -> bool:
    """Return whether all operands of a chain can be integers here, although one is none on PostgreSQL."""
    operands = chain.parts[::2]
    mixed = [
        each
        for each in operands
        if each.kind in {"call", "case"}
        and "float" in scope.kinds(each)
        and each.text not in {"round", "mod"}
        and any(inner.kinds(branch) == {"integer"} for branch, inner in scope.passed_on(each))
    ]
    has_float = any("float" in scope.kinds(each) for each in operands if each not in mixed)
    return not has_float and (bool(mixed) or WHOLE in scope.fields(chain))

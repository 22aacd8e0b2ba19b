"""The few rules in which the two setups differ when they use the same translations."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple, TypeVar

from .formulas import read_formula

_T = TypeVar("_T")


class Dialect(NamedTuple):
    """The rules of one setup.

    - ``name`` begins the message of a refusal.
    - ``retyped`` gives a node's type, from the node and the type that PostgreSQL gives it.
    - ``even_count`` is None if each stored decimal has its field's places. Otherwise it is an SQL template that
      rounds a stored number to a whole count of its last place, as Django reads it. {0} is the number, and {1} the
      scale: 0.125 with the scale 100 gives 12.
    - ``exact_form`` gives the function that writes a computed decimal, or None for the usual one.
    - ``formula_of`` gives a site's own SQL in Django's expressions, or None if it keeps SQLite's meaning.
    """

    name: str
    retyped: Callable[[Any, Any], Any] | None = None
    even_count: str | None = None
    exact_form: Callable[[Any], Any] = lambda _node: None
    formula_of: Callable[[Any], Any] = read_formula


POSTGRESQL = Dialect('With "compatibility": "postgresql"')
dialect: ContextVar[Dialect] = ContextVar("the rules of the translations", default=POSTGRESQL)


def in_dialect(rules: Dialect, function: Callable[..., _T], *arguments: Any) -> _T:
    """Call a function under a setup's rules."""
    before = dialect.get()
    try:
        dialect.set(rules)
        return function(*arguments)
    finally:
        dialect.set(before)

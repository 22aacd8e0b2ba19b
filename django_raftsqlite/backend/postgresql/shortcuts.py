"""The shortcuts, each of which replaces a query's plain SQL by quicker SQL, and the switch that turns them off.

``tests/queries`` compares each query with its plain form: the answers are equal, and the cost is within the rule
that ``docs/postgresql.md`` states.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, auto


class Shortcut(Enum):
    """A kind of quicker SQL. The comments name the modules that write it.

    All but the first change SQLite's plan. If they make a query too slow, it gives them up in this order.
    """

    EXPRESSIONS = auto()  # expressions.rewriting
    SEMI_JOINS = auto()  # semi_joins
    INDEX_TERMS = auto()  # index_terms, expressions.days
    DISTINCT = auto()  # distinct
    GROUPING = auto()  # grouping
    NARROWING = auto()  # inverted.narrowing

    @property
    def is_on(self) -> bool:
        """Whether the compilers may take this shortcut."""
        return self not in _off.get()


_off: ContextVar[tuple[Shortcut, ...]] = ContextVar("shortcuts that are off", default=())
shortcuts_that_are_off = _off.get


@contextmanager
def switched_off(*shortcuts: Shortcut) -> Iterator[None]:
    """Compile the block's queries without these shortcuts, or without any if none is named."""
    token = _off.set((*_off.get(), *(shortcuts or Shortcut)))
    try:
        yield
    finally:
        _off.reset(token)

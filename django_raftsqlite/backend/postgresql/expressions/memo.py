"""A memo of facts about nodes, without which each level of an expression would walk all levels below it again.

Django copies and changes nodes between queries, so the memo lasts only while one expression is compiled.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any, TypeVar

_T = TypeVar("_T")
memo: ContextVar[dict[Any, Any] | None] = ContextVar("facts about nodes", default=None)


def with_memo(function: Callable[..., _T], *arguments: Any) -> _T:
    """Call a function with a new memo."""
    before = memo.get()
    try:
        memo.set({})
        return function(*arguments)
    finally:
        memo.set(before)


def memoized(function: Callable[..., _T]) -> Callable[..., _T]:
    """Call the decorated function once for each node. Whoever changes a node afterwards must change a copy."""

    @wraps(function)
    def recall(node: Any, *others: Any) -> _T:
        if (known := memo.get()) is None:
            return with_memo(function, node, *others)
        if (key := (function, id(node), *map(id, others))) not in known:
            known[key] = function(node, *others), node, others  # they are kept, so that no id is used again
        found: _T = known[key][0]
        return found

    return recall

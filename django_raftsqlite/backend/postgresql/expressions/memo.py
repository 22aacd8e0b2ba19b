"""A memo of facts about nodes, such as their types.

Without the memo, each level of an expression would walk all levels below it again. Django copies and changes nodes
between queries, so the memo lasts only while one expression is compiled.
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
    """Remember the decorated function's result for each node, while the memo lasts.

    The key is the node's identity. So code that changes a node after such a call must change a copy.
    """

    @wraps(function)
    def recall(node: Any, *others: Any) -> _T:
        if (known := memo.get()) is None:
            return with_memo(function, node, *others)
        if (key := (function, id(node), *map(id, others))) not in known:
            # The entry keeps the arguments alive, so that no other object can get their ids.
            known[key] = function(node, *others), node, others
        found: _T = known[key][0]
        return found

    return recall

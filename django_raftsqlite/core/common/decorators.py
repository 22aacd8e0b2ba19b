"""What the package's decorators share: telling asynchronous functions from synchronous ones."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, TypeVar, cast

from asgiref.sync import iscoroutinefunction

F = TypeVar("F", bound=Callable[..., Any])


def wrapped(name: str, function: F, plain: Callable[..., Any], asynchronous: Callable[..., Any]) -> F:
    """Return the wrapper that fits ``function``, for the decorator ``name``. Raises TypeError for a generator."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(
            f"{name}() cannot decorate the generator function {function.__qualname__}(): its body runs when it is "
            f"iterated. Use {name}() inside it."
        )
    return cast("F", functools.wraps(function)(asynchronous if _is_async(function) else plain))


def _is_async(function: Callable[..., Any]) -> bool:
    """Return whether a call gives a coroutine. ``dispatch()`` of an asynchronous view does, but is not marked so."""
    method = getattr(function, "func", function)  # method_decorator() passes a partial of the bound method
    if getattr(method, "__name__", "") == "dispatch" and hasattr(method, "__self__"):
        return bool(getattr(method.__self__, "view_is_async", False)) or iscoroutinefunction(function)
    return iscoroutinefunction(function) or iscoroutinefunction(type(function).__call__)

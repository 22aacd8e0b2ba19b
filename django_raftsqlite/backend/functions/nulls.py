"""The rule that most SQL functions share: a NULL argument gives NULL."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


def strict(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that gives None if any argument is None, and otherwise calls ``function``."""
    return lambda *arguments: None if None in arguments else function(*arguments)

"""A clock that a test moves by hand, in place of the machine's."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from django_raftsqlite.common import clock

patches = pytest.MonkeyPatch()
"""Undone after each test by tests/conftest.py."""
_OURS = {"monotonic", "boottime"}


class _Time(threading.local):
    """The real clocks. Other threads, such as those of a node that an earlier test started, keep them."""

    def __getattr__(self, name: str) -> Any:
        return getattr(clock if name in _OURS else time, name)


def set_time(*classes: type, **functions: Callable[..., float]) -> None:
    """Replace these functions of ``time`` and of the package's clock in the modules of these classes."""
    replaced = _Time()
    vars(replaced).update(functions)
    for each in classes:
        module = sys.modules[each.__module__]
        patches.setattr(module, "time", replaced, raising=False)
        for name in vars(module).keys() & _OURS:
            patches.setattr(module, name, lambda name=name: getattr(replaced, name)())


class Clock:
    """The monotonic clock returns ``now`` in the modules of these classes."""

    def __init__(self, *classes: type, now: float = 1000.0) -> None:
        self.now = now
        set_time(*classes, monotonic=lambda: self.now, boottime=lambda: self.now)

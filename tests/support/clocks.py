"""Clocks that a test advances by hand, as replacements for the system's clocks."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from django_raftsqlite.core.common import clock

patches = pytest.MonkeyPatch()
"""The patches that install the test's clocks. tests/conftest.py undoes the patches after each test."""
_OURS = {"monotonic", "boottime"}


class _Time(threading.local):
    """A thread-local stand-in for the ``time`` module, which falls back on the real clocks.

    Other threads, such as the threads of a node that an earlier test started, keep the real clocks.
    """

    def __getattr__(self, name: str) -> Any:
        return getattr(clock if name in _OURS else time, name)


def set_time(*classes: type, **functions: Callable[..., float]) -> None:
    """Replace the given functions of ``time`` and of the package's clock in the modules that define ``classes``."""
    replaced = _Time()
    vars(replaced).update(functions)
    for each in classes:
        module = sys.modules[each.__module__]
        patches.setattr(module, "time", replaced, raising=False)
        for name in vars(module).keys() & _OURS:
            patches.setattr(module, name, lambda name=name: getattr(replaced, name)())


class Clock:
    """A clock that makes ``monotonic()`` and ``boottime()`` return ``now`` in the modules that define ``classes``."""

    def __init__(self, *classes: type, now: float = 1000.0) -> None:
        self.now = now
        set_time(*classes, monotonic=lambda: self.now, boottime=lambda: self.now)

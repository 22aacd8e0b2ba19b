"""A clock that a test moves by hand, in place of the machine's."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

patches = pytest.MonkeyPatch()
"""Undone after each test by tests/conftest.py."""


class _Time(threading.local):
    """The module ``time``. Other threads, such as those of a node that an earlier test started, get the real one."""

    def __getattr__(self, name: str) -> Any:
        return getattr(time, name)


def set_time(*classes: type, **functions: Callable[..., float]) -> None:
    """Replace these functions of ``time`` in the modules of these classes."""
    replaced = _Time()
    vars(replaced).update(functions)
    for each in classes:
        patches.setattr(sys.modules[each.__module__], "time", replaced)


class Clock:
    """The monotonic clock returns ``now`` in the modules of these classes."""

    def __init__(self, *classes: type, now: float = 1000.0) -> None:
        self.now = now
        set_time(*classes, monotonic=lambda: self.now, clock_gettime=lambda _: self.now)

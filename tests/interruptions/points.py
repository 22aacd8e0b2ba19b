"""Sends a signal at a chosen point of the package, or of the standard library's code that it calls."""

from __future__ import annotations

import inspect
import signal
import sys
import traceback
from collections import Counter
from collections.abc import Callable
from types import CodeType, FrameType

Point = tuple[CodeType, int]


class Points:
    """Counts the points that this thread passes, and interrupts it when it passes ``target`` for the ``nth`` time.

    A point is the start of a function, or the return from a built-in one: CPython runs signal handlers there.
    """

    def __init__(self, target: Point | None = None, nth: int = 0, error: BaseException | None = None) -> None:
        self.passed: Counter[Point] = Counter()
        self.error = error
        self.stack: list[str] = []
        self._target, self._nth = target, nth

    def run(self, work: Callable[[], object]) -> None:
        signal.signal(signal.SIGUSR1, self._ring)
        sys.setprofile(self._profile)
        try:
            work()
        finally:
            sys.setprofile(None)

    def _ring(self, *_: object) -> None:
        raise self.error

    def _point(self, frame: FrameType) -> Point:
        return frame.f_code, frame.f_lasti

    def _profile(self, frame: FrameType, event: str, function: object) -> None:
        del function  # the traceback would keep its object alive
        begins = event == "call" and not frame.f_code.co_flags & inspect.CO_GENERATOR
        if (begins or event == "c_return") and _is_ours(frame):
            self.passed[point := self._point(frame)] += 1
            if self._nth and point == self._target and self.passed[point] == self._nth:
                while frame is not None:
                    self.stack.append(f"{frame.f_code.co_qualname}:{frame.f_lineno}")
                    frame = frame.f_back
                signal.raise_signal(signal.SIGUSR1)


class GeventTimeout(Points):
    """Interrupts the wait in which this greenlet is after some seconds, by ``error`` or by the Timeout itself."""

    def __init__(self, seconds: float, error: BaseException | None) -> None:
        self._timeout = sys.modules["gevent"].Timeout(seconds, error)
        super().__init__(error=error or self._timeout)

    def run(self, work: Callable[[], object]) -> None:
        with self._timeout:
            try:
                work()
            finally:
                self.stack = [frame.name for frame in reversed(traceback.extract_tb(self.error.__traceback__))]


def _is_ours(frame: FrameType | None) -> bool:
    while frame is not None:
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package not in sys.stdlib_module_names:
            return package == "django_raftsqlite"
        frame = frame.f_back
    return False

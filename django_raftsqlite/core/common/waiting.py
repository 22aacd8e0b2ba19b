"""Polling with a deadline, for a state whose change wakes no thread.

A deadline is a time of ``clock.monotonic``. The state is checked at least once, and again after every pause, even if
that pause has crossed the deadline. Nothing here catches an exception or holds a lock, so an interruption passes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from .clock import monotonic

T = TypeVar("T")


def pause_before(deadline: float, seconds: float) -> bool:
    """Sleep between two attempts and return True, or return False at once if the deadline has come."""
    if monotonic() >= deadline:
        return False
    time.sleep(seconds)
    return True


def wait_until(look: Callable[[], T], deadline: float, *, every: float, accept: Callable[[T], object] = bool) -> T:
    """Look until the answer is accepted or the deadline has come, and return the last answer.

    - ``look`` returns the present state. What it raises ends the wait.
    - ``every`` is the pause between two looks, in seconds.
    - ``accept`` says whether an answer ends the wait. By default, any true one does.
    """
    while True:
        answer = look()
        if accept(answer) or not pause_before(deadline, every):
            return answer

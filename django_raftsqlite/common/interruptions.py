"""Interruptions: exceptions that come from outside the running code, such as Ctrl-C or a task's time limit.

A signal handler can raise any class at almost any point, even within SQLite's callbacks. So an ``except`` on a
caller's thread that would drop the exception, or take it for an answer, first calls :func:`raise_if_interruption`.
"""

from __future__ import annotations

import inspect
import signal
from traceback import walk_tb
from types import FrameType


def is_interruption(error: BaseException) -> bool:
    """Return whether a signal handler has raised ``error``, or its class is no Exception, like gevent's Timeout."""
    return not isinstance(error, Exception) or any(_is_handler(frame) for frame, _ in walk_tb(error.__traceback__))


def raise_if_interruption(error: BaseException) -> None:
    """Raise ``error`` again if it is an interruption."""
    if is_interruption(error):
        raise error


def _is_handler(frame: FrameType) -> bool:
    """Return whether a frame was called as Python calls a signal handler: with the frame that it interrupts."""
    code = frame.f_code
    has_rest = bool(code.co_flags & inspect.CO_VARARGS)
    if frame.f_back is None or (code.co_argcount < 2 and not has_rest) or _is_ours(frame):
        return False
    variables = frame.f_locals
    for name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount + has_rest]:
        if name not in variables:  # as after `del signum, frame`
            return any(getattr(signal.getsignal(each), "__code__", None) is code for each in signal.valid_signals())
        value = variables[name]
        if any(each is frame.f_back for each in (value[-1:] if type(value) is tuple else [value])):
            return True
    return False


def _is_ours(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith("django_raftsqlite.")

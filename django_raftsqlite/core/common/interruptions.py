"""Interruptions: exceptions that come from outside the running code, such as Ctrl-C or a task's time limit.

A signal handler can raise any class. CPython runs it when a function begins, a loop repeats or a call into C returns,
even within a ``finally`` or one of SQLite's callbacks. So code on a caller's thread keeps four rules:

1. An ``except`` that would drop the exception, or take it for an answer, first calls :func:`raise_if_interruption`.
   Use this module's :class:`suppress` too: a time limit may raise TimeoutError, which the standard
   ``suppress(OSError)`` would drop.
2. Before taking or releasing something that others wait for, pass the cleanup to :func:`on_interruption`.
3. Take a lock by ``with`` or by :func:`try_acquire`, and use this module's Condition, Event, Future and Semaphore.
   The standard library's take their locks in Python code, where an interruption leaves them held.
4. A wait that ends at its own deadline raises :class:`InternalTimeoutError`, never a plain TimeoutError.
"""

from __future__ import annotations

import contextlib
import inspect
import queue
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent import futures
from functools import partial, wraps
from operator import attrgetter
from traceback import walk_stack, walk_tb
from types import CodeType, FrameType
from typing import Any, TypeVar, cast

_Method = TypeVar("_Method", bound=Callable[..., Any])
_T = TypeVar("_T")

_OURS = "django_raftsqlite."
_CORE = tuple(f"{_OURS}core.{layer}." for layer in ("driver", "node", "raft", "sqlite", "common"))
_waiting: set[CodeType] = set()
_cleanups: dict[int, list[Callable[[], object]]] = {}
"""The cleanups of the running methods, by ``threading.get_ident()``, which under gevent names the greenlet.

Each thread uses only its own entry. This is no ContextVar, because finalizers roll back, and setting one in a
finalizer can crash Python 3.11 (https://github.com/python/cpython/issues/148891).
"""


class InternalTimeoutError(TimeoutError):
    """One of this package's waits has reached its deadline. Any other TimeoutError is the caller's time limit."""


class Condition(threading.Condition):
    """A condition whose ``with`` runs no Python code, in which an interruption would leave the lock held."""

    __enter__ = property(attrgetter("_lock.__enter__"))
    __exit__ = property(attrgetter("_lock.__exit__"))

    def wait(self, timeout: float | None = None) -> bool:
        try:
            return super().wait(timeout)
        except BaseException:
            if not self._is_owned():  # type: ignore[attr-defined]
                # The interruption came just after the lock was released for the wait.
                self.acquire()
            raise


class Event(threading.Event):
    """An event whose lock no interruption leaves held."""

    def __init__(self) -> None:
        super().__init__()
        self._cond = Condition()


class Future(futures.Future[_T]):
    """A future whose lock no interruption leaves held."""

    def __init__(self) -> None:
        super().__init__()
        self._condition = Condition()


class Semaphore:
    """A semaphore for :func:`try_acquire`, whose methods run no Python code."""

    def __init__(self, size: int) -> None:
        free: queue.SimpleQueue[bool] = queue.SimpleQueue()
        self.acquire = free.get
        self.release = partial(free.put, True)
        for _ in range(size):
            self.release()


def try_acquire(lock: Any, seconds: float, taken: list[bool]) -> bool:
    """Wait for a lock for some seconds, and return whether it is taken.

    Call this inside a ``try`` whose ``finally`` releases the lock ``if taken``. C code fills that list, so no signal
    handler runs between taking the lock and recording that.
    """
    with contextlib.suppress(queue.Empty):
        taken.extend(filter(None, map(lock.acquire, [True], [seconds])))
    return bool(taken)


class suppress(contextlib.suppress):
    """A ``contextlib.suppress`` that lets interruptions pass."""

    def __exit__(self, kind: Any, error: BaseException | None, traceback: Any) -> bool:
        return error is not None and super().__exit__(kind, error, traceback) and not is_interruption(error)


def is_done(future: futures.Future[Any], timeout: float) -> bool:
    """Wait up to ``timeout`` seconds until a future is finished or cancelled, and return whether it is.

    ``Future.result()`` would raise a plain TimeoutError, which would count as an interruption.
    """
    with future._condition:  # futures.wait() misses a cancellation, and a callback would drop an interruption
        return future._condition.wait_for(future.done, timeout)


def is_interruption(error: BaseException) -> bool:
    """Return whether ``error`` is an interruption, or has replaced one.

    An interruption is a caller's time limit, an exception from a signal handler, or a BaseException such as
    KeyboardInterrupt.
    """
    return _interruption_in(error) is not None


def raise_if_interruption(error: BaseException, *, foreign: bool = False) -> None:
    """Raise the interruption, if ``error`` is one or has replaced one.

    Pass ``foreign`` after a call of code that has timeouts of its own, such as a storage's. A plain TimeoutError then
    counts as an ordinary error, unless a signal handler has raised it.
    """
    if (interruption := _interruption_in(error, foreign)) is not None:
        raise interruption


def on_interruption(cleanup: Callable[[], object]) -> None:
    """Call ``cleanup`` if the running :func:`interruptible` method is interrupted. It must be safe to repeat."""
    if (cleanups := _cleanups.get(threading.get_ident())) is not None:
        cleanups.append(cleanup)


def is_amid_statement() -> bool:
    """Return whether this thread is running an :func:`interruptible` method."""
    return threading.get_ident() in _cleanups


def waits(function: _Method) -> _Method:
    """Mark a function in which a statement waits for its node, and holds no mutex."""
    _waiting.add(function.__code__)
    return function


def is_waiting() -> bool:
    """Return whether a signal handler has interrupted one of the functions that :func:`waits` marks."""
    return any(frame.f_code in _waiting for frame, _ in walk_stack(None))


def interruptible(method: _Method) -> _Method:
    """Make a method clean up after an interruption, and then raise that as it was raised.

    The cleanups run newest first, and are followed by the object's ``_recover(interruption)``.
    """

    @wraps(method)
    def guarded(self: Any, *arguments: Any) -> Any:
        thread = threading.get_ident()
        outer = _cleanups.get(thread)
        cleanups: list[Callable[[], object]] = []
        try:
            _cleanups[thread] = cleanups
            return method(self, *arguments)
        except BaseException as error:
            if (interruption := _interruption_in(error)) is None:
                raise
            clear_frames(error)
        finally:
            if outer is None:
                _cleanups.pop(thread, None)
            else:
                _cleanups[thread] = outer
        while cleanups:
            cleanups.pop()()
        self._recover(interruption)
        raise interruption

    return cast("_Method", guarded)


def clear_frames(error: BaseException) -> None:
    """Drop the variables of our finished frames, so that a kept traceback holds no cursor, socket or generator."""
    for each in _chain(error):
        for frame, _ in walk_tb(each.__traceback__):
            if _module(frame).startswith(_OURS) or _module(frame) in sys.stdlib_module_names:
                with contextlib.suppress(RuntimeError):  # it is still running
                    frame.clear()
                    _ = frame.f_locals  # before Python 3.13, a copy of the variables stays until the next access


def _interruption_in(error: BaseException, foreign: bool = False) -> BaseException | None:
    for each in _chain(error):
        if not isinstance(each, Exception | GeneratorExit):
            return each
        frames = [frame for frame, _ in walk_tb(each.__traceback__)]
        if any(map(_is_handler, frames, [*frames[:1], *frames])):
            return each
    if isinstance(error, InternalTimeoutError) or getattr(error, "errno", None):  # the system's errors have a number
        return None
    if isinstance(error, TimeoutError):
        return None if foreign else error
    # A Timeout of gevent or eventlet throws any class that it was given, where the greenlet has switched away.
    switches = (frame for frame, _ in walk_tb(error.__traceback__) if frame.f_code.co_name.endswith("switch"))
    return error if any(_module(frame).startswith(("gevent.", "eventlet.")) for frame in switches) else None


def _chain(error: BaseException) -> Iterator[BaseException]:
    """Yield an exception, and those that it has replaced before they could leave the lower layers."""
    yield error
    earlier = error.__context__
    if earlier is not None and earlier.__traceback__ is not None:
        last = earlier.__traceback__.tb_frame
        if _module(last).startswith((*_CORE, "threading")) or last.f_code.co_filename.endswith(".c"):  # as in APSW
            yield from _chain(earlier)


def _is_handler(frame: FrameType, caller: FrameType) -> bool:
    """Return whether a frame was called as Python calls a signal handler: with the frame that it interrupts."""
    code = frame.f_code
    has_rest = bool(code.co_flags & inspect.CO_VARARGS)
    if frame.f_back is None or (code.co_argcount < 2 and not has_rest) or _module(frame).startswith(_CORE):
        return False
    variables = frame.f_locals
    for name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount + has_rest]:
        value = variables.get(name)
        if any(each is frame.f_back for each in (value[-1:] if type(value) is tuple else [value])):
            return True
    if caller.f_code.co_name.startswith("user-defined-"):  # APSW has called it as a SQL function
        return False
    # The handler may have deleted or reassigned its arguments.
    return any(getattr(signal.getsignal(each), "__code__", None) is code for each in range(1, signal.NSIG))


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))

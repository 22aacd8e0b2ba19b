"""Recognition of a lack of file descriptors, threads or memory, and the means for a thread to outlive one.

No shortage ends a service for good. The host keeps a share of its descriptors from attached processes, which try
again until their timeout. Helper threads begin their work again after a pause. The loop thread and the apply thread
retry what is safe to repeat. After any other shortage their state is unreliable, so the node fails and is reopened.
"""

from __future__ import annotations

import errno
import logging
import mmap
import resource
import threading
import time
from collections.abc import Callable
from functools import wraps
from math import inf
from typing import Any, ParamSpec, TypeVar

import apsw

from .clock import monotonic
from .interruptions import Event, raise_if_interruption, suppress

logger = logging.getLogger("django_raftsqlite.node")

PAUSE_SECONDS = 0.2
"""The seconds that a background thread sleeps after a shortage, before it begins its work again."""
LOG_INTERVAL_SECONDS = 10.0
START_SECONDS = 20.0
"""The seconds after which a new thread that has not begun to run is taken to have died."""
THREAD_BYTES = 32 * 1024 * 1024
"""The bytes of memory that the process must be able to map before it starts a thread."""
_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EAGAIN})
_TEXTS = ("can't start new thread", "can't allocate")
"""Python raises a plain RuntimeError if it lacks a thread or a lock, so only the text identifies the cause."""

P = ParamSpec("P")
T = TypeVar("T")

_logged: dict[str, float] = {}


def is_shortage(error: BaseException | None) -> bool:
    """Return whether an error or one of its causes may be a lack of descriptors, threads or memory."""
    return error is not None and (
        isinstance(error, MemoryError | apsw.NoMemError | apsw.CantOpenError)
        or (isinstance(error, OSError) and error.errno in _ERRNOS)
        or (isinstance(error, RuntimeError) and str(error).startswith(_TEXTS))
        or is_shortage(error.__cause__)
    )


def is_reserved(descriptor: int) -> bool:
    """Return whether a descriptor is in the last quarter of this process's limit, which clients must leave free.

    The system always assigns the lowest free number, so nothing needs to be counted.
    """
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return limit != resource.RLIM_INFINITY and descriptor >= limit - limit // 4


def require_memory_for_thread() -> None:
    """Raise RuntimeError unless this process may map enough memory for another thread.

    ``Thread.start()`` waits forever if the new thread gets a stack, but no memory for its first Python call.
    """
    try:
        mmap.mmap(-1, THREAD_BYTES, mmap.MAP_PRIVATE).close()
    except OSError as error:
        raise_if_interruption(error)
        raise RuntimeError(f"can't start new thread: {error}") from error


def start_thread(thread: threading.Thread) -> None:
    """Start a thread. Raises RuntimeError during a shortage, also if the thread dies before its first call."""
    require_memory_for_thread()
    started: Any = getattr(thread, "_started", None)  # the event for which start() waits; gevent replaces it
    if type(started).__module__ == "threading":
        started = thread._started = Event()  # type: ignore[attr-defined]
        wait = started.wait

        def wait_briefly() -> None:
            del started.wait
            if not any(wait(START_SECONDS / 100) for _ in range(100)):  # in steps, since the process may be frozen
                raise RuntimeError("can't start new thread: it has ended at once")

        started.wait = wait_briefly
    try:
        thread.start()
    except KeyError as error:  # start() has cleaned up after an interruption, and the new thread was quicker
        raise error.__context__ or error from None


def log_shortage(work: str, cause: object) -> None:
    """Log that a shortage delays ``work``, at most once in LOG_INTERVAL_SECONDS. Never raises."""
    with suppress(Exception):
        if monotonic() - _logged.get(work, -inf) >= LOG_INTERVAL_SECONDS:
            _logged[work] = monotonic()
            logger.warning("a lack of open files, threads or memory delays %s: %r", work, cause)


def outlives_shortages(work: Callable[P, T]) -> Callable[P, T]:
    """Decorate the work of a background thread, so that after a shortage the work begins again.

    The work must be safe to repeat, and must itself notice when the thread is no longer needed.
    """

    @wraps(work)
    def repeated(*arguments: P.args, **keywords: P.kwargs) -> T:
        while True:
            try:
                return work(*arguments, **keywords)
            except Exception as error:
                if not isinstance(error, MemoryError) and not is_shortage(error):  # the call itself needs memory
                    raise
                log_shortage(work.__qualname__, error)
            time.sleep(PAUSE_SECONDS)

    return repeated

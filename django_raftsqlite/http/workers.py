"""Worker processes, in which clients' SQL is prepared and run before the node's process sees any of it.

SQLite cannot interrupt a single call of a function, and limits memory only for a whole process. So a worker has a
limit of memory and of temporary files, and a timer kills it when a statement's time is up.

A *task* is a generator function. It is called in a worker with the node's file, and its items are sent back.
"""

from __future__ import annotations

import atexit
import gc
import os
import pickle
import resource
import signal
import subprocess
import traceback
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, Concatenate, NamedTuple, ParamSpec, TypeVar

import django
from django.conf import settings
from django.core.exceptions import AppRegistryNotReady
from django.utils.module_loading import import_string

from ..backend.gateway import DatabaseFile, Gateway
from ..core.common.interruptions import Semaphore, try_acquire
from ..core.common.memory import trim_heap
from ..core.common.processes import arguments_to_call, start_python
from .limits import (
    MAX_WAIT_SECONDS,
    MOST_MEMORY,
    MOST_TEMPORARY,
    THREADS,
    Refused,
    WorkerUnavailable,
    out_of_memory,
    overdue,
)

P = ParamSpec("P")
T = TypeVar("T")

IDLE_SECONDS = 60.0
"""Seconds after which a worker without a task ends."""
MOST_LEFT = MOST_MEMORY // 8
"""The bytes of garbage and free heap that earlier tasks may leave in a worker. With more, the worker ends.

Each task may use MOST_MEMORY in addition to what the worker has when the task begins.
"""

# Fields of statm: see proc(5).
_RESIDENT = 1
_DATA = 5


@dataclass(frozen=True, slots=True)
class Allowed:
    """An item by which a task restarts its timer with a limit of ``seconds``. It is not passed on to the caller."""

    seconds: float


class _Finished(NamedTuple):
    error: Exception | None


# ---- in the server's process


class _Worker:
    """A worker process. One thread at a time uses it."""

    def __init__(self) -> None:
        self.pipe, theirs = Pipe()
        for end in (self.pipe, theirs):
            os.set_blocking(end.fileno(), True)  # gevent's sockets do not block, which a Connection cannot handle
        with theirs:
            self.process = start_python(
                arguments_to_call(serve, theirs.fileno()),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
            )
        _all.add(self)

    def begins(self, task: object) -> bool:
        """Send a task to the worker. Return False if the process has ended or does not answer."""
        try:
            self.pipe.send(task)
            return self.pipe.poll(MAX_WAIT_SECONDS) and bool(self.pipe.recv())
        except (EOFError, OSError):
            return False

    def receive(self, seconds: float) -> object:
        """Return the next item of a task whose time limit is ``seconds``. Raises OverLimit and Unavailable."""
        with suppress(EOFError, OSError):
            if self.pipe.poll(seconds + MAX_WAIT_SECONDS):
                return self.pipe.recv()
        self.close()
        if self.process.returncode == -signal.SIGALRM:
            raise overdue(seconds)
        raise WorkerUnavailable(
            f"a worker process of the HTTP API ended with status {self.process.returncode}", "failed"
        )

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
        self.pipe.close()


_idle: list[_Worker] = []
_all: weakref.WeakSet[_Worker] = weakref.WeakSet()
_turns = Semaphore(THREADS)


def in_worker(
    node: Gateway,
    task: Callable[Concatenate[DatabaseFile, P], Iterator[T | Allowed]],
    *args: P.args,
    **kwargs: P.kwargs,
) -> Iterator[T]:
    """Run a task in a worker, and yield its items.

    Any thread may call this. The caller must read to the end or close the iterator. Raises OverLimit, the task's
    Refused, and Unavailable if the node must not be read or no worker is free in time.
    """
    turns = _turns
    taken: list[bool] = []
    try:
        if not try_acquire(turns, MAX_WAIT_SECONDS, taken):
            raise WorkerUnavailable(f"all {THREADS} worker processes of the HTTP API are busy", "too slow")
        file = node.readable_file()
        worker = _begin((task, file._replace(registrars=tuple(map(_importable, file.registrars))), args, kwargs))
        seconds = MAX_WAIT_SECONDS
        try:
            while not isinstance(item := worker.receive(seconds), _Finished):
                if isinstance(item, Allowed):
                    seconds = item.seconds
                else:
                    yield item  # type: ignore[misc]
        except BaseException:
            worker.close()
            raise
        _idle.append(worker)
    finally:
        if taken:
            turns.release()
    if item.error is not None:
        raise item.error


def _begin(task: object) -> _Worker:
    """Return the worker that has begun a task. Raises Unavailable."""
    with suppress(IndexError):
        while not (worker := _idle.pop()).begins(task):
            worker.close()
        return worker
    try:
        worker = _Worker()
    except OSError as error:
        raise WorkerUnavailable(
            f"a worker process of the HTTP API could not be started: {error}", "failed"
        ) from error
    if not worker.begins(task):
        worker.close()
        raise WorkerUnavailable("a worker process of the HTTP API did not start: see its standard error", "failed")
    return worker


class _Imported(NamedTuple):
    """A placeholder for a registrar in a pickle. Unpickling imports the dotted path."""

    path: str

    def __reduce__(self) -> tuple[Any, ...]:
        return _import, (self.path,)


def _importable(registrar: Any) -> Any:
    """Name the project's registrar as its settings do, since it need not be a plain function."""
    paths = (each.get("OPTIONS", {}).get("functions") for each in settings.DATABASES.values())
    return next((_Imported(path) for path in paths if path and import_string(path) is registrar), registrar)


def _close_idle() -> None:
    while _idle:
        _idle.pop().close()


def _leave_to_parent() -> None:
    """Forget the workers in a forked child, whose copies of the pipes would keep them alive."""
    global _turns  # noqa: PLW0603 - it may be held by threads that do not exist here
    _turns = Semaphore(THREADS)
    for worker in list(_all):
        worker.pipe.close()
        worker.process.returncode = 0  # not its child
    _idle.clear()


atexit.register(_close_idle)
os.register_at_fork(after_in_child=_leave_to_parent)


# ---- in the worker


def serve(descriptor: int) -> None:
    """Run one task after the other, until none comes, the server has ended, or tasks have left too much memory."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    _limit(resource.RLIMIT_FSIZE, MOST_TEMPORARY)
    with Connection(descriptor) as pipe, suppress(EOFError, ConnectionError):
        checked = 0
        while pipe.poll(IDLE_SECONDS):
            _run(pipe)
            if _size(_DATA) > checked + MOST_LEFT:
                checked = _size(_DATA)
                resident = _size(_RESIDENT)
                gc.collect()
                trim_heap()  # The limit still counts the pages that this frees, and the next task could fill them.
                if resident - _size(_RESIDENT) > MOST_LEFT:
                    break


def _size(field: int) -> int:
    """Return a ``field`` of statm in bytes. Return 0 outside Linux, where no limit of memory is set."""
    with suppress(OSError):
        return int(Path("/proc/self/statm").read_text(encoding="ascii").split()[field]) * resource.getpagesize()
    return 0


def _run(pipe: Connection) -> None:
    pickled = pipe.recv_bytes()
    pipe.send(True)
    failure: Exception | None = None
    signal.setitimer(signal.ITIMER_REAL, MAX_WAIT_SECONDS)
    try:
        task, file, args, kwargs = pickle.loads(pickled)  # noqa: S301 - from the process that started this one
        if used := _size(_DATA):
            _limit(resource.RLIMIT_DATA, used + MOST_MEMORY)
        _send_items(pipe, task(file, *args, **kwargs))
    except MemoryError:
        failure = out_of_memory()
    except Refused as error:
        failure = error
    except Exception:
        failure = RuntimeError(f"in a worker process:\n{traceback.format_exc()}")
    signal.setitimer(signal.ITIMER_REAL, 0)
    _limit(resource.RLIMIT_DATA, None)
    pipe.send(_Finished(failure))


def _send_items(pipe: Connection, items: Iterator[object]) -> None:
    """Send a task's items. Each Allowed starts the timer anew, but the server only needs to hear of another limit."""
    told: Allowed | None = None
    for item in items:
        if not isinstance(item, Allowed):
            pipe.send(item)
            continue
        if item != told:
            signal.setitimer(signal.ITIMER_REAL, 0)
            pipe.send(item)
            told = item
        signal.setitimer(signal.ITIMER_REAL, max(item.seconds, 1e-6))


def _limit(what: int, most: int | None) -> None:
    """Set a soft limit, at most to the hard one. None stands for the hard one."""
    hard = resource.getrlimit(what)[1]
    within = most is not None and (hard == resource.RLIM_INFINITY or most < hard)
    resource.setrlimit(what, (most if most is not None and within else hard, hard))


def _import(path: str) -> Any:
    """Import a registrar. The project's apps are only loaded if that needs them, since they might open a node."""
    try:
        return import_string(path)
    except AppRegistryNotReady:
        django.setup()
        return import_string(path)

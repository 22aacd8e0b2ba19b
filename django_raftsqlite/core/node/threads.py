"""Helpers with which a node's threads wait for a value, for an applied log index, or for a job on the disk."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, TypeVar

from ..common.interruptions import Condition, Future, raise_if_interruption, waits
from ..common.shortages import outlives_shortages, start_thread

if TYPE_CHECKING:
    from ..raft.driver import RaftDriver

T = TypeVar("T")


class Latch(Generic[T]):
    """A value that any thread may set once, and that one thread waits for.

    Once :meth:`wait` has timed out, :meth:`set` fails, so the setter always knows whether the waiter got the value.
    """

    __slots__ = ("_decided", "_mutex", "_value", "_wake")

    def __init__(self) -> None:
        self._value: T | None = None
        self._decided = False
        self._mutex = threading.Lock()
        self._wake = threading.Lock()
        self._wake.acquire()

    def set(self, value: T) -> bool:
        """Set the value. Return False if the latch is already set or the waiter has given up."""
        with self._mutex:
            if self._decided:
                return False
            self._decided = True
            self._value = value
            self._wake.release()
        return True

    def give_up(self) -> None:
        """Record that the waiter has given up. Does nothing if the latch is already set."""
        with self._mutex:
            self._decided = True

    def reset(self) -> None:
        """Make the latch usable again. Only the waiter may call this, after a wait that returned a value."""
        assert self._value is not None
        self._value = None
        self._decided = False

    @property
    def decided(self) -> bool:
        """Whether the latch is set, or the waiter has given up."""
        return self._decided

    def comes_within(self, seconds: float) -> bool:
        """Wait up to ``seconds``, and return whether the latch is set or the waiter has given up.

        Unlike with :meth:`wait`, the latch can still be set after a timeout.
        """
        if self.decided or not self._wake.acquire(timeout=seconds):
            return self.decided
        self._wake.release()
        return True

    @waits
    def wait(self, left: float | Callable[[], float]) -> T | None:
        """Wait for the value and return it, or return None after a timeout.

        ``left`` is the timeout in seconds, or a function that returns the remaining seconds.
        """
        seconds = left if isinstance(left, float | int) else left()
        while True:
            if self._wake.acquire(timeout=max(seconds, 0)):
                return self._value
            if isinstance(left, float | int) or (seconds := left()) <= 0:
                break
        self.give_up()
        self._wake.acquire(blocking=False)  # the value may have come just now
        return self._value


def call_and_wait(call: Callable[..., object], job: Callable[[], T], go_on: Callable[[], object]) -> T:
    """Run ``job`` on another thread through ``call``, and return its result. ``go_on`` may raise to end the wait."""
    reply: Latch[tuple[T]] = Latch()
    call(lambda: reply.set((job(),)))
    answer = reply.wait(lambda: (go_on(), 0.1)[1])
    assert answer is not None
    return answer[0]


def shielded(job: Callable[[], T], name: str) -> T:
    """Return the result of a job that no signal handler may interrupt. An interruption ends only the wait for it.

    Handlers run on the main thread, which therefore leaves the job to a new thread, if it can get one. The job must
    end by itself.
    """
    if threading.current_thread() is not threading.main_thread():
        return job()
    outcome: Future[T] = Future()

    def run() -> None:
        if outcome.set_running_or_notify_cancel():
            try:
                outcome.set_result(job())
            except BaseException as error:
                outcome.set_exception(error)

    try:
        start_thread(threading.Thread(target=run, name=name, daemon=True))
    except RuntimeError as error:
        raise_if_interruption(error)
        if outcome.cancel():
            return job()
    return outcome.result()


class Signal:
    """An event for one waiting thread, which each wait resets. Even the garbage collector may set it."""

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        """End the current or the next wait."""
        try:
            self._lock.release()
        except RuntimeError as error:  # it is set already
            raise_if_interruption(error)

    def wait(self, seconds: float) -> None:
        """Wait until the signal is set, or for so many seconds."""
        self._lock.acquire(timeout=seconds)


class Applied:
    """The newest log index that is applied on this node.

    The applying thread advances the index, and any thread may wait for an index. ``changed`` is called with each new
    index in place, before the waiters wake.
    """

    def __init__(self, index: int) -> None:
        self._index = index
        self._waiters = 0
        self.changed: Callable[[], object] = lambda: None
        self._changed = Condition()

    @property
    def index(self) -> int:
        """The newest applied log index."""
        return self._index

    @property
    def awaited(self) -> bool:
        """Whether a thread is waiting in :meth:`wait` or :meth:`wait_for`."""
        return self._waiters > 0

    def advance(self, index: int) -> None:
        """Record that ``index`` is applied, and wake the waiters. A lower index than the current one is ignored."""
        with self._changed:
            self._index = max(self._index, index)
            self.changed()
            if self._waiters:
                self._changed.notify_all()

    def jump(self, index: int) -> None:
        """Set the index, even to a lower one, because a copy as of entry ``index`` has replaced the database."""
        with self._changed:
            self._index = index
            self.changed()
            self._changed.notify_all()

    def recheck(self) -> None:
        """Wake the waiters, whose conditions may have become true although nothing was applied."""
        with self._changed:
            self._changed.notify_all()

    def wait(self, index: int, left: Callable[[], float]) -> bool:
        """Wait until ``index`` is applied. Return False if ``left()``, the remaining seconds, reaches zero first."""
        return self.wait_for(lambda: self._index >= index, left)

    def wait_for(self, reached: Callable[[], bool], left: Callable[[], float]) -> bool:
        """Wait until ``reached()`` is true, checking after each applied entry.

        Return False if ``left()``, the remaining seconds, reaches zero first.
        """
        if reached():
            return True
        with self._changed:
            self._waiters += 1
            try:
                while (seconds := left()) > 0:
                    if self._changed.wait_for(reached, seconds):
                        return True
                return reached()
            finally:
                self._waiters -= 1


class Stopped(Exception):
    """A long job was interrupted because the node is being stopped."""


class Worker:
    """A thread for jobs that would block the loop thread on the disk.

    The thread runs the jobs one at a time, and passes their results to the driver's loop. A long job calls
    :meth:`check_stopping` regularly.
    """

    def __init__(self, name: str, driver: RaftDriver) -> None:
        self._driver = driver
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._name = name
        self._thread: threading.Thread | None = None
        self.stopping = False

    def start(self) -> None:
        """Start the thread, unless it was started before. Raises RuntimeError during a shortage."""
        if self._thread is None:
            thread = threading.Thread(target=self._run, name=self._name, daemon=True)
            start_thread(thread)
            self._thread = thread

    def run(self, job: Callable[[], T], done: Callable[[T | Exception], object]) -> None:
        """Queue ``job``, after which ``done`` is called on the loop thread with the job's result or exception.

        Any thread may call this method.
        """

        def both() -> None:
            result: T | Exception
            try:
                result = job()
            except Exception as error:
                result = error
            outlives_shortages(self._driver.call)(done, result)

        self._jobs.put(both)

    def check_stopping(self) -> None:
        """Raise Stopped if the running job should end."""
        if self.stopping:
            raise Stopped

    def close(self, timeout: float | None = None) -> None:
        """End the thread: wait up to ``timeout`` seconds for the running job, and drop the queued jobs."""
        self.stopping = True
        self._jobs.put(None)
        if self._thread is not None:
            self._thread.join(timeout)

    @outlives_shortages
    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            if not self.stopping:
                job()

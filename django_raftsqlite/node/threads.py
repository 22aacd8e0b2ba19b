"""What the threads of a node wait for: a value, an applied log index, and jobs that wait for the disk."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from ..raft.driver import RaftDriver

T = TypeVar("T")


class Latch(Generic[T]):
    """Set at most once, by any thread; waited for by one.

    After a wait that ended in None it can no longer be set, so that the setter knows whether it was heard.
    """

    __slots__ = ("_first", "_value", "_wake")

    def __init__(self) -> None:
        self._value: T | None = None
        self._first = threading.Lock()
        self._wake = threading.Lock()
        self._wake.acquire()

    def set(self, value: T) -> bool:
        """Set the value; False when it has one already or the waiter has gone."""
        if not self._first.acquire(blocking=False):
            return False
        self._value = value
        self._wake.release()
        return True

    def give_up(self) -> None:
        """Nobody waits for it any more; harmless when it is set."""
        self._first.acquire(blocking=False)

    def reset(self) -> None:
        """Begin again; only for the waiter, after a wait that returned a value."""
        assert self._value is not None
        self._value = None
        self._first.release()

    @property
    def decided(self) -> bool:
        """Whether it is set, or its waiter has gone."""
        return self._first.locked()

    def comes_within(self, seconds: float) -> bool:
        """Wait for it to be set; when it was not, it may still be waited for."""
        if self.decided or not self._wake.acquire(timeout=seconds):
            return self.decided
        self._wake.release()
        return True

    def wait(self, left: float | Callable[[], float]) -> T | None:
        """The value, or None when the time is up: after ``left`` seconds, or when that says that none are left."""
        seconds = left if isinstance(left, float | int) else left()
        while True:
            if self._wake.acquire(timeout=max(seconds, 0)):
                return self._value
            if isinstance(left, float | int) or (seconds := left()) <= 0:
                break
        if self._first.acquire(blocking=False):
            return None
        self._wake.acquire()  # another thread is between the two lines of set()
        return self._value


class Applied:
    """The newest log index that is applied on this node.

    The thread that applies advances it; any thread may wait for an index.
    """

    def __init__(self, index: int) -> None:
        self._index = index
        self._waiters = 0
        self._changed = threading.Condition()

    @property
    def index(self) -> int:
        """The newest applied log index."""
        return self._index

    @property
    def awaited(self) -> bool:
        """Whether a thread waits for more."""
        return self._waiters > 0

    def advance(self, index: int) -> None:
        """``index`` is applied."""
        with self._changed:
            self._index = max(self._index, index)
            if self._waiters:
                self._changed.notify_all()

    def jump(self, index: int) -> None:
        """The file holds the state after ``index`` now, whatever it was before."""
        with self._changed:
            self._index = index
            self._changed.notify_all()

    def recheck(self) -> None:
        """Wake those who wait: what they need may be there although nothing was applied."""
        with self._changed:
            self._changed.notify_all()

    def wait(self, index: int, left: Callable[[], float]) -> bool:
        """Wait until ``index`` is applied; False when ``left`` says first that no seconds are left."""
        return self.wait_for(lambda: self._index >= index, left)

    def wait_for(self, reached: Callable[[], bool], left: Callable[[], float]) -> bool:
        """Wait until ``reached()``, which is asked after each entry, as :meth:`wait` does."""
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
    """The node is being stopped, and with it a job that takes long."""


class Worker:
    """A thread for jobs that would keep the loop waiting for the disk.

    It runs them one after the other, and hands their results to the driver's loop.

    A job that takes long asks ``stopping`` now and then, and raises :class:`Stopped` when it is true.
    """

    def __init__(self, name: str, driver: RaftDriver) -> None:
        self._driver = driver
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self.stopping = False

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def run(self, job: Callable[[], T], done: Callable[[T | Exception], object]) -> None:
        """Have ``job()`` run, and then ``done`` on the loop, with what it returned or raised. Any thread."""

        def both() -> None:
            result: T | Exception
            try:
                result = job()
            except Exception as error:
                result = error
            self._driver.call(done, result)

        self._jobs.put(both)

    def close(self, timeout: float | None = None) -> None:
        """End the thread: the present job is waited for (``timeout`` seconds), those that wait are dropped."""
        self.stopping = True
        self._jobs.put(None)
        if self._thread.is_alive():
            self._thread.join(timeout)

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            if not self.stopping:
                job()

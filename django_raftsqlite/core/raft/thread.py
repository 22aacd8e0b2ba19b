"""A thread that runs an asyncio loop, and accepts calls from other threads."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import selectors
import sys
import threading
import weakref
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from ..common.clock import monotonic
from ..common.interruptions import Future, is_interruption, raise_if_interruption
from ..common.priority import PRIORITY
from ..common.shortages import outlives_shortages, start_thread

logger = logging.getLogger("django_raftsqlite.raft")

SWITCH_INTERVAL_SECONDS = 0.0005
"""The upper limit that :func:`lower_switch_interval` puts on Python's thread switch interval."""

_threads: weakref.WeakSet[LoopThread] = weakref.WeakSet()


class LoopOwner(Protocol):
    """The callbacks of a :class:`LoopThread`, run on the loop's thread. :class:`~.driver.RaftDriver` is the owner."""

    async def on_start(self) -> None:
        """Set the owner up, before :meth:`LoopThread.start` returns."""

    async def on_stop(self) -> None:
        """Clean up when the thread ends, even if :meth:`on_start` failed."""

    def on_error(self, error: Exception) -> None:
        """Handle a lack of memory that has left some work on the loop half done."""

    def settle(self) -> None:
        """Finish the work that the calls from other threads have caused, after the queued calls have run."""


class _Selector(selectors.DefaultSelector):
    """A selector that gives the loop's thread priority over threads that read the database.

    Readers yield to the loop while it handles events, and run freely while the loop waits in ``select()``.
    """

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout != 0:
            PRIORITY.end_work()
        ready = super().select(timeout)
        PRIORITY.begin_work()
        return ready


class _Loop(asyncio.SelectorEventLoop):
    """An event loop whose timers use this package's monotonic clock."""

    def time(self) -> float:
        return monotonic()

    def _write_to_self(self) -> None:
        """Wake the loop. asyncio's own method drops every OSError, and so a TimeoutError from a signal handler."""
        try:
            if (waker := self._csock) is not None:  # type: ignore[attr-defined]
                waker.send(b"\0")
        except OSError as error:  # A full socket wakes the loop anyway, and a closed one has no loop to wake.
            raise_if_interruption(error)


class LoopThread:
    """One thread that runs one asyncio loop, from :meth:`start` to :meth:`stop`.

    No task or timer of the loop runs after the thread has ended.
    """

    def __init__(self, name: str, owner: LoopOwner) -> None:
        self._owner = owner
        self._name = name
        self._selector: selectors.BaseSelector | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._stop_lock = threading.Lock()
        self._inbox: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._awake = False
        self.expects = self.calling = False
        self._stopper: asyncio.Task[None] | None = None

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The thread's loop. Raises RuntimeError before :meth:`start`."""
        if self._loop is None:
            raise RuntimeError("the thread was not started")
        return self._loop

    def start(self) -> None:
        """Start the thread, and return once the loop runs.

        An exception from ``on_start`` is re-raised here, after the thread has ended.
        """
        if self._thread is not None:
            raise RuntimeError("a thread starts once")
        self._selector = _Selector()
        self._loop = _Loop(self._selector)
        self._loop.set_exception_handler(self._on_exception)
        _threads.add(self)
        started: Future[None] = Future()
        self._thread = threading.Thread(target=self._main, args=(self._loop, started), name=self._name, daemon=True)
        try:
            start_thread(self._thread)
        except RuntimeError:
            self._loop.close()
            raise
        try:
            started.result()
        except BaseException:
            self._thread.join()
            raise

    def stop(self, before: Callable[[], Awaitable[None]]) -> None:
        """Await ``before()`` on the loop, then call the owner's ``on_stop`` and end the thread.

        The method is idempotent, and must not be called from the loop's thread.
        """
        with self._stop_lock:
            if self._thread is not None and self._thread.is_alive():
                self.call(self._begin_stop, before)
                self._thread.join()

    def call(self, fn: Callable[..., object], *args: Any) -> bool:
        """Run ``fn(*args)`` on the loop soon, in the order of the calls. Returns False if there is no loop.

        Calls that are queued before the loop wakes share one wake-up.
        """
        loop = self._loop
        if loop is None or loop.is_closed():
            return False
        self._inbox.append((fn, args))
        return self._wake(loop)

    def leave(self, fn: Callable[..., object], *args: Any) -> bool:
        """Queue ``fn(*args)`` like :meth:`call`, but do not wake the loop if an event will soon wake it anyway.

        The owner declares with :meth:`expect` that such an event is due. Returns False if there is no loop.
        """
        loop = self._loop
        if loop is None or loop.is_closed():
            return False
        self._inbox.append((fn, args))
        # Read ``expects`` after appending; the loop checks the inbox after changing ``expects``. So no call is
        # missed.
        return self.expects or self._wake(loop)

    def run_calls(self) -> None:
        """Run the calls that other threads have queued. ``calling`` is true while they run. Loop thread only."""
        if not self._inbox:
            return
        self.calling = True
        for _ in range(len(self._inbox)):
            fn, args = self._inbox.popleft()
            try:
                fn(*args)
            except MemoryError as error:
                self._owner.on_error(error)
            except Exception:
                logger.exception("A call on the loop failed")
        self.calling = False

    def expect(self, expects: bool) -> None:
        """Set whether an imminent event will wake the loop anyway, so that :meth:`leave` need not wake the loop.

        If ``expects`` is false and calls are queued, the loop is woken now. Loop thread only.
        """
        self.expects = expects
        if self._inbox and not expects:
            self._wake(self.loop)

    def abandon_after_fork(self) -> None:
        """Close a forked child's copies of the loop's sockets, without sending anything.

        While the child holds the copies, the port stays bound and peers do not notice that the parent has ended.
        """
        selector = self._selector
        if selector is None:
            return
        descriptors = [key.fd for key in (selector.get_map() or {}).values()]
        # Close the selector first: unregistering a socket from the shared epoll(7) set would affect the parent too.
        selector.close()
        for descriptor in descriptors:
            with contextlib.suppress(OSError):
                os.close(descriptor)

    def _main(self, loop: asyncio.AbstractEventLoop, started: Future[None]) -> None:
        asyncio.set_event_loop(loop)
        try:
            loop.run_until_complete(self._owner.on_start())
        except BaseException as error:
            self._finish(loop)
            started.set_exception(error)
            return
        started.set_result(None)
        try:
            self._run(loop)
        finally:
            self._finish(loop)

    @outlives_shortages
    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            if self._stopper is None or not self._stopper.done():
                loop.run_forever()
        except MemoryError as error:  # The loop may have lost a timer.
            loop.call_soon(self._owner.on_error, error)
            raise

    def _on_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if isinstance(error := context.get("exception"), MemoryError):
            self._owner.on_error(error)
        else:
            loop.default_exception_handler(context)

    def _finish(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            loop.run_until_complete(self._close())
        finally:
            asyncio.set_event_loop(None)
            PRIORITY.end_work()
            loop.close()

    async def _close(self) -> None:
        try:
            await self._owner.on_stop()
        finally:
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _begin_stop(self, before: Callable[[], Awaitable[None]]) -> None:
        async def stop() -> None:
            try:
                await before()
            finally:
                self.loop.stop()

        self._stopper = self.loop.create_task(stop())

    def _drain(self) -> None:
        self._awake = False
        self.run_calls()
        self._owner.settle()

    def _wake(self, loop: asyncio.AbstractEventLoop) -> bool:
        if not self._awake:
            # _drain() clears the flag before reading the inbox, so a call that finds the flag set is still run.
            self._awake = True
            try:
                loop.call_soon_threadsafe(self._drain)
            except MemoryError:  # The call is queued, and runs with the next event.
                self._awake = False
            except BaseException as error:
                if isinstance(error, RuntimeError) and not is_interruption(error):  # The loop has just been closed.
                    return False
                self._awake = False
                self._wake(loop)  # Other threads may have relied on the flag.
                raise
        return True


def _leave_to_parent() -> None:
    for thread in list(_threads):
        thread.abandon_after_fork()
    _threads.clear()


os.register_at_fork(after_in_child=_leave_to_parent)


_switch_interval_lowered = False


def lower_switch_interval() -> None:
    """Lower Python's thread switch interval, so that the loop's thread gets the GIL sooner from a busy thread.

    A commit needs about four switches between threads. While another thread is busy (rendering a template, say), each
    switch costs 5 ms at CPython's default interval of 5 ms, and 0.6 ms at an interval of 0.5 ms. The interval is
    lowered once per process, so that a value which the application sets afterwards stays.
    """
    global _switch_interval_lowered  # noqa: PLW0603 - the setting is the process's, too
    if not _switch_interval_lowered:
        _switch_interval_lowered = True
        sys.setswitchinterval(min(sys.getswitchinterval(), SWITCH_INTERVAL_SECONDS))

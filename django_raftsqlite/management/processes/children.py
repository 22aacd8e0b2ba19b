"""The child processes of a supervisor: starts them, passes their output on, restarts and stops them."""

from __future__ import annotations

import os
import selectors
from collections.abc import Callable
from contextlib import suppress

from ...core.common.clock import monotonic
from .child import Child, Program, describe_exit

SETTLED_SECONDS = 10.0
"""A child that has run for this many seconds before it ends is restarted with the shortest delay again."""
FIRST_DELAY_SECONDS = 0.5
MAX_DELAY_SECONDS = 8.0


class Children:
    """The running children by name, those that are ``leaving``, and the programs that are due to start again.

    One thread owns everything, and it must be the main thread or outlive the children. Only :meth:`wake` may be
    called by signal handlers and other threads.
    """

    def __init__(self, show: Callable[[str, str], None], announce: Callable[[str], None]) -> None:
        self.running: dict[str, Child] = {}
        self.leaving: list[Child] = []
        self.unstartable: dict[str, str] = {}
        """Why the last start of a program has failed, by the program's name."""
        self._show = show
        self._announce = announce
        self._delay: dict[str, float] = {}
        self._due: dict[str, tuple[float, Program]] = {}
        self._selector = selectors.DefaultSelector()
        self._wake_read, self._wake_write = os.pipe()
        os.set_blocking(self._wake_read, False)
        os.set_blocking(self._wake_write, False)
        self._selector.register(self._wake_read, selectors.EVENT_READ)

    @property
    def none_left(self) -> bool:
        """Whether no child runs, and none is due to start."""
        return not self.running and not self._due

    def start(self, program: Program) -> None:
        """Start a program now, even if it was due later. Raises OSError."""
        self._due.pop(program.name, None)
        child = self.running[program.name] = program.start()
        self.unstartable.pop(program.name, None)
        self._selector.register(child.output, selectors.EVENT_READ, child)

    def cancel_restarts(self) -> None:
        """Forget the programs that are due to start again."""
        self._due.clear()
        self.unstartable.clear()

    def retire(self, child: Child) -> None:
        """Free the name of a stopping child, so that its successor can start before it has ended."""
        self.leaving.append(self.running.pop(child.program.name))

    def start_afresh(self, program: Program) -> None:
        """Start a program as soon as possible, and forget how often it has failed."""
        self._delay.pop(program.name, None)
        self._start_or_postpone(program)

    def restart_later(self, child: Child, status: int) -> None:
        """Start an ended child's program again, after a delay that doubles while the program ends early."""
        if monotonic() - child.started > SETTLED_SECONDS:
            self._delay.pop(child.program.name, None)
        self._postpone(child.program, f"(pid {child.pid}) {describe_exit(status)}")

    def wait(self, timeout: float) -> list[tuple[Child, int]]:
        """Pass output on for up to ``timeout``, and start what is due. Return each ended child and its status."""
        for key, _ in self._selector.select(timeout):
            if key.data is None:
                with suppress(BlockingIOError):
                    os.read(self._wake_read, 1024)
            else:
                self._pass_on(key.data)
        ended = [(child, status) for child in self._all() if (status := child.ended()) is not None]
        for child, _ in ended:
            self._forget(child)
        self._reap_orphans()
        for due, program in list(self._due.values()):
            if due <= monotonic():
                self._start_or_postpone(program)
        return ended

    def wake(self) -> None:
        """Make :meth:`wait` return."""
        with suppress(OSError):  # if the pipe is full, it is awake already
            os.write(self._wake_write, b"\0")

    def close(self, grace: float, hurry: Callable[[], bool]) -> None:
        """Ask all children to stop, and kill those that are left after ``grace`` seconds, or when ``hurry()``."""
        self._due.clear()
        for child in self.running.values():
            child.interrupt()
        deadline = monotonic() + grace
        while self._all():
            if hurry() or monotonic() > deadline:
                for child in self._all():
                    child.kill()
            self.wait(0.05)
        self._selector.close()
        wake_write, self._wake_write = self._wake_write, -1  # a late signal must not write to a reused descriptor
        os.close(self._wake_read)
        os.close(wake_write)

    def _all(self) -> list[Child]:
        return [*self.running.values(), *self.leaving]

    def _start_or_postpone(self, program: Program) -> None:
        try:
            self.start(program)
        except OSError as error:
            why = self.unstartable[program.name] = f"cannot be started ({error})"
            self._postpone(program, why)

    def _postpone(self, program: Program, what: str) -> None:
        delay = self._delay.get(program.name, FIRST_DELAY_SECONDS)
        self._delay[program.name] = min(delay * 2, MAX_DELAY_SECONDS)
        self._due[program.name] = monotonic() + delay, program
        self._announce(f"{program.name} {what}; it is restarted in {delay:g} s")

    def _pass_on(self, child: Child) -> None:
        lines, at_end = child.read_lines()
        for line in lines:
            self._show(child.program.name, line)
        if at_end:
            self._unregister(child)

    def _unregister(self, child: Child) -> None:
        with suppress(KeyError):
            self._selector.unregister(child.output)

    def _forget(self, child: Child) -> None:
        if child in self.leaving:
            self.leaving.remove(child)
        else:
            del self.running[child.program.name]
        self._pass_on(child)
        self._unregister(child)
        child.close()

    def _reap_orphans(self) -> None:
        """Process 1 of a container inherits every orphan, which stays a zombie until it is waited for."""
        if os.getpid() != 1:
            return
        own = {child.pid for child in self._all()}
        with suppress(ChildProcessError):
            while (found := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and found.si_pid not in own:
                os.waitpid(found.si_pid, 0)

"""Helpers that make a node process die or fork at the worst moment."""

from __future__ import annotations

import contextlib
import os
import signal
import stat
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

from django_raftsqlite.core.node.apply.applier import Applier
from django_raftsqlite.core.node.attach import wire
from django_raftsqlite.core.raft.driver import RaftDriver
from django_raftsqlite.core.raft.storage.log import RaftLog
from django_raftsqlite.core.sqlite.replay.machine import StateMachine


def die() -> NoReturn:
    """Kill this process with SIGKILL, so that nothing is flushed, closed or reported."""
    os.kill(os.getpid(), signal.SIGKILL)
    while True:
        time.sleep(1)


class Trap:
    """A trap that kills this process when a transaction that contains ``marker`` reaches a chosen function.

    The trap's patches stay in place until the process ends.
    """

    def __init__(self, marker: bytes) -> None:
        self._marker = marker
        self._seen = False

    def _wrap(self, owner: Any, name: str, around: Callable[[Callable[[], Any], bool], Any]) -> None:
        original = getattr(owner, name)

        def trapped(*arguments: Any, **named: Any) -> Any:
            return around(lambda: original(*arguments, **named), self._carried_by(arguments))

        setattr(owner, name, trapped)

    def _carried_by(self, value: Any) -> bool:
        if isinstance(value, bytes):
            return self._marker in value
        return isinstance(value, list | tuple) and any(map(self._carried_by, value))

    def before(self, owner: Any, name: str) -> None:
        """Die instead of calling ``owner.name`` when the arguments contain the marker."""
        self._wrap(owner, name, lambda call, carried: die() if carried else call())

    def notice(self, owner: Any, name: str) -> None:
        """Record when a call of ``owner.name`` whose arguments contain the marker has returned."""

        def around(call: Callable[[], Any], carried: bool) -> Any:
            answer = call()
            self._seen = self._seen or carried
            return answer

        self._wrap(owner, name, around)

    def then_before(self, owner: Any, name: str) -> None:
        """Die instead of the next call of ``owner.name``, once :meth:`notice` has recorded the marker."""
        self._wrap(owner, name, lambda call, _: die() if self._seen else call())

    def then_after(self, owner: Any, name: str) -> None:
        """Die when the next call of ``owner.name`` returns, once :meth:`notice` has recorded the marker."""

        def around(call: Callable[[], Any], _: bool) -> Any:
            answer = call()
            return die() if self._seen else answer

        self._wrap(owner, name, around)


def _after_append(trap: Trap) -> None:
    trap.notice(RaftDriver, "propose")
    trap.then_after(RaftLog, "sync")


def _after_apply(trap: Trap) -> None:
    trap.notice(StateMachine, "apply")
    trap.then_before(Applier, "_publish")


def _answering(trap: Trap) -> None:
    trap.notice(StateMachine, "apply")
    trap.then_before(wire, "send")


POINTS: dict[str, Callable[[Trap], None]] = {
    "received": lambda trap: trap.before(wire, "decode_request"),
    "before append": lambda trap: trap.before(RaftDriver, "propose"),
    "after append": _after_append,
    "after commit": lambda trap: trap.before(Applier, "put"),
    "while applying": lambda trap: trap.before(StateMachine, "apply"),
    "after apply": _after_apply,
    "answering": _answering,
}
"""The stages of a guest's transaction at which the host can be killed, in chronological order."""


def arm(point: str, marker: str) -> None:
    """Make this process die when a transaction that contains ``marker`` reaches ``point``, a key of POINTS."""
    POINTS[point](Trap(marker.encode()))


def fork_sleeper() -> int:
    """Fork a child that sleeps until killed, and return the child's process id.

    The child keeps all inherited descriptors except pipes, which include the pipes to the test.
    """
    pid = os.fork()
    if pid:
        return pid
    for path in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            if stat.S_ISFIFO(path.stat().st_mode):
                os.close(int(path.name))
    while True:
        time.sleep(60)

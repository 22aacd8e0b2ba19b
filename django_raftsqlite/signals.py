"""Signals of this backend.

Each has DatabaseWrapper as ``sender``, and the alias as ``using``. ``node`` is the reporting node's address. Unless
stated otherwise, the node's host sends them in order, in a separate thread. So a slow receiver delays no write. What
a receiver raises is logged.
"""

from __future__ import annotations

import atexit
import os
from dataclasses import asdict, dataclass
from functools import cache
from typing import TYPE_CHECKING

from django.db import connections
from django.db.utils import load_backend
from django.dispatch import Signal

from .core.node.events import Events, LeaderChanged, MemberChanged, NodeReady
from .core.node.integrity.suspect import Difference

if TYPE_CHECKING:
    from django.db.models import Model

__all__ = [
    "GRACE",
    "SIGNALS",
    "LaterFailed",
    "Sender",
    "backup_finished",
    "divergence_detected",
    "later_failed",
    "leader_changed",
    "member_changed",
    "node_ready",
    "send_backup_finished",
    "send_later_failed",
]

divergence_detected = Signal()
"""Sent when a node's content is found to differ from what the cluster decided.

Arguments: ``node``, ``member`` (the one that differs), ``suspect`` (bool: whether ``member`` stops serving; otherwise
there is no majority to decide between ``node`` and ``member``, and both continue), ``reason`` (str), ``index`` (the
log index at which a comparison found it, or None). A receiver can neither read nor write a suspect node's database.
"""

leader_changed = Signal()
"""Sent by each node when it learns of a new leader, including the first one after its start.

Arguments: ``node``, ``leader``, ``previous`` (None for the first one), ``term`` (int).
"""

node_ready = Signal()
"""Sent once after a process starts to host a node, when the node has applied everything that was committed by then.

Arguments: ``node``, ``leader``, ``index`` (the log index up to which it had to apply).
"""

member_changed = Signal()
"""Sent by each node when it learns that a change of the cluster's members is committed.

Arguments: ``node``, ``member``, ``change`` ("added", "promoted" to a voter, "learner": a voter no longer,
"readmitted": a voter that lost its disk, as a newcomer; or "removed"), ``index`` (the log index of the change).
"""

later_failed = Signal()
"""Sent by the writing process when a write of :mod:`~.later` has failed, but not when it was dropped.

Arguments: ``model`` (the class) and ``code`` (str: SQLite's name of the error, as "SQLITE_CONSTRAINT_UNIQUE", or that
of the exception).
"""


@dataclass(frozen=True, slots=True)
class LaterFailed:
    """See :data:`later_failed`."""

    model: type[Model]
    code: str


SIGNALS: dict[type, Signal] = {
    Difference: divergence_detected,
    LeaderChanged: leader_changed,
    NodeReady: node_ready,
    MemberChanged: member_changed,
    LaterFailed: later_failed,
}
"""The signal for each of a node's events. The event's fields are the signal's arguments."""


@dataclass(frozen=True)
class Sender:
    """Sends the signals for an alias."""

    using: str

    def __call__(self, event: object) -> None:
        DatabaseWrapper = load_backend("django_raftsqlite").DatabaseWrapper

        signal = SIGNALS.get(type(event))
        if signal is None or not signal.has_listeners(DatabaseWrapper):
            return
        try:
            signal.send_robust(DatabaseWrapper, using=self.using, **asdict(event))  # type: ignore[call-overload]
        finally:
            connections.close_all()


backup_finished = Signal()
"""Sent by the process of `manage.py raft backup` when a backup has succeeded or failed.

Arguments: ``node``, ``place`` (str: where to), ``manifest`` (None after a failure), ``seconds``, ``error`` (the
exception, or None).
"""


def send_backup_finished(
    using: str, *, node: str, place: str, manifest: object, seconds: float, error: Exception | None
) -> None:
    """Send the signal."""
    DatabaseWrapper = load_backend("django_raftsqlite").DatabaseWrapper

    backup_finished.send_robust(
        DatabaseWrapper, using=using, node=node, place=place, manifest=manifest, seconds=seconds, error=error
    )


GRACE = 1.0
"""Seconds that receivers of ``later_failed`` still get when the process ends."""


def send_later_failed(using: str, model: type[Model], code: str) -> None:
    """Send ``later_failed`` from a separate thread: the batches' thread must not wait for what receivers write."""
    _later_events(using).emit(LaterFailed(model, code))


@cache
def _later_events(using: str) -> Events:
    events = Events([Sender(using)], name=f"later.py for {using}")
    atexit.register(events.close, GRACE)
    return events


os.register_at_fork(after_in_child=_later_events.cache_clear)

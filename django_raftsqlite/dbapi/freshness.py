"""The read levels, which set how recent the data of a read must be, and the wait that each level requires."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Literal, NamedTuple, get_args

from ..common.clock import monotonic
from ..exceptions import OperationalError
from ..node.api import Node
from ..sqlite.tables import read_base
from .reading import Readers

Level = Literal["local", "session", "bounded", "current", "leader"]
LEVELS: tuple[Level, ...] = get_args(Level)
MIN_WAIT_SECONDS = 0.05


class SeenState:
    """A database state that a client has already seen on some node, so that later reads must not be older.

    ``lineage`` and ``version`` identify that state. The version may be newer than the one that the client saw.

    ``reached`` caches the outcome of waiting for the state. The value is True if this node has applied the state,
    False if the cluster never had the state (so reads need not wait), and None while unknown. True and False are
    final, because a node's state never goes back. ``missed`` is True if a read gave up waiting.
    """

    __slots__ = ("lineage", "missed", "reached", "version")

    def __init__(self, lineage: bytes, version: int) -> None:
        self.lineage = lineage
        self.version = version
        self.reached: bool | None = None
        self.missed = False

    def __repr__(self) -> str:
        return f"Seen({self.lineage.hex()}, {self.version})"


class Freshness(NamedTuple):
    """The requirement on how recent the data of a read must be.

    ``level``
        "local" reads this node's state, regardless of lag. "bounded" includes everything committed more than
        ``max_staleness`` seconds ago. "leader" includes everything committed before the read (linearizable).
        "current" does so too, but relies on a read lease, and thus on the rates of clocks.
        "session" requires only ``seen``.
    ``seen``
        The oldest state that the read may use, at every level except "local".
    """

    level: Level
    max_staleness: float = 5.0
    seen: SeenState | None = None


LOCAL = Freshness("local")
CURRENT = Freshness("current")


class _Request(threading.local):
    """The read barriers that this thread has passed since its request began.

    The state belongs to a thread (or greenlet), as Django's connections do. A context variable would be inherited by
    tasks that outlive the request. If requests share a thread, the beginning or end of each one discards all
    barriers, so no request can rely on a barrier that is older than the request.
    """

    barriers: dict[Path, tuple[object, float]] | None = None
    """For each database, the generation in which the barrier began, and its expiry. None outside of a request."""
    generation = object()
    """A token that all threads share, and that :func:`expire_barriers` replaces."""


_request = _Request()


def begin_request(**_signal: object) -> None:
    """Begin a web request or a task on this thread, whose reads at the level "request" then share a read barrier."""
    _request.barriers = {}


def end_request(**_signal: object) -> None:
    """End this thread's request."""
    _request.barriers = None


def expire_barriers() -> None:
    """Make the next read at the level "request" ask the leader again, as it must after a wait for a lock.

    This affects all requests of the process, because a request may wait on another thread than it reads on.
    """
    _Request.generation = object()


def ensure(freshness: Freshness, node: Node, readers: Readers, timeout: float) -> None:
    """Wait until a new read would satisfy ``freshness``, for at most ``timeout`` seconds.

    If this raises Unavailable or HostLost, the caller must not read.
    """
    level, max_staleness, seen = freshness
    if level == "local":
        return
    deadline = monotonic() + timeout
    if level == "current":
        node.await_current(timeout=timeout)
    elif level == "leader":
        node.read_barrier(timeout=timeout)
    elif level == "bounded":
        node.limit_staleness(max_staleness, timeout=timeout)
    if seen is None or seen.reached is not None:
        return
    lineage, version, _ = read_base(readers.idle().connection)
    if lineage == seen.lineage and version >= seen.version:
        seen.reached = True
    elif level == "leader":
        seen.reached = False
    else:
        try:
            left = max(deadline - monotonic(), MIN_WAIT_SECONDS)
            seen.reached = node.reach(seen.lineage, seen.version, timeout=left)
        except OperationalError:
            seen.missed = True
            raise

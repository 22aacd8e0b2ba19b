"""The read levels, which set how recent the data of a read must be, and the wait that each level requires."""

from __future__ import annotations

from typing import Literal, NamedTuple, get_args

from ..common.clock import monotonic
from ..exceptions import OperationalError
from ..node.api import Node
from ..sqlite.tables import read_base
from .reading import Readers

Level = Literal["local", "session", "bounded", "current", "leader"]
LEVELS: tuple[Level, ...] = get_args(Level)
MIN_WAIT_SECONDS = 0.05
"""The least time that a read waits for a ``seen`` state, even if the wait for its level has used up the timeout."""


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

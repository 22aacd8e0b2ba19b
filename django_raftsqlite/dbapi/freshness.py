"""How new the state that is read must be, and the wait for it."""

from __future__ import annotations

from typing import Literal, NamedTuple, get_args

from ..common.clock import monotonic
from ..exceptions import OperationalError
from ..node.api import Node
from ..sqlite.tables import read_base
from .reading import Readers

Level = Literal["local", "session", "bounded", "leader"]
LEVELS: tuple[Level, ...] = get_args(Level)
MIN_WAIT_SECONDS = 0.05


class SeenState:
    """A state of the database that somebody has seen, on whatever node: at or before ``version`` of ``lineage``.

    ``reached``: True once this machine's node is known to have applied it; False once it is known that the group
    never had it, so that nobody needs to wait for it; None before. ``missed``: a read gave up waiting for it. Once
    decided, it stays so: a node's state never goes back.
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
    """How new the state must be that a read uses.

    ``level``
        "local": this node's state, whatever its lag. "bounded": everything committed more than ``max_staleness``
        seconds ago. "leader": everything committed before the read (linearizable). "session": only what ``seen``
        requires.
    ``seen``
        The state must not be older than this, at every level except "local".
    """

    level: Level
    max_staleness: float = 5.0
    seen: SeenState | None = None


LOCAL = Freshness("local")


def ensure(freshness: Freshness, node: Node, readers: Readers, timeout: float) -> None:
    """Return when a read that begins now gets what ``freshness`` demands; ``timeout`` seconds at most.

    Raises Unavailable and HostLost, and then nothing may be read.
    """
    level, max_staleness, seen = freshness
    if level == "local":
        return
    deadline = monotonic() + timeout
    if level == "leader":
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

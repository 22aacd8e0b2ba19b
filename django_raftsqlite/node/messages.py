"""The messages between the cores of the members, and the port through which they travel."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from ..raft.config import RaftView

Message = dict[str, Any]


class RaftPort(Protocol):
    """What the core needs of the consensus layer (the driver, or a simulation)."""

    @property
    def view(self) -> RaftView: ...

    @property
    def hears_a_quorum(self) -> bool:
        """Whether this member leads and has heard of a quorum so lately that no other can have been elected since."""

    def propose(self, payload: bytes) -> tuple[int, int] | None: ...

    def awaited_by(self, peer: str) -> None:
        """Somebody on this member waits for the log up to its present end."""

    def send(self, peer: str, message: Message) -> bool: ...

    def read_index(self, done: Callable[[int | None], None]) -> None: ...

"""The interface through which a hosted node calls its parts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from ..raft.config import RaftView
from .messages.members import MemberReport


class Tick(NamedTuple):
    """The state at the start of a tick: this member's view of the cluster, and the other members' recent reports."""

    view: RaftView
    reports: Mapping[str, MemberReport]


class NodePart:
    """A component of a hosted node, which the loop thread calls. It gets the messages that begin with ``prefix``."""

    prefix: str | None = None

    def tick(self, tick: Tick, /) -> None:
        """Do the periodic work."""

    def on_message(self, peer: str, message: Any) -> None:
        """Handle a member's message. Raise KeyError, TypeError or ValueError if it is malformed."""

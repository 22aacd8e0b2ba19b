"""Keeps a machine that has missed a deploy from serving its old code."""

from __future__ import annotations

from contextlib import suppress

from django.db import OperationalError

from ...common.clock import monotonic
from ...node.telemetry.releases import installed_release, is_outdated
from ...status import aliases, has_leader, node_status

STARTING = "the node has not heard from its cluster yet"
START_SECONDS = 10.0
"""The time after which a machine that hears no other member starts its children anyway, so that it serves reads."""


class ReleaseCheck:
    """Compares this machine's release with those that the other members report. Belongs to one thread."""

    def __init__(self) -> None:
        self._wait_until = monotonic() + START_SECONDS
        self._outdated = False

    def obstacle(self) -> str | None:
        """Return why the children must not run now, or None if they may."""
        if (release := installed_release()) is None:
            return None
        with suppress(OperationalError):  # Hosting deals with a node that does not answer
            status = node_status(aliases()[0])
            heard = has_leader(status) and all(m["heard"] is not None for m in status["members"] if m["reachable"])
            self._outdated = is_outdated(release, status) or (self._outdated and not heard)
            if heard and status["ready"]:
                self._wait_until = 0.0
        if self._outdated:
            return "this machine has missed a deploy: run deploy.sh"
        return STARTING if monotonic() < self._wait_until else None

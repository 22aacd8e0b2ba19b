"""The check that pysyncobj has the one supported version, and stand-ins for the library's unused parts."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any

import pysyncobj.syncobj as library
from pysyncobj.node import Node
from pysyncobj.transport import Transport
from pysyncobj.version import VERSION

from .outbox import Outbox

PINNED_VERSION = "0.3.17"
PINNED_SHA256 = "e8bdf06797085d734df86e24ab4802fe87893dff77268565ec036f7ad4a1cfe4"


def check_library(version: str, source: bytes) -> None:
    """Raise ImportError unless pysyncobj has exactly the supported version, and its source is unmodified.

    The wrapper depends on the library's private names, and on the order in which the library's handlers run.
    """
    digest = hashlib.sha256(source).hexdigest()
    if version != PINNED_VERSION or digest != PINNED_SHA256:
        raise ImportError(
            f"django-raftsqlite works with the unmodified pysyncobj {PINNED_VERSION} only, found version {version} "
            f"with syncobj.py of SHA-256 {digest}. Run: pip install --force-reinstall pysyncobj=={PINNED_VERSION}"
        )


check_library(VERSION, Path(library.__file__).read_bytes())


class Outlet(Transport):  # type: ignore[misc]
    """A pysyncobj transport that passes messages to the Outbox.

    The transport is always ready, because there is no socket that could fail to bind.
    """

    def __init__(self, outbox: Outbox) -> None:
        super().__init__(None, None, None)
        self._outbox = outbox

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        return self._outbox.send(node.id, message)


class MemberNode(Node):  # type: ignore[misc]
    """A pysyncobj node that compares by identity, to speed up the many dictionary lookups for each entry.

    There must be only one instance for each member.
    """

    __eq__ = object.__eq__
    __ne__ = object.__ne__
    __hash__ = object.__hash__


class NoPoller:
    """A stand-in for the poller that pysyncobj calls at the end of each tick."""

    def poll(self, timeout: float) -> None:
        """Do nothing: pysyncobj has no sockets here."""

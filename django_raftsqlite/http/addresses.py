"""The members' API addresses, which let a client fail over when its node dies."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple
from urllib.parse import urlsplit

from ..backend.gateway import Gateway, NodeConfig, OwnTable
from ..backend.gateway.batches import require_results
from ..core.common.interruptions import Event
from ..core.common.shortages import outlives_shortages
from ..core.exceptions import Error

logger = logging.getLogger("django_raftsqlite.http")

PAUSE_SECONDS = 1.0
"""Seconds between two checks that the cluster still has this server's address."""

_NAME = "raftsqlite_http_addresses"
_TABLE = OwnTable(_NAME, f"CREATE TABLE IF NOT EXISTS {_NAME}(member TEXT PRIMARY KEY, url TEXT) WITHOUT ROWID")


class Advertised(NamedTuple):
    """A server's URL for clients. If ``given``, an operator has chosen it; otherwise it is the listening address."""

    url: str
    given: bool


def urls_of(node: Gateway, advertised: Advertised | None, reached: str) -> dict[str, str]:
    """Return the URLs of the members, for a client that has ``reached`` this server at that URL.

    A client that came through another port has a proxy in between, and probably cannot reach the servers themselves.
    """
    if advertised is None or not (advertised.given or reached.endswith(f":{urlsplit(advertised.url).port}")):
        return {}
    try:
        found = _known(node)
    except Error:  # a node that must not be read still tells its state
        found = {}
    return found | {node.status()["node"]: advertised.url if advertised.given else reached}


def _known(node: Gateway) -> dict[str, str]:
    return dict(node.rows(f"SELECT member, url FROM {_NAME} WHERE url NOTNULL")) if node.rows(_TABLE.lookup) else {}


@contextmanager
def advertising(config: NodeConfig, url: str | None) -> Iterator[None]:
    """Publish this member's URL, or its lack of one, from a thread, and again after each restore."""
    stopped = Event()

    @outlives_shortages
    def work() -> None:
        told: bytes | None = None
        pause = 0.0
        while not stopped.wait(pause):
            pause = PAUSE_SECONDS
            try:
                told = _tell(Gateway.open(config), url, told)
            except Error as error:
                logger.debug("the address of the HTTP API is not known to the cluster yet: %s", error)

    thread = threading.Thread(target=work, name="raftsqlite-http-address", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join(PAUSE_SECONDS)


def _tell(node: Gateway, url: str | None, told: bytes | None) -> bytes | None:
    """Write the URL unless it was already written in this lineage, and return the lineage."""
    lineage = node.position().lineage
    if lineage == told:
        return told
    status = node.status()
    if len(status["members"]) < 2:
        return None
    node.read_barrier(timeout=node.config.timeout)
    if _known(node).get(status["node"]) != url:
        row = (f"INSERT OR REPLACE INTO {_NAME} VALUES (?, ?)", (status["node"], url))
        require_results(node.batches.execute([*_TABLE.statements, row]))
    return lineage

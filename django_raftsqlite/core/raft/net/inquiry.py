"""A check of which nodes are running as members of a cluster, for a node that has no session with them."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

from ...common.addresses import split_address
from ...common.clock import monotonic
from ..config import RaftConfig
from .certificates import tls_context
from .frames import FrameDecoder, FrameEncoder, FrameError
from .handshake import MAGIC, Identity
from .history import FACT, committed

_TIMEOUT_SECONDS = 3.0
"""The timeout of each step (connection, TLS, hello), long enough that a distant member does not seem lost."""


def who_answers(config: RaftConfig, addresses: Collection[str]) -> dict[str, int | None]:
    """Contact ``addresses``, and map each member that answers to its commit index (None if not reported).

    Only the handshake's first messages are exchanged, so neither side authenticates or changes any state. A node that
    belongs to no cluster yet, as after the loss of its disk, is no member.
    """
    with ThreadPoolExecutor(max_workers=8, thread_name_prefix="raftsqlite inquiry") as pool:
        answers = zip(addresses, pool.map(lambda address: _query(config, address), addresses), strict=True)
        return {address: answer or None for address, answer in answers if answer is not None}


def _query(config: RaftConfig, address: str) -> int | None:
    """Return the commit index of the member at ``address``: 0 if it reports none, and None if no member answers."""
    # Every member answers the hello of a node without a cluster, since such a node may request admission.
    message = _greet(config, address, cluster=b"")
    if message.get("magic") == MAGIC and isinstance(message.get("facts"), dict):
        return None if message.get("fresh") else committed(str(message["facts"].get(FACT, "")))[0]
    if "refused" in message:  # Only a node that has a cluster objects to another one, or to the protocols.
        refusal = str(_greet(config, address, cluster=b"another").get("refused"))
        return 0 if "another cluster" in refusal or "speaks protocol" in refusal else None
    return None


def _greet(config: RaftConfig, address: str, *, cluster: bytes) -> dict[str, Any]:
    """Send a hello as a member of ``cluster``, or of none if that is empty. Return the answer, or an empty one."""
    identity = Identity(
        address=config.address,
        others=frozenset(),
        cluster=cluster,
        secret=config.secret,
        protocols=config.protocols,
        tls=config.certificate is not None,
        fresh=not cluster,
    )
    try:
        with ExitStack() as stack:
            host, port = split_address(address)
            sock = stack.enter_context(socket.create_connection((host, port), timeout=_TIMEOUT_SECONDS))
            context = tls_context(config, server=False)
            if context is not None:
                sock = stack.enter_context(context.wrap_socket(sock, server_hostname=host))
            sock.sendall(FrameEncoder().encode(identity.hello(address).wire()))
            decoder = FrameDecoder()
            deadline = monotonic() + _TIMEOUT_SECONDS
            while (message := decoder.read()) is None:
                sock.settimeout(max(deadline - monotonic(), 0.001))
                if not (data := sock.recv(4096)):
                    return {}
                decoder.feed(data)
    except (OSError, ssl.SSLError, FrameError):
        return {}
    return message

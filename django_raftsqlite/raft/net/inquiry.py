"""A check of which members are running, for the operator of a stopped node."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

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

    Only the handshake's first messages are exchanged, so neither side authenticates or changes any state.
    """
    with ThreadPoolExecutor(max_workers=8, thread_name_prefix="raftsqlite inquiry") as pool:
        answers = zip(addresses, pool.map(lambda address: _query(config, address), addresses), strict=True)
        return {address: answer[0] for address, answer in answers if answer is not None}


def _query(config: RaftConfig, address: str) -> tuple[int | None] | None:
    """Contact the member at ``address``, and return None if no member answers.

    Otherwise return a tuple of one item: the member's commit index, or None if the member did not report the index.
    """
    # Every member answers the hello of a node without a cluster, since such a node may request admission.
    identity = Identity(
        address=config.address,
        others=frozenset(),
        cluster=b"",
        secret=config.secret,
        protocols=config.protocols,
        tls=config.certificate is not None,
        fresh=True,
    )
    try:
        with ExitStack() as stack:
            host, port = split_address(address)
            sock = stack.enter_context(socket.create_connection((host, port), timeout=_TIMEOUT_SECONDS))
            context = tls_context(config, server=False)
            if context is not None:
                sock = stack.enter_context(context.wrap_socket(sock, server_hostname=host))
            sock.sendall(FrameEncoder().encode(identity.hello(address).wire()))
            decoder, deadline = FrameDecoder(), monotonic() + _TIMEOUT_SECONDS
            while (message := decoder.read()) is None:
                sock.settimeout(max(deadline - monotonic(), 0.001))
                data = sock.recv(4096)
                if not data:
                    return None
                decoder.feed(data)
    except (OSError, ssl.SSLError, FrameError):
        return None
    if message.get("magic") == MAGIC and isinstance(message.get("facts"), dict):
        return (committed(str(message["facts"].get(FACT, "")))[0] or None,)
    return (None,) if "refused" in message else None

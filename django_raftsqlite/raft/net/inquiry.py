"""Asks members whether they run, for the operator of a node that is stopped."""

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
"""Seconds for each step (connection, TLS, hello), so that a distant member is not taken for a lost one."""


def who_answers(config: RaftConfig, addresses: Collection[str]) -> dict[str, int | None]:
    """Those of the members that run, and up to where each has committed entries, if it says so.

    Only hellos are exchanged: no session begins, and neither side proves or changes anything.
    """
    with ThreadPoolExecutor(max_workers=8, thread_name_prefix="raftsqlite inquiry") as pool:
        answers = zip(addresses, pool.map(lambda address: _query(config, address), addresses), strict=True)
        return {address: answer[0] for address, answer in answers if answer is not None}


def _query(config: RaftConfig, address: str) -> tuple[int | None] | None:
    """Return one member's answer in a tuple; None if nobody answers, or if it is not a member."""
    # Every member says its hello to a node that belongs to no group yet: it may ask to be admitted.
    asks = Identity(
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
            sock.sendall(FrameEncoder().encode(asks.hello(address).wire()))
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

"""One TCP or TLS connection between two members, from the handshake to the close."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Mapping
from math import inf
from typing import TYPE_CHECKING, Any, cast

from ...common.addresses import split_address, with_port
from .frames import KEEPALIVE, MAX_FRAME, FrameDecoder, FrameError
from .handshake import Certificate, Handshake, HandshakeError, NotMember, NotYetKnown, OutOfTurn, Unfit

if TYPE_CHECKING:
    from .transport import Transport

logger = logging.getLogger("django_raftsqlite.raft")

HANDSHAKE_SECONDS = 10.0
"""The time that a connection may take to authenticate, including TLS. A long election timeout extends the time."""
_LINGER_SECONDS = 2.0
"""The longest time that a refused connection stays open, so that the reason for the refusal can still be sent."""


def handshake_timeout(election_timeout: float) -> float:
    """Return the seconds that a handshake may take, scaled up if the election timeout exceeds one second."""
    return HANDSHAKE_SECONDS * max(1.0, election_timeout)


class PeerFault(Exception):
    """A peer sent a message that no correct member would send, which ends the session. The text is for the log."""


class Session(asyncio.Protocol):
    """One connection to another node. ``dial`` is the dialled member, or None for an accepted connection.

    ``peer`` is set when the handshake succeeds. No message is delivered before then, or after :meth:`close`. The
    handshake may take ``timeout`` seconds, and ``timed_out`` says whether it took longer.

    Each connection logs exactly one line when it ends, except an outgoing connection whose handshake failed. That
    one stores the reason in ``failure``, so that the transport can avoid logging it at every retry. ``refused`` says
    whether one side rejected the other. If the dialled member answered that this node is not a member,
    ``excluded_at`` is the index of the configuration that shows so; otherwise it is 0.

    A session belongs to the loop thread, and to the transport ``hub``.
    """

    def __init__(self, hub: Transport, timeout: float, *, dial: str | None = None) -> None:
        self._hub = hub
        self._timeout = timeout
        self._dial = dial
        self._loop = asyncio.get_running_loop()
        self._decoder = FrameDecoder()
        self._handshake: Handshake | None = None
        self._transport: asyncio.Transport | None = None
        self._tls_task: asyncio.Task[None] | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._unsent: list[bytes] = []
        self._closed = False
        self.remote = dial or "?"
        self.peer: str | None = None
        self.newest = 0  # the newest version of the protocol that the peer speaks
        self.failure: str | None = None
        self.refused = self.timed_out = False
        self.excluded_at = 0
        self.done: asyncio.Future[None] = self._loop.create_future()
        self.heard = self.sent = self._loop.time()
        self.heard_part = -inf  # when the latest bytes arrived that did not complete a message

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the new TCP connection with the owning transport, and start TLS or the handshake."""
        self._transport = cast("asyncio.Transport", transport)
        self.remote = self._dial or _format(transport.get_extra_info("peername"))
        sock = transport.get_extra_info("socket")
        if sock is not None:
            with contextlib.suppress(OSError):  # the peer has already gone, as the next read will show
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        refusal = self._hub.admit(self)
        if refusal is not None:
            self.close(refusal)
            return
        self._deadline = self._loop.call_later(self._timeout, self._too_slow)
        context = self._hub.certificates.server if self._dial is None else self._hub.certificates.client
        if context is None:
            self._greet(None)
        else:
            # Otherwise bytes could arrive before TLS takes the connection over, and be mistaken for plaintext.
            self._transport.pause_reading()
            self._tls_task = self._loop.create_task(self._secure(self._transport, context))

    def data_received(self, data: bytes) -> None:
        """Decode the received bytes, and handle each complete message."""
        self.heard = self._loop.time()
        if self._closed:
            return
        self._decoder.feed(data)
        if self._handshake is not None:
            self._read(self._handshake)
        if self._decoder.incomplete:
            self.heard_part = self.heard

    def connection_lost(self, exc: Exception | None) -> None:
        """Close and release the session. asyncio calls this once, unless the TLS handshake failed."""
        if not self._closed:
            during = "" if self.peer else " during the handshake"
            self.close(f"the connection was closed{during}" if exc is None else f"the connection broke: {exc}")
        self._release()

    # Methods that the hub calls

    def send(self, message: Mapping[str, Any]) -> None:
        """Send one message. Raise FrameError if the message is too large for a frame."""
        if self._transport is not None and not self._closed:
            self.sent = self._loop.time()
            data = self._hub.encoder.encode(message)
            if self._hub.corked and self.peer is not None:  # the hub flushes only opened sessions
                self._unsent.append(data)
            else:
                self._transport.write(data)

    def flush(self) -> None:
        """Write the buffered messages to the socket. Messages are buffered so that several leave in one write."""
        if self._unsent:
            unsent, self._unsent = self._unsent, []
            if self._transport is not None and not self._closed:
                self._transport.write(unsent[0] if len(unsent) == 1 else b"".join(unsent))

    def keep_alive(self) -> None:
        """Send an empty frame to show that this side is alive."""
        if self._transport is not None and not self._closed:
            self.sent = self._loop.time()
            self._transport.write(KEEPALIVE)

    @property
    def used(self) -> bool:
        """Whether a socket has been attached to this object, which then cannot be reused for another attempt."""
        return self._transport is not None

    @property
    def backlog(self) -> int:
        """The number of bytes that are buffered for the peer."""
        written = 0 if self._transport is None else self._transport.get_write_buffer_size()
        return written + sum(map(len, self._unsent))

    def close(
        self,
        reason: str,
        *,
        level: int | None = None,
        answer: dict[str, Any] | None = None,
        error: BaseException | None = None,
    ) -> None:
        """End the session, if still open, and log the reason. Drop buffered messages, but send ``answer`` if any."""
        if self._closed:
            return
        self._closed = True
        if self._deadline is not None:
            self._deadline.cancel()
        if self._tls_task is not None:
            self._tls_task.cancel()
        self._report(reason, level, error)
        if self._transport is None:
            self._release()
        elif answer is not None:
            self._transport.write(self._hub.encoder.encode(answer))
            self._transport.close()
            self._deadline = self._loop.call_later(_LINGER_SECONDS, self._transport.abort)
        else:
            self._transport.abort()
        if self.peer is not None:
            self._hub.ended(self)

    def finish(self, reason: str) -> None:
        """End the session after sending the buffered data. ``done`` completes when the connection has closed."""
        if self._transport is not None and not self._closed:
            self.flush()
            self._closed = True
            self._report(reason, None, None)
            self._transport.close()
            if self.peer is not None:
                self._hub.ended(self)

    def abort(self) -> None:
        """Drop the connection at once, even if :meth:`finish` or a refusal is still sending data."""
        self.close("this node stops")
        if self._transport is not None:
            self._transport.abort()

    # Internals

    async def _secure(self, raw: asyncio.Transport, context: ssl.SSLContext) -> None:
        server = self._dial is None
        try:
            transport = await self._loop.start_tls(
                raw,
                self,
                context,
                server_side=server,
                server_hostname=None if self._dial is None else split_address(self._dial)[0],
                ssl_handshake_timeout=self._timeout,
            )
            if transport is None:
                raise ConnectionResetError("the connection was closed during the TLS handshake")
        except asyncio.CancelledError:
            raw.abort()
            self._release()
            raise
        except OSError as error:  # ssl.SSLError is one
            self._tls_task = None
            self.close(f"TLS: {error}")
            # asyncio does not call connection_lost() after a failed TLS handshake.
            raw.abort()
            self._release()
        else:
            self._tls_task = None
            self._transport = transport
            self._greet(Certificate.from_ssl(transport.get_extra_info("peercert")))

    def _greet(self, certificate: Certificate | None) -> None:
        self._handshake = Handshake(self._hub.identity, dial=self._dial, certificate=certificate)
        if self._dial is not None:
            self.send(self._handshake.start())
        self._read(self._handshake)

    def _read(self, handshake: Handshake) -> None:
        try:
            while not self._closed:
                message = self._decoder.read()
                if message is None:
                    break
                if self.peer is not None:
                    self._hub.deliver(self, message)
                else:
                    self._shake(handshake, message)
        except HandshakeError as error:
            self.refused = True
            if isinstance(error, NotMember):
                self.excluded_at = error.index
            known = isinstance(error, Unfit) and not self._hub.unfit(handshake.claimed or "", str(error))
            if isinstance(error, OutOfTurn):
                self._hub.dial_soon(handshake.claimed or "")
            expected = known or isinstance(error, OutOfTurn)
            level = logging.DEBUG if expected else logging.INFO if isinstance(error, NotYetKnown) else None
            self.close(f"{self._claim(handshake)}{error}", answer=error.answer, level=level)
        except (FrameError, PeerFault) as error:
            self.close(str(error), level=logging.WARNING)
        except Exception as error:
            # An unforeseen message must end only the sender's session, never this node's loop.
            self.close(f"its message could not be handled: {error!r}", level=logging.ERROR, error=error)
        if self.peer is not None:
            self._hub.settle()

    def _shake(self, handshake: Handshake, message: dict[str, Any]) -> None:
        answer = handshake.receive(message)
        if answer is not None:
            self.send(answer)
        if handshake.done:
            if self._deadline is not None:
                self._deadline.cancel()
            self._decoder.limit = MAX_FRAME
            self.peer = handshake.peer
            self.newest = handshake.newest
            self._hub.opened(self, handshake)

    def _claim(self, handshake: Handshake) -> str:
        """Return a prefix for log messages with the address that the other side claims; "" if this node dialled."""
        return "" if self._dial or handshake.claimed is None else f"as {handshake.claimed!r:.80}: "

    def _too_slow(self) -> None:
        self.timed_out = True
        self.close(f"it did not authenticate within {self._timeout:g} seconds")

    def _report(self, reason: str, level: int | None, error: BaseException | None) -> None:
        if self.peer is not None:
            extra = {"raft_event": "session_ended", "raft_member": self.peer}
            logger.log(
                level or logging.INFO, "The session with %s ended: %s", self.peer, reason, exc_info=error, extra=extra
            )
        elif self._dial is not None:
            self.failure = reason
        else:
            extra = {"raft_event": "connection_refused"}
            logger.log(level or logging.WARNING, "Refused a connection from %s: %s", self.remote, reason, extra=extra)

    def _release(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        if not self.done.done():
            self.done.set_result(None)
        self._hub.released(self)


def _format(peername: Any) -> str:
    if not isinstance(peername, tuple) or len(peername) < 2:
        return "?"
    return with_port(str(peername[0]), peername[1])

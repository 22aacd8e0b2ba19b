"""A member's sessions with the peers: listening, dialling, and sending and receiving messages."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import random
import socket
from collections.abc import Mapping
from dataclasses import replace
from math import inf
from typing import Any, Protocol

from ...common.addresses import split_address
from ...common.timing import DIAL_BACK_SECONDS, MAX_DIAL_DELAY_SECONDS
from ..clock import until_multiple
from ..config import RaftConfig
from .certificates import Certificates
from .frames import FrameEncoder, FrameError
from .handshake import Handshake, Identity, dials
from .resolver import Resolver, getaddrinfo
from .session import Session, handshake_timeout, logger

WRITE_LIMIT = 64 * 1024 * 1024
"""The most bytes that may be queued for one peer before the session is closed."""

MAX_STRANGERS = 32
"""The most unauthenticated connections that may be open at once."""

_FIRST_DELAY_SECONDS = 0.05
"""The first pause, in seconds, between two attempts to dial a peer. It doubles up to MAX_DIAL_DELAY_SECONDS."""
_OVERDUE_SECONDS = 10.0
"""How long a peer that should dial this node may stay away before this node logs its own failures to connect.

The reason for refusing a peer is also forgotten this long after the peer's last attempt.
"""
_FIRST_SHARE = 0.2
"""The fraction of the handshake timeout that the first attempt to dial a peer may take.

The first attempt is short because, if packets were lost, a new connection is faster than TCP's retransmission.
"""
_OWN_NAME_SECONDS = 30.0
"""The seconds between two lookups of this node's own host name, which detect that its IP address has changed."""
_OWN_NAME_SOON_SECONDS = 2.0
"""Replaces _OWN_NAME_SECONDS while a peer has no session, or a problem with the host names is known."""
_GRACE_SECONDS = 0.3
"""The seconds that a stopping node gives its sessions to send their buffered data."""
_BACKLOG = 100


class Receiver(Protocol):
    """The callbacks of a transport, which :class:`~..driver.RaftDriver` implements.

    The callbacks run on the loop thread, and never from within ``send``. When a peer reconnects, all events of the
    old session come before :meth:`on_connected` for the new one.
    """

    def on_connected(self, peer: str, member_id: bytes, same_cluster: bool) -> None:
        """Handle the start of a session with ``peer``."""

    def on_message(self, peer: str, message: dict[str, Any]) -> None:
        """Handle the session's next message. Messages arrive in the order sent."""

    def on_disconnected(self, peer: str) -> None:
        """Handle the end of the session with ``peer``."""

    def on_refused(self, peer: str, why: str | None) -> None:
        """Record why a session with ``peer`` was refused, or clear the recorded reason if ``why`` is None."""

    def on_dns_problem(self, problem: str | None) -> None:
        """Record what is wrong with the members' host names, or clear the record if ``problem`` is None."""

    def on_not_member(self, peer: str, index: int) -> None:
        """Handle a peer's refusal of a session because the committed configuration at ``index`` lacks this node."""

    def settle(self) -> None:
        """Finish handling the messages from one read of a socket, with one log sync for all of the messages."""


class Transport:
    """The connections of one member, with at most one session per peer.

    Of two members, the one with the greater address dials, and retries with growing delays. The other member dials
    once at startup: that connection is refused, but prompts the first member to retry at once. A node that has no
    cluster yet dials every peer. :meth:`follow` changes the set of peers.

    Messages are delivered at most once, and those in transit are lost when the session ends.
    """

    def __init__(
        self, config: RaftConfig, identity: Identity, receiver: Receiver, *, write_limit: int = WRITE_LIMIT
    ) -> None:
        """Load the TLS files. Raise OSError (or ssl.SSLError) if a certificate, key or authority cannot be used."""
        self._receiver = receiver
        self.identity = identity
        self.encoder = FrameEncoder()
        self.corked = self._collected = False
        self.certificates = Certificates(config)
        self._config = config
        self._write_limit = write_limit
        self._open: dict[str, Session] = {}
        self._all: dict[Session, None] = {}
        self._idle = asyncio.Event()
        self._servers: list[asyncio.Server] = []
        self._resolver = Resolver()
        self._bound: set[str] = set()
        self._own_name_asked = 0.0
        self._dns_problem: str | None = None
        self._dialers: dict[str, asyncio.Task[None]] = {}
        # For each peer, the event that cuts the pause short before the next attempt to dial that peer.
        self._called: dict[str, asyncio.Event] = {}
        self._keeper: asyncio.TimerHandle | None = None
        self._closing = False
        self._listening = False
        self._logged: set[tuple[str, str]] = set()
        self._unfit: dict[str, tuple[str, float]] = {}  # peer -> (why refused, time of the last attempt)
        self._interval = max(0.1, config.election_timeout)
        self._handshake_timeout = handshake_timeout(config.election_timeout)
        self._dial_timeouts: dict[str, float] = {}  # longer timeouts for peers whose last handshake timed out
        # The seconds without any data from a peer after which its session is closed.
        self._silence = max(1.0, 6 * config.election_timeout)

    @property
    def connected(self) -> frozenset[str]:
        """The peers with a session."""
        return frozenset(self._open)

    def require_protocol(self, protocol: int) -> None:
        """Refuse, and disconnect, every peer that does not support this protocol version."""
        self.identity = replace(self.identity, protocols=(protocol, self.identity.protocols[1]))
        for session in list(self._all):
            if session.peer is None:
                session.close("the cluster speaks another protocol by now")  # the hello named the old versions
            elif session.newest < protocol:
                session.close(f"it speaks protocol {session.newest} at most", level=logging.WARNING)

    async def start(self) -> None:
        """Listen and begin to dial. Raise an OSError that names the address if the port cannot be bound."""
        loop = asyncio.get_running_loop()
        for sock in await _listen(self._config.address):
            self._bound.add(sock.getsockname()[0])
            self._servers.append(await loop.create_server(lambda: Session(self, self._handshake_timeout), sock=sock))
        self._own_name_asked = loop.time()
        self._listening = True
        self.follow(self.identity)
        self._keep_later()

    def follow(self, identity: Identity) -> None:
        """Use ``identity`` for new handshakes, and dial the peers in ``identity.others``. Open sessions are kept."""
        self.identity = identity
        if not self._listening or self._closing:
            return
        for gone in self._dialers.keys() - identity.others:
            self._dialers.pop(gone).cancel()
            del self._called[gone]
        for peer in sorted(identity.others - self._dialers.keys()):
            self._called[peer] = asyncio.Event()
            task = asyncio.get_running_loop().create_task(self._dial(peer), name=f"dial {peer}")
            task.add_done_callback(lambda done: done.cancelled() or done.result())  # raises its error on the loop
            self._dialers[peer] = task

    def renew(self) -> None:
        """Close all connections, so that each peer is dialled again with a new handshake.

        This is needed when the old handshakes are outdated, usually because this node has just joined or started a
        cluster.
        """
        for session in list(self._all):
            session.close("this node is a member now")

    async def close(self) -> None:
        """Stop listening and dialling, let the sessions send any buffered data, and close every socket."""
        self._closing = True
        for server in self._servers:
            server.close()
        for task in self._dialers.values():
            task.cancel()
        if self._keeper is not None:
            self._keeper.cancel()
        for session in list(self._all):
            if session.peer is None:
                session.abort()
            else:
                session.finish("this node stops")
        await asyncio.gather(*self._dialers.values(), return_exceptions=True)
        await self._resolver.close()
        if self._all:
            self._idle.clear()
            loop = asyncio.get_running_loop()
            # A peer that does not read must not keep this node from stopping.
            deadline_clock = loop.call_later(_GRACE_SECONDS, self._abort_all)
            await self._idle.wait()
            deadline_clock.cancel()

    def send(self, peer: str, message: Mapping[str, Any]) -> bool:
        """Send a message to a peer. Return False if the peer has no session or has stopped reading.

        A message too large for a frame also returns False. True does not guarantee delivery: the session may end
        before the peer has read the message.
        """
        session = self._open.get(peer)
        if session is None:
            return False
        if session.backlog > self._write_limit:
            # Close the session later, because the caller cannot handle a disconnection in the middle of sending.
            asyncio.get_running_loop().call_soon(self._stalled, session)
            return False
        try:
            session.send(message)
        except FrameError as error:
            logger.error("A message for %s was not sent: %s", peer, error)
            return False
        self._collected = True
        return True

    def receiving(self, peer: str) -> float:
        """Return the seconds since part of an unfinished message last arrived from ``peer``; infinity if never."""
        session = self._open.get(peer)
        return inf if session is None else asyncio.get_running_loop().time() - session.heard_part

    def cork(self) -> None:
        """Buffer outgoing messages until :meth:`uncork`, so that each peer's messages leave in one write.

        Fewer writes are faster: each write releases the GIL, and the peer handles messages that arrive together in
        one pass.
        """
        self.corked = True

    def flush(self) -> None:
        """Write the buffered messages."""
        if self._collected:
            self._collected = False
            for session in self._open.values():
                session.flush()

    def uncork(self) -> None:
        """Write the buffered messages, and send later messages immediately."""
        if self.corked:
            self.corked = False
            self.flush()

    # Methods that sessions call

    def admit(self, session: Session) -> str | None:
        """Register a new connection, and return the reason to refuse the connection, or None.

        If MAX_STRANGERS connections are still unauthenticated, the oldest of them is closed, so that a flood of
        connections cannot lock members out.
        """
        strangers = [other for other in self._all if other.peer is None]
        self._all[session] = None
        if len(strangers) >= MAX_STRANGERS:
            strangers[0].close(f"{MAX_STRANGERS} others came before it authenticated")
        return "this node stops" if self._closing else None

    def opened(self, session: Session, handshake: Handshake) -> None:
        """Register an authenticated session and notify the receiver, after closing the peer's old one."""
        peer = session.peer
        assert peer is not None
        old = self._open.get(peer)
        if old is not None:
            old.close("a new session of the same member took its place")
        self._open[peer] = session
        self._unfit.pop(peer, None)
        extra = {"raft_event": "session_began", "raft_node": self._config.address, "raft_member": peer}
        logger.info("A session with %s began", peer, extra=extra)
        for text in handshake.warnings:
            if (peer, text) not in self._logged:
                self._logged.add((peer, text))
                logger.warning("%s: %s", peer, text)
        self._receiver.on_connected(peer, handshake.member, handshake.same_cluster)

    def unfit(self, peer: str, why: str) -> bool:
        """Record that a peer was refused as incompatible or unknown, and notify the receiver.

        Return whether the reason is new since the peer's last session. Only a new one is worth logging.
        """
        before, _ = self._unfit.get(peer, ("", 0.0))
        self._unfit[peer] = why, asyncio.get_running_loop().time()
        self._receiver.on_refused(peer, why)
        return before != why

    def dial_soon(self, peer: str) -> None:
        """Dial ``peer`` again soon, instead of waiting out the delay between two attempts."""
        if peer in self._called:
            self._called[peer].set()

    def ended(self, session: Session) -> None:
        """Unregister a session that has ended, and notify the receiver that the peer is disconnected."""
        peer = session.peer
        if peer is not None and self._open.get(peer) is session:
            del self._open[peer]
            self._receiver.on_disconnected(peer)

    def deliver(self, session: Session, message: dict[str, Any]) -> None:
        """Pass one message to the receiver, and buffer the replies until :meth:`settle`."""
        assert session.peer is not None
        self.cork()
        self._receiver.on_message(session.peer, message)

    def settle(self) -> None:
        """Let the receiver finish handling the messages from one socket read, then write the buffered replies."""
        self._receiver.settle()
        self.uncork()

    def released(self, session: Session) -> None:
        """Forget a connection whose socket is closed."""
        self._all.pop(session, None)
        if not self._all:
            self._idle.set()

    # Internals

    async def _dial(self, peer: str) -> None:
        loop = asyncio.get_running_loop()
        delay = _FIRST_DELAY_SECONDS
        last: str | None = None
        missing = loop.time()
        if self.identity.cluster and not dials(self._config.address, peer):
            await self._connect(peer, report=False)
        while True:
            if peer in self._open:
                await asyncio.wait([self._open[peer].done])
                missing = loop.time()
                continue
            if peer in self._unfit:
                missing = max(missing, self._unfit[peer][1])  # the peer knows this node, and is dialling
            mine = dials(self._config.address, peer) or not self.identity.cluster
            began = loop.time()
            if not (mine or (began - missing > DIAL_BACK_SECONDS and peer not in self._unfit)):
                await asyncio.sleep(MAX_DIAL_DELAY_SECONDS * random.uniform(0.5, 1.0))
                continue
            report = mine or began - missing > _OVERDUE_SECONDS
            level, failure = await self._connect(peer, report=report)
            if failure is None:
                last = None
                if loop.time() - began > 2 * MAX_DIAL_DELAY_SECONDS:
                    delay = _FIRST_DELAY_SECONDS
            elif report and failure != last:
                # A peer that is down is dialled every second, but each failure is logged only once.
                logger.log(level, "No session with %s: %s", peer, failure)
                last = failure
            await self._pause(peer, delay * random.uniform(0.5, 1.0))
            delay = min(2 * delay, MAX_DIAL_DELAY_SECONDS)

    async def _pause(self, peer: str, seconds: float) -> None:
        """Wait ``seconds`` before dialling ``peer`` again, or less if the peer connects to this node meanwhile.

        There is always a short minimum wait, so that unauthenticated connections in the peer's name cannot make this
        node dial in a tight loop.
        """
        least = _FIRST_DELAY_SECONDS / 2
        called = self._called[peer]
        await asyncio.sleep(least)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds - least):
                await called.wait()
        called.clear()

    async def _connect(self, peer: str, *, report: bool) -> tuple[int, str | None]:
        """Dial ``peer`` once, and return when the attempt has failed or the resulting session has ended.

        Return a log level and the reason for the failure, which is None if a session began. With ``report``, pass any
        refusal to the receiver. After a handshake has timed out, the next attempt gets twice the time, up to a limit.
        """
        timeout = self._dial_timeouts.pop(peer, _FIRST_SHARE * self._handshake_timeout)
        session = Session(self, timeout, dial=peer)
        try:
            await self._open_connection(session, peer, timeout)
        except (OSError, RuntimeError) as error:  # RuntimeError: there is no thread to look the name up
            if report:
                self._receiver.on_refused(peer, None)
            return logging.INFO, str(error) or "no answer"
        await session.done
        if session.timed_out:
            self._dial_timeouts[peer] = min(2 * timeout, self._handshake_timeout)
        if session.excluded_at:
            self._receiver.on_not_member(peer, session.excluded_at)
        # The peer may have dialled meanwhile. A refusal reported during that session would never be withdrawn.
        if session.refused and report and peer not in self._open:
            self._receiver.on_refused(peer, session.failure)
        return logging.WARNING, session.failure

    async def _open_connection(self, session: Session, peer: str, timeout: float) -> None:
        """Connect ``session`` to ``peer``, trying each of the peer's IP addresses for ``timeout`` seconds.

        Name resolution has a separate, longer timeout, because a resolver waits five seconds before trying its second
        DNS server. Raises OSError or TimeoutError.
        """
        _, port = split_address(peer)
        addresses = await self._resolver.addresses(peer, self._handshake_timeout)
        for address in addresses:
            try:
                async with asyncio.timeout(timeout):
                    await asyncio.get_running_loop().create_connection(lambda: session, address, port)
                return
            except OSError:  # TimeoutError is one
                if address == addresses[-1] or session.used:
                    raise

    def _keep(self, due: float) -> None:
        self._keep_later()
        now = asyncio.get_running_loop().time()
        late = now - due > self._interval
        for session in list(self._open.values()):
            if late:
                # This process has stalled, so the data that the peer sent meanwhile has not been read yet.
                session.heard = now
            if now - session.heard > self._silence:
                session.close(f"nothing was heard for {self._silence:.1f} seconds", level=logging.WARNING)
            elif now - session.sent > self._interval / 2:
                session.keep_alive()
        for peer, (_, when) in list(self._unfit.items()):
            if now - when > _OVERDUE_SECONDS:
                del self._unfit[peer]
                self._receiver.on_refused(peer, None)
        self.certificates.refresh(now)
        self._check_names(now)

    def _check_names(self, now: float) -> None:
        """Report if this node's name has another address by now, or if the name of a missing peer has none."""
        own = self._config.address
        missing = self._dialers.keys() - self._open.keys()
        interval = _OWN_NAME_SOON_SECONDS if missing or self._dns_problem else _OWN_NAME_SECONDS
        if now - self._own_name_asked > interval:
            self._own_name_asked = now
            self._resolver.refresh(own)
        failures = self._resolver.failures
        present = self._resolver.known.get(own)
        problems = [f"DNS gives no address for {peer}: {failures[peer]}" for peer in sorted(missing & set(failures))]
        if present and self._bound.isdisjoint(present):
            problems.append(
                f"{own} now has the address {present[0]}, but this node still listens on {min(self._bound)}: "
                "restart its service"
            )
        if (problem := "; ".join(problems) or None) != self._dns_problem:
            self._dns_problem = problem
            if problem:
                logger.warning("%s", problem)
            self._receiver.on_dns_problem(problem)

    def _keep_later(self) -> None:
        loop = asyncio.get_running_loop()
        due = loop.time() + until_multiple(self._interval)
        self._keeper = loop.call_at(due, self._keep, due)

    def _abort_all(self) -> None:
        for session in list(self._all):
            session.abort()

    def _stalled(self, session: Session) -> None:
        session.close(f"it does not read: {session.backlog} bytes are waiting", level=logging.WARNING)


async def _listen(address: str) -> list[socket.socket]:
    """Return listening sockets for every address of this machine to which the host name resolves."""
    host, port = split_address(address)
    sockets: list[socket.socket] = []
    absent: OSError | None = None
    try:
        infos = await getaddrinfo(host, port)
        for family, where in dict.fromkeys((info[0], info[4]) for info in infos):
            try:
                sockets.append(_bound(family, where))
            except OSError as error:
                # "localhost" often has an IPv6 address on machines without IPv6.
                if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    raise
                absent = error
        if absent is not None and not sockets:
            raise absent
    except OSError as error:
        for sock in sockets:
            sock.close()
        raise OSError(error.errno, f"cannot listen on {address}: {error.strerror or error}") from error
    return sockets


def _bound(family: int, where: tuple[str, int] | tuple[str, int, int, int] | tuple[int, bytes]) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind(where)
        # Two sockets may bind the same port. Only listen() reveals that the port is taken.
        sock.listen(_BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock

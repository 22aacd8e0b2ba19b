"""A simulated network. Within a session, messages arrive in order and at most once; across sessions, in any order."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from itertools import chain
from math import inf
from typing import Any

from django_raftsqlite.core.raft.engine.filter import ProtocolViolation
from django_raftsqlite.core.raft.net.frames import MAX_FRAME, FrameDecoder, FrameEncoder
from django_raftsqlite.core.raft.net.handshake import dials
from django_raftsqlite.core.raft.net.session import PeerFault
from django_raftsqlite.core.raft.net.transport import Receiver

from .world import Process, Violation, World

Pair = tuple[str, str]
UNASKED = 2.0
"""The longest time, in seconds, that the real transport waits before dialling a peer that should have dialled."""


class Network:
    """The reachability and the speed of the links between members.

    ``delay`` is the (minimum, maximum) one-way latency in seconds. A direction in ``blocked`` holds sent data back,
    as TCP does, until the direction is unblocked or one end times out. Pairs in ``down`` cannot start a session.
    ``rates`` limits a direction to a number of bytes per second, and ``extra_delays`` adds seconds to a direction.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.random = random.Random(f"network {world.seed}")
        self.delay = (0.0005, 0.003)
        self.blocked: set[Pair] = set()
        self.rates: dict[Pair, float] = {}
        self.extra_delays: dict[Pair, float] = {}
        self.down: set[frozenset[str]] = set()
        self.listening: dict[str, Transport] = {}
        self.sessions: dict[frozenset[str], Session] = {}
        self.peer_faults_expected = False
        self.messages = 0
        self.voted: Callable[[str, int, str], None] = lambda address, term, candidate: None

    def latency(self) -> float:
        return self.random.uniform(*self.delay)

    def cut(self, a: str, b: str) -> None:
        """Take the link down: end the session, lose the data in transit, and prevent new sessions."""
        self.down.add(frozenset((a, b)))
        session = self.sessions.get(frozenset((a, b)))
        if session is not None:
            session.break_off()

    def block(self, a: str, b: str) -> None:
        """Block all traffic from ``a`` to ``b``."""
        self.blocked.add((a, b))
        session = self.sessions.get(frozenset((a, b)))
        if session is not None:
            session.blocked(b)

    def heal(self) -> None:
        """Restore all links that are down, blocked or limited in rate."""
        self.down.clear()
        self.rates.clear()
        held, self.blocked = self.blocked, set()
        for a, b in sorted(held):
            session = self.sessions.get(frozenset((a, b)))
            if session is not None:
                session.freed(b)

    def reset(self, a: str, b: str) -> None:
        """Break the session between two members, but leave the link up."""
        session = self.sessions.get(frozenset((a, b)))
        if session is not None:
            session.break_off()

    def dial(self, transport: Transport, peer: str) -> None:
        """Make one attempt to connect a member to ``peer``, and schedule the next attempt."""
        if transport.closed or not transport.process.alive:
            return
        if peer not in transport.identity.others:
            transport.dialling.discard(peer)
            return
        self.world.after(self.random.uniform(0.02, 0.1), lambda: self.dial(transport, peer))
        if not transport.dials(peer):
            return
        pair = frozenset((transport.address, peer))
        other = self.listening.get(peer)
        blocked = (transport.address, peer) in self.blocked or (peer, transport.address) in self.blocked
        if peer in transport.sessions or other is None or pair in self.down or blocked:
            return
        if transport.process.stalled_until > self.world.now or other.process.stalled_until > self.world.now:
            return
        if not self.agree(transport, other):
            return
        session = Session(self, transport, other)
        self.sessions[pair] = session
        session.open()

    def agree(self, dialler: Transport, listener: Transport) -> bool:
        """Return whether the handshake of two members succeeds. Report a fatal difference to both members."""
        mine, theirs = dialler.identity, listener.identity
        if mine.cluster != theirs.cluster and mine.fresh == theirs.fresh:
            return False
        if max(mine.protocols[0], theirs.protocols[0]) > min(mine.protocols[1], theirs.protocols[1]):
            return False
        if dialler.address in theirs.others and mine.cluster and not dials(dialler.address, listener.address):
            return False
        # The listener compares first, so a difference that the listener finds is the one reported.
        hello, answer = mine.hello(listener.address), theirs.hello(dialler.address)
        differences = chain(theirs.compare(answer, hello), mine.compare(hello, answer))
        unfit = next((each.text for each in differences if each.fatal), None)
        if unfit is not None:
            listener.loop.call_soon(listener.receiver.on_refused, dialler.address, unfit)
            dialler.loop.call_soon(dialler.receiver.on_refused, listener.address, unfit)
        return unfit is None


class _End:
    """One end of a session."""

    def __init__(self, transport: Transport, peer: str) -> None:
        self.transport = transport
        self.identity = transport.identity  # The identity at the start of the session.
        self.peer = peer
        self.open = False
        self.over = False
        self.inbox: deque[bytes] = deque()
        self.held: list[bytes] = []
        self.last_arrival = 0.0
        self.transfers: deque[tuple[float, float]] = deque()  # Arrival times of each frame's first and last byte.
        self.reading = False
        self.decoder = FrameDecoder(MAX_FRAME)


class Session:
    """A connection between two members. Each end notices the opening and the closing independently."""

    def __init__(self, network: Network, dialler: Transport, listener: Transport) -> None:
        self._network = network
        self._world = network.world
        self._ends = {
            dialler.address: _End(dialler, listener.address),
            listener.address: _End(listener, dialler.address),
        }
        dialler.begun[self] = listener.begun[self] = None

    def open(self) -> None:
        """Open both ends after a completed handshake, each end with a separate delay."""
        for end in self._ends.values():
            self._world.after(self._network.latency(), lambda end=end: self._call(end, self._opened))

    def newest(self, address: str) -> int:
        """Return the newest protocol version that the end at ``address`` supports."""
        return self._ends[address].identity.protocols[1]

    def _call(self, end: _End, callback: Callable[..., None], *arguments: Any) -> None:
        transport = end.transport
        if transport.process.alive and not transport.closed:
            transport.loop.call_soon(callback, end, *arguments)

    def _opened(self, end: _End) -> None:
        transport = end.transport
        if transport.closed or end.over:
            return
        old = transport.sessions.get(end.peer)
        if old is not None:
            old.close(transport.address)
        end.open = True
        transport.sessions[end.peer] = self
        (other,) = (other for other in self._ends.values() if other is not end)
        transport.receiver.on_connected(
            end.peer, other.identity.member, end.identity.cluster == other.identity.cluster != b""
        )
        self._read_soon(end)
        if other.over or not other.transport.process.alive:
            self._world.after(self._network.latency(), lambda: self._call(end, self._end))

    def send(self, source: str, frame: bytes) -> None:
        """Send a frame from ``source`` to the other end, or hold the frame back if that direction is blocked."""
        (end,) = (end for address, end in self._ends.items() if address != source)
        if (source, end.transport.address) in self._network.blocked:
            end.held.append(frame)
            return
        delay = self._network.latency() + self._network.extra_delays.get((source, end.transport.address), 0.0)
        arrival = max(self._world.now + delay, end.last_arrival + 1e-6)
        if rate := self._network.rates.get((source, end.transport.address)):
            end.transfers.append((arrival, arrival := arrival + len(frame) / rate))
        end.last_arrival = arrival
        self._world.at(arrival, lambda: self._arrive(source, end, frame))

    def receiving(self, source: str, address: str) -> bool:
        """Return whether the end at ``address`` is in the middle of receiving a frame."""
        transfers, now = self._ends[address].transfers, self._world.now
        while transfers and transfers[0][1] <= now:
            transfers.popleft()
        return bool(transfers) and transfers[0][0] <= now and (source, address) not in self._network.blocked

    def _arrive(self, source: str, end: _End, frame: bytes) -> None:
        if (source, end.transport.address) in self._network.blocked:
            end.held.append(frame)
            return
        if not end.over:
            end.inbox.append(frame)
            self._read_soon(end)

    def _read_soon(self, end: _End) -> None:
        if end.open and end.inbox and not end.reading:
            end.reading = True
            self._call(end, self._read)

    def _read(self, end: _End) -> None:
        """Simulate one read of the socket by delivering all frames that have arrived."""
        end.reading = False
        transport = end.transport
        try:
            while end.inbox and end.open:
                end.decoder.feed(end.inbox.popleft())
                message = end.decoder.read()
                assert message is not None
                self._network.messages += 1
                transport.hear(end.peer, message)
                transport.receiver.on_message(end.peer, message)
        except (PeerFault, ProtocolViolation) as error:
            if not self._network.peer_faults_expected:
                raise Violation(f"{end.peer} sent {transport.address} what no member sends: {error}") from error
            self.close(transport.address)
        if end.open:
            transport.receiver.settle()

    def close(self, address: str) -> None:
        """Close the end at ``address``, on that end's loop, and notify the other end if the network allows."""
        end = self._ends[address]
        if end.over:
            return
        self._end(end)
        (other,) = (other for other in self._ends.values() if other is not end)
        if (address, other.transport.address) not in self._network.blocked:
            self._world.after(self._network.latency(), lambda: self._call(other, self._end))
        self._silent(other)

    def _silent(self, end: _End) -> None:
        """Schedule the silence timeout that closes ``end`` if no notice of the other end's closing arrives."""
        self._world.after(end.transport.silence, lambda: self._call(end, self._end))

    def _end(self, end: _End) -> None:
        if end.over:
            return
        end.over = True
        was_open, end.open = end.open, False
        transport = end.transport
        transport.begun.pop(self, None)
        if was_open and transport.sessions.get(end.peer) is self:
            del transport.sessions[end.peer]
            if not transport.closed:
                transport.receiver.on_disconnected(end.peer)

    def died(self, address: str) -> None:
        """Handle the death of the process at one end, whose sockets the kernel then closes."""
        self._ends[address].over = True
        (other,) = (end for end in self._ends.values() if end.transport.address != address)
        if (address, other.transport.address) not in self._network.blocked:
            # Data that the process sent before dying may still arrive.
            self._world.after(0.02 * self._network.random.random(), lambda: self._call(other, self._end))
        self._silent(other)

    def break_off(self) -> None:
        """Discard unread frames and close both ends, each end with a separate delay."""
        for end in self._ends.values():
            end.inbox.clear()
            self._world.after(self._network.latency(), lambda end=end: self._call(end, self._end))

    def blocked(self, to: str) -> None:
        """Close the end at ``to`` later if still blocked after the silence timeout, as the real transport does."""
        end = self._ends[to]

        def give_up() -> None:
            if (end.peer, to) in self._network.blocked and not end.over:
                self._call(end, lambda end: self.close(to))

        self._world.after(end.transport.silence, give_up)

    def freed(self, to: str) -> None:
        """Resend the frames that were held back for the end at ``to``, as TCP would, and propagate a missed close."""
        end = self._ends[to]
        held, end.held = end.held, []
        for frame in held:
            if not end.over:
                self.send(end.peer, frame)
        (other,) = (other for other in self._ends.values() if other is not end)
        if end.over and not other.over:
            self._world.after(self._network.latency(), lambda: self._call(other, self._end))
        if other.over and not end.over:
            self._world.after(self._network.latency(), lambda: self._call(end, self._end))


class Transport:
    """A substitute for :class:`django_raftsqlite.core.raft.net.transport.Transport` on the simulated network."""

    def __init__(self, network: Network, config: Any, identity: Any, receiver: Receiver) -> None:
        process = network.world.process
        assert process is not None
        self.network = network
        self.process: Process = process
        self.address: str = config.address
        self.silence = max(1.0, 6 * config.election_timeout)
        self.sessions: dict[str, Session] = {}
        self.begun: dict[Session, None] = {}  # Sessions that are open or about to open.
        self.closed = self.renewed = False
        self.receiver = receiver
        self.loop: Any = process.loop
        self.identity = identity
        self.dialling: set[str] = set()
        self.missing: dict[str, float] = {}
        self._encoder = FrameEncoder()
        self._corked = False
        self._unsent: list[tuple[Session, bytes]] = []

    def require_protocol(self, protocol: int) -> None:
        """Refuse new sessions with nodes that do not support ``protocol``.

        Members stay connected, so that a wrong choice of protocol becomes visible. An older node that is still
        requesting admission is disconnected, as with the real transport.
        """
        self.identity = replace(self.identity, protocols=(protocol, self.identity.protocols[1]))
        for peer, session in list(self.sessions.items()):
            if peer not in self.identity.others and session.newest(peer) < protocol:
                session.close(self.address)

    async def start(self) -> None:
        self.network.listening[self.address] = self
        self.follow(self.identity)

    def follow(self, identity: Any) -> None:
        self.identity = identity
        if self.network.listening.get(self.address) is not self:
            return
        for peer in sorted(identity.others - self.dialling):
            self.dialling.add(peer)
            self.network.dial(self, peer)

    def renew(self) -> None:
        self.renewed = True
        for session in list(self.begun):
            session.close(self.address)

    def dials(self, peer: str) -> bool:
        """Return whether this member should dial ``peer``. After a long disconnection, both members dial."""
        now = self.network.world.now
        if peer in self.sessions:
            self.missing[peer] = now
        missing = now - self.missing.setdefault(peer, now)
        return dials(self.address, peer) or not self.identity.cluster or missing > UNASKED

    async def close(self) -> None:
        self.closed = True
        if self.network.listening.get(self.address) is self:
            del self.network.listening[self.address]
        for session in list(self.begun):
            session.close(self.address)
        self.sessions.clear()

    def receiving(self, peer: str) -> float:
        session = self.sessions.get(peer)
        return 0.0 if session is not None and session.receiving(peer, self.address) else inf

    def cork(self) -> None:
        self._corked = True

    def flush(self) -> None:
        while self._unsent:
            session, data = self._unsent.pop(0)
            self.process.system_call()
            session.send(self.address, data)

    def uncork(self) -> None:
        self._corked = False
        self.flush()

    def send(self, peer: str, message: dict[str, Any]) -> bool:
        session = self.sessions.get(peer)
        if session is None:
            return False
        if message["type"] == "response_vote":
            self.network.voted(self.address, message["term"], peer)
        elif message["type"] == "request_vote":
            self.network.voted(self.address, message["term"], self.address)
        self._unsent.append((session, self._encoder.encode(message)))
        if not self._corked:
            self.flush()
        return True

    def hear(self, peer: str, message: dict[str, Any]) -> None:
        """Write a received message to the trace."""
        kind = message["type"]
        known = {key: message[key] for key in _SHOWN if key in message}
        if "entries" in message:
            known["entries"] = [entry[1] for entry in message["entries"]]
        shown = " ".join(f"{key}={value}" for key, value in known.items())
        self.network.world.note(f"{self.address} <- {peer} {kind} {shown}")

    def died(self) -> None:
        """Handle the death of the transport's process: stop listening and end all sessions."""
        if self.network.listening.get(self.address) is self:
            del self.network.listening[self.address]
        for session in list(self.begun):
            session.died(self.address)
        self.sessions.clear()
        self.begun.clear()


_SHOWN = ("term", "prevLogIdx", "prevLogTerm", "commit_index", "next_node_idx", "reset", "success", "index", "number")

"""How two members prove to each other who they are: both sides as state machines, without sockets.

::

    dialer                                    acceptor
      hello (who, to whom, nonce, facts)  ->
                                          <-  hello (who, to whom, nonce, facts)
      proof over both hellos              ->
                                          <-  proof over both hellos

A proof is HMAC-SHA256, keyed by the group's secret, over a label of its direction and both hellos. It contains each
side's fresh nonce, so a recorded handshake proves nothing later. The labels differ, so a proof sent back to its
author proves nothing either. The dialer proves first, so somebody who merely connects learns no proof. Without a
secret the key is public and the TLS certificate is the proof; with neither, nobody is let in.

Without a secret, only the members that a node knows get a session. A former member of the cluster reads in the
refusal that it was removed (``not_member``). Nothing that it says is believed.

While one secret is being replaced by another, a member has two. The dialer proves both (``also`` is the second), the
acceptor takes either and answers with the same one: two members can connect if they have one in common.

A hello names the oldest and the newest protocol version that its node speaks; two nodes can connect if they have one
in common. Hellos and proofs have the same form in all versions, so that a refused node learns the reason. Anything
new goes into the facts.

The first release expects another value of ``functions``. Its hello is recognized by its facts, and the refusal says
that the member is too old. A protocol number cannot tell: every new cluster begins at protocol 1.
"""

from __future__ import annotations

import hmac
import ipaddress
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgpack

from ... import __version__
from ...common.addresses import split_address
from ..members import ID_BYTES
from .frames import MAX_HELLO

MAGIC = "django-raftsqlite"

LONGEST_FACT = 512
"""Characters of the longest one that a hello may have."""

_FIRST_FACTS = frozenset({"sqlite", "sqlite source", "architecture", "python", "django", "tz", "tzdata", "functions"})
_FIRST_PROTOCOL = 2
_NONCE = 32
_PROOF = 32
_REFUSAL = 300
_NEWEST_CONCEIVABLE = 2**31


class HandshakeError(Exception):
    """The other side is not, or not provably, the member it should be. The text is for the log.

    ``answer`` is sent before the connection is closed, so that the other side's operator reads why; it is None for
    whoever does not even speak this protocol.
    """

    def __init__(self, text: str, *, tell: bool = False) -> None:
        super().__init__(text)
        self.answer: dict[str, Any] | None = {"refused": text[:_REFUSAL]} if tell else None


class OutOfTurn(HandshakeError):
    """A member that this node dials has dialled it, to see whether this node still knows it."""


class Unfit(HandshakeError):
    """The other side is the member that it should be, and runs on what this one must not work with."""


class NotYetKnown(Unfit):
    """The other side has a certificate for its address, but is not among the members that this node knows.

    ``index`` is the log index of a committed configuration that lacks the other side, or 0 if it is not to be named.
    """

    def __init__(self, text: str, index: int) -> None:
        super().__init__(text, tell=True)
        if index and self.answer is not None:
            self.answer["not_member"] = index


class NotMember(HandshakeError):
    """The dialled member refused this node, because the committed configuration at ``index`` lacks this node."""

    def __init__(self, text: str, index: int) -> None:
        super().__init__(text)
        self.index = index


@dataclass(frozen=True, slots=True)
class Certificate:
    """The names a peer's verified certificate carries (subjectAltName): what it may claim to be."""

    dns: frozenset[str]
    ip: frozenset[str]

    @classmethod
    def from_ssl(cls, decoded: Mapping[str, Any] | None) -> Certificate:
        """From what :meth:`ssl.SSLObject.getpeercert` returns."""
        dns, ip = set(), set()
        for kind, value in (decoded or {}).get("subjectAltName", ()):
            if kind == "DNS":
                dns.add(value.lower())
            elif kind == "IP Address":
                ip.add(str(ipaddress.ip_address(value)))
        return cls(frozenset(dns), frozenset(ip))

    def covers(self, host: str) -> bool:
        """True when the certificate names ``host``. Wildcards do not count: each would let one member be any."""
        try:
            return str(ipaddress.ip_address(host)) in self.ip
        except ValueError:
            return host.lower() in self.dns


def dials(source: str, target: str) -> bool:
    """True when ``source`` is the one of the two that connects: one session per pair, no race between two."""
    return source > target


class Facts(Mapping[str, str]):
    """What a node runs on: ``lasting`` facts, and a function that is ``asked`` at each handshake."""

    def __init__(self, lasting: Mapping[str, str], asked: Mapping[str, Callable[[], str]]) -> None:
        self._lasting = lasting
        self._computed = asked

    def __getitem__(self, name: str) -> str:
        return self._computed[name]() if name in self._computed else self._lasting[name]

    def __iter__(self) -> Iterator[str]:
        return iter({**self._lasting, **self._computed})

    def __len__(self) -> int:
        return len({**self._lasting, **self._computed})


class Difference(NamedTuple):
    """A difference between two members, in words. ``fatal``: they must not work together."""

    text: str
    fatal: bool = False


@dataclass(frozen=True, slots=True)
class Identity:
    """What one member brings into every handshake.

    ``cluster``, ``others``, ``member``
        The group's id (empty for a node that does not know it yet), the members that it knows, and its log's own id.
    ``fresh``
        The log contains nothing but its own beginning, so it may have begun under another id than the group's. A
        fresh node and one that is not talk to each other, but only about membership (``same_group`` False). Others of
        different groups do not.
    ``protocols``
        The oldest and the newest version of the protocol that it speaks.
    ``facts``, ``compare``
        What it runs on, as plain text, at each handshake. ``compare`` gets this member's hello and the other's, once
        that is proven, and returns the differences.
    ``excluded_at``
        Returns the log index of the configuration if it is committed and lacks the given address, or else 0.
    ``tls``
        Each peer needs a certificate too.
    ``secret``, ``second_secret``
        Either is accepted, so that one can replace the other.

    Raises ValueError if there is neither a secret nor TLS, if there is a second secret without a first, or if the
    facts do not fit into a hello.
    """

    address: str
    others: frozenset[str]
    cluster: bytes
    secret: str | None = field(repr=False)
    protocols: tuple[int, int] = (1, 1)
    tls: bool = False
    facts: Mapping[str, str] = field(default_factory=dict)
    member: bytes = bytes(ID_BYTES)
    fresh: bool = False
    second_secret: str | None = field(default=None, repr=False)
    compare: Callable[[Hello, Hello], Iterable[Difference]] = lambda _here, _there: ()
    excluded_at: Callable[[str], int] = lambda _address: 0

    def __post_init__(self) -> None:
        if not self.secret and not self.tls:
            raise ValueError("a cluster of more than one member needs a secret or TLS")
        if self.second_secret is not None and not (self.secret and self.second_secret):
            raise ValueError("a second secret stands beside a first one, and neither is empty")
        size = len(msgpack.packb(self.hello("x" * LONGEST_FACT).wire()))
        if size > MAX_HELLO:
            raise ValueError(f"the facts make a hello of {size} bytes; the limit is {MAX_HELLO}")

    @property
    def keys(self) -> tuple[bytes, ...]:
        """Return the keys to make proofs with: one or two."""
        first = (self.secret or "").encode()
        return (first,) if self.second_secret is None else (first, self.second_secret.encode())

    def hello(self, to: str) -> Hello:
        """Return a new hello with a nonce of its own."""
        return Hello(
            cluster=self.cluster,
            source=self.address,
            target=to,
            nonce=secrets.token_bytes(_NONCE),
            protocols=self.protocols,
            package=__version__,
            facts=dict(self.facts),
            member=self.member,
            fresh=self.fresh,
        )


@dataclass(frozen=True, slots=True)
class Hello:
    """The first message of either side."""

    cluster: bytes
    source: str
    target: str
    nonce: bytes
    protocols: tuple[int, int]
    package: str
    facts: Mapping[str, str]
    member: bytes
    fresh: bool

    @property
    def of_first_release(self) -> bool:
        """Whether the sender runs the first release. The version does not tell: the second one has the same."""
        return self.protocols[1] <= _FIRST_PROTOCOL and self.facts.keys() == _FIRST_FACTS

    def wire(self) -> dict[str, Any]:
        """As sent."""
        return {
            "magic": MAGIC,
            "protocols": list(self.protocols),
            "cluster": self.cluster,
            "from": self.source,
            "to": self.target,
            "nonce": self.nonce,
            "package": self.package,
            "facts": dict(self.facts),
            "member": self.member,
            "fresh": self.fresh,
        }

    def transcript(self) -> bytes:
        """The same bytes on both sides, whatever order the fields travelled in."""
        who = (self.cluster, self.source, self.target, self.nonce, self.member, self.fresh)
        packed: bytes = msgpack.packb((MAGIC, *who, self.protocols, self.package, sorted(self.facts.items())))
        return packed

    @classmethod
    def parse(cls, message: dict[str, Any], identity: Identity) -> Hello:
        """Raises HandshakeError for what is not a hello, or of a node that speaks no version ``identity`` speaks."""
        if message.get("magic") != MAGIC:
            raise HandshakeError("it does not speak this protocol")
        protocols = _protocols(message.get("protocols"))
        _check_protocols(_short(message.get("from")), protocols, repr(identity.address), identity.protocols)
        cluster, nonce, facts = message.get("cluster"), message.get("nonce"), message.get("facts")
        member, fresh = message.get("member"), message.get("fresh")
        texts = [message.get(key) for key in ("from", "to", "package")]
        if (
            not isinstance(cluster, bytes)
            or not isinstance(nonce, bytes)
            or len(nonce) != _NONCE
            or not isinstance(member, bytes)
            or len(member) != ID_BYTES
            or not isinstance(fresh, bool)
            or not isinstance(facts, dict)
            or not all(isinstance(text, str) for text in [*texts, *facts, *facts.values()])
            or not all(len(text) <= LONGEST_FACT for text in [*texts, *facts, *facts.values()])
        ):
            raise HandshakeError("its hello is malformed")
        source, target, package = texts
        who = (cluster, source, target, nonce)
        return cls(*who, protocols, package, facts, member, fresh)  # type: ignore[arg-type]  # checked above


class Handshake:
    """One side of one handshake.

    ``dial`` is the member dialled, None on the accepting side. Feed :meth:`receive` what arrives and send what it
    returns, until ``done``; then ``peer`` is the proven identity and ``warnings`` tells harmless differences. After
    HandshakeError the connection is to be closed. Invariant: ``peer`` is None until the other side's proof
    was right.
    """

    def __init__(
        self,
        identity: Identity,
        *,
        dial: str | None = None,
        certificate: Certificate | None = None,
    ) -> None:
        self._identity = identity
        self._dial = dial
        self._certificate = certificate
        self._mine: Hello | None = None
        self._theirs: Hello | None = None
        self.peer: str | None = None
        self.warnings: tuple[str, ...] = ()

    @property
    def done(self) -> bool:
        """True once both sides have proven themselves, as far as this side can know."""
        return self.peer is not None

    @property
    def member(self) -> bytes:
        """The id of the other side's log; of a peer, once it is proven."""
        assert self._theirs is not None
        return self._theirs.member

    @property
    def same_cluster(self) -> bool:
        """Whether both are of one group, as far as both know; see :class:`Identity`."""
        return self._theirs is not None and self._theirs.cluster == self._identity.cluster != b""

    @property
    def claimed(self) -> str | None:
        """Return who the other side says it is; for messages only."""
        return None if self._theirs is None else self._theirs.source

    @property
    def newest(self) -> int:
        """The newest version of the protocol that the other side speaks; 0 before it has said so."""
        return 0 if self._theirs is None else self._theirs.protocols[1]

    def start(self) -> dict[str, Any]:
        """The dialer's first message."""
        assert self._dial is not None
        self._mine = self._identity.hello(self._dial)
        return self._mine.wire()

    def receive(self, message: dict[str, Any]) -> dict[str, Any] | None:
        """Take one message; return the answer to send, if any. Raises HandshakeError."""
        if isinstance(message.get("refused"), str):
            raise self._refusal(message)
        if self._theirs is None:
            self._theirs = Hello.parse(message, self._identity)
            self._check(self._theirs)
            if self._dial is not None:
                first, *others = (self._proof("dialer", key) for key in self._identity.keys)
                return {"proof": first, "also": others[0]} if others else {"proof": first}
            self._mine = self._identity.hello(self._theirs.source)
            return self._mine.wire()
        key = self._key_of(message)
        if key is None:
            raise HandshakeError("its secret is not this cluster's secret", tell=True)
        self._compare_facts(self._theirs)
        self.peer = self._theirs.source
        return None if self._dial is not None else {"proof": self._proof("acceptor", key)}

    def _refusal(self, message: dict[str, Any]) -> HandshakeError:
        """Return the error for a refusal. Its ``not_member`` counts only if TLS alone proves who sent it."""
        text, index = f"it refused this node: {message['refused'][:_REFUSAL]!r}", message.get("not_member")
        proven = self._dial is not None and not self._identity.secret and self._certifies(self._dial)
        return NotMember(text, index) if proven and type(index) is int and index > 0 else HandshakeError(text)

    def _certifies(self, address: str) -> bool:
        """Return whether the other side's certificate names the host of ``address``."""
        try:
            return self._certificate is not None and self._certificate.covers(split_address(address)[0])
        except ValueError:
            return False

    def _key_of(self, message: dict[str, Any]) -> bytes | None:
        """The key that the other side has proven to have; None where it has proven none of this group's."""
        label, fields = ("acceptor", ("proof",)) if self._dial is not None else ("dialer", ("proof", "also"))
        proofs = [message.get(name) for name in fields]
        found = None
        for key in self._identity.keys:
            expected = self._proof(label, key)
            for proof in proofs:
                if isinstance(proof, bytes) and len(proof) == _PROOF and hmac.compare_digest(proof, expected):
                    found = key
        return found

    def _check(self, hello: Hello) -> None:
        identity = self._identity
        if hello.of_first_release:
            raise HandshakeError(
                f"{_short(hello.source)} runs the first release, which is too old for {__version__}. Upgrade all "
                "nodes to 0.2.0 first, or stop all nodes and upgrade them together",
                tell=True,
            )
        if hello.cluster != identity.cluster and hello.fresh == identity.fresh:
            if not hello.cluster or not identity.cluster:
                raise HandshakeError(
                    "one of the two nodes knows of no cluster yet, and the other's cluster has not started", tell=True
                )
            raise HandshakeError("it belongs to another cluster (its peers setting differs)", tell=True)
        known = hello.source in identity.others
        if not known and not identity.secret:
            # A certificate of this authority does not make a member; anyone with the secret may ask to join.
            raise self._unknown(hello)
        if not known:
            try:
                split_address(hello.source)
            except ValueError:
                raise HandshakeError(f"{_short(hello.source)} is not of the form host:port", tell=True) from None
        if hello.source == identity.address:
            raise HandshakeError(f"{_short(hello.source)} is this node's own address", tell=True)
        if self._dial is not None and hello.source != self._dial:
            raise HandshakeError(f"it is {hello.source}, not {self._dial}", tell=True)
        if self._dial is None and known and hello.cluster and not dials(hello.source, identity.address):
            raise OutOfTurn(f"{hello.source} does not dial this node, this node dials it", tell=True)
        if hello.target != identity.address:
            raise HandshakeError(f"it looks for {_short(hello.target)}, this is {identity.address}", tell=True)
        if identity.tls and not self._certifies(hello.source):
            raise HandshakeError(f"its certificate does not name {split_address(hello.source)[0]}", tell=True)

    def _unknown(self, hello: Hello) -> HandshakeError:
        """Return the refusal for a node that is not among the known members, where there is no secret.

        A node with a certificate is joining, was removed, or is a member that this node has yet to read of. Only
        its own log can tell which, by the index. A fresh node gets no index, so that it waits for `raft add`.
        """
        identity = self._identity
        if not self._certifies(hello.source):
            return HandshakeError(f"{_short(hello.source)} is not a member of this cluster", tell=True)
        was_member = hello.cluster == identity.cluster and not hello.fresh
        return NotYetKnown(
            f"{_short(hello.source)} has a valid certificate, but is not a member as far as {identity.address} "
            "knows. That is temporary if one of them is joining; a new node needs `manage.py raft add HOST:PORT`",
            identity.excluded_at(hello.source) if was_member else 0,
        )

    def _compare_facts(self, theirs: Hello) -> None:
        # Only after the proof: a stranger's claims are neither believed nor answered in detail.
        assert self._mine is not None
        differences = []
        for text, fatal in self._identity.compare(self._mine, theirs):
            if fatal:
                raise Unfit(text, tell=True)
            differences.append(text)
        if theirs.package != self._mine.package:
            differences.append(f"{MAGIC} differs: {_short(theirs.package)} there, {self._mine.package} here")
        self.warnings = tuple(differences)

    def _proof(self, label: str, key: bytes) -> bytes:
        assert self._mine is not None and self._theirs is not None
        both = (self._mine, self._theirs) if self._dial is not None else (self._theirs, self._mine)
        text: bytes = msgpack.packb((label, *(hello.transcript() for hello in both)))
        return hmac.digest(key, text, "sha256")


def _protocols(value: object) -> tuple[int, int]:
    match value:
        case [int(oldest), int(newest)] if 0 < oldest <= newest < _NEWEST_CONCEIVABLE:
            return oldest, newest
    raise HandshakeError("it does not say which versions of the protocol it speaks", tell=True)


def _check_protocols(theirs: str, supported: tuple[int, int], ours: str, spoken: tuple[int, int]) -> None:
    if supported[0] <= spoken[1] and spoken[0] <= supported[1]:
        return
    (old, least), (new, most) = sorted([(theirs, supported), (ours, spoken)], key=lambda each: each[1])
    raise HandshakeError(
        f"upgrade {old} first: it speaks protocol {_versions(least)}, and {new} speaks {_versions(most)}", tell=True
    )


def _versions(supported: tuple[int, int]) -> str:
    oldest, newest = supported
    return str(newest) if oldest == newest else f"{oldest} to {newest}"


def _short(value: object) -> str:
    """Make what a stranger sent fit for a log line: bounded, on one line, and visibly a quotation."""
    return repr(value)[:120]

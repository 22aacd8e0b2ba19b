"""The mutual authentication of two members. Both sides are state machines without sockets.

::

    dialer                                    acceptor
      hello (who, to whom, nonce, facts)  ->
                                          <-  hello (who, to whom, nonce, facts)
      proof over both hellos              ->
                                          <-  proof over both hellos

A proof is an HMAC-SHA256, keyed by the cluster's secret, over a label for the direction and both hellos. A proof
covers each side's fresh nonce, so a recorded handshake cannot be replayed. The labels differ, so a proof cannot be
reflected to the sender. The dialer proves first, so a client that merely connects learns no proof. Without a secret,
the key is public and the TLS certificate is the proof. With neither, no peer is accepted.

Without a secret, only the members that a node knows get a session. A former member of the cluster learns of the
removal from the refusal (``not_member``). None of the former member's claims are trusted.

A node may be dialled by a cluster that counts it as a member, while the node holds another cluster's data. The node
may then have to stop serving (:attr:`Identity.yields_to`), but only if the dialer authenticates. The dialer would
refuse the node's true hello before sending any proof. So the node answers as one that has no cluster yet, checks the
dialer's proof, and then refuses the session.

While one secret is being replaced by another, a member has two. The dialer proves both (``also`` is the second
proof), and the acceptor accepts either and answers with the same one. So two members can connect if they share a
secret.

A hello names the oldest and the newest protocol version that the sender supports, and two nodes need a version in
common. Hellos and proofs have the same form in all versions, so that a refused node learns the reason. Any new data
goes into the facts.

A release before 0.11.0 is refused by its version number, because members rely on everything that 0.11.0 knows.
"""

from __future__ import annotations

import hmac
import ipaddress
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import msgpack

from ...common.addresses import split_address
from ...version import __version__
from ..members import ID_BYTES
from .frames import MAX_HELLO

MAGIC = "django-raftsqlite"

MAX_FACT_LENGTH = 512
"""The maximum length, in characters, of one value that a handshake reports, such as the SQLite version."""

_TOO_OLD = tuple(f"0.{minor}." for minor in range(11))
_NONCE = 32
_PROOF = 32
_REFUSAL = 300
_NEWEST_CONCEIVABLE = 2**31


class HandshakeError(Exception):
    """The handshake failed: the other side is not the expected member, or cannot prove that it is.

    The exception's text is logged. ``answer`` is a refusal to send before closing the connection, so that the other
    side's operator can read the reason. It is None if no reply is due, as for a client of another protocol.
    """

    def __init__(self, text: str, *, reply: bool = False) -> None:
        super().__init__(text)
        self.answer: dict[str, Any] | None = {"refused": text[:_REFUSAL]} if reply else None


class OutOfTurn(HandshakeError):
    """A member has dialled this node, although of each pair of members only the one with the greater address dials.

    The member does so to prompt this node, which may be waiting to retry or may have forgotten the member. The
    connection is refused, and this node dials back soon.
    """


class Unfit(HandshakeError):
    """The other side is the expected member, but runs in an environment that is incompatible with this node's."""


class NotYetKnown(Unfit):
    """The other side has a valid certificate for the claimed address, but is not among this node's known members.

    ``index`` is the log index of a committed configuration that lacks the other side, or 0. A nonzero index is sent
    with the refusal, so that a former member can learn of its removal.
    """

    def __init__(self, text: str, index: int) -> None:
        super().__init__(text, reply=True)
        if index and self.answer is not None:
            self.answer["not_member"] = index


class NotMember(HandshakeError):
    """The dialled member refused this node, because the committed configuration at ``index`` lacks this node."""

    def __init__(self, text: str, index: int) -> None:
        super().__init__(text)
        self.index = index


@dataclass(frozen=True, slots=True)
class Certificate:
    """The names in a peer's verified certificate (subjectAltName), which are the hosts that the peer may claim."""

    dns: frozenset[str]
    ip: frozenset[str]

    @classmethod
    def from_ssl(cls, decoded: Mapping[str, Any] | None) -> Certificate:
        """Build a Certificate from the result of :meth:`ssl.SSLObject.getpeercert`."""
        dns = set()
        ip = set()
        for kind, value in (decoded or {}).get("subjectAltName", ()):
            if kind == "DNS":
                dns.add(value.lower())
            elif kind == "IP Address":
                ip.add(str(ipaddress.ip_address(value)))
        return cls(frozenset(dns), frozenset(ip))

    def covers(self, host: str) -> bool:
        """Return whether the certificate names ``host``.

        Wildcards do not count, because a wildcard would let one member pose as any other.
        """
        try:
            return str(ipaddress.ip_address(host)) in self.ip
        except ValueError:
            return host.lower() in self.dns


def dials(source: str, target: str) -> bool:
    """Return whether ``source`` is the one that connects to ``target``, and not the reverse.

    Only the member with the greater address dials, so that a pair does not open two sessions at once.
    """
    return source > target


class Facts(Mapping[str, str]):
    """A mapping that describes a node's environment to peers in a handshake, such as the SQLite version.

    ``lasting`` holds the fixed values. ``computed`` holds functions that compute a current value for each handshake.
    """

    def __init__(self, lasting: Mapping[str, str], computed: Mapping[str, Callable[[], str]]) -> None:
        self._lasting = lasting
        self._computed = computed

    def __getitem__(self, name: str) -> str:
        return self._computed[name]() if name in self._computed else self._lasting[name]

    def __iter__(self) -> Iterator[str]:
        return iter({**self._lasting, **self._computed})

    def __len__(self) -> int:
        return len({**self._lasting, **self._computed})


class Mismatch(NamedTuple):
    """A description of a difference between two members. If ``fatal``, the members must not work together."""

    text: str
    fatal: bool = False


@dataclass(frozen=True, slots=True)
class Identity:
    """The data that a member presents and checks in every handshake.

    ``cluster``, ``others``, ``member``
        The cluster's id (empty if not known yet), the other known members, and the id of this member's log.
    ``fresh``
        Whether this node has neither been admitted to a cluster nor finished bootstrapping one, so that its cluster
        id is provisional. Nodes with different cluster ids get a session only if exactly one of them is fresh, and
        that session carries only messages about membership.
    ``protocols``
        The oldest and the newest protocol version that this member supports.
    ``facts``, ``compare``
        The member's environment as text, read at each handshake. ``compare`` receives both sides' first messages
        (:class:`Hello`) once the other side has authenticated, and returns the differences.
    ``excluded_at``
        Returns the index of the current configuration if that is committed and lacks the given address, or else 0.
    ``yields_to``, ``on_claim``
        Whether a dialer with this hello would end this node's service, and the call that does so after its proof.
    ``tls``
        Whether each peer also needs a certificate.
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
    compare: Callable[[Hello, Hello], Iterable[Mismatch]] = lambda _here, _there: ()
    excluded_at: Callable[[str], int] = lambda _address: 0
    yields_to: Callable[[Hello], bool] = lambda _hello: False
    on_claim: Callable[[Hello], object] = lambda _hello: None

    def __post_init__(self) -> None:
        if not self.secret and not self.tls:
            raise ValueError("a cluster of more than one member needs a secret or TLS")
        if self.second_secret is not None and not (self.secret and self.second_secret):
            raise ValueError("a second secret requires a first secret, and neither may be empty")
        size = len(msgpack.packb(self.hello("x" * MAX_FACT_LENGTH).wire()))
        if size > MAX_HELLO:
            raise ValueError(f"the facts make a hello of {size} bytes; the limit is {MAX_HELLO}")

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The HMAC keys that authenticate a handshake: the secret, and the second secret if one is set."""
        first = (self.secret or "").encode()
        return (first,) if self.second_secret is None else (first, self.second_secret.encode())

    def hello(self, to: str) -> Hello:
        """Return this member's first handshake message for the address ``to``, with a new nonce."""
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
    """The first handshake message of either side, with the sender's identity, protocol versions and environment."""

    cluster: bytes
    source: str
    target: str
    nonce: bytes
    protocols: tuple[int, int]
    package: str
    facts: Mapping[str, str]
    member: bytes
    fresh: bool

    def wire(self) -> dict[str, Any]:
        """Return the hello as a message to send."""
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
        """Return the hello in a canonical encoding, as input to the handshake's HMAC.

        The encoding does not depend on the order in which the fields were sent.
        """
        who = (self.cluster, self.source, self.target, self.nonce, self.member, self.fresh)
        packed: bytes = msgpack.packb((MAGIC, *who, self.protocols, self.package, sorted(self.facts.items())))
        return packed

    @classmethod
    def parse(cls, message: dict[str, Any], identity: Identity) -> Hello:
        """Parse a peer's first message. Raise HandshakeError if it is malformed or no protocol version is shared."""
        protocols = _protocols(message)
        _check_protocols(_short(message.get("from")), protocols, repr(identity.address), identity.protocols)
        return cls.read(message)

    @classmethod
    def read(cls, message: dict[str, Any]) -> Hello:
        """Parse a peer's first message, whatever versions it names. Raise HandshakeError if it is malformed."""
        protocols = _protocols(message)
        cluster = message.get("cluster")
        nonce = message.get("nonce")
        facts = message.get("facts")
        member = message.get("member")
        fresh = message.get("fresh")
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
            or not all(len(text) <= MAX_FACT_LENGTH for text in [*texts, *facts, *facts.values()])
        ):
            raise HandshakeError("its hello is malformed")
        source, target, package = texts
        who = (cluster, source, target, nonce)
        return cls(*who, protocols, package, facts, member, fresh)  # type: ignore[arg-type]  # checked above


class Handshake:
    """One side of one handshake.

    ``dial`` is the dialled member, or None on the accepting side. Pass each incoming message to :meth:`receive` and
    send the result, until ``done``. Then ``peer`` is the authenticated address, and ``warnings`` lists harmless
    differences. After a HandshakeError the caller must close the connection.

    Invariant: ``peer`` is None until the other side has sent a correct proof.
    """

    def __init__(
        self, identity: Identity, *, dial: str | None = None, certificate: Certificate | None = None
    ) -> None:
        self._identity = identity
        self._dial = dial
        self._certificate = certificate
        self._mine: Hello | None = None
        self._theirs: Hello | None = None
        self._hears_claim = False
        self.peer: str | None = None
        self.warnings: tuple[str, ...] = ()

    @property
    def done(self) -> bool:
        """Whether both sides have authenticated, as far as this side can know."""
        return self.peer is not None

    @property
    def member(self) -> bytes:
        """The other side's member id (generated with its log), which can be trusted once the handshake is done."""
        assert self._theirs is not None
        return self._theirs.member

    @property
    def same_cluster(self) -> bool:
        """Whether both sides have the same, non-empty cluster id. If not, only membership messages are exchanged."""
        return self._theirs is not None and self._theirs.cluster == self._identity.cluster != b""

    @property
    def claimed(self) -> str | None:
        """The address that the other side claims to have. The claim may be unproven, so use it only for reporting."""
        return None if self._theirs is None else self._theirs.source

    @property
    def newest(self) -> int:
        """The newest protocol version that the other side supports, or 0 before the hello has arrived."""
        return 0 if self._theirs is None else self._theirs.protocols[1]

    def start(self) -> dict[str, Any]:
        """Return the dialer's first message."""
        assert self._dial is not None
        self._mine = self._identity.hello(self._dial)
        return self._mine.wire()

    def receive(self, message: dict[str, Any]) -> dict[str, Any] | None:
        """Handle one message, and return the reply to send, if any. Raises HandshakeError."""
        if isinstance(message.get("refused"), str):
            raise self._refusal(message)
        if self._theirs is None and (claim := self._claim_in(message)) is not None:
            self._theirs = claim
            self._hears_claim = True
            self._mine = replace(self._identity.hello(claim.source), fresh=True, protocols=claim.protocols)
            return self._mine.wire()
        if self._theirs is None:
            self._theirs = Hello.parse(message, self._identity)
            self._check(self._theirs)
            if self._dial is not None:
                # Check before sending the proof, after which the other side would begin the session.
                _check_release(self._theirs)
                first, *others = (self._proof("dialer", key) for key in self._identity.keys)
                return {"proof": first, "also": others[0]} if others else {"proof": first}
            self._mine = self._identity.hello(self._theirs.source)
            return self._mine.wire()
        key = self._key_of(message)
        if key is None:
            raise HandshakeError("its secret is not this cluster's secret", reply=True)
        if self._hears_claim:
            self._identity.on_claim(self._theirs)
            raise HandshakeError(f"{self._identity.address} has another cluster's data, and stops now", reply=True)
        _check_release(self._theirs)
        self._compare_facts(self._theirs)
        self.peer = self._theirs.source
        return None if self._dial is not None else {"proof": self._proof("acceptor", key)}

    def _claim_in(self, message: dict[str, Any]) -> Hello | None:
        """Return the dialer's hello if this node must stop serving once the dialer has authenticated. Else None."""
        identity = self._identity
        if self._dial is not None or identity.fresh:
            return None
        with suppress(HandshakeError):  # the ordinary checks report it
            hello = Hello.read(message)
            is_for_this_node = hello.source != hello.target == identity.address and not hello.fresh
            if is_for_this_node and (not identity.tls or self._certifies(hello.source)) and identity.yields_to(hello):
                return hello
        return None

    def _refusal(self, message: dict[str, Any]) -> HandshakeError:
        """Return the exception to raise when the other side has refused this node.

        The exception is NotMember if the refusal credibly says that this node is not a member. That requires a
        cluster that authenticates by certificates only, and a certificate that names the dialled host. In a cluster
        with a secret, a refusal arrives before its sender has proved the secret, and so is not believed.
        """
        text = f"it refused this node: {message['refused'][:_REFUSAL]!r}"
        index = message.get("not_member")
        proven = self._dial is not None and not self._identity.secret and self._certifies(self._dial)
        return NotMember(text, index) if proven and type(index) is int and index > 0 else HandshakeError(text)

    def _certifies(self, address: str) -> bool:
        """Return whether the other side's certificate names the host of ``address``."""
        try:
            return self._certificate is not None and self._certificate.covers(split_address(address)[0])
        except ValueError:
            return False

    def _key_of(self, message: dict[str, Any]) -> bytes | None:
        """Return the secret with which the other side computed the message's HMAC, or None if no secret matches."""
        label, fields = ("acceptor", ("proof",)) if self._dial is not None else ("dialer", ("proof", "also"))
        proofs = [message.get(name) for name in fields]
        matched = None
        for key in self._identity.keys:
            expected = self._proof(label, key)
            for proof in proofs:
                if isinstance(proof, bytes) and len(proof) == _PROOF and hmac.compare_digest(proof, expected):
                    matched = key
        return matched

    def _check(self, hello: Hello) -> None:
        self._check_cluster(hello)
        self._check_addresses(hello)

    def _check_cluster(self, hello: Hello) -> None:
        identity = self._identity
        if hello.cluster != identity.cluster and hello.fresh == identity.fresh:
            if not hello.cluster or not identity.cluster:
                raise HandshakeError(
                    "one of the two nodes knows of no cluster yet, and the other's cluster has not started",
                    reply=True,
                )
            raise HandshakeError("it belongs to another cluster (its peers setting differs)", reply=True)

    def _check_addresses(self, hello: Hello) -> None:
        """Check that the peer may use the address it claims, and that the right node has dialed the right one."""
        identity = self._identity
        known = hello.source in identity.others
        if not known and not identity.secret:
            # A certificate of this authority does not confer membership, but any node with the secret may request to
            # join.
            raise self._unknown(hello)
        if not known:
            try:
                split_address(hello.source)
            except ValueError:
                raise HandshakeError(f"{_short(hello.source)} is not of the form host:port", reply=True) from None
        if hello.source == identity.address:
            raise HandshakeError(f"{_short(hello.source)} is this node's own address", reply=True)
        if self._dial is not None and hello.source != self._dial:
            raise HandshakeError(f"it identifies as {hello.source}, but this node dialed {self._dial}", reply=True)
        if self._dial is None and known and hello.cluster and not dials(hello.source, identity.address):
            raise OutOfTurn(
                f"{hello.source} does not dial this node, this node dials it. If that keeps failing, open its port, "
                "or restart it if its IP address has changed",
                reply=True,
            )
        if hello.target != identity.address:
            raise HandshakeError(f"it dialed {_short(hello.target)}, but this node is {identity.address}", reply=True)
        if identity.tls and not self._certifies(hello.source):
            raise HandshakeError(f"its certificate does not name {split_address(hello.source)[0]}", reply=True)

    def _unknown(self, hello: Hello) -> HandshakeError:
        """Return the error that refuses an unknown node, in a cluster that authenticates by certificates only.

        An unknown node with a valid certificate may be joining, may have been removed, or may be a member that this
        node's log does not list yet. Only the refused node can tell which. So the refusal names the index of this
        node's committed configuration, which the refused node compares with its own log. A node with a new log cannot
        have been removed, so it gets no index, and waits until an operator runs `raft add`.
        """
        identity = self._identity
        if not self._certifies(hello.source):
            return HandshakeError(f"{_short(hello.source)} is not a member of this cluster", reply=True)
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
                raise Unfit(text, reply=True)
            differences.append(text)
        if theirs.package != self._mine.package:
            differences.append(f"{MAGIC} differs: {_short(theirs.package)} there, {self._mine.package} here")
        self.warnings = tuple(differences)

    def _proof(self, label: str, key: bytes) -> bytes:
        assert self._mine is not None and self._theirs is not None
        both = (self._mine, self._theirs) if self._dial is not None else (self._theirs, self._mine)
        text: bytes = msgpack.packb((label, *(hello.transcript() for hello in both)))
        return hmac.digest(key, text, "sha256")


def _check_release(hello: Hello) -> None:
    if hello.package.startswith(_TOO_OLD):
        raise Unfit(
            f"{_short(hello.source)} runs {MAGIC} {_short(hello.package)}, which is too old for {__version__}. "
            "Bring all nodes to 0.11.0 first, one release at a time, or stop all nodes and upgrade them together",
            reply=True,
        )


def _protocols(message: dict[str, Any]) -> tuple[int, int]:
    if message.get("magic") != MAGIC:
        raise HandshakeError("it does not speak this protocol")
    match message.get("protocols"):
        case [int(oldest), int(newest)] if 0 < oldest <= newest < _NEWEST_CONCEIVABLE:
            return oldest, newest
    raise HandshakeError("it does not say which versions of the protocol it speaks", reply=True)


def _check_protocols(theirs: str, supported: tuple[int, int], ours: str, our_versions: tuple[int, int]) -> None:
    if supported[0] <= our_versions[1] and our_versions[0] <= supported[1]:
        return
    (old, least), (new, most) = sorted([(theirs, supported), (ours, our_versions)], key=lambda each: each[1])
    raise HandshakeError(
        f"upgrade {old} first: it speaks protocol {_versions(least)}, and {new} speaks {_versions(most)}", reply=True
    )


def _versions(supported: tuple[int, int]) -> str:
    oldest, newest = supported
    return str(newest) if oldest == newest else f"{oldest} to {newest}"


def _short(value: object) -> str:
    """Quote an unauthenticated value for a log message, on one line and with a limited length."""
    return repr(value)[:120]

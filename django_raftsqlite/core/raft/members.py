"""A configuration of the cluster: the members and their roles (Raft thesis chapter 4). This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Set
from dataclasses import dataclass, replace
from enum import StrEnum

import msgpack

from ..common.addresses import parse_address
from ..common.properties import cached_property

ID_BYTES = 16
MAX_MEMBERS = 64
"""The largest number of members in one cluster."""
MAX_ADDRESS_LENGTH = 512
MAX_READ_LEASE_MS = 10_000


def check_address(address: str) -> None:
    """Raise ChangeRefused if ``address`` cannot be dialed.

    Once in the log, such an address would stop every node permanently.
    """
    fault = parse_address(address)
    if isinstance(fault, str):
        raise ChangeRefused(f"{address!r} is not the address of a node: {fault}"[:200])
    if len(address) > MAX_ADDRESS_LENGTH or not address.isprintable():
        raise ChangeRefused(f"an address has {MAX_ADDRESS_LENGTH} printable characters at most")


class Role(StrEnum):
    """A member's role in the cluster.

    A voter counts toward majorities. A learner only receives the log. A newcomer is a learner that will be promoted.
    """

    VOTER = "voter"
    LEARNER = "learner"
    NEWCOMER = "newcomer"


class ChangeRefused(Exception):
    """A membership change was refused. The message gives the reason and the remedy.

    ``passing`` means that the obstacle is temporary, so the caller may retry soon.
    """

    def __init__(self, text: str, *, passing: bool = False) -> None:
        super().__init__(text)
        self.passing = passing


@dataclass(frozen=True, slots=True)
class Member:
    """One member of the cluster: an address, a role, and the id that was generated with the member's log.

    ``id`` is empty until the first contact with the member.
    """

    address: str
    role: Role
    id: bytes = b""


@dataclass(frozen=True)
class Members:
    """One configuration of the cluster. ``index`` is the log entry that introduced it, or 1 for the initial members.

    Consecutive configurations differ by at most one voter, so that any majority of the old one overlaps any majority
    of the new one (Raft thesis section 4.1). Addresses are unique and sorted.

    ``read_lease_ms`` is the length of the read leases that members may hold, or 0 if none was ever requested.
    """

    index: int
    all: tuple[Member, ...]
    read_lease_ms: int = 0

    @classmethod
    def initial_members(cls, addresses: Collection[str]) -> Members:
        """Return a new cluster's first configuration, in which all addresses are voters and no id is known yet."""
        return cls(1, tuple(Member(address, Role.VOTER) for address in sorted(addresses)))

    @classmethod
    def none(cls) -> Members:
        """Return the empty configuration, for a log that belongs to no cluster yet."""
        return cls(0, ())

    @cached_property
    def by_address(self) -> dict[str, Member]:
        return {member.address: member for member in self.all}

    @cached_property
    def voters(self) -> frozenset[str]:
        """The addresses of the voters."""
        return frozenset(member.address for member in self.all if member.role is Role.VOTER)

    @cached_property
    def bootstrapping(self) -> bool:
        """Whether this is still the initial configuration, in which no member's id is recorded yet."""
        return not any(member.id for member in self.all)

    def __iter__(self) -> Iterator[Member]:
        return iter(self.all)

    def __contains__(self, address: object) -> bool:
        return address in self.by_address

    def get(self, address: str) -> Member | None:
        """Return the member with this address, or None."""
        return self.by_address.get(address)

    def quorum(self, addresses: Set[str]) -> bool:
        """Return whether ``addresses`` include a majority of the voters."""
        return len(self.voters & addresses) > len(self.voters) // 2

    def recognises(self, address: str, member_id: bytes) -> bool:
        """Return whether the peer at ``address`` is a member and, judging by ``member_id``, has its original disk.

        The id must match the recorded one. If none is recorded, a non-voter is accepted, and a voter is accepted only
        while no member has a recorded id. After that, the voter might have voted with an earlier disk, and could vote
        twice.
        """
        member = self.by_address.get(address)
        if member is None:
            return False
        return member.id == member_id or (not member.id and (self.bootstrapping or member.role is not Role.VOTER))

    # Changes. Each method returns a new configuration.

    def bind(self, ids: dict[str, bytes]) -> Members:
        """Return the configuration with missing member ids filled in from ``ids``, which is keyed by address."""
        return self._with(
            replace(member, id=ids.get(member.address, b"")) if not member.id else member for member in self.all
        )

    def add(self, address: str, *, learner: bool, member_id: bytes = b"") -> Members:
        """Return the configuration with ``address`` added as a permanent learner, or else as a future voter.

        If the address is a non-voting member already, only the role changes. Raises ChangeRefused if the address is a
        voter or already has the role, or if the cluster is full.
        """
        role = Role.LEARNER if learner else Role.NEWCOMER
        member = self.by_address.get(address)
        if member is not None and member.role in (Role.VOTER, role):
            raise ChangeRefused(f"{address} is a {member.role} already")
        if member is not None:
            return self._with(replace(m, role=role) if m is member else m for m in self.all)
        if len(self.all) >= MAX_MEMBERS:
            raise ChangeRefused(f"a cluster has {MAX_MEMBERS} members at most")
        return self._with([*self.all, Member(address, role, member_id)])

    def readmit(self, address: str, member_id: bytes) -> Members:
        """Return the configuration in which a member that lost its disk has the new id and no vote.

        Raises ChangeRefused for the last voter.
        """
        member = self.by_address[address]
        if self.voters == {address}:
            raise ChangeRefused(f"{address} is the only voter")
        role = Role.LEARNER if member.role is Role.LEARNER else Role.NEWCOMER
        return self._with([*(m for m in self.all if m is not member), Member(address, role, member_id)])

    def promote(self, address: str) -> Members:
        """Return the configuration with the member at ``address`` as a voter."""
        return self._with(replace(m, role=Role.VOTER) if m.address == address else m for m in self.all)

    def remove(self, address: str) -> Members:
        """Return the configuration without ``address``. Raises ChangeRefused for a non-member or the last voter."""
        if address not in self:
            known = ", ".join(member.address for member in self.all)
            raise ChangeRefused(f"{address} is not a member; the members are {known}")
        if self.voters == {address}:
            raise ChangeRefused(f"{address} is the only voter: a cluster needs at least one")
        return self._with(m for m in self.all if m.address != address)

    def at(self, addresses: Mapping[bytes, str]) -> Members:
        """Return the same configuration with new addresses, taken from a mapping of member id to address.

        An old configuration may list a former member at one of the new addresses. That member gets an address that
        has become free, where it is never recognized, so that the addresses stay unique and the majority the same.
        """
        moves = {m.address: addresses[m.id] for m in self.all if m.id and m.id in addresses}
        taken = {*moves.values()}
        displaced = sorted((self.by_address.keys() - moves.keys()) & taken)
        moves |= zip(displaced, sorted(moves.keys() - taken), strict=False)
        moved = self._with(replace(m, address=moves.get(m.address, m.address)) for m in self.all)
        return replace(moved, index=self.index)

    def _with(self, members: Iterator[Member] | Collection[Member]) -> Members:
        return Members(0, tuple(sorted(members, key=lambda member: member.address)), self.read_lease_ms)

    # Serialization

    def encode(self) -> bytes:
        """Return the members as bytes for a log entry. ``index`` is left out, since the entry has that index."""
        lease = [self.read_lease_ms] if self.read_lease_ms else []  # Before protocol 6, a row has three fields.
        packed: bytes = msgpack.packb([[m.address, m.role.value, m.id, *lease] for m in self.all])
        return packed

    @classmethod
    def decode(cls, index: int, data: bytes) -> Members:
        """Return the configuration that :meth:`encode` wrote as ``data``. Raises ValueError for invalid data."""
        try:
            rows = msgpack.unpackb(data, strict_map_key=True, max_array_len=MAX_MEMBERS)
            members = tuple(Member(address, Role(role), member_id) for address, role, member_id, *_ in rows)
            (lease,) = {tuple(row[3:]) for row in rows} or {()}
            (read_lease_ms,) = lease or (0,)
        except (TypeError, ValueError, msgpack.UnpackException) as error:
            raise ValueError(f"the members of entry {index} cannot be read: {error}") from error
        for member in members:
            if not isinstance(member.address, str) or not 0 < len(member.address) <= MAX_ADDRESS_LENGTH:
                raise ValueError(f"the members of entry {index} have no valid addresses")
            if not isinstance(member.id, bytes) or len(member.id) not in (0, ID_BYTES):
                raise ValueError(f"the members of entry {index} have no valid ids")
        if type(read_lease_ms) is not int or not 0 <= read_lease_ms <= MAX_READ_LEASE_MS:
            raise ValueError(f"the members of entry {index} have no valid length of read leases")
        addresses = [member.address for member in members]
        if addresses != sorted(set(addresses)):
            raise ValueError(f"the members of entry {index} are not in order")
        return cls(index, members, read_lease_ms)

"""The invariants that are checked after every step: figure 3 of the Raft paper, and this project's guarantees."""

from __future__ import annotations

import hashlib
from itertools import count, takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from django_raftsqlite.core.raft.engine.consensus import payload_of
from django_raftsqlite.core.raft.members import Members
from django_raftsqlite.core.raft.storage.log import CONFIGURATION
from django_raftsqlite.core.sqlite.entry import ItemKind, Outcome, RequestId, Status, decode_entry, without_seen
from django_raftsqlite.core.sqlite.replay.parts import decode_part
from tests.support.row_locks import manager_of

from .lock_invariants import check_locks
from .restores import Rows
from .world import Violation

if TYPE_CHECKING:
    from .machine import Machine
    from .simulation import Simulation


class Applied(NamedTuple):
    """The state of a node after applying an entry.

    ``rows`` is read only if restores are watched and no node has applied the entry before.
    """

    index: int
    digest: bytes
    version: int
    lineage: bytes
    rows: Rows | None
    outcomes: list[tuple[RequestId, Outcome]]


class Checks:
    """The invariant checker, with the record of all observations of the run so far.

    - ``leaders`` maps each term to the leader's address.
    - ``entries`` maps each committed index to the term and the payload's hash; ``payloads`` holds the payloads.
    - ``states`` maps an index to the digest and the version after that entry.
    - ``decided`` maps each decided request to the index and the status of the decision.
    - ``votes`` maps a member and a term to the candidate that got the vote.
    - ``copies`` holds the indexes of the database copies that members installed.
    - ``spared`` is the leader that is exempt from all faults, with that leader's term.
    - ``healed`` counts how often a member's unreliable content was replaced by the content of another member.
    - ``stuck`` counts the failed attempts to apply an entry.
    - ``members`` is the newest committed configuration.
    """

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.leaders: dict[int, str] = {}
        self.entries: dict[int, tuple[int, bytes]] = {}
        self.payloads: dict[int, bytes] = {}
        self.committed_terms: dict[int, int] = {}
        self.last_committed = 0
        self.states: dict[int, tuple[bytes, int]] = {}
        self.decided: dict[RequestId, tuple[int, Status]] = {}
        self.votes: dict[tuple[str, int], str] = {}
        self.elections = 0
        self.snapshots = 0
        self.copies: set[int] = set()
        self.healed = 0
        self.stuck = 0
        self.aborted: set[RequestId] = set()
        self.changes = 0
        self.members = Members.none()
        self.spared: tuple[Machine, int] | None = None

    def log(self) -> list[tuple[int, int, bytes]]:
        """Return the committed entries from index 1 up to the first entry that no host reported before dying."""
        known = takewhile(self.entries.__contains__, count(1))
        return [(index, self.entries[index][0], self.payloads[index]) for index in known]

    def look(self, machine: Machine) -> None:
        """Check the invariants of a machine's host. The simulation calls this method after each step of the host."""
        self.simulation.exclusion.check()
        host = machine.host
        if host is None:
            return
        check_locks(manager_of(host))
        if host.failed is not None or host._applier.stuck is not None:
            machine.could_always_apply = False
        if host.failed is not None and self.simulation.changes.stopped(machine, host.failed):
            return
        if host.failed is not None and not machine.excused:
            raise Violation(f"{machine.address} stopped itself: {host.failed}")
        if host.suspect is None and machine.touched == "replaced":
            machine.touched = None
            self.healed += 1
        if host.suspect is not None and machine.touched is None:
            raise Violation(f"{machine.address} is suspect, and nobody touched its file: {host.suspect}")
        if host._archiver is not None and host._archiver.gap is not None:
            self.simulation.storage.lacks(machine, host._archiver.gap)
        replica = machine.replica
        if replica is None:
            return
        if replica.is_leader and replica.log._vote is None and machine.process.loop.in_callback:
            return  # The loop is preempted between adopting a term and stepping down, which no other thread sees.
        if replica.is_leader and replica.log.abort_records:
            self.simulation.poisons.moved(replica.log.abort_records[-1])
        if replica.is_leader and replica.log.members.index > replica.commit_index:
            self.simulation.changes.changing()
        place = (replica.is_leader, replica.term)
        if place != machine.place:
            machine.place = place
            machine.world.note(f"{machine.address} is {'leader' if place[0] else 'follower'} in term {place[1]}")
            if self.spared is not None and place != (machine is self.spared[0], self.spared[1]):
                self._depose(machine, replica)
            if replica.is_leader:
                self._lead(machine, replica)
        if replica.commit_index != machine.commit_seen:
            self._commit(machine, replica)
        applied = host._applied.index
        if applied != machine.applied_seen:
            if applied < machine.applied_seen:
                raise Violation(f"{machine.address} went back from index {machine.applied_seen} to {applied}")
            machine.applied_seen = applied

    def _lead(self, machine: Machine, replica: Any) -> None:
        other = self.leaders.setdefault(replica.term, machine.address)
        if other != machine.address:
            raise Violation(f"{other} and {machine.address} lead in term {replica.term}")
        self.elections += 1
        assert machine.log is not None
        # Leader completeness: a leader has every entry that was committed in a lower term.
        for index in range(self.last_committed, 0, -1):
            if self.committed_terms[index] >= replica.term:
                continue
            if machine.log.terms.get(index, self.entries_term(index)) != self.entries_term(index):
                raise Violation(
                    f"{machine.address} leads in term {replica.term}, and its entry {index} is not the committed one"
                )
            if machine.log.last_index < index:
                raise Violation(f"{machine.address} leads in term {replica.term} without committed entry {index}")
            break

    def _depose(self, machine: Machine, replica: Any) -> None:
        """Check PreVote: a returning member must not depose a leader that reaches a majority (Raft thesis, 9.6)."""
        assert self.spared is not None
        leader, term = self.spared
        if replica.term > term or machine is leader:
            raise Violation(
                f"{leader.address} led in term {term} and was heard by a majority, and {machine.address} is "
                f"{'leader' if replica.is_leader else 'follower'} in term {replica.term}"
            )

    def entries_term(self, index: int) -> int:
        """Return the term of a committed entry."""
        return self.entries[index][0]

    def _commit(self, machine: Machine, replica: Any) -> None:
        log, index = machine.log, replica.commit_index
        assert log is not None
        if index < machine.commit_seen:
            raise Violation(f"{machine.address}'s commit index went back from {machine.commit_seen} to {index}")
        if index > log.last_index:
            raise Violation(f"{machine.address} counts {index} as committed and has entries up to {log.last_index}")
        for each in range(max(machine.commit_seen, log.first_index - 1) + 1, index + 1):
            term = log.terms.get(each)
            known = self.entries.get(each)
            if known is not None and known[0] != term:
                raise Violation(
                    f"entry {each} of term {known[0]} was committed, {machine.address} has one of term {term}"
                )
            if known is None:
                command = log.entry(each)[0]
                self.changes += command[:1] == CONFIGURATION
                self._committed_first(machine, each, term or 0, payload_of(command))
        machine.commit_seen = index

    def _committed_first(self, machine: Machine, index: int, term: int, payload: bytes) -> None:
        self.entries[index] = (term, hash_payload(payload))
        self.payloads[index] = payload
        self.committed_terms[index] = machine.replica.term if machine.replica is not None else term
        self.last_committed = max(self.last_committed, index)
        assert machine.log is not None
        self.members = max(self.members, machine.log.members_at(index), key=lambda members: members.index)
        holders = [m.address for m in self.simulation.machines if m.holds(index, term)]
        machine.world.note(f"{machine.address} commits {index} of term {term}, on the disks of {','.join(holders)}")
        acknowledged = {m.address for m in self.simulation.machines if m.acknowledged(index, term)}
        if index > 1 and not self._enough(machine, index, acknowledged):
            raise Violation(
                f"entry {index} counts as committed on {machine.address}, and is on the disks of {holders} alone"
            )

    def _enough(self, machine: Machine, index: int, holders: set[str]) -> bool:
        """Return whether ``holders`` is a quorum of the configuration in force at ``index``, or of a later one."""
        assert machine.log is not None
        at = machine.log.members_at(index).index
        known = [members for members in machine.log._configurations if members.index >= at]
        return any(members.quorum(holders) for members in known)

    def dropped(self, machine: Machine, terms: dict[int, int], first: int) -> None:
        """Check that a log that is truncated from index ``first`` onwards loses no committed entry."""
        for index, term in terms.items():
            if index >= first and index in self.entries and self.entries[index][0] == term:
                raise Violation(f"{machine.address} drops entry {index} of term {term}, which is committed")

    def committed(self, machine: Machine, index: int, term: int, payload: bytes) -> None:
        """Record a committed entry that is delivered to a node, and check that all nodes get the same entry."""
        if machine.replica is not None:
            self.look(machine)
        known = self.entries.get(index)
        if known is None:
            self._committed_first(machine, index, term, payload)
        elif known != (term, hash_payload(payload)):
            raise Violation(f"entry {index} is another one on {machine.address} than where it was committed first")

    def after(self, state: Any, index: int, outcomes: list[tuple[RequestId, Outcome]]) -> Applied:
        """Return the state of a state machine that has just executed the entry at ``index``."""
        restores, latest = self.simulation.restores, state.latest
        wanted = restores.watched and self.simulation.ready and index not in self.states
        rows = restores.read(state) if wanted else None
        return Applied(index, latest.digest, latest.version, latest.lineage, rows, outcomes)

    def applied(self, machine: Machine, applied: Applied) -> None:
        """Record that a node has applied an entry, and compare the state and the outcomes with earlier records."""
        index, outcomes, found = applied.index, applied.outcomes, (applied.digest, applied.version)
        if applied.rows is not None and index > max(self.states, default=0):
            self.simulation.restores.applied(applied.lineage, applied.rows, index)
        known = self.states.setdefault(index, found)
        if known != found:
            raise Violation(
                f"after entry {index} {machine.address} has version {found[1]} and digest {found[0].hex()[:8]}, "
                f"others have {known[1]} and {known[0].hex()[:8]}"
            )
        machine.world.note(f"{machine.address} applies {index}: {found[1]} {found[0].hex()[:8]}")
        for request, outcome in outcomes:
            first = self.decided.setdefault(request, (index, outcome.status))
            if outcome.status is Status.ABORTED:
                self.aborted.add(request)
                if first[1] is Status.DONE and request in parts_in(self.payloads[index]):
                    continue  # storing a part decides nothing, so its second copy may still abort the transaction
            if first[0] != index and outcome.status not in (first[1], Status.REFUSED):
                raise Violation(
                    f"request {request.sequence} is {first[1].name} at {first[0]}, {outcome.status.name} at {index}"
                )

    def installed(self, machine: Machine, state: Any) -> None:
        """Record that a node has installed a copy, and check the copy against the known state at the same index."""
        found, index = (state.digest, state.base.version), state.applied_index
        if self.states.get(index, found) != found:
            raise Violation(f"the copy that {machine.address} took has not the state of index {index}")
        self.snapshots += 1
        self.copies.add(index)
        if machine.touched is not None:
            machine.touched = "replaced"
        machine.world.note(f"{machine.address} takes a copy at {index}: {found[1]} {found[0].hex()[:8]}")

    def voted(self, address: str, term: int, candidate: str) -> None:
        """Record a vote that a member sends, and check that the member votes for only one candidate per term."""
        machine = self.simulation.machine_at(address)
        self.simulation.changes.voted(machine)
        known = self.votes.setdefault((f"{address} disk {machine.disks}", term), candidate)
        if known != candidate:
            raise Violation(f"{address} votes for {known} and for {candidate} in term {term}")


def hash_payload(payload: bytes) -> bytes:
    """Return the hash by which the payloads of entries are compared."""
    return hashlib.blake2b(payload, digest_size=8).digest()


def parts_in(payload: bytes) -> set[RequestId]:
    """Return the ids of an entry's requests that are parts of large transactions."""
    items = (item for item, _ in map(without_seen, decode_entry(payload).items))
    return {decode_part(item.payload).request for item in items if item.kind is ItemKind.PART}

"""A harness in which two replicas act as one member of a Raft cluster.

Each call is made to both replicas, at the same virtual time and with the same random state. After each call, both
must have sent, stored and delivered the same data. Only the first replica's messages reach the network.
"""

from __future__ import annotations

import random
import zlib
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import fields
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import apsw

from django_raftsqlite.core.raft.config import RaftConfig
from django_raftsqlite.core.raft.members import Members
from django_raftsqlite.core.raft.storage.log import RaftLog
from tests.support.simulation import Simulation

from .applying import Difference
from .checkout import Checkout

PARTS = frozenset({"admission", "leadership_transfer", "installation", "membership"})
"""The attributes of a replica that hold components whose methods are called from outside the replica."""


class Pair:
    """A stand-in for a replica that forwards calls to ``one``, the active replica, and to ``other``, the shadow.

    The shadow has a separate log, which begins as a copy of the active replica's log.
    """

    def __init__(
        self,
        one: type,
        other: type,
        checkout: Checkout,
        config: RaftConfig,
        log: RaftLog,
        *,
        send: Callable[[str, dict[str, Any]], bool],
        on_commit: Callable[[int, int, bytes], None],
        **options: Any,
    ) -> None:
        self._members = checkout["raft.members"].Members
        self._told: deque[tuple[Any, ...]] = deque()
        self._path = log.path.with_name(f"{log.path.name}-shadow")
        self._log = _copy(log, self._path, checkout["raft.storage.log"].RaftLog)

        def sends(peer: str, message: dict[str, Any]) -> bool:
            copy = dict(message)
            taken = send(peer, message)
            self._told.append(("sends", peer, copy, taken))
            return taken

        def sends_too(peer: str, message: dict[str, Any]) -> bool:
            *_told, taken = self._next("sends", peer, message)
            return bool(taken)

        def commits(index: int, term: int, payload: bytes) -> None:
            on_commit(index, term, payload)
            self._told.append(("commits", index, term, payload, None))

        def commits_too(index: int, term: int, payload: bytes) -> None:
            self._next("commits", index, term, payload)

        kind = checkout["raft.config"].RaftConfig
        known = {each.name: getattr(config, each.name) for each in fields(kind) if hasattr(config, each.name)}
        self.pair = self._both(
            lambda: one(config, log, send=sends, on_commit=commits, **options),
            lambda: other(
                kind(**{**known, "log": self._path}), self._log, send=sends_too, on_commit=commits_too, **options
            ),
        )

    def __getattr__(self, name: str) -> Any:
        return _Part(self, *self.pair).__getattr__(name)

    def _next(self, *said: Any) -> tuple[Any, ...]:
        if not self._told or self._told[0][:-1] != said:
            raise Difference(f"the other one {said}, the first one {self._told[0] if self._told else 'nothing'}")
        return self._told.popleft()

    def _both(self, one: Callable[[], Any], other: Callable[[], Any]) -> tuple[Any, Any]:
        luck = random.getstate()
        first = _outcome(one)
        after = random.getstate()
        random.setstate(luck)
        second = _outcome(other)
        random.setstate(after)
        if _error(first) != _error(second):
            raise Difference(f"the first one gives {first!r}, the other {second!r}")
        if isinstance(first, Exception):
            raise first
        if self._told:
            raise Difference(f"the other one does not do this: {self._told[0]}")
        return first, second

    def call(self, one: Callable[..., Any], other: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Call both methods, compare the states of the replicas, and return the first method's result."""
        theirs = [self._members.decode(a.index, a.encode()) if isinstance(a, Members) else a for a in arguments]
        first, _ = self._both(lambda: one(*arguments, **options), lambda: other(*theirs, **options))
        mine, shadow = (state(replica) for replica in self.pair)
        for name, value in mine.items():
            if value != shadow[name]:
                raise Difference(f"after {one.__name__}{arguments}, {name} is {value} and {shadow[name]}")
        return first


class _Part:
    """A proxy for the same component of both replicas."""

    def __init__(self, pair: Pair, one: Any, other: Any) -> None:
        self.__dict__.update(_pair=pair, _one=one, _other=other)

    def __getattr__(self, name: str) -> Any:
        one = getattr(self._one, name)
        if name in PARTS:
            return _Part(self._pair, one, getattr(self._other, name))
        if callable(one):
            other = getattr(self._other, name)
            return lambda *arguments, **options: self._pair.call(one, other, *arguments, **options)
        return one

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._one, name, value)
        setattr(self._other, name, value)


def _outcome(step: Callable[[], Any]) -> Any:
    try:
        return step()
    except Difference:
        raise
    except Exception as error:
        return error


def _error(outcome: Any) -> str:
    """Return the class name of an exception, or "" for any other outcome. Classes differ between checkouts."""
    return type(outcome).__name__ if isinstance(outcome, Exception) else ""


def _copy(log: RaftLog, path: Path, kind: type) -> Any:
    path.unlink(missing_ok=True)
    target = apsw.Connection(str(path))
    assert log._connection is not None
    with target.backup("main", log._connection, "main") as backup:
        backup.step()
    target.close()
    return kind(path, durable=False, tail_entries=log._tail_entries)


def state(replica: Any) -> dict[str, Any]:
    """Return the replica's state, on disk and in memory, on which both versions must agree."""
    raft, log = replica._raft, replica.log
    others = sorted(raft._progress)
    return {
        "term": (raft.term, log.getCurrentTerm()),
        "vote": (raft._SyncObj__votedForNodeId, log.getVotedForNodeId()),
        "place": (replica.is_leader, raft.is_candidate, raft.leader),
        "commit index": raft.commit_index,
        "handed over": raft.applied,
        "entries": (log.first_index, log.last_index, log.durable_index),
        "last entry": log.checksums([log.last_index]),
        "members": (log.members.index, log.members.encode()),
        "election": (raft.election_deadline, raft.may_campaign),
        "heartbeat": raft._SyncObj__newAppendEntriesTime if replica.is_leader else None,
        "heard of": sorted((str(node.id), at) for node, at in raft._SyncObj__lastResponseTime.items()),
        "next": [raft._SyncObj__raftNextIndex.get(raft._node(peer)) for peer in others],
        "match": [raft.match(peer) for peer in others],
        "in flight": [list(raft._progress[peer].in_flight) for peer in others],
        "leader heard": replica._elections._leader_heard,
        "grace": replica._elections._grace_given,
        "held back": [(peer, message) for peer, _, message in replica._outbox._held],
        "questions": replica.seq,
    }


@contextmanager
def in_lockstep(checkout: Checkout, other: type | None = None) -> Iterator[Callable[..., Any]]:
    """Yield a replica factory for a :class:`~tests.support.simulation.Simulation`.

    The factory pairs this checkout's Replica with ``other``, which defaults to the Replica of ``checkout``.
    """
    mine = Checkout()
    kind = other or checkout["raft.member.replica"].Replica
    with (
        mock.patch.object(mine["raft.engine.pinned"].MemberNode, "__hash__", _hash),
        mock.patch.object(checkout["raft.engine.pinned"].MemberNode, "__hash__", _hash),
    ):
        yield partial(Pair, mine["raft.member.replica"].Replica, kind, checkout)


def _hash(member: Any) -> int:
    """Hash a member by id, so that the iteration order of sets of members does not depend on memory addresses."""
    return zlib.crc32(member.id.encode())


def play(simulation: Simulation, seconds: float) -> int:
    """Run random operations and faults on the cluster for ``seconds``, and return the number of committed entries."""
    chance = random.Random(f"play {simulation.seed}")
    end = simulation.now + seconds
    number = 0
    while simulation.now < end:
        simulation.run(chance.expovariate(1 / 0.02))
        down = [address for address in simulation.addresses if not simulation.members[address].running]
        up = [address for address in simulation.addresses if address not in down]
        leader = simulation.leader()
        match chance.choices(
            ["write", "read", "crash", "restart", "isolate", "reset", "heal", "stall", "hand over", "cut", "copy"],
            [60, 8, 1, 4, 1, 2, 4, 1, 1, 2, 2],
        )[0]:
            case "write" if leader is not None:
                for _ in range(chance.choice([1, 1, 3])):
                    number += 1
                    simulation.act(leader, lambda replica, n=number: replica.propose(b"%d" % n))
                simulation.act(leader, lambda replica: replica.flush())
            case "read" if leader is not None:
                simulation.act(leader, lambda replica: replica.read_index(lambda _index: None))
            case "crash" if len(up) > 1:
                simulation.crash(chance.choice(up))
            case "restart" if down:
                simulation.restart(chance.choice(down))
            case "isolate":
                simulation.isolate(chance.choice(simulation.addresses))
            case "reset":
                simulation.reset(*chance.sample(simulation.addresses, 2))
            case "heal":
                simulation.heal()
            case "stall" if up:
                simulation.members[chance.choice(up)].stalled_until = simulation.now + chance.choice([0.2, 1.0])
            case "hand over" if leader is not None:
                simulation.act(leader, lambda replica: replica.leadership_transfer.begin(None))
            case "cut" if up:
                member = simulation.members[chance.choice(up)]
                member.kept = len(member.state)
                simulation.compact(member.address)
            case "copy" if len(up) > 1:
                simulation.snapshot(*chance.sample(up, 2))
    return len(simulation.committed)

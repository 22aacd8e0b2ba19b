"""A Raft cluster in one process, with real drivers, logs, threads and loopback sockets."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

from django_raftsqlite.core.node.start.agreement import differences
from django_raftsqlite.core.raft.config import RaftConfig, RaftView
from django_raftsqlite.core.raft.delivery import Listener
from django_raftsqlite.core.raft.driver import RaftDriver

from .deadlines import scaled
from .ports import free_ports

T = TypeVar("T")


def free_addresses(count: int) -> tuple[str, ...]:
    """Return loopback addresses with unused ports, in ascending order."""
    return tuple(sorted(f"127.0.0.1:{port}" for port in free_ports(count)))


def wait_until(condition: Callable[[], T], what: str, *, seconds: float = 15.0) -> T:
    """Return the first true value of ``condition``. On timeout, raise AssertionError that mentions ``what``."""
    deadline = time.monotonic() + scaled(seconds)
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {scaled(seconds):g} s: {what}"
        time.sleep(0.005)
    return value


class Member(Listener):
    """A member that can be stopped and restarted on the same log.

    ``applied`` stands in for a state machine: the list holds (index, payload) pairs in order, and survives a restart
    of the driver. ``messages`` and ``views`` record the messages and views that the driver reported.
    """

    def __init__(self, config: RaftConfig, facts: dict[str, str] | None = None) -> None:
        self.config = config
        self.address = config.address
        self.facts = facts or {}
        self.applied: list[tuple[int, bytes]] = []
        self.messages: list[tuple[str, dict[str, Any]]] = []
        self.views: list[RaftView] = []
        self.threads: set[str] = set()
        self.driver: RaftDriver | None = None

    def start(self) -> RaftDriver:
        self.driver = RaftDriver(
            self.config, self, applied=self.applied[-1][0] if self.applied else 0, facts=self.facts
        )
        self.driver.start()
        return self.driver

    def stop(self, *, hand_over: bool = True) -> None:
        if self.driver is not None:
            self.driver.stop(timeout=5.0, hand_over=hand_over)
            self.driver = None

    def on_message(self, peer: str, message: dict[str, Any]) -> None:
        self.messages.append((peer, message))

    def on_view(self, view: RaftView) -> None:
        self.views.append(view)

    compare = staticmethod(differences)

    def on_commit(self, index: int, term: int, payload: bytes) -> None:
        self.threads.add(threading.current_thread().name)
        self.applied.append((index, payload))

    @property
    def payloads(self) -> list[bytes]:
        return [payload for _, payload in list(self.applied) if payload]

    def on_loop(self, fn: Callable[[RaftDriver], T]) -> T:
        """Run ``fn(driver)`` on the driver's loop, and return the result."""
        assert self.driver is not None
        driver = self.driver
        box: list[T] = []
        ran = threading.Event()

        def run() -> None:
            box.append(fn(driver))
            ran.set()

        assert driver.call(run), "the loop has ended"
        assert ran.wait(15), "the loop does not answer"
        return box[0]

    @property
    def view(self) -> RaftView:
        return self.on_loop(lambda driver: driver.view)

    def propose(self, payload: bytes) -> tuple[int, int] | None:
        return self.on_loop(lambda driver: driver.propose(payload))

    def read_index(self) -> int | None:
        assert self.driver is not None
        driver = self.driver
        box: list[int | None] = []
        done = threading.Event()

        def finish(index: int | None) -> None:
            box.append(index)
            done.set()

        driver.call(lambda: driver.read_index(finish))
        assert done.wait(15), "the read was not answered"
        return box[0]


class InProcessDrivers:
    """The members of one cluster. As a context manager, the cluster stops all members on exit."""

    def __init__(self, folder: Path, count: int = 3, **settings: Any) -> None:
        settings.setdefault("secret", "a secret of the tests")
        settings.setdefault("election_timeout", 0.3)
        settings.setdefault("durable", False)  # the tests must not depend on the speed of the disk
        addresses = free_addresses(count)
        self.members = [
            Member(RaftConfig(address, addresses, folder / f"n{number}.raft" / "log", **settings))
            for number, address in enumerate(addresses)
        ]

    def __enter__(self) -> InProcessDrivers:
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.members:
            member.stop(hand_over=False)

    def start(self) -> InProcessDrivers:
        for member in self.members:
            member.start()
        return self

    @property
    def alive(self) -> list[Member]:
        return [member for member in self.members if member.driver is not None]

    def leader(self, *, other_than: str | None = None) -> Member:
        """Wait until all running members agree on an established leader, and return that leader."""
        return self.leader_of(self.alive, other_than=other_than)

    def leader_of(self, members: list[Member], *, other_than: str | None = None) -> Member:
        """Wait until ``members`` agree on an established leader, and return that leader. Ignore failed members."""

        def find() -> Member | None:
            views = [(member, member.view) for member in members]
            sound = [(member, view) for member, view in views if view.role != "failed"]
            leaders = {view.leader for _, view in sound}
            for member, view in sound:
                if view.role == "leader" and view.established and leaders == {member.address} != {other_than}:
                    return member
            return None

        return wait_until(find, "a leader that all agree on")

    def commit(self, payload: bytes) -> Member:
        """Propose a unique payload until a leader has accepted and applied the payload, and return that leader."""
        while True:
            leader = self.leader()
            place = leader.propose(payload)
            if place is None:
                continue  # the leader has changed meanwhile
            what = f"something is committed in the place of {payload!r}"
            if wait_until(lambda index=place[0]: self._at(index), what) == payload:  # type: ignore[misc]
                wait_until(lambda leader=leader: payload in leader.payloads, f"{payload!r} is applied")  # type: ignore[misc]
                return leader

    def _at(self, index: int) -> bytes | None:
        """Return the payload that any running member applied at ``index``, ``b"-"`` for Raft's own entry, or None."""
        return next((said or b"-" for member in self.alive for at, said in list(member.applied) if at == index), None)

    def everywhere(self, payload: bytes) -> None:
        """Wait until all running members have applied the payload."""
        for member in self.alive:
            wait_until(lambda member=member: payload in member.payloads, f"{member.address} applied {payload!r}")


def other_settings(member: Member, **changes: Any) -> Member:
    """Return a new Member with the configuration of ``member``, modified by ``changes``."""
    return Member(replace(member.config, **changes), member.facts)

"""Members of different versions in one cluster: upgraded one by one under writes, or else refused."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgpack
import pytest

from django_raftsqlite.core.common.protocols import NEWEST, OLDEST
from django_raftsqlite.core.exceptions import (
    CommitOutcomeUnknown,
    HostLost,
    LeaseTimeout,
    OperationalError,
    Unavailable,
)
from django_raftsqlite.core.node.cluster.leader import Leader
from django_raftsqlite.core.node.protocol import Protocol
from django_raftsqlite.core.raft.driver import RaftDriver
from django_raftsqlite.core.sqlite.entry import ItemKind, decode_entry
from django_raftsqlite.management.text import outcome_of
from tests.support.nodes import InProcessNodes, eventually, read, write

OLD, NEW = (OLDEST, OLDEST), (OLDEST, NEWEST)
DEADLINE = 60.0


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[InProcessNodes]:
    """Three nodes of the previous release's protocol version."""
    made = InProcessNodes(tmp_path, 3, protocols=OLD, durable=False)
    try:
        made.start()
        made.leader()
        write(
            made.nodes[0], "CREATE TABLE t(id INTEGER PRIMARY KEY, author INT, number INT, UNIQUE (author, number))"
        )
        yield made
    finally:
        made.close()


def become(made: InProcessNodes, number: int, protocols: tuple[int, int]) -> None:
    """Stop a node, and start it with another version of the program."""
    made.nodes[number].close()
    made.configs[number] = replace(made.configs[number], protocols=protocols)
    made.restart(number)


def protocol(made: InProcessNodes, number: int) -> dict[str, Any]:
    told: dict[str, Any] = made.nodes[number].status()["protocol"]
    return told


def distances(made: InProcessNodes, number: int) -> list[float]:
    """The round trips that a node knows."""
    members = made.nodes[number].status()["members"]
    return [member["round_trip"] for member in members if member["round_trip"] is not None]


def uses(made: InProcessNodes, version: int) -> bool:
    return all(protocol(made, number)["used"] == version for number in range(3))


class Writer:
    """Writes numbers through whichever node there is at its place, in autocommit and in transactions."""

    def __init__(self, made: InProcessNodes, number: int) -> None:
        self._made = made
        self._number = number
        self._stop = threading.Event()
        self.acknowledged: set[int] = set()
        self.uncertain: set[int] = set()
        self.error: BaseException | None = None
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        try:
            attempt = 0
            while not self._stop.is_set():
                attempt += 1
                self._write(attempt)
        except BaseException as error:
            self.error = error

    def _write(self, number: int) -> None:
        node = self._made.nodes[self._number]
        try:
            write(node, "INSERT INTO t(author, number) VALUES (?, ?)", self._number, number, timeout=5)
        except CommitOutcomeUnknown:
            self.uncertain.add(number)
        except (Unavailable, LeaseTimeout, HostLost):
            pass
        except OperationalError:
            if not node.closed:
                raise
            time.sleep(0.01)
        else:
            self.acknowledged.add(number)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join(DEADLINE)
        assert not self._thread.is_alive()
        if self.error is not None:
            raise self.error


def check_written(made: InProcessNodes, writers: list[Writer]) -> None:
    """Nothing that was acknowledged is lost, nothing is there twice or was refused."""
    for number, writer in enumerate(writers):
        rows = [each for (each,) in read(made.nodes[0], "SELECT number FROM t WHERE author = ?", number)]
        assert len(rows) == len(set(rows))
        assert writer.acknowledged <= set(rows) <= writer.acknowledged | writer.uncertain
    print({number: len(writer.acknowledged) for number, writer in enumerate(writers)}, "writes acknowledged")


def test_a_cluster_is_upgraded_one_node_at_a_time_under_writes(trio: InProcessNodes) -> None:
    """Nothing is lost or doubled, and the old protocol stays until the last node is upgraded."""
    writers = [Writer(trio, number) for number in range(3)]
    try:
        leader = trio.leader()
        # A follower, the other follower, the leader: the leadership is handed over to an upgraded node.
        order = [number for number in range(3) if number != leader] + [leader]
        for done, number in enumerate(order):
            become(trio, number, NEW)
            before = [len(writer.acknowledged) for writer in writers]
            eventually(
                lambda before=before: all(len(w.acknowledged) > n for w, n in zip(writers, before, strict=True)),
                f"all nodes write when {done + 1} are upgraded",
                DEADLINE,
            )
            if done < 2:
                old = [trio.peers[each] for each in order[done + 1 :]]
                waits_for = sorted(f"{each} speaks {OLDEST} at most" for each in old)
                eventually(
                    lambda n=number, waits_for=waits_for: protocol(trio, n)["waits_for"] == waits_for,
                    "it is told for whom the next protocol waits",
                    DEADLINE,
                )
                assert uses(trio, OLDEST)
        eventually(lambda: uses(trio, NEW[1]), "the group uses the new protocol", DEADLINE)
        verification = trio.nodes[0].backend().verify(timeout=20)
        eventually(lambda: all(len(distances(trio, number)) == 2 for number in range(3)), "they measure", DEADLINE)
    finally:
        for writer in writers:
            writer.stop()
    trio.settle()

    def verified() -> bool:
        found = outcome_of(verification, trio.nodes[0].status()["members"])
        return found.complete and found.status == 0

    eventually(verified, "the contents are the same", DEADLINE)
    check_written(trio, writers)


def test_a_node_that_was_downgraded_too_late_does_not_start_and_says_why(trio: InProcessNodes) -> None:
    for number in range(3):
        become(trio, number, NEW)
    eventually(lambda: uses(trio, NEW[1]), "the group uses the new protocol", DEADLINE)
    with pytest.raises(
        OperationalError, match=rf"uses protocol {NEWEST}, and this version .* speaks {OLDEST} at most: it can no lo"
    ):
        become(trio, 0, OLD)
    write(trio.nodes[1], "INSERT INTO t(author, number) VALUES (1, 1)")
    become(trio, 0, NEW)
    trio.settle()


def test_an_old_node_with_an_empty_disk_is_kept_out_of_a_cluster_that_went_on(
    trio: InProcessNodes, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    """Both sides say which one to upgrade; the cluster goes on without it."""
    for number in range(3):
        become(trio, number, NEW)
    eventually(lambda: uses(trio, NEW[1]), "the group uses the new protocol", DEADLINE)
    trio.nodes[2].close()
    trio.configs[2] = replace(trio.configs[2], name=tmp_path / "empty.sqlite3", protocols=OLD)
    logging.getLogger("django_raftsqlite").addHandler(caplog.handler)
    try:
        trio.restart(2)
        text = f"upgrade '{trio.peers[2]}' first: it speaks protocol 1 to {OLDEST}, and '"
        for beginning in ("Refused a connection from", "No session with"):
            eventually(
                lambda beginning=beginning: [
                    each for each in caplog.messages if each.startswith(beginning) and text in each
                ],
                f"it is said why, with {beginning!r}",
                DEADLINE,
            )
    finally:
        logging.getLogger("django_raftsqlite").removeHandler(caplog.handler)
    write(trio.nodes[0], "INSERT INTO t(author, number) VALUES (1, 1)")
    reachable = {each["address"]: each["reachable"] for each in trio.nodes[2].status()["members"]}
    assert reachable == {trio.peers[0]: False, trio.peers[1]: False, trio.peers[2]: True}


@pytest.mark.parametrize(
    ("founders", "absent", "first"),
    [([NEW], 0, NEWEST), ([NEW] * 3, 0, NEWEST), ([NEW, NEW, OLD], 0, OLDEST), ([NEW, NEW, OLD], 1, OLDEST)],
    ids=["alone", "three", "one of the previous release", "one that starts later"],
)
def test_a_new_cluster_begins_with_the_newest_protocol_that_all_founders_may_speak(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, founders: list[tuple[int, int]], absent: int, first: int
) -> None:
    proposed, propose, tick, may_begin = [], RaftDriver.propose, Protocol.tick, threading.Event()
    monkeypatch.setattr(RaftDriver, "propose", lambda self, entry: proposed.append(entry) or propose(self, entry))
    monkeypatch.setattr(Protocol, "tick", lambda *arguments: may_begin.is_set() and tick(*arguments))
    made = InProcessNodes(tmp_path, len(founders), durable=False)
    try:
        for number, protocols in enumerate(founders):
            become(made, number, protocols)
        leader = made.host(made.leader())
        eventually(lambda: len(leader._member_reports.recent()) == len(founders) - 1, "all have reported")
        for node in made.nodes[len(founders) - absent :]:
            node.close()
        eventually(lambda: len(made.host(0).view.connected) == len(founders) - absent - 1, "the absent are gone")
        may_begin.set()
        write(made.nodes[0], "CREATE TABLE t(a)")
        assert decode_entry(proposed[0]).items == ((ItemKind.PROTOCOL, msgpack.packb([first])),)
        if absent:
            made.restart(2)
        made.settle()
        assert {protocol(made, number)["used"] for number in range(len(founders))} == {first}
    finally:
        made.close()


def test_no_write_is_sent_while_a_leader_of_the_previous_release_keeps_an_older_protocol(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such a leader accepts writes under any protocol, where a random rowid would make the members differ."""
    made = InProcessNodes(tmp_path, 1, durable=False)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(Leader, "needs_protocol", False)
            made.start()
            made.leader()
            with pytest.raises(Unavailable, match=f"writes only from protocol {OLDEST} on, and its cluster uses 1"):
                write(made.nodes[0], "CREATE TABLE t(a)", timeout=1)
        write(made.nodes[0], "CREATE TABLE t(a)")
        assert protocol(made, 0)["used"] == NEWEST
    finally:
        made.close()

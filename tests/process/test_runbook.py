"""docs/runbook.md from top to bottom, by its own commands, while web servers write: nothing is lost."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path
from typing import Any

import pytest

from tests.support.pages import procedures
from tests.support.ports import free_ports

from .cluster import ROOT, SECRET, TESTPROJECT, wait_until
from .runbook import (
    TIMEOUT_SECONDS,
    Crew,
    Line,
    Machine,
    Runbook,
    Written,
    next_code,
    next_version,
    pauses,
    rows_in,
    shutdown,
)

RENEWED_DAYS = 1000
NEW_SECRET = "another secret for the tests, as long"
THOROUGH = "RAFTSQLITE_SOAK_SECONDS" in os.environ
"""``make runbook``: every member moves to a new address, not only one, and the group keeps five members."""


@pytest.fixture
def crew(tmp_path: Path) -> Iterator[Crew]:
    """The page, no machines yet, and two versions of package and application. All processes end with it, their logs
    are shown."""
    (tmp_path / "srv").mkdir()
    package, application = next_version(tmp_path / "next"), next_code(tmp_path / "release")
    paths = [[], [package], [application, package]]
    made = Crew(Runbook(procedures()), tmp_path, *([*path, ROOT, TESTPROJECT] for path in paths))
    try:
        yield made
    finally:
        shutdown(made.machines)
        for machine in made.machines:
            print(machine.tail())


def in_turn(machines: Iterable[Machine]) -> Iterator[Machine]:
    """One after the other, the leader last."""
    left = list(machines)
    while left:
        leader = wait_until("a leader", lambda: (left[0].status() or {}).get("leader"), TIMEOUT_SECONDS, every=0.2)
        left.sort(key=lambda machine: machine.address == leader)
        yield left.pop(0)


class Writes:
    """What the web servers of all machines wrote, and what may be missing of it."""

    def __init__(self, crew: Crew) -> None:
        self._crew = crew
        self.undone: set[str] = set()
        """What was acknowledged and then undone on purpose."""

    def all(self) -> list[Written]:
        """Those of a web server are in their order."""
        return [write for machine in self._crew.machines for write in machine.written()]

    def acknowledged(self) -> set[str]:
        return {write.text for write in self.all() if write.ended is not None}

    def wait_for_more(self) -> None:
        """Until each web server that runs has had a write acknowledged that began now."""
        now = time.monotonic()
        for machine in self._crew.machines:
            if "shop-web" in machine.running:
                wait_until(
                    f"{machine} writes",
                    lambda machine=machine: any(w.began > now and w.ended for w in machine.written()),
                    TIMEOUT_SECONDS,
                )

    def check(self, machine: Machine) -> set[str]:
        """Nothing that was acknowledged is missing, nothing is there twice or out of nothing; what there is."""
        acknowledged = self.acknowledged()
        machine.manage("raft", "verify")  # all have applied what came before, and have the same
        found = rows_in(machine.file)
        rows = set(found)
        assert len(found) == len(rows), "a write is there twice"
        assert rows <= {write.text for write in self.all()}
        assert acknowledged - self.undone <= rows, sorted(acknowledged - self.undone - rows)
        return rows

    def by_server(self) -> Iterator[tuple[str, list[Written]]]:
        """Each web server's acknowledged writes, in order."""
        writes = [write for write in self.all() if write.ended is not None]
        for name, of_one in groupby(writes, lambda write: write.text.split()[0]):
            yield name, list(of_one)


@pytest.mark.timeout(1200)
@pytest.mark.soak
def test_the_runbook_from_top_to_bottom_loses_nothing_while_writers_write(crew: Crew) -> None:
    """The commands that run on machines come from the page, or are the steps of deploy.sh. The nodes are
    upgraded to another version of the package, with a protocol of its own."""
    book, machines, writes = crew.book, crew.machines, Writes(crew)
    addresses = iter([f"127.0.0.1:{port}" for port in free_ports(20)])
    initial_members = [next(addresses) for _ in range(3)]
    crew.stands_for.update({f"10.0.0.{number}:7100": address for number, address in enumerate(initial_members, 1)})
    crew.stands_for.update({"/var/tmp": str(crew.folder / "srv")})
    old = certify(crew, "authority")
    group: dict[str, Any] = {"secret": SECRET, "tls": old, "archive": {"storage": "backups", "interval": 0.5}}

    crew.begin("Install")
    for address in initial_members:
        crew.machine(address, peers=initial_members, **group).start_service("shop-node")
    first, second, _ = machines
    first.manage("raft", "status", "--wait", str(TIMEOUT_SECONDS))
    first.manage("migrate")
    for machine in machines:
        machine.start_service("shop-web")
    writes.wait_for_more()
    crew.do(book.take("What is going on"), first)

    def add(member: Machine, address: str) -> None:
        crew.stands_for["10.0.0.4:7100"] = address
        crew.do(book.take("Add a machine"), member)
        member.manage("raft", "add", address)
        crew.machine(address, join=[member.address], **group).up()
        crew.do([Line(("shop-manage", "raft", "status"), "until 10.0.0.4 is a voter")], member)

    for _ in range(2):
        crew.begin("Add a machine")
        add(first, next(addresses))

    crew.begin("A machine is dead")
    second.kill()
    add(first, next(addresses))
    crew.do(book.take("A machine is dead"), first)

    for leaving in [each for each in machines if each is not second][: None if THOROUGH else 1]:
        crew.begin("Move to a new address")
        crew.stands_for["10.0.0.1:7100"] = leaving.address
        staying = next(each for each in reversed(machines) if each.running and each is not leaving)
        add(staying, next(addresses))
        crew.do(book.take("Move to a new address"), staying, on_the_old_machine=leaving)

    members = [machine for machine in machines if machine.running]
    assert len(members) == 5
    while not THOROUGH and len(members) > 3:
        leaving = members.pop()
        crew.stands_for["10.0.0.1:7100"] = leaving.address
        crew.do(book.take("Move to a new address"), members[0], on_the_old_machine=leaving)

    crew.begin("Upgrade")
    used = protocol_of(members[0])["used"]
    for machine in in_turn(members):
        assert protocol_of(members[0])["used"] == used
        machine.down()
        machine.code = crew.upgraded
        machine.up()
        machine.manage("raft", "status", "--wait", str(TIMEOUT_SECONDS))
    wait_until(
        "the group uses the new protocol", lambda: protocol_of(members[0])["used"] == used + 1, TIMEOUT_SECONDS
    )
    members[0].manage("migrate")

    crew.begin("Deploy your own code with a migration")
    crew.do(book.take("Deploy your own code with a migration"), members[0])
    for machine in members:
        machine.code = crew.deployed
        if machine is members[0]:
            machine.manage("migrate")
        machine.reload()
        writes.wait_for_more()  # of the new code and of the old one

    crew.begin("Renew a certificate")
    for name in ("certificate", "key"):
        Path(old[name]).unlink()
    folder = str(crew.folder / "authority")
    crew.desk.manage("raft", "cert", "issue", "127.0.0.1", "--dir", folder, "--days", str(RENEWED_DAYS))
    crew.do(book.take("Renew a certificate"), members[0])
    later = time.time() + (RENEWED_DAYS - 1) * 86400
    wait_until(
        "all use it",
        lambda: all(each.status()["certificate"]["expires"] > later for each in members),
        TIMEOUT_SECONDS,
    )
    writes.wait_for_more()

    crew.begin("A new authority and secret")  # docs/security.md
    new_ones = certify(crew, "new-authority")
    both = {"authority": [old["authority"], new_ones["authority"]]}
    for change in (
        {"secret": [SECRET, NEW_SECRET], "tls": {**old, **both}},
        {"secret": [SECRET, NEW_SECRET], "tls": {**new_ones, **both}},
        {"secret": NEW_SECRET, "tls": new_ones},
    ):
        group |= change
        for machine in in_turn(members):
            machine.options.update(change)
            machine.down()
            machine.up()
            machine.manage("raft", "status", "--wait", str(TIMEOUT_SECONDS))
    writes.wait_for_more()
    writes.check(members[1])

    crew.begin("Restore")
    first = time.monotonic()
    members[0].manage("raft", "backup", "--storage", "backups")  # what the timer does every night
    saved = Restored(first, time.monotonic())
    lines = book.take("Restore", 0)
    until = next(number for number, line in enumerate(lines, 1) if "restore" in line.words)
    with restoring(writes, saved):
        crew.do(lines[:until], members[2])
    crew.do(lines[until:], members[2])
    check_restored(writes, members[1], saved)

    crew.begin("Restore, to a moment")
    before, moment, after = time.monotonic(), datetime.now(UTC), time.monotonic()
    crew.stands_for["2026-11-20T14:03:00Z"] = moment.isoformat(timespec="milliseconds")
    saved = Restored(before - 0.005, after + 0.005)
    writes.wait_for_more()
    index = max(status["commit_index"] for machine in members if (status := machine.status()) is not None)
    wait_until(f"the log is archived up to {index}", lambda: archived(members, index), TIMEOUT_SECONDS, every=0.2)
    with restoring(writes, saved):
        crew.do(book.take("Restore", 1), members[-2])
    check_restored(writes, members[-1], saved)

    crew.begin("Get one row back")
    delete = "from ledger.models import Event; row = Event.objects.first(); print(row.pk, row.text); row.delete()"
    key, text = members[0].manage("shell", "--verbosity", "0", "--command", delete).splitlines()[-1].split(" ", 1)
    assert text not in rows_in(members[0].file)
    crew.stands_for.update({"shop.Order": "ledger.Event", "4711": key})
    crew.do(book.take("Get one row back"), members[0])
    assert text in writes.check(members[1])

    crew.do(book.take("A node is suspect"), members[0])  # how it becomes so, and heals, is test_divergence's matter

    crew.do(book.take("A node is stuck"), members[0])  # and this is test_stuck's
    crew.do(book.take("A node is stuck", 1), members[0], expected=1)  # nothing is undecided; see test_aborts

    look, end = book.take("A transaction blocks the others")
    crew.do([look], members[0])
    crew.do([end], members[0], expected=1)  # there is none of that id; that others end is test_ended_transactions'

    crew.do(book.take("Two histories"), members[0])  # test_histories'

    crew.begin("Two copies differ")  # how they come to differ is test_divergence's matter
    save, repair, rebuild = (book.take("Two copies differ", number) for number in range(3))
    crew.do([*save, *rebuild, *repair], members[1])
    assert rows_in(crew.folder / "srv" / "third.sqlite3")
    assert rows_in(crew.folder / "srv" / "mine.sqlite3")
    assert rows_in(members[1].folder / "differing" / "db.sqlite3"), "the copy that was called wrong is kept"
    writes.wait_for_more()
    writes.check(members[1])

    crew.begin("No quorum")
    majority = len(members) // 2 + 1  # two of three, or three of five
    for machine in members[:majority]:
        machine.kill()
    told = {}
    for machine in members[majority:]:
        crew.do(book.take("No quorum", 0), machine, expected=None)
        status = machine.status()
        assert status is not None
        told[machine] = status["last_index"], status["version"]
    saved = max(told, key=lambda machine: told[machine])
    other = next(machine for machine in reversed(members) if machine is not saved)
    other.kill()
    crew.stands_for["10.0.0.1:7100"] = saved.address
    crew.stands_for["10.0.0.5:7100"] = other.address
    crew.stands_for["10.0.0.6:7100"] = address = next(addresses)
    crew.do(book.take("No quorum", 1), saved)
    for each in (other.address, address):
        add(saved, each)
    crew.do(book.take("No quorum", 2), saved)
    writes.wait_for_more()
    check_recovered(writes, saved)

    crew.begin("All addresses change")
    left = [machine for machine in machines if machine.running]
    moved = {machine: next(addresses) for machine in left}
    assert len(left) == 3
    for number, (machine, new) in enumerate(moved.items(), 1):
        crew.stands_for[f"10.0.0.{number}:7100=10.0.2.{number}:7100"] = f"{machine.address}={new}"
    stop, *_, readdress, start = book.take("All addresses change")
    for machine in left:
        crew.do([stop], machine)
    for machine, machine.address in moved.items():
        others = [each for each in moved.values() if each != machine.address]
        machine.options |= {"node": machine.address, "peers": None, "join": others}
        crew.do([readdress], machine)
    for machine in left:
        crew.do([start], machine)
    writes.wait_for_more()
    writes.check(left[-1])

    crew.begin("All is lost")
    shutdown(machines)
    newest = newest_backup(crew.folder)
    peers = [next(addresses) for _ in range(3)]
    lines = book.take("All is lost")
    made = [crew.machine(each, peers=peers, **group) for each in peers]
    for machine in made:
        machine.start_service("shop-node")
    for machine in made:
        machine.manage("raft", "status", "--wait", str(TIMEOUT_SECONDS))
    crew.do(lines, made[0])
    made[0].manage("raft", "verify")
    assert set(rows_in(made[1].file)) > set(rows_in(newest)), "the archive has the writes since that backup"
    crew.end()

    stop, put_aside, start, *load = book.take("A node is suspect", 1)  # "No member is healthy"
    for machine in made:
        crew.do([stop], machine)
    for machine in made:
        shutil.copy(newest, machine.file)
        crew.do([put_aside, start], machine)
        machine.start_service("shop-node")  # without its writer, so that the content can be compared
    made[0].manage("raft", "status", "--wait", str(TIMEOUT_SECONDS))
    crew.do(load, made[0])
    made[0].manage("raft", "verify")
    assert rows_in(made[2].file) == rows_in(newest)

    assert not book.left, "lines of the page that were not carried out"
    report(crew, writes)


@dataclass
class Restored:
    """A restore, in seconds of the monotonic clock: the state of a moment between ``first`` and ``last`` was put in
    the place of that of a moment between ``began`` and ``ended``."""

    first: float
    last: float
    began: float = 0.0
    ended: float = 0.0


@contextmanager
def restoring(writes: Writes, restored: Restored) -> Iterator[None]:
    """There are writes before it, which it undoes, and after it."""
    writes.wait_for_more()
    restored.began = time.monotonic()
    yield
    restored.ended = time.monotonic()
    writes.wait_for_more()


def check_restored(writes: Writes, machine: Machine, restored: Restored) -> None:
    """Of each web server's acknowledged writes, first some are there, then some are undone, then all are there: those
    between the two moments, and no others."""
    servers = list(writes.by_server())
    machine.manage("raft", "verify")
    rows = set(rows_in(machine.file))
    undone = set()
    for name, of_one in servers:
        known = [each for each in of_one if each.text not in writes.undone]
        there = [each.text in rows for each in known]
        changes = [key for key, _ in groupby(there)]
        assert changes in ([], [True], [True, False], [True, False, True], [False], [False, True]), (name, there)
        for write, is_there in zip(known, there, strict=True):
            assert write.ended is not None
            if is_there:
                assert write.began < restored.last or write.ended > restored.began, f"{write} is not undone"
            else:
                assert write.ended > restored.first, f"{write} was acknowledged before {restored}, and is lost"
                assert write.began < restored.ended, f"{write} began after {restored}, and is lost"
                undone.add(write.text)
    assert undone, "the restore has undone nothing"
    print(f"the restore has undone {len(undone)} writes that came after what was restored")
    writes.undone |= undone
    writes.check(machine)


def archived(members: Sequence[Machine], index: int) -> bool:
    """Whether the archive has all up to a log index."""
    told = [status["archive"]["index"] for machine in members if (status := machine.status()) is not None]
    return any(each is not None and each >= index for each in told)


def check_recovered(writes: Writes, saved: Machine) -> None:
    """The one machine that was left has all that it had acknowledged itself; what others had acknowledged may be
    missing from some write on."""
    servers = list(writes.by_server())
    saved.manage("raft", "verify")
    rows = set(rows_in(saved.file))
    gone: set[str] = set()
    for name, of_one in servers:
        missing = [each.text not in rows and each.text not in writes.undone for each in of_one]
        assert missing == sorted(missing), (name, missing)
        assert name.split(".")[0] != str(saved.index) or not any(missing)
        gone |= {each.text for each, is_missing in zip(of_one, missing, strict=True) if is_missing}
    print(f"{len(gone)} writes had not reached the machine that was left")
    writes.undone |= gone
    writes.check(saved)


def report(crew: Crew, writes: Writes) -> None:
    """What is to be known of it."""
    for step in pauses(crew.steps, crew.machines):
        assert step.writes or step.name == "All is lost"
        waited = (
            f"longest pause {step.pause:.2f} s, slowest write {step.slowest:.2f} s"
            if step.writes
            else "no web server"
        )
        print(f"{step.name:<33} {step.seconds:5.1f} s, {step.writes:4} writes, {waited}")
    print(f"{len(writes.acknowledged())} writes acknowledged, {len(writes.undone)} undone on purpose, 0 lost")


def certify(crew: Crew, name: str) -> dict[str, str]:
    """An authority of its own, and a certificate for this machine: what ``tls`` takes."""
    folder = crew.folder / name
    crew.desk.manage("raft", "cert", "init", "--dir", str(folder))
    crew.desk.manage("raft", "cert", "issue", "127.0.0.1", "--dir", str(folder))
    return {
        "certificate": str(folder / "127.0.0.1.pem"),
        "key": str(folder / "127.0.0.1.key"),
        "authority": str(folder / "authority.pem"),
    }


def newest_backup(folder: Path) -> Path:
    """The one that ``raft restore`` takes."""
    return max((folder / "backups").rglob("*.sqlite3"), key=lambda path: path.stat().st_mtime_ns)


def protocol_of(machine: Machine) -> dict[str, Any]:
    """What its status says of the protocol."""
    status = wait_until(f"{machine} answers", machine.status, TIMEOUT_SECONDS)
    told: dict[str, Any] = status["protocol"]
    return told

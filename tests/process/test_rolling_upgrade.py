"""A Django project leaves the previous release and goes back, as docs/upgrading.md says: node by node, under load."""

from __future__ import annotations

import itertools
import json
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from django_raftsqlite import __version__
from django_raftsqlite.core.common.protocols import NEWEST
from tests.support import setups
from tests.support.archives import PREVIOUS
from tests.support.deadlines import scaled
from tests.support.marks import soak
from tests.support.nodes import eventually
from tests.support.ports import free_ports

from .upgraded_site import DEADLINE, Machine, pip

ROOT = Path(__file__).parents[2]
REGISTRAR = "shop.sql.register"
UNFINISHED = "an upgrade is unfinished"

NewMachines = Callable[[Path, list[str | None]], list[Machine]]

pytestmark = pytest.mark.timeout(600)


def code_in(folder: Path) -> dict[Path, bytes]:
    return {path.relative_to(folder): path.read_bytes() for path in (folder / "django_raftsqlite").rglob("*.py")}


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the wheel of this checkout."""
    folder = tmp_path_factory.mktemp("dist")
    pip("wheel", "--no-deps", "--wheel-dir", folder, ROOT)
    return folder


@pytest.fixture
def upgrade(dist: Path) -> list[str | Path]:
    """The words after ``pip install`` that upgrade to the code of this checkout."""
    return ["--upgrade", "--find-links", dist, "django-raftsqlite"]


@pytest.fixture
def new_machines(tmp_path: Path) -> Iterator[NewMachines]:
    """Makes three machines with a release and a registrar each. Of two machines, the later one dials."""
    made: list[Machine] = []

    def make(release: Path, registrars: list[str | None]) -> list[Machine]:
        peers = sorted(f"127.0.0.1:{port}" for port in free_ports(3))
        for number, (address, registrar) in enumerate(zip(peers, registrars, strict=True)):
            options = {"node": address, "peers": peers, "secret": "s" * 32, "timeout": 60}
            functions = {"functions": registrar} if registrar else {}
            made.append(Machine(tmp_path / str(number), release, options | functions))
        return made

    yield make
    for machine in made:
        machine.close()
        print(f"The log of {machine.address}:\n{machine.log()}")


@contextmanager
def customers(machines: list[Machine]) -> Iterator[dict[Machine, list[str]]]:
    """Send orders to every machine, each order once, and yield those that each machine has acknowledged."""
    acknowledged: dict[Machine, list[str]] = {machine: [] for machine in machines}
    enough = threading.Event()

    def order(machine: Machine) -> None:
        for number in itertools.count():
            if name := machine.ask("POST", f"/order/{machines.index(machine)}/{number}"):
                acknowledged[machine].append(name)
            if enough.wait(0.2):
                return

    threads = [threading.Thread(target=order, args=(machine,)) for machine in machines]
    for thread in threads:
        thread.start()
    try:
        yield acknowledged
    finally:
        enough.set()
        for thread in threads:
            thread.join()


def see_writes(acknowledged: dict[Machine, list[str]], machines: list[Machine]) -> None:
    """Wait until each of these machines has acknowledged more orders."""
    wanted = {machine: len(acknowledged[machine]) + 3 for machine in machines}
    eventually(lambda: all(len(acknowledged[each]) >= wanted[each] for each in machines), "they write", DEADLINE)


def roll(acknowledged: dict[Machine, list[str]], install: list[str | Path], version: str, count: int) -> int:
    """Install a version on ``count`` machines in turn. Return the orders of a job that ran across the change."""
    machines = low, middle, high = list(acknowledged)
    # In this order a changed node dials an unchanged one, and is dialled by one, whichever node leads.
    waiting, worker = [middle, low, high][:count], None
    while waiting:
        leader = waiting[0].served_status()["leader"]
        machine = min(waiting, key=lambda each: each.address == leader)
        waiting.remove(machine)
        machine.stop()
        machine.install(*install)
        see_writes(acknowledged, [other for other in machines if other is not machine])
        machine.serve()
        machine.manage("raft", "status", "--wait", str(scaled(60)))
        assert machine.served_status()["package"] == version
        eventually(
            lambda machine=machine: all(member["reachable"] for member in machine.served_status()["members"]),
            "the changed node has a session with both others",
            DEADLINE,
        )
        if worker is None:
            (worker := machine).start_job()
            newer = machine if version == __version__ else waiting[0]
            eventually(
                lambda newer=newer: UNFINISHED in newer.manage("raft", "status"), "the status says so", DEADLINE
            )
        see_writes(acknowledged, machines)
    if count == len(machines):
        eventually(lambda: low.served_status()["protocol"]["used"] == NEWEST, "the newest protocol is used", DEADLINE)
    return worker.finish_job()


# In CI, test_older_releases.py has the way back.
@pytest.mark.parametrize(
    ("setup", "registrar", "goes_back"),
    [("postgresql", None, False), soak("postgresql", None, True), soak("sqlite", REGISTRAR, True)],
)
def test_a_project_is_upgraded_and_taken_back_node_by_node_and_keeps_every_acknowledged_write_once(
    setup: str, registrar: str | None, goes_back: bool, new_machines: NewMachines, upgrade: list[str | Path]
) -> None:
    machines = low, middle, high = new_machines(PREVIOUS, [registrar] * 3)
    for machine in machines:
        machine.configure({**setups.RECOMMENDED[setup], "catalog": setup == "postgresql"})
        machine.start_node()
    for machine in machines:  # runserver reads at once, which needs a majority
        machine.start_web_server()
    low.manage("migrate", "--run-syncdb")

    def check_indexes() -> None:
        """Assert that the running version uses the other version's indexes as they are."""
        if setup == "postgresql":
            plans = low.ask("GET", "/plans")
            assert all(f"INDEX {name} " in plans[name] for name in ("by_name", "by_day", "by_third")), plans
            assert "The index" not in low.manage("raft", "status")
            # The command may also say "building the index", when it files rows that the customers have just written.
            assert not re.findall(r".*(?<!building) the index.*", low.manage("raft", "compatibility"))

    with customers(machines) as acknowledged:
        see_writes(acknowledged, machines)
        saved = 0
        if goes_back:
            # The way back is open until the last machine is upgraded, which switches the protocol.
            saved += roll(acknowledged, upgrade, __version__, count=2)
            low.manage("raft", "backup", "newer.sqlite3")
            saved += roll(acknowledged, [PREVIOUS], PREVIOUS.name.split("-")[1], count=2)
            check_indexes()
            low.manage("raft", "restore", "newer.sqlite3", "--into", "read.sqlite3")

        saved += roll(acknowledged, upgrade, __version__, count=3)
        assert all(code_in(machine.packages) == code_in(ROOT) for machine in machines)
        assert "The index" not in low.manage("raft", "status")  # migrate would build it, and so hide the fault
        low.manage("migrate")
        check_indexes()
        assert UNFINISHED not in low.manage("raft", "status")

    assert not any("a wrong answer" in machine.log() for machine in machines)
    assert [path for machine in machines for path in machine.failures] == []
    low.manage("raft", "verify")
    eventually(
        lambda: low.ask("GET", "/orders") == middle.ask("GET", "/orders") == high.ask("GET", "/orders"), "same"
    )
    orders = low.ask("GET", "/orders")
    names = [name for _, name, _ in orders]
    assert len(names) == len(set(names))
    assert sum(name.startswith("job ") for name in names) == saved
    assert set(names) >= set(itertools.chain(*acknowledged.values()))
    assert all(label == name[::-1].upper() for _, name, label in orders)
    differences = [line for machine in machines for line in machine.log().splitlines() if " differs: " in line]
    assert differences
    assert [line for line in differences if "django-raftsqlite differs: " not in line] == []


@pytest.mark.soak
def test_an_upgraded_node_with_another_registrar_is_refused_whichever_side_dials(
    new_machines: NewMachines, upgrade: list[str | Path]
) -> None:
    registrars: list[str | None] = [REGISTRAR, "shop.sql.register_others", REGISTRAR]
    machines = low, middle, high = new_machines(PREVIOUS, registrars)
    middle.install(*upgrade)
    for machine in machines:
        machine.start_node()
    for machine in (low, high):
        eventually(lambda machine=machine: "functions differs" in machine.log(), "it is refused", DEADLINE)
    eventually(lambda: 'set the same OPTIONS["functions"]' in middle.log(), "it says what to do", DEADLINE)
    members = json.loads(middle.manage("raft", "status", "--format", "json", status=1))["members"]
    assert [member["address"] for member in members if member["reachable"]] == [middle.address]

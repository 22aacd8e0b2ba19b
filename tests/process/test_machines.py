"""A machine is in the site's group and in the cache's, with TLS and no secret. The verbs act on both."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from django_raftsqlite.management.init.certificates import init_authority, issue_certificate
from tests.support.ports import free_range
from tests.support.sites import Site

from .cluster import wait_until

TIMEOUT_SECONDS = 30.0
OFFSET = 10
FOLLOWS = {"OPTIONS": {"follows": "default", "port_offset": OFFSET}}
VOTING = {"leader", "follower"}


class Machine(Site):
    """A machine of ``fleet``. ``cache`` and ``members`` are settings, for the processes that start from now on."""

    def __init__(self, fleet, number, cache, **members):
        folder = fleet.folder / f"machine{number}"
        super().__init__(folder, "tests.process.machines_settings", deadline=2 * TIMEOUT_SECONDS)
        self.fleet, self.number, self.cache, self.members = fleet, number, cache, members

    @property
    def address(self):
        return self.fleet.address(self.number)

    def variables(self):
        options = {"node": self.address, "tls": self.fleet.tls, "timeout": 20, "host": False, **self.members}
        return {"RAFTSQLITE_DEFAULT": json.dumps({"OPTIONS": options}), "CACHE_DATABASE": json.dumps(self.cache)}

    def start_node(self, *words):
        self.start("raft", "node", *words, **self.variables())

    def run(self, *words, **options):
        return super().run(*words, **options, **self.variables())

    def raft(self, *words, status=0):
        return self.manage("raft", *words, status=status).with_stderr

    def serves(self):
        return json.loads(self.raft("status", "--wait", str(TIMEOUT_SECONDS), "--format", "json"))

    def has_voters(self, *machines):
        """Wait until exactly these machines are members of each group, and all vote."""

        def holds():
            status = self.serves()
            return all(
                {(member["address"], member["role"] in VOTING, member["reachable"]) for member in group["members"]}
                == {(self.fleet.address(machine.number + offset), True, True) for machine in machines}
                for group, offset in ((status, 0), *((each, OFFSET) for each in status.get("followers", {}).values()))
            )

        wait_until(f"{self.address} knows the voters", holds, TIMEOUT_SECONDS, every=0.2)

    def cached(self, code):
        return self.shell(f"from django.core.cache import cache; print(cache.{code})").with_stderr.strip()


class Fleet:
    """The addresses, the certificate and the machines of one test."""

    def __init__(self, folder):
        self.folder, self.port, self.machines = folder, free_range(2 * OFFSET), []
        init_authority(folder, "site", 100)
        issue_certificate(folder, ["127.0.0.1"], 100, folder)
        names = {"certificate": "127.0.0.1.pem", "key": "127.0.0.1.key", "authority": "authority.pem"}
        self.tls = {option: str(folder / name) for option, name in names.items()}

    def address(self, number):
        return f"127.0.0.1:{self.port + number}"

    def initial_members(self, cache):
        peers = [self.address(number) for number in range(3)]
        self.machines += [Machine(self, number, cache(number), peers=peers) for number in range(3)]
        return list(self.machines)

    def add(self, member):
        new = Machine(self, len(self.machines), member.cache, join=[member.address])
        self.machines.append(new)
        member.raft("add", new.address)
        new.start_node()
        return new


@pytest.fixture
def fleet(tmp_path: Path):
    made = Fleet(tmp_path)
    yield made
    for machine in made.machines:
        machine.close()
        print(machine.tail())


def test_the_cache_is_led_by_the_machine_that_leads_the_site_whatever_its_own_priorities(fleet):
    priorities = (0, 2, 1)
    one, two, three = fleet.initial_members(
        lambda number: {"OPTIONS": {**FOLLOWS["OPTIONS"], "priority": priorities[number]}}
    )
    two.members["priority"] = three.members["priority"] = 0
    for machine in fleet.machines:
        machine.start_node()

    def leads_both():
        status = one.serves()
        return status["role"] == status["followers"]["cache"]["role"] == "leader"

    wait_until("the first machine leads both clusters", leads_both, 2 * TIMEOUT_SECONDS, every=2.0)


@pytest.mark.timeout(300)
def test_a_machine_is_replaced_recovered_and_moved_in_all_its_groups(fleet):
    one, two, three = fleet.initial_members(lambda _number: FOLLOWS)
    for machine in fleet.machines:
        machine.start_node()
    one.has_voters(one, two, three)
    assert one.cached("add('kept', 1, None)") == "True"

    two.close()
    assert "nothing was changed" in one.raft("remove", three.address, status=1)
    four = fleet.add(one)
    one.raft("remove", "--database", "cache", fleet.address(two.number + OFFSET))  # as far as an interrupted one got
    assert f"The machine {two.address} is a member of default, but not of cache" in one.raft("status")
    one.raft("remove", two.address)
    four.has_voters(one, three, four)
    one.raft("transfer", four.address)
    status = four.serves()
    assert (status["role"], status["followers"]["cache"]["role"]) == ("leader", "leader")
    assert {each["database"] for each in json.loads(one.raft("verify", "--format", "json"))} == {"default", "cache"}

    one.close()
    assert three.cached("add('later', 1)") == "True"

    four.close()
    three.stop()
    recover = ("recover", "--members", three.address, fleet.address(4))
    assert three.raft(*recover, status=1).count("This one has log entries up to") == 2
    three.raft(*recover, "--alone", "--yes")
    assert "default: skipped, because it has already been recovered" in three.raft(*recover, "--yes")
    three.start_node()
    three.serves()
    five = fleet.add(three)
    five.has_voters(three, five)

    moves = [f"{machine.address}={fleet.address(machine.number + 4)}" for machine in (three, five)]
    for machine in (three, five):
        machine.stop()
    for machine in (three, five):
        machine.number += 4
        machine.members = {"peers": [move.partition("=")[2] for move in moves]}
        machine.raft("readdress", *moves)
        assert machine.raft("readdress", *moves).count("already") == 2
    for machine in (three, five):
        machine.start_node()
    five.has_voters(three, five)
    assert five.cached("get('kept')") == "1"


@pytest.mark.timeout(300)
@pytest.mark.soak
def test_a_follower_that_is_added_later_is_founded_by_the_machines_that_are_there_now(fleet):
    one, two, three = fleet.initial_members(lambda _number: None)
    for machine in fleet.machines:
        machine.start_node()
    one.has_voters(one, two, three)
    four = fleet.add(one)
    four.has_voters(one, two, three, four)
    two.stop()
    one.raft("remove", two.address)

    ready = (
        "from django_raftsqlite.status import Demands, why_not_ready\n"
        "print([why_not_ready(alias, Demands(leader=True)) for alias in ('default', 'cache')])"
    )
    for machine in (one, three, four):
        machine.stop()
        machine.cache = FOLLOWS
        machine.start_node()
        wait_until(
            "the machine is ready before the next one restarts",
            lambda machine=machine: "[None, None]" in machine.shell(ready),
            TIMEOUT_SECONDS,
            every=0.2,
        )
    one.has_voters(one, three, four)
    assert one.cached("add('kept', 1, None)") == "True"

    three.stop()
    shutil.rmtree(three.folder / "db-cache.sqlite3.raft")
    (three.folder / "db-cache.sqlite3").unlink()
    three.start_node()
    three.has_voters(one, three, four)
    wait_until("it has the cache again", lambda: three.cached("get('kept')") == "1", TIMEOUT_SECONDS, every=0.2)


@pytest.mark.timeout(300)
def test_a_group_with_its_own_peers_becomes_a_follower_while_it_runs(fleet):
    peers = [fleet.address(number + OFFSET) for number in range(3)]
    options = {"peers": peers, "tls": fleet.tls, "host": False, "timeout": 20}
    machines = fleet.initial_members(
        lambda number: {"NAME": "cache.sqlite3", "OPTIONS": {"node": peers[number], **options}}
    )
    for machine in machines:
        machine.start_node()
    machines[0].serves()
    assert machines[0].raft("status").startswith("Something is not working")  # nobody hosts the cache
    for machine in machines:
        machine.start_node("--database", "cache")
    machines[0].raft("status", "--database", "cache", "--wait", str(TIMEOUT_SECONDS))
    wait_until("the cache takes writes", lambda: machines[0].cached("add('ready', 1)") == "True", TIMEOUT_SECONDS)
    assert machines[0].cached("add('count', 0, None)") == "True"

    for count, machine in enumerate(machines, 1):
        machine.stop()
        assert machines[count % 3].cached("incr('count')") == str(count)
        machine.cache = {"NAME": "cache.sqlite3", "OPTIONS": {"follows": "default"}}
        assert f'Write "port_offset": {OFFSET}.' in machine.raft("node", status=1)
        machine.cache = {"NAME": "cache.sqlite3", **FOLLOWS}
        machine.start_node()
        machine.has_voters(*machines)
    assert machines[2].cached("get('count')") == "3"

"""The cache of the previous release serves during an upgrade and after it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from django_raftsqlite import __version__
from django_raftsqlite.core.common.protocols import NEWEST
from tests.support.archives import PREVIOUS
from tests.support.nodes import eventually
from tests.support.ports import free_ports
from tests.support.sites import ROOT

from .cache_client import Client

DEADLINE = 60
Start = Callable[[int, Path, list[str]], Client]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts the process of one machine, with a release and the cluster's addresses."""
    started: list[Client] = []

    def machine(number: int, release: Path, peers: list[str]) -> Client:
        (tmp_path / str(number)).mkdir(exist_ok=True)
        options = {"node": peers[number], "peers": peers, "secret": "s" * 32} if peers else {}
        name = str(tmp_path / str(number) / "db.sqlite3")
        databases = {
            "default": {"ENGINE": "django_raftsqlite", "NAME": name, "OPTIONS": {**options, "timeout": DEADLINE}},
            "cache": {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default"}},
        }
        started.append(Client({"DATABASES": databases}, ("default", "cache"), release=release))
        return started[-1]

    yield machine
    for client in started:
        client.close()


def status(machine: Client) -> dict[str, Any]:
    found: dict[str, Any] = machine("node_status('cache')")
    return found


def shows(machine: Client, code: str, expected: Any) -> None:
    """Wait for a result, since a machine may read its own file."""
    eventually(lambda: machine(code) == expected, f"{code} gives {expected!r}", DEADLINE)


def fill(machine: Client) -> str:
    """Store each kind of entry, and return the cookies of a session."""
    shows(machine, "cache.set_many({'page': 'x' * 100_000, 'hits': 0, 'gone': [1]}, 1000)", [])
    assert machine("cache.add('mutex', 'held', None)") is True
    assert machine("cache.lock('report', timeout=1000).acquire()") is True
    cookies: str = machine("visit('login')")[1]
    return cookies


def require_filled(machine: Client, cookies: str) -> None:
    shows(machine, f"visit('look', {cookies!r})[0]", "ann")
    assert machine("len(cache.get('page')), cache.ttl('page') > 0") == (100_000, True)
    assert machine("cache.add('mutex', 'taken'), cache.get('mutex')") == (False, "held")
    assert machine("cache.lock('report').acquire(blocking=False)") is False


def exchange(writer: Client, reader: Client) -> None:
    """Have one machine see, change and delete what another has stored."""
    assert writer("cache.set('a', 'text'), cache.get_or_set('b', 1), cache.add('c', 2)") == (None, 1, True)
    shows(reader, "cache.get_many('abc')", {"a": "text", "b": 1, "c": 2})
    assert reader("cache.add('c', 3), cache.incr('b'), cache.touch('a', None)") == (False, 2, True)
    sale = "sql('INSERT INTO sale VALUES (1)'), cache.incr_version('a'), cache.delete('b'), cache.delete_pattern('c')"
    assert reader(f"atomic()(lambda: ({sale}))()")[:3] == ([], 2, True)
    shows(writer, "cache.get_many('abc'), cache.get('a', version=2)", ({}, "text"))


def test_the_cache_that_a_single_machine_has_stored_opens(start: Start) -> None:
    machine = start(0, PREVIOUS, [])
    machine("sql('CREATE TABLE sale(n)')")
    cookies = fill(machine)
    machine.close()
    machine = start(0, ROOT, [])
    assert status(machine)["package"] == __version__
    require_filled(machine, cookies)
    assert machine("cache.delete('gone')") is True
    exchange(machine, machine)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("leader_first", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_old_and_new_members_share_the_cache_during_an_upgrade(start: Start, leader_first: bool) -> None:
    peers = [f"127.0.0.1:{port}" for port in free_ports(3, offsets=[100])]
    machines = [start(number, PREVIOUS, peers) for number in range(3)]
    assert machines[0]("sql('CREATE TABLE sale(n)')") == []
    cookies = fill(machines[0])
    leader = peers.index(machines[0]("node_status()['leader']"))
    order = sorted(range(3), key=lambda number: (number == leader) != leader_first)
    hits = 0

    def count(machine: Client, enough: Event) -> None:
        nonlocal hits
        while not enough.is_set():
            hits += 1
            assert machine("cache.set('last', 'visit'), cache.incr('hits')") == (None, hits)

    for number in order:
        enough = Event()
        with ThreadPoolExecutor(1) as pool:
            counting = pool.submit(count, machines[order[0] if number == order[-1] else order[-1]], enough)
            try:
                machines[number].close()
                machines[number] = start(number, ROOT, peers)
                require_filled(machines[number], cookies)
            finally:
                enough.set()
            counting.result()
        packages = {status(machine)["package"] for machine in machines}
        assert packages == {__version__} if number == order[-1] else len(packages) == 2
        for place, machine in enumerate(machines):
            require_filled(machine, cookies)
            exchange(machine, machines[place - 1])
            shows(machine, "cache.get('hits')", hits)
        assert machines[number]("bool(raft('verify'))") is True
    shows(machines[0], "node_status('cache')['protocol']['used']", NEWEST)
    exchange(*machines[:2])

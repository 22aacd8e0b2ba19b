"""The cache on three machines, each with a node of the site and a node of the cache."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.deadlines import scaled
from tests.support.ports import free_ports

from .cache_client import Client
from .cluster import pause, wait_until

ROUNDS = int(os.environ.get("RAFTSQLITE_CACHE_ROUNDS", "100"))
BOTH = ("default", "cache")


class CachingMachines:
    """Three machines. The site's node of the last one has a process of its own, so that a test can pause it."""

    def __init__(self, folder: Path, stack: ExitStack, timeout: float = 10) -> None:
        self._folder, self._stack, self._timeout = folder, stack, timeout
        addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
        self._peers = {"default": addresses[:3], "cache": addresses[3:]}
        self.machines = [self.start(0, BOTH), self.start(1, BOTH), self.start(2, ("cache",))]
        self.sidecar = self.start(2, ("default",))
        first = self.machines[0]
        wait_until("the site answers", lambda: first("sql('CREATE TABLE IF NOT EXISTS price(cents)')") == [])
        wait_until("the cache answers", lambda: first("cache.add('ready', 1)") is True)
        first("sql('INSERT INTO price VALUES (0)')")
        for machine in self.machines:
            wait_until("all have the row", lambda machine=machine: machine("sql('SELECT * FROM price')") == [(0,)])

    def start(self, number: int, hosts: tuple[str, ...]) -> Client:
        databases = {
            alias: {
                "ENGINE": "django_raftsqlite",
                "NAME": str(self._folder / f"{alias}{number}.sqlite3"),
                "OPTIONS": {
                    "node": peers[number],
                    "peers": peers,
                    "secret": "s" * 20,
                    "timeout": scaled(self._timeout),
                    "host": alias in hosts,
                },
            }
            for alias, peers in self._peers.items()
        }
        return self._stack.enter_context(closing(Client({"DATABASES": databases}, hosts)))

    def turns(self, number: int) -> list[Client]:
        return [self.machines[(number + step) % 3] for step in range(3)]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CachingMachines]:
    with ExitStack() as stack:
        yield CachingMachines(tmp_path_factory.mktemp("site"), stack)


def sees(machine: Client, code: str, expected: Any) -> Callable[[], bool]:
    return lambda: machine(code) == expected


@pytest.mark.parametrize("visitor", range(3))
def test_a_throttle_of_ten_lets_ten_through(site: CachingMachines, visitor: int) -> None:
    statuses = [site.machines[number % 3](f"throttled('192.0.2.{visitor}')") for number in range(45)]
    assert set(statuses) == {200, 429}
    assert statuses.count(200) == 10


def test_no_miss_after_an_invalidation_stores_the_old_row(site: CachingMachines) -> None:
    for cents in range(1, ROUNDS + 1):
        writer, reader, third = site.turns(cents)
        burst = "[sql('UPDATE price SET cents = cents') for _ in range(10)]"
        if cents % 5 == 0:
            third.send(burst)
        writer(f"sql('UPDATE price SET cents = {cents}'), cache.delete('price')")
        assert reader("price()") == cents
        if cents % 5 == 0:
            third.receive()


def test_a_machine_whose_site_lags_refuses_to_cache_a_local_read(site: CachingMachines) -> None:
    first, _, last = site.machines
    first("sql('UPDATE price SET cents = -1'), cache.delete('price'), price()")
    both = "cache.get('price'), sql('SELECT * FROM price')"  # the two clusters replicate independently
    wait_until("the last machine has the price", sees(last, both, (-1, [(-1,)])))
    pause(site.sidecar.process.pid)
    try:
        update = "sql('UPDATE price SET cents = -2'), cache.delete('price')"
        wait_until("the others write", sees(first, update, ([], True)))
        wait_until("the last machine has a miss", sees(last, "cache.get('price')", None))
        assert last("reads('local', using='default')(price)()") == "raised Unavailable"
        assert last("cache.get('price'), cache.set('other', 1), cache.get('other')") == (None, None, 1)
    finally:
        site.sidecar.process.send_signal(signal.SIGCONT)
    wait_until("it stores again", sees(last, "price(), cache.get('price')", (-2, -2)))


def test_a_page_with_local_reads_fills_the_cache(site: CachingMachines) -> None:
    first, second, _ = site.machines
    first("sql('UPDATE price SET cents = -8'), cache.delete('price')")
    wait_until("the second machine has a miss", sees(second, "cache.get('price')", None))
    assert second("reads('local')(price)(), cache.get('price')") == (-8, -8)


def test_a_transaction_with_an_older_snapshot_stores_its_values(site: CachingMachines) -> None:
    first, second, _ = site.machines
    second("(block := atomic()).__enter__(), sql('SELECT * FROM price')")
    try:
        first("sql('UPDATE price SET cents = cents - 1'), cache.delete('price')")
        second("cache.get_many(['sent', 'paid', 'revoked']), sql('SELECT * FROM price')")
        assert second("cache.add('sent', 1), cache.set('paid', 1, nx=True)") == (True, True)
        assert second("cache.set('revoked', 1), cache.get('revoked')") == (None, 1)
    finally:
        second("block.__exit__(None, None, None)")


def test_a_delete_in_a_transaction_is_repeated_after_its_commit(site: CachingMachines) -> None:
    first, second, _ = site.machines
    first("sql('UPDATE price SET cents = -5'), cache.delete('price'), price()")
    wait_until("the second machine has the price", sees(second, "cache.get('price')", -5))
    first("(block := atomic()).__enter__(), cache.delete('price'), cache.delete('own'), cache.set('own', 1)")
    assert first("cache.add('mutex', 1), cache.delete('mutex')") == (True, True)
    wait_until("the second machine has a miss", sees(second, "cache.get('price')", None))
    assert second("price(), cache.add('mutex', 2)") == (-5, True)
    first("sql('UPDATE price SET cents = -6'), cache.set('later', 1), block.__exit__(None, None, None)")
    assert first("price(), cache.get_many(['own', 'mutex', 'later'])") == (-6, {"own": 1, "mutex": 2, "later": 1})


def test_a_delete_is_repeated_although_an_earlier_hook_fails(site: CachingMachines) -> None:
    first, second, _ = site.machines
    first("(block := atomic()).__enter__(), __import__('django').db.connection.on_commit(lambda: 1 / 0)")
    first("cache.delete('hooked')")
    second("cache.set('hooked', 'old')")
    first("sql('UPDATE price SET cents = -7')")
    assert first("block.__exit__(None, None, None)") == "raised ZeroDivisionError"
    wait_until("the old value is gone", sees(second, "cache.get('hooked')", None))


def test_a_logout_beside_requests_with_the_old_cookie_brings_no_session_back(site: CachingMachines) -> None:
    for number in range(ROUNDS):
        one, other, third = site.turns(number)
        _, cookies = one("visit('login')")
        one.send(f"visit('logout', {cookies!r})")
        for machine in (other, third):
            machine.send(f"visit('buy', {cookies!r})")
        assert one.receive()[0] == "nobody"
        other.receive(), third.receive()
        for machine in (other, third):
            assert machine(f"visit('who', {cookies!r})[0]") == "nobody", number


def test_a_node_that_has_lost_its_clock_learns_the_time_from_the_others(
    site: CachingMachines, tmp_path: Path
) -> None:
    first, second, _ = site.machines
    first("cache.set('short', 1, 4)")
    wait_until("the second machine has it", sees(second, "cache.get('short')", 1))
    wait_until("it expires", sees(second, "cache.get('short')", None))
    shown = second("node_status('cache')['log_time']")
    second.close()
    (site._folder / "cache1.sqlite3.raft" / "clock.json").unlink()
    site.machines[1] = second = site.start(1, BOTH)

    def lag() -> int:
        mine = second("node_status('cache')['log_time']")
        return first("node_status('cache')['log_time']") - mine

    wait_until("both have one time", lambda: lag() < 500)
    assert second("node_status('cache')['log_time']") > shown
    assert second("cache.get('short')") is None


def test_a_machine_that_is_cut_off_raises_and_sends_nothing_later(tmp_path: Path) -> None:
    with ExitStack() as stack:
        site = CachingMachines(tmp_path, stack, timeout=3)
        worker = site.start(2, ())
        assert worker("cache.set_many({'set': 'old', 'deleted': 'old'})") == []
        _, cookies = worker("visit('login')")
        for machine in site.machines[:2]:
            machine.close()
        wait_until("its read lease has ended", sees(worker, "cache.get('set')", "raised Unavailable"))
        for call in ("cache.set('set', 'late')", "cache.delete('deleted')", f"visit('who', {cookies!r})"):
            assert worker(call) == "raised Unavailable"
        assert worker("reads('local')(cache.get)('set')") == "old"
        site.start(0, BOTH)
        wait_until("it writes again", sees(worker, "cache.set('later', 1)", None))
        assert worker("cache.get_many(['set', 'deleted'])") == {"set": "old", "deleted": "old"}

"""The longest wait of a statement in each transaction mode, in virtual time."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import django_raftsqlite
from django_raftsqlite.core.driver.waiting.modes import POLICIES, Mode
from django_raftsqlite.core.exceptions import LeaseTimeout, OperationalError
from django_raftsqlite.core.node.api import NodeConfig

from .scripted import scripted
from .transactions import FIRST, alone, hold, keep_the_write_lock

TIMEOUT, APPLY_TIMEOUT = 2.0, 6.0
LONG = TIMEOUT + APPLY_TIMEOUT
WAYS = {
    Mode.DEFERRED: ("BEGIN", False),
    Mode.IMMEDIATE: ("BEGIN IMMEDIATE", False),
    Mode.RELAXED_IMMEDIATE: ("BEGIN IMMEDIATE", True),
    Mode.READ_COMMITTED: ("BEGIN", True),
    "autocommit": ("SELECT 1", False),
    "autocommit at read committed": ("SELECT 1", True),
}


def write(way, sql):
    def act(connection):
        begin, connection.read_committed = WAYS[way]
        connection.relax_immediate()
        connection.execute(begin)
        assert connection.transaction is None or connection.transaction.policy == POLICIES[way]
        connection.execute(sql)

    return act


def test_every_mode_is_listed():
    assert set(Mode) <= WAYS.keys()


def test_the_wait_for_the_write_lock_ends_after_timeout_and_at_read_committed_after_apply_timeout_more():
    with scripted(timeout=TIMEOUT, apply_timeout=APPLY_TIMEOUT) as cluster:
        assert cluster.do(cluster.third, alone(FIRST)).result == [101]
        cluster.begin(cluster.second, keep_the_write_lock(cluster, 3 * LONG))
        cluster.let_pass(0.1)
        waiters = {way: cluster.begin(cluster.third, write(way, FIRST)) for way in WAYS}
        for way, waiter in waiters.items():
            assert isinstance(cluster.end(waiter).result, LeaseTimeout), way
            assert waiter.seconds == pytest.approx(LONG if WAYS[way][1] else TIMEOUT, abs=0.6), way


@pytest.mark.parametrize("way", WAYS, ids=str)
def test_the_wait_for_a_row_ends_after_timeout_plus_apply_timeout(way):
    with scripted(timeout=TIMEOUT, apply_timeout=APPLY_TIMEOUT) as cluster:
        hold(cluster, cluster.second, FIRST, 3 * LONG)
        waiter = cluster.do(cluster.third, write(way, FIRST))
        assert isinstance(waiter.result, LeaseTimeout) and waiter.seconds == pytest.approx(LONG, abs=0.6)


def test_waits_for_the_write_lock_and_for_a_row_share_one_deadline():
    with scripted(timeout=TIMEOUT, apply_timeout=APPLY_TIMEOUT) as cluster:
        hold(cluster, cluster.second, FIRST, 3 * LONG)
        cluster.begin(cluster.first, keep_the_write_lock(cluster, LONG - 2))
        cluster.let_pass(0.1)
        waiter = cluster.do(cluster.third, write(Mode.READ_COMMITTED, FIRST))
        assert isinstance(waiter.result, OperationalError) and waiter.seconds == pytest.approx(LONG, abs=0.6)


@pytest.mark.parametrize(
    ("file", "setting"), [("haproxy.cfg", "timeout server"), ("nginx.conf", "proxy_read_timeout")]
)
def test_the_load_balancers_wait_longer_than_a_statement_even_if_a_long_one_stops_its_clock(file, setting):
    defaults = NodeConfig(Path("db"), "localhost", ())
    text = (Path(django_raftsqlite.__file__).parent / "management/init/init_templates" / file).read_text()
    (seconds,) = re.findall(rf"{setting} (\d+)s", text)
    assert int(seconds) > 2 * (defaults.timeout + defaults.apply_timeout)

"""lock(): one at a time in the whole group, in order of arrival; nothing is written under a lock that was lost."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import textwrap
import threading
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from io import StringIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import freezegun
import pytest
import yaml
from asgiref.sync import sync_to_async
from django.core.management import CommandError, call_command
from django.db import DatabaseError, OperationalError, connections, transaction
from django.db.transaction import TransactionManagementError
from django.db.utils import ConnectionHandler
from django.test import RequestFactory, TestCase
from django.utils.decorators import method_decorator
from django.views import View
from ledger.models import Event

from django_raftsqlite import batches, later
from django_raftsqlite import locks as module
from django_raftsqlite.backend.gateway import gateway
from django_raftsqlite.backend.gateway import locks as driver
from django_raftsqlite.core.sqlite.replay import locks as applied
from django_raftsqlite.errors import LockLost, LockTimeout
from django_raftsqlite.locks import lock
from django_raftsqlite.management.commands import raft
from tests.support.nodes import eventually

pytestmark = pytest.mark.usefixtures("database")

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs" / "locks.md"


@pytest.fixture
def short(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Leases of a tenth: all times have the same ratios."""
    monkeypatch.setattr(module, "SHORTEST_LEASE", 0.2)
    monkeypatch.setattr(applied, "MAX_STEP_MS", 100)
    monkeypatch.setattr(driver, "REQUEST_INTERVAL_SECONDS", 0.1)
    monkeypatch.setattr(driver, "RETRY_SECONDS", 0.01)
    yield


def texts() -> list[str]:
    return list(Event.objects.order_by("pk").values_list("text", flat=True))


def die(held: module.Held) -> None:
    """As if the process was killed: nothing renews the lock, and nobody gives it back."""
    held._held.renewal = held._held.renewal._replace(owner=b"x" * 16)
    held._held.lost = "this process died"


def test_a_block_has_the_lock_alone(elsewhere: Any) -> None:
    with lock("a") as held:
        with pytest.raises(LockTimeout, match=r"the lock 'a' is not free: process \d+ of .* has it"):
            elsewhere(lambda: lock("a", wait=0).__enter__())
        with lock("b") as other:
            assert other.token > held.token > 0
        held.check()
    with lock("a", wait=0) as again:
        assert again.token > other.token


def test_those_who_wait_have_it_in_order_of_arrival() -> None:
    order: list[int] = []

    def work(number: int) -> None:
        with lock("a"):
            order.append(number)
        connections.close_all()

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    with lock("a"):
        for number, thread in enumerate(threads):
            thread.start()
            while len(claims("a")) < number + 2:
                time.sleep(0.001)
    for thread in threads:
        thread.join()
    assert order == [0, 1, 2, 3]


def claims(name: str) -> list[Any]:
    with connections["default"].cursor() as cursor:
        return cursor.execute("SELECT * FROM _raftsqlite_lock WHERE name = %s", [name]).fetchall()


def test_a_lock_is_renewed_for_as_long_as_its_block_takes(short: None) -> None:
    with lock("a", lease=0.6) as held:
        until = time.monotonic() + 0.9
        while time.monotonic() < until:
            Event.objects.create(text="the log lives")
        held.check()


def test_the_lock_of_who_died_goes_to_the_next_and_he_cannot_write_any_more(short: None, elsewhere: Any) -> None:
    with lock("a", lease=0.2) as held:
        die(held)
        with lock("a", wait=10) as next_one:
            assert next_one.token > held.token
            gone = r"rolled back: the lock 'a' was lost \(token \d+\): process"
            with pytest.raises(LockLost, match=gone) as lost, held.atomic():
                Event.objects.create(text="too late")
            with next_one.atomic():
                Event.objects.create(text="in time")
        assert isinstance(lost.value, OperationalError | DatabaseError)
        with pytest.raises(LockLost, match=r"the lock 'a' was lost \(token \d+\)"):
            held.check()
    assert texts() == ["in time"]


@pytest.mark.slow
def test_a_dead_holders_lock_ends_in_an_idle_group_which_then_rests(short: None) -> None:
    node = gateway("default")
    for left in node.status()["locks"]:  # other tests have used this node, with longer leases
        take_away(left["name"])
    with lock("a", lease=0.4) as held:
        die(held)
    eventually(lambda: not node.status()["locks"], "the lock is free although nobody asks for it")
    index = node.wait_for_entry(node.applied_index(), timeout=0.2)  # one tick may be under way
    assert node.wait_for_entry(index, timeout=0.3) == index


@pytest.mark.slow
@pytest.mark.parametrize("moment", [None, "2001-01-01"])
def test_deadlines_and_leases_pass_while_a_test_freezes_the_time_and_afterwards(
    short: None, moment: str | None
) -> None:
    node = gateway("default")

    def a_dead_holders_lock_ends(name: str) -> None:
        with lock(name, lease=0.4) as held:
            with pytest.raises(LockTimeout):
                lock(name, wait=0.05).__enter__()
            die(held)
        eventually(lambda: name not in [each["name"] for each in node.status()["locks"]], f"{name} is free")

    with freezegun.freeze_time(moment):
        a_dead_holders_lock_ends("frozen")
    a_dead_holders_lock_ends("afterwards")


def take_away(name: str) -> None:
    call_command("raft", "unlock", name, "--yes", stdout=StringIO())


def test_a_block_without_a_write_runs_no_hook_once_the_lock_is_lost() -> None:
    hooks: list[str] = []
    with lock("a") as held:
        with held.atomic():
            transaction.on_commit(lambda: hooks.append("held"))
        take_away("a")
        with pytest.raises(LockLost), held.atomic():
            later.insert(Event(text="queued"))
            transaction.on_commit(lambda: hooks.append("lost"))
    assert later.flush()
    assert (hooks, texts()) == (["held"], [])


INSERT = "INSERT INTO ledger_event (text, created) VALUES (%s, '2026-01-01')"
SELECTING = "INSERT INTO ledger_event (text, created) SELECT %s, '2026-01-01'"


@pytest.mark.parametrize("sql", [INSERT, SELECTING])
def test_what_a_block_queues_or_its_hooks_write_needs_the_lock_and_other_writes_do_not(sql: str) -> None:
    failures: list[Exception] = []
    with lock("a") as held:
        with pytest.raises(LockLost), held.atomic():
            connections["default"].outbox.add_write(lambda: take_away("a"), None)
            batches.send([(sql, ["queued"])], failed=failures.append)
            transaction.on_commit(lambda: connections["default"].cursor().execute(sql, ["hook"]))
        batches.send([(sql, ["not under the lock"])])
    assert batches.flush()
    assert [type(failure) for failure in failures] == [LockLost]
    assert texts() == ["not under the lock"]


@pytest.mark.parametrize("write", [Event.save, later.insert])
def test_a_hook_needs_the_lock_on_a_new_connection_too(write: Any) -> None:
    with lock("a") as held, suppress(LockLost), held.atomic():
        transaction.on_commit(lambda: take_away("a"))
        transaction.on_commit(connections["default"].close)
        transaction.on_commit(lambda: write(Event(text="hook")))
    Event.objects.create(text="not under the lock")
    assert later.flush()
    assert texts() == ["not under the lock"]


def test_a_lock_is_given_back_after_the_writes_that_were_queued_under_it() -> None:
    with lock("a") as held, held.atomic():
        for number in range(20):
            batches.send([(SELECTING if number % 2 else INSERT, [str(number)])])
    assert texts() == [str(number) for number in range(20)]


def test_an_asynchronous_view_runs_under_its_lock_however_it_is_decorated() -> None:
    class Report(View):
        async def get(self, request: Any) -> int:
            await asyncio.sleep(0)
            return sum(held for _, _, held, *_ in await asyncio.to_thread(claims, "a"))

    views = [
        lock("a")(Report.as_view()),
        *(method_decorator(lock("a"), name)(type("Report", (Report,), {})).as_view() for name in ("dispatch", "get")),
    ]

    async def main() -> list[int]:
        return await asyncio.gather(*(view(RequestFactory().get("/")) for view in views))

    assert asyncio.run(main()) == [1, 1, 1]
    with pytest.raises(TypeError, match="would run without the lock"):
        lock("a")(lambda: asyncio.sleep(0))()


def test_the_fence_is_the_blocks_alone() -> None:
    with lock("a") as held, held.atomic():
        Event.objects.create(text="under the lock")
    with transaction.atomic():
        Event.objects.create(text="after it")
    assert texts() == ["under the lock", "after it"]


def test_a_block_that_commits_under_a_lock_is_the_outermost() -> None:
    with lock("a") as held, transaction.atomic(), pytest.raises(RuntimeError, match="durable"), held.atomic():
        pass


def test_a_transaction_that_has_written_takes_no_lock() -> None:
    """Who has it may wait for the write lease, which this transaction has."""
    with transaction.atomic():
        Event.objects.create(text="first")
        with pytest.raises(TransactionManagementError, match="Take the lock first"):
            lock("a").__enter__()


@pytest.mark.setups("sqlite")
def test_a_transaction_with_a_snapshot_takes_no_lock() -> None:
    with transaction.atomic():
        assert texts() == []
        with pytest.raises(TransactionManagementError, match="would miss what the lock's last holder wrote"):
            lock("a").__enter__()


def test_who_has_read_before_he_took_the_lock_is_warned_at_read_committed() -> None:
    with transaction.atomic():
        assert texts() == []
        with pytest.warns(RuntimeWarning, match="may be older than the lock"), lock("a"):
            pass


def test_a_lock_lasts_as_long_as_what_was_written_under_it_is_not_committed(elsewhere: Any) -> None:
    with transaction.atomic():
        with lock("a"):
            Event.objects.create(text="not committed yet")
        assert len(claims("a")) == 1
    with lock("a"):
        assert texts() == ["not committed yet"]


@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize("commits", [False, True])
def test_a_lock_that_is_left_inside_a_transaction_is_held_until_that_ends(writes, commits, elsewhere) -> None:
    with transaction.atomic():
        with lock("a"):
            if writes:
                Event.objects.create(text="not committed yet")
        if not writes:  # then the question passes this transaction
            with pytest.raises(LockTimeout):
                elsewhere(lambda: lock("a", wait=0).__enter__())
        assert len(claims("a")) == 1
        transaction.set_rollback(not commits)
    assert claims("a") == []


def test_a_transaction_can_enter_a_lock_again_that_it_has_left() -> None:
    with transaction.atomic():
        with lock("a") as first:
            Event.objects.create(text="first")
        with lock("a", wait=0) as second:
            assert second.token == first.token
    assert claims("a") == []


def test_a_lock_is_released_after_a_long_transaction_of_another_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(driver, "RELEASE_TIMEOUT_SECONDS", 0.05)
    written, left = threading.Event(), threading.Event()

    def keep_the_lease() -> None:
        with transaction.atomic():
            Event.objects.create(text="in the way")
            written.set()
            left.wait(30)
        connections.close_all()

    with ThreadPoolExecutor(1) as pool:
        with lock("a", lease=600):
            pool.submit(keep_the_lease)
            written.wait(30)
        left.set()
    eventually(lambda: not claims("a"), "the lock is released")


def test_locks_of_different_rows_do_not_wait_for_each_others_transactions(elsewhere: Any) -> None:
    def order(number: int, meanwhile=lambda: None) -> None:
        with lock(f"order:{number}") as held, held.atomic():
            Event.objects.create(text=f"order {number}")
            meanwhile()

    order(1, lambda: elsewhere(lambda: order(2)))
    assert texts() == ["order 1", "order 2"]


def test_check_does_not_wait_for_its_own_transaction() -> None:
    with lock("a") as held, held.atomic():
        Event.objects.create(text="first")
        held.check()


def test_locks_work_within_the_transaction_of_a_test_case() -> None:
    """It has written, and does not end before the test does."""

    class Case(TestCase):
        def test(self) -> None:
            Event.objects.create(text="before")
            for number in range(2):
                with lock("a", wait=1) as held, held.atomic():
                    Event.objects.create(text=str(number))
            self.assertEqual(texts(), ["before", "0", "1"])

    result = Case("test").run()
    assert result is not None
    assert not result.errors + result.failures, result.errors + result.failures


def test_an_asynchronous_test_case_gives_its_lock_back() -> None:
    class Case(TestCase):
        async def test(self) -> None:
            for number in range(2):
                async with lock("async", wait=0):
                    await Event.objects.acreate(text=str(number))

    result = unittest.TestResult()
    Case("test")(result)
    assert not result.errors + result.failures, result.errors + result.failures
    assert claims("async") == []


def test_functions_have_the_lock_while_they_run() -> None:
    @lock("a", wait=0)
    def work(number: int) -> int:
        """Its docstring."""
        assert len(claims("a")) == 1
        return work(number - 1) if number else 7

    @lock("a", wait=0)
    async def work_too() -> int:
        with pytest.raises(LockTimeout):
            await work_too()
        return 8

    assert (work(0), work.__name__, work.__doc__) == (7, "work", "Its docstring.")
    with pytest.raises(LockTimeout):
        work(1)
    assert asyncio.run(work_too()) == 8
    assert claims("a") == []


def test_a_task_that_is_cancelled_while_it_waits_leaves_no_lock() -> None:
    async def wait() -> None:
        async with lock("a", wait=60):
            pytest.fail("it was cancelled")

    async def main() -> None:
        async with lock("a"):
            task = asyncio.create_task(wait())
            while len(await asyncio.to_thread(claims, "a")) < 2:
                await asyncio.sleep(0.001)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    asyncio.run(main())
    with lock("a", wait=5):
        pass


def test_a_failed_attempt_does_not_affect_another_use_of_the_same_object() -> None:
    shared = lock("a", wait=0)

    async def main() -> None:
        async with lock("a"):
            with pytest.raises(LockTimeout):
                await shared.__aenter__()
        async with shared as held:
            with pytest.raises(RuntimeError, match="in use"):
                await shared.__aenter__()
            await asyncio.to_thread(held.check)

    asyncio.run(main())


def test_waiting_tasks_do_not_use_up_the_threads_that_the_holder_needs() -> None:
    async def work() -> int:
        async with lock("a", wait=20) as held:
            await asyncio.to_thread(held.check)
            return held.token

    async def main() -> list[int]:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        return await asyncio.gather(*(work() for _ in range(3)))

    assert len(set(asyncio.run(main()))) == 3


@pytest.mark.parametrize(
    ("arguments", "what"),
    [
        ({"name": ""}, "1 to 200 characters"),
        ({"name": "n" * 201}, "1 to 200 characters"),
        ({"name": "a\x1b[2J"}, "printable characters"),
        ({"name": "a", "lease": 1}, "2 to 86400 seconds"),
        ({"name": "a", "lease": float("nan")}, "2 to 86400 seconds"),
        ({"name": "a", "wait": -1}, "finite number of seconds"),
        ({"name": "a", "wait": float("nan")}, "finite number of seconds"),
    ],
)
def test_what_cannot_be_is_refused_at_once(arguments: dict[str, Any], what: str) -> None:
    with pytest.raises(ValueError, match=what):
        lock(**arguments)


def test_a_decorator_without_a_name_says_how_it_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(TypeError, match='@lock\\("name"\\)'):
        lock(texts)  # type: ignore[arg-type]
    plain = ConnectionHandler({"default": {"ENGINE": "django.db.backends.sqlite3"}})["default"]
    monkeypatch.setattr(connections._connections, "plain", plain, raising=False)
    with pytest.raises(ValueError, match="it has no node"):
        lock("a", using="plain").__enter__()


# What the documentation shows ----------------------------------------------------------------------------------


def shown(*arguments: str) -> str:
    out = StringIO()
    call_command("raft", *arguments, stdout=out)
    return out.getvalue()


def test_the_examples_of_the_documentation_run() -> None:
    blocks = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    sent: list[Any] = []
    names: dict[str, Any] = {
        "download_prices": lambda: "prices",
        "save": lambda text: Event.objects.create(text=text),
        "fetch_stock": AsyncMock(return_value="stock"),
        "save_stock": save_under,
        "sync_to_async": sync_to_async,
        "requests": SimpleNamespace(post=lambda url, json: sent.append((url, json["token"]))),
    }
    for block in blocks:
        exec(compile(block, "locks.md", "exec"), names)
    names["write_report"]()

    async def main() -> None:
        await names["send_report"]()
        await names["sync_stock"]()
        await sync_to_async(connections.close_all)()

    asyncio.run(main())
    assert texts() == ["prices", "stock"]
    ((_, token),) = sent
    assert token > 0


def save_under(held: module.Held, text: str) -> None:
    with held.atomic():
        Event.objects.create(text=text)


def test_the_service_of_the_documentation_fits_into_the_compose_file() -> None:
    (block,) = re.findall(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)
    services, volumes, names = (ROOT / "deploy/docker/compose.yaml").read_text().partition("\nvolumes:\n")
    there = yaml.safe_load(services + "\n" + textwrap.indent(block, "  ") + volumes + names)["services"]
    found = there["beat1"]
    assert found["environment"] == there["node1"]["environment"]
    options = raft.Command().create_parser("manage.py", "raft").parse_args(found["command"][3:])
    assert (options.verb, options.name, options.command[0]) == ("only", "beat", "celery")


def test_the_commands_of_the_documentation_list_locks_and_take_them_away(elsewhere: Any) -> None:
    listed, unlocked, *_ = (
        shlex.split(line)[2:] for line in re.findall(r"^manage\.py raft .*", PAGE.read_text(), re.M)
    )
    assert (listed[0], unlocked) == ("locks", ["unlock", "prices", "--yes"])
    assert "no lock is held" in shown(*listed)
    with pytest.raises(CommandError, match="nobody has the lock 'prices'"):
        shown(*unlocked)
    with lock("prices") as held, ExitStack() as waiter:
        waits = threading.Thread(target=lambda: elsewhere(lambda: waiter.enter_context(lock("prices", wait=30))))
        waits.start()
        while len(claims("prices")) < 2:
            time.sleep(0.001)
        (told,) = json.loads(shown(*listed, "--format", "json"))
        assert (told["name"], told["token"], len(told["waiting"])) == ("prices", held.token, 1)
        assert f"process {os.getpid()}" in shown(*listed) and str(held.token) in shown(*listed)
        with pytest.raises(CommandError, match=f"token {held.token}.*add --yes"):
            shown(*unlocked[:-1])
        held.check()
        assert "it has been released" in shown(*unlocked)
        with pytest.raises(LockLost), held.atomic():
            Event.objects.create(text="taken away")
        waits.join()
    assert texts() == claims("prices") == []

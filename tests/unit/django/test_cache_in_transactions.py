"""A cache in the database of the caller's transaction: no write waits for that transaction."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from typing import Any

import pytest
from django.contrib.sessions.backends.cache import SessionStore
from django.db import IntegrityError, connections, transaction
from django.test import override_settings

from django_raftsqlite.cache import GroupCache, registry
from django_raftsqlite.cache.statements import TABLE
from django_raftsqlite.configuration import TEST, configure
from django_raftsqlite.errors import TransactionConflict
from django_raftsqlite.gateway import batches
from django_raftsqlite.node.process import ProcessNode
from django_raftsqlite.node.registry import close_node, open_node
from tests.support.deadlines import scaled
from tests.support.forks import in_child
from tests.support.nodes import eventually, read, write

pytestmark = pytest.mark.slow

SITE = "site"
SETTINGS = {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": SITE}


class Undo(Exception):
    pass


@pytest.fixture
def lease_timeout() -> float:
    """So long that a write which waits for its author's transaction fails."""
    return 60


@pytest.fixture
def node(tmp_path: Any, lease_timeout: float) -> Iterator[ProcessNode]:
    settings = {
        **connections.settings["default"],
        "NAME": str(tmp_path / "site.sqlite3"),
        "OPTIONS": {"lease_timeout": lease_timeout, "timeout": scaled(5)},
        TEST: False,
    }
    connections.settings[SITE] = settings
    node = open_node(configure(SITE, settings).node)
    write(node, "CREATE TABLE sale(id INTEGER PRIMARY KEY)")
    yield node
    connections[SITE].close()
    close_node(node.config.name)
    del connections.settings[SITE]
    del connections[SITE]


@pytest.fixture
def cache(node: ProcessNode) -> GroupCache:
    return GroupCache(SITE, {})


def sell(number: int | None = None) -> None:
    with connections[SITE].cursor() as cursor:
        cursor.execute("INSERT INTO sale VALUES (%s)", [number])


@contextmanager
def selling(*, undo: bool = False) -> Iterator[None]:
    """Run the block in a transaction that has written."""
    with suppress(Undo), transaction.atomic(using=SITE):
        sell()
        yield
        if undo:
            raise Undo


def committed(node: ProcessNode) -> dict[str, Any]:
    assert batches.sender(node, 10.0).flush()
    return {key.rpartition(":")[2]: value for key, value in read(node, f"SELECT key, value FROM {TABLE}")}


def story(cache: GroupCache) -> list[Any]:
    lock = cache.lock("job", timeout=100)
    return [
        *(cache.add("n", 1), cache.add("n", 5), cache.incr("n", 9), cache.decr("n"), cache.get("n")),
        *(cache.set("f", 1.5), cache.incr("f"), cache.incr("new", ignore_key_check=True)),
        *(cache.set("n", 2, nx=True), cache.set("n", 3, xx=True), cache.get_or_set("g", 4)),
        *(cache.touch("n", 50), cache.ttl("n"), cache.persist("n"), cache.ttl("n"), cache.expire("none", 5)),
        *(cache.delete("g"), cache.delete("g"), cache.add("g", 6), cache.expire("f", 0), cache.has_key("f")),
        *(lock.acquire(), lock.owned(), cache.lock("job").acquire(blocking=False), lock.extend(100)),
        *(cache.ttl("job"), lock.release(), lock.locked()),
        *(cache.set_many({"p1": 1, "p2": 2}), sorted(cache.keys("*")), cache.delete_pattern("p*")),
        *(cache.get("p0"), cache.add("p1", 7), cache.get_many(["n", "g", "p0", "p1", "p2"])),
    ]


@pytest.mark.parametrize("wait", [None, True, "sessions", False])
def test_every_method_answers_as_it_does_outside_a_transaction(node: ProcessNode, wait: Any) -> None:
    outside = GroupCache(SITE, {"KEY_PREFIX": "outside"})
    inside = GroupCache(SITE, {"OPTIONS": {"wait": wait}})
    assert outside.add("p0", 0)
    assert inside.add("p0", 0)
    expected = story(outside)
    with selling():
        assert story(inside) == expected
    assert inside.get_many(["n", "g", "new", "p0", "p2"]) == {"n": 3, "g": 6, "new": 1}


def test_the_first_write_creates_the_table_again_after_a_rollback(cache: GroupCache, node: ProcessNode) -> None:
    with selling():
        with selling(undo=True):
            assert cache.add("a", 1)
        assert cache.get("a") is None
        assert cache.add("a", 2)
    assert committed(node) == {"a": 2}


@pytest.mark.parametrize("undo", [False, True])
def test_a_session_is_created_and_saved_and_a_deleted_one_stays_deleted(node: ProcessNode, undo: bool) -> None:
    with override_settings(CACHES={"default": SETTINGS}, SESSION_ENGINE=SessionStore.__module__):
        old = SessionStore()
        old.create()
        with selling(undo=undo):
            session = SessionStore(old.session_key)
            session.cycle_key()
            session["user"] = "ann"
            session.save()
            assert SessionStore(session.session_key).load() == {"user": "ann"}
        assert list(committed(node)) == ([] if undo else [session.cache_key])


def test_a_rollback_undoes_the_writes_but_not_the_deletions(cache: GroupCache, node: ProcessNode) -> None:
    cache.set_many({"count": 1, "set": 1, "deleted": 1, "page:1": 1})
    assert cache.add("mutex", 1)
    lock = cache.lock("job", timeout=None)
    assert lock.acquire()
    with selling(undo=True):
        cache.incr("count"), cache.set("set", 2), cache.add("added", 1)
        assert (cache.delete_many(["deleted", "mutex"]), cache.delete_pattern("page:*")) == (2, 1)
        assert lock.release()
    assert cache.get_many(["deleted", "mutex", "page:1"]) == {}
    assert committed(node) == {"count": 1, "set": 1}


def test_a_write_that_waited_for_the_rollback_brings_no_deleted_entry_back(
    cache: GroupCache, node: ProcessNode
) -> None:
    cache.set("session", 1)
    with ThreadPoolExecutor() as pool, selling(undo=True):
        pool.submit(GroupCache(SITE, {}).set, "session", 2, xx=True)
        eventually(lambda: batches.sender(node, 10.0)._at_work, "the other thread waits")
        cache.delete("session")
    assert committed(node) == {}


def test_a_lock_is_released_in_a_broken_transaction(cache: GroupCache, node: ProcessNode) -> None:
    with pytest.raises(IntegrityError), transaction.atomic(using=SITE), cache.lock("job"):
        sell(1)
        with transaction.mark_for_rollback_on_error(using=SITE):
            sell(1)
    assert committed(node) == {}


def test_a_deletion_outlives_its_savepoint_and_later_writes_follow_it(cache: GroupCache, node: ProcessNode) -> None:
    cache.set_many({"a": 1, "b": 1})
    with selling():
        with selling(undo=True):
            cache.delete_many(["a", "b"])
        assert cache.get_many(["a", "b"]) == {}
        cache.set("b", 1)
    assert committed(node) == {"b": 1}


@pytest.mark.parametrize("undo", [False, True])
def test_a_mutex_that_the_transaction_held_stays_with_its_next_holder(
    cache: GroupCache, node: ProcessNode, undo: bool
) -> None:
    cache.set("table", 1)
    with ThreadPoolExecutor() as pool, selling(undo=undo):
        assert cache.add("mutex", 1)
        other = pool.submit(GroupCache(SITE, {}).add, "mutex", 1)
        eventually(lambda: batches.sender(node, 10.0)._at_work, "the other thread waits")
        assert cache.delete("mutex")
    assert other.result()
    assert committed(node) == {"table": 1, "mutex": 1}


def test_another_threads_waiting_write_comes_after_the_transaction(cache: GroupCache, node: ProcessNode) -> None:
    cache.set_many({"mutex": 1, "n": 1.5})
    other = GroupCache(SITE, {})
    with ThreadPoolExecutor() as pool, selling():
        waiting = [pool.submit(other.delete, "mutex"), pool.submit(other.set, "n", 7)]
        eventually(lambda: len(registry.process_cache(SITE)._changes) == 2, "the other threads wait")
        assert (cache.add("mutex", 2), cache.incr("n"), cache.get("n")) == (False, 2.5, 2.5)
    assert [each.result() for each in waiting] == [True, None]
    assert committed(node) == {"n": 7}


def test_threads_count_each_number_once_inside_and_outside_of_transactions(cache: GroupCache) -> None:
    def count(inside: bool) -> list[int]:
        numbers, mine = [], GroupCache(SITE, {})
        for _ in range(15):
            with selling() if inside else nullcontext():
                numbers.append(mine.incr("n"))
        connections.close_all()
        return numbers

    cache.set("n", 0)
    with ThreadPoolExecutor(4) as pool:
        counted = [number for numbers in pool.map(count, [True, True, True, False]) for number in numbers]
    assert sorted(counted) == list(range(1, 61))


@pytest.mark.parametrize("lease_timeout", [0.1])
@pytest.mark.parametrize(
    "take", [lambda cache: cache.add("job", 1), lambda cache: cache.lock("job").acquire(blocking=False)]
)
def test_a_transaction_that_polls_for_a_mutex_lets_the_holder_release_it(
    cache: GroupCache, take: Callable[[GroupCache], bool]
) -> None:
    assert take(cache)
    holder = threading.Thread(target=GroupCache(SITE, {}).delete, args=["job"])
    with selling():
        cache.set("other", 1)
        holder.start()
        eventually(lambda: take(cache), "the mutex is free", 4)
    holder.join()
    assert cache.has_key("job")


@pytest.mark.parametrize("lease_timeout", [0.1])
@pytest.mark.parametrize("key", ["n", "other"])
def test_a_transaction_that_lost_the_write_lock_conflicts_only_if_its_answers_have_changed(
    cache: GroupCache, node: ProcessNode, elsewhere: Callable[..., Any], key: str
) -> None:
    cache.set("n", 1)
    with pytest.raises(TransactionConflict) if key == "n" else nullcontext(), selling():
        assert (cache.incr("n"), cache.add("new", 1), cache.get("n")) == (2, True, 2)
        elsewhere(lambda: GroupCache(SITE, {}).set(key, 5))
    assert committed(node) == ({"n": 5} if key == "n" else {"n": 2, "new": 1, "other": 5})


@pytest.mark.parametrize("lease_timeout", [0.1])
def test_a_write_stays_behind_an_earlier_one_that_was_not_waited_for(
    node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache, go, ordered = GroupCache(SITE, {"OPTIONS": {"wait": False}}), threading.Event(), node.ordered()
    assert cache.add("n", 0)
    submit = ordered.submit_groups
    monkeypatch.setattr(ordered, "submit_groups", lambda *args, **options: go.wait(30) and submit(*args, **options))
    cache.set("n", 10)
    with selling():
        go.set()
        assert cache.incr("n") == 11
    assert committed(node) == {"n": 11}


def test_a_forked_child_repeats_no_deletion_of_its_parent(cache: GroupCache) -> None:
    cache.set("a", 1)
    local = registry.process_cache(SITE)

    def check() -> None:
        connections[SITE].run_on_commit = []  # as close() does
        assert not local._changes

    with selling():
        cache.delete("a")
        in_child(check)

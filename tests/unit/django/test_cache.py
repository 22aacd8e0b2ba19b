"""GroupCache beyond Django's own tests (tests/django_suite): what it promises when others write, or nothing works."""

from __future__ import annotations

import asyncio
import json
import pickle
import random
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import freezegun
import pytest
import time_machine
from django.core.cache import CacheKeyWarning
from django.core.cache.backends.locmem import LocMemCache
from django.core.exceptions import ImproperlyConfigured
from django.db import NotSupportedError, OperationalError, connections, transaction
from django.test import SimpleTestCase, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment

from django_raftsqlite.cache import GroupCache, backend, outage, process, registry
from django_raftsqlite.cache.options import MAX_VALUE_BYTES, SESSIONS
from django_raftsqlite.cache.statements import SET, TABLE
from django_raftsqlite.configuration import TEST, configure
from django_raftsqlite.exceptions import CommitOutcomeUnknown, Unavailable
from django_raftsqlite.gateway import batches
from django_raftsqlite.node.process import ProcessNode
from django_raftsqlite.node.registry import close_node, open_node
from tests.support.forks import in_child
from tests.support.nodes import eventually, read, write
from tests.support.shortages import fails_once


def use(folder: Path, alias: str = "cache") -> ProcessNode:
    """Have a database with a group of its own; its node."""
    settings = {
        **connections.settings["default"],
        "NAME": str(folder / f"{alias}.sqlite3"),
        "OPTIONS": {},
        TEST: True,
    }
    connections.settings[alias] = settings
    return open_node(configure(alias, settings).node)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessNode]:
    node = use(tmp_path_factory.mktemp("cache"))
    yield node
    close_node(node.config.name)
    del connections.settings["cache"]
    del connections["cache"]  # the next module may have another one


@pytest.fixture
def make(node: ProcessNode, request: pytest.FixtureRequest) -> Callable[..., GroupCache]:
    """Makes caches that only this test uses."""
    return lambda prefix="", **options: GroupCache(
        "cache", {"KEY_PREFIX": request.node.name + prefix, "OPTIONS": options}
    )


@pytest.fixture
def wait() -> str | None:
    """OPTIONS["wait"] of the fixture ``cache``."""
    return None


@pytest.fixture
def cache(make: Callable[..., GroupCache], wait: str | None) -> GroupCache:
    return make(wait=wait)


@pytest.fixture
def leaderless(node: ProcessNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node says that it has no leader, whenever a write takes long."""
    monkeypatch.setattr(outage, "BRIEF_SECONDS", 0.05)
    monkeypatch.setattr(registry.process_cache("cache").store, "availability", lambda: "down")


@pytest.fixture
def hold(node: ProcessNode, monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """The group answers nobody until this is set."""
    go = threading.Event()
    ordered = node.ordered()
    submit = ordered.submit_groups

    def held(*args: Any, **options: Any) -> Any:
        assert go.wait(30)
        return submit(*args, **options)

    monkeypatch.setattr(ordered, "submit_groups", held)
    yield go
    go.set()
    registry.process_cache("cache").store.batches.flush()  # type: ignore[attr-defined]


def rows(node: ProcessNode, cache: GroupCache, what: str = "key") -> list[Any]:
    """What the table has of a cache, the first column of each row."""
    batches.sender(node, 10.0).flush()
    found = read(node, f"SELECT {what} FROM {TABLE} WHERE space = ? ORDER BY id", cache.key_prefix)
    return [row[0] for row in found]


def test_a_read_opens_no_connection_and_writes_nothing(cache: GroupCache, node: ProcessNode) -> None:
    """So a test without a database may read, and no transaction waits for it or is in its way."""
    cache.set("a", 1, timeout=0.001)
    rows(node, cache)
    before = node.status()["version"]
    time.sleep(0.002)
    assert cache.get("a") is None
    assert cache.get_many(["a", "b"]) == {}
    assert node.status()["version"] == before
    assert connections["cache"].connection is None


@pytest.mark.parametrize("wait", ["sessions"])
def test_what_was_sent_is_read_at_once(cache: GroupCache, hold: threading.Event) -> None:
    cache.set("a", [1])
    cache.set_many({"b": 2, "c": 3})
    assert cache.get_many(["a", "b", "c", "d"]) == {"a": [1], "b": 2, "c": 3}
    assert cache.touch("a", 100)
    assert cache.ttl("a") == 100
    assert cache.delete("b")
    assert not cache.delete("b")
    assert (cache.get("a"), cache.get("b"), cache.ttl("b")) == ([1], None, 0)
    assert cache.get_or_set("b", lambda: 4) == 4
    assert cache.get("b") == 4


@pytest.mark.parametrize("wait", ["sessions"])
@pytest.mark.usefixtures("leaderless")
def test_what_cannot_be_sent_is_deleted_later_and_hidden_until_then(
    cache: GroupCache, node: ProcessNode, hold: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An old value must not come back because a new one, or its end, was dropped."""
    monkeypatch.setattr(batches, "MOST_WAITING", 1)
    monkeypatch.setattr(process, "PAUSE_SECONDS", 0.01)
    hold.set()
    cache.set_many({"a": "old", "b": "old", "c": "old"})
    rows(node, cache)
    hold.clear()
    dropped = node.figures()["counters"]["dropped"]
    for number in range(3):  # one is under way, and one waits
        cache.set(f"filler{number}", 1)
    cache.set("a", "new")
    cache.delete("b")
    assert cache.set_many({"c": "new"}) == ["c"]
    assert cache.get_many(["a", "b", "c"]) == {}
    assert node.figures()["counters"]["dropped"] >= dropped + 3
    hold.set()

    def deleted() -> bool:
        assert cache.get_many(["a", "b", "c"]) == {}
        return {"a", "b", "c"}.isdisjoint(key.rpartition(":")[2] for key in rows(node, cache))

    eventually(deleted, "they are deleted")
    cache.set("a", "newer")
    assert rows(node, cache)[-1].endswith(":a")
    assert cache.get("a") == "newer"


@pytest.mark.parametrize("wait", ["sessions"])
@pytest.mark.usefixtures("leaderless")
def test_too_much_to_be_deleted_is_a_cache_to_be_emptied_but_for_sessions(
    cache: GroupCache, node: ProcessNode, hold: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "MOST_WAITING", 1)
    monkeypatch.setattr(process, "PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(process, "MOST_OWED", 5)
    hold.set()
    session = f"{SESSIONS}cache1"
    cache.set("other", "old")
    cache.set(session, "somebody")
    hold.clear()
    for number in range(20):
        cache.delete(f"key{number}")
    assert cache.get("other") is None
    assert cache.get(session) == "somebody"
    hold.set()
    eventually(lambda: cache.get("other") is None and len(rows(node, cache)) == 1, "the cache is emptied")
    assert cache.get(session) == "somebody"


def acts(chance: random.Random, cache: GroupCache, key: str, known: set[int], number: int) -> set[int]:
    """Do something with a key that may have one of the known values, or be missing; those it may have then."""
    match chance.choice(["set", "set", "many", "delete", "touch", "incr", "add", "get_or_set"]):
        case "set":
            cache.set(key, number)
            return {number}
        case "many":
            cache.set_many({key: number})
            return {number}
        case "delete":
            cache.delete(key)
            return set()
        case "touch":
            cache.touch(key)
        case "get_or_set":
            found = cache.get_or_set(key, number)
            assert found in known | {number}
            return known | {found}
        case "incr":
            increased = {value + 1 for value in known}
            try:
                assert cache.incr(key) in increased, "an old value was increased"
            except ValueError:
                return known
            except OperationalError:
                return known | increased
            return increased
        case "add":
            try:
                return {number} if cache.add(key, number) else known
            except OperationalError:
                return known | {number}
    return known


@pytest.mark.slow
@pytest.mark.parametrize("wait", [None, "sessions"])
@pytest.mark.parametrize("seed", [*range(6), 212, 430, 550, 578])
def test_an_old_value_never_comes_back(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Whatever is dropped, refused, or written though nobody can know."""
    chance = random.Random(seed)
    ordered = node.ordered()
    submit = ordered.submit_groups
    troubled = True

    def sometimes(*args: Any, **options: Any) -> Any:
        kind = chance.choice(["done", "done", "refused", "unknown"]) if troubled else "done"
        if kind == "refused":
            raise Unavailable("no leader", "no leader")
        answers = submit(*args, **options)
        if kind == "unknown":
            raise CommitOutcomeUnknown("no answer")
        return answers

    monkeypatch.setattr(ordered, "submit_groups", sometimes)
    monkeypatch.setattr(process, "PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(batches, "MOST_WAITING", 2)
    monkeypatch.setattr(process, "MOST_OWED", chance.choice([1, 100]))
    known: dict[str, set[int]] = {key: set() for key in "abc"}
    for number in range(0, 10_000, 100):
        key = chance.choice("abc")
        known[key] = acts(chance, cache, key, known[key], number)
        for each, values in known.items():
            assert cache.get(each) in {*values, None}, (number, each)
    troubled = False

    def told() -> bool:
        return not registry.process_cache("cache")._changes

    eventually(told, "the group knows what was dropped")
    for key in rows(node, cache):
        name = key.rpartition(":")[2]
        assert cache.get(name) in known[name]


def test_a_write_that_is_repeated_in_a_new_table_is_not_logged_as_dropped(
    cache: GroupCache, node: ProcessNode, caplog: pytest.LogCaptureFixture
) -> None:
    cache.set("a", 1)
    write(node, f"DROP TABLE {TABLE}")
    registry.process_cache("cache")._dropped._told = -batches.TOLD_EVERY
    cache.set("a", 2)
    assert cache.get("a") == 2
    assert "dropped" not in caplog.text


def test_a_value_that_was_not_signed_for_its_place_is_never_loaded(cache: GroupCache, node: ProcessNode) -> None:
    """Whoever can write to the table would run code in every web worker."""
    cache.set_many({"a": "mine", "b": "theirs"})
    (mine, theirs) = rows(node, cache, "value")
    for forged in (pickle.dumps("mine"), b"", theirs, mine[:16] + pickle.dumps("other"), "text", 1.5):
        write(node, f"UPDATE {TABLE} SET value = ? WHERE space = ? AND key GLOB '*:a'", forged, cache.key_prefix)
        assert cache.get("a") is None
        assert cache.get_many(["a"]) == {}
    write(node, f"UPDATE {TABLE} SET value = ? WHERE space = ? AND key GLOB '*:a'", mine, cache.key_prefix)
    assert cache.get("a") == "mine"


def test_a_new_secret_key_reads_what_its_fallbacks_signed(make: Callable[..., GroupCache]) -> None:
    make().set("a", "b")
    with override_settings(SECRET_KEY="new"):
        assert make().get("a") is None
    with override_settings(SECRET_KEY="new", SECRET_KEY_FALLBACKS=["older", connections_secret()]):
        assert make().get("a") == "b"


def connections_secret() -> str:
    from django.conf import settings

    return settings.SECRET_KEY


def test_a_class_that_is_gone_is_a_miss(cache: GroupCache, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backend, "Passing", type("Passing", (), {"__module__": backend.__name__}), raising=False)
    cache.set("a", backend.Passing())  # type: ignore[attr-defined]
    monkeypatch.undo()
    assert cache.get("a", "missing") == "missing"


def test_of_all_who_add_one_succeeds(cache: GroupCache) -> None:
    added: list[bool] = []
    threads = [threading.Thread(target=lambda: added.append(bool(cache.set("a", 1, nx=True)))) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(added) == [False] * 7 + [True]


def test_to_count_keeps_the_end_and_loses_nothing(cache: GroupCache) -> None:
    for start, delta, result in ((1, 2, 3), (1.5, 1, 2.5), (1, 0.5, 1.5), (2**70, 1, 2**70 + 1)):
        cache.set("n", start, timeout=50)
        assert cache.incr("n", delta) == result == cache.get("n")
        assert 0 < (cache.ttl("n") or 0) <= 50
    cache.set("n", 2**63 - 2)
    assert cache.incr("n") == 2**63 - 1
    with pytest.raises(OverflowError, match="too large for the key 'n'"):
        cache.incr("n")
    assert cache.decr("n") == 2**63 - 2


def test_expired_entries_go_faster_than_they_come_and_before_any_live_one(
    make: Callable[..., GroupCache], node: ProcessNode
) -> None:
    cache = make(MAX_ENTRIES=1502)
    cache.set("live", 1)
    cache.set_many({f"old{number}": 1 for number in range(1500)}, timeout=0)
    cache.set_many({"a": 1, "b": 1})
    assert [key.rpartition(":")[2] for key in rows(node, cache)] == ["live", "a", "b"]


def test_expired_entries_count_for_the_size(make: Callable[..., GroupCache], node: ProcessNode) -> None:
    cache = make(MAX_BYTES=2**20)
    for number in range(40):
        cache.set(f"key{number}", "x" * 90_000, timeout=0)
        assert sum(rows(node, cache, "size")) <= 2**20


def test_a_page_of_a_few_megabytes_is_cached_unless_the_option_forbids_it(make: Callable[..., GroupCache]) -> None:
    page = "x" * 3_000_000
    assert make().set_many({"page": page}) == []
    assert make().get("page") == page
    assert make(MAX_VALUE_BYTES=1000).set_many({"page": "x" * 1000}) == ["page"]
    assert make(MAX_BYTES=2**20).set_many({"page": page, "other": page[:900_000]}) == ["page"]


@pytest.mark.parametrize("wait", [None, "sessions"])
def test_a_loop_that_outruns_the_group_loses_no_write(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batches, "MOST_WAITING", 3)
    for number in range(60):
        cache.set(f"key{number}", number)
    assert len(rows(node, cache)) == 60
    for number in range(60):
        cache.delete(f"key{number}")
    assert rows(node, cache) == []


def test_a_slow_group_is_waited_for(
    cache: GroupCache, node: ProcessNode, hold: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = registry.process_cache("cache").store
    availability, answers = store.availability, []

    def asked() -> str:
        answers.append(availability())
        if len(answers) == 3:
            hold.set()
        return answers[-1]

    monkeypatch.setattr(outage, "BRIEF_SECONDS", 0.001)
    monkeypatch.setattr(store, "availability", asked)
    cache.set("a", 1)
    assert read(node, f"SELECT value FROM {TABLE} WHERE space = ?", cache.key_prefix) == [(1,)]
    assert set(answers) == {"leader"}


def test_without_a_leader_only_the_first_write_waits_and_all_are_made_up_for_by_deleting(
    cache: GroupCache,
    node: ProcessNode,
    hold: threading.Event,
    request: pytest.FixtureRequest,
    caplog: pytest.LogCaptureFixture,
) -> None:
    hold.set()
    cache.set_many({"first": "old", "set": "old", "deleted": "old", "touched": "old", "other": "old"})
    hold.clear()
    request.getfixturevalue("leaderless")
    registry.process_cache("cache")._dropped._told = -batches.TOLD_EVERY
    cache.set("first", "late")
    assert "writes to the cache in database 'cache' are dropped" in caplog.text
    with mock.patch.object(process.ProcessCache, "_await", side_effect=AssertionError("it waits again")):
        assert cache.set_many({"set": "late"}) == ["set"]
        assert not cache.delete("deleted"), "or each process could redeem the same token"
        assert not cache.touch("touched"), "or the holder of a mutex would go on without it"
    assert cache.get_many(["first", "set", "deleted", "other"]) == {"other": "old"}
    hold.set()
    eventually(lambda: len(rows(node, cache)) == 1, "the keys are deleted without another call")
    assert cache.get_many(["first", "set", "deleted", "other"]) == {"other": "old"}
    eventually(lambda: not list(node.config.folder.glob("*.owed")), "nothing is owed any more")


def test_a_pattern_that_cannot_be_deleted_empties_the_cache_later(
    cache: GroupCache, node: ProcessNode, hold: threading.Event, request: pytest.FixtureRequest
) -> None:
    hold.set()
    cache.set("page:1", "old")
    hold.clear()
    request.getfixturevalue("leaderless")
    cache.set("first", 1)
    assert cache.delete_pattern("page:*") == 0
    assert cache.get("page:1") is None
    hold.set()
    eventually(lambda: rows(node, cache) == [], "the cache is emptied")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    node = use(tmp_path_factory.mktemp("shop"), "shop")
    write(node, "CREATE TABLE sale(id INTEGER PRIMARY KEY)")
    yield
    connections["shop"].close()
    close_node(node.config.name)
    del connections.settings["shop"]
    del connections["shop"]


@contextmanager
def writing() -> Iterator[None]:
    """Run the block in a transaction of the site that has written."""
    with transaction.atomic(using="shop"), connections["shop"].cursor() as cursor:
        cursor.execute("INSERT INTO sale VALUES (NULL)")
        yield


@pytest.mark.usefixtures("site")
def test_a_pattern_that_is_on_its_way_hides_only_its_own_keys(cache: GroupCache, hold: threading.Event) -> None:
    hold.set()
    cache.set_many({"code": 1, "menu:1": 1, "page:1": 1}, 5)
    hold.clear()
    with writing():
        cache.set_many({"new": 2, "menu:2": 2})
        cache.delete_pattern("menu:*")
        cache.delete_pattern("page:*")
        assert cache.get_many(["code", "new", "menu:1", "menu:2", "page:1"]) == {"code": 1, "new": 2}
        with pytest.warns(CacheKeyWarning):
            assert cache.get("a\0") is None
        assert cache.touch("code", 500)
        hold.set()
    assert sorted(cache.keys("*")) == ["code", "new"]
    assert (cache.ttl("code") or 0) > 5


@pytest.mark.usefixtures("site")
@pytest.mark.parametrize("has_failed", [True, False], ids=["before", "meanwhile"])
@pytest.mark.parametrize("first", ["pattern", "set"])
def test_another_pattern_does_not_make_up_for_a_dropped_write(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch, first: str, has_failed: bool
) -> None:
    cache.set("price:1", "old")
    local, ordered = registry.process_cache("cache"), node.ordered()
    submit, sent, go = ordered.submit_groups, threading.Event(), threading.Event()

    def refused(*_args: Any, **_options: Any) -> None:
        monkeypatch.setattr(ordered, "submit_groups", submit)
        sent.set()
        assert go.wait(30)
        raise Unavailable("no leader", "no leader")

    monkeypatch.setattr(ordered, "submit_groups", refused)
    with mock.patch.object(local, "_delete_dropped"), writing():
        cache.delete_pattern("price:*") if first == "pattern" else cache.set("price:1", "new")
        assert sent.wait(30)
        if has_failed:
            go.set()
            rows(node, cache)
        cache.delete_pattern("menu:*")
        go.set()
        rows(node, cache)
        assert cache.get("price:1") is None
        transaction.set_rollback(True, using="shop")  # or the deletions are repeated
    local._wake.set()
    eventually(lambda: rows(node, cache) == [], "the old value is deleted")


@pytest.mark.parametrize("verb", ["delete", "touch"])
def test_a_late_write_that_stores_nothing_leaves_a_mutex_to_its_holder(
    cache: GroupCache, node: ProcessNode, hold: threading.Event, monkeypatch: pytest.MonkeyPatch, verb: str
) -> None:
    hold.set()
    assert cache.add("job", 1)
    hold.clear()
    local = registry.process_cache("cache")

    def give_up(answers: Any) -> bool:
        eventually(answers.running, "the write is sent")
        return False

    with mock.patch.object(local, "_await", give_up), mock.patch.object(local, "_delete_dropped"):
        getattr(cache, verb)("job")
        assert list(node.config.folder.glob("*.owed")), "the process may be killed before the write arrives"
        hold.set()
        if not rows(node, cache):  # another machine takes the mutex
            write(node, SET, cache.key_prefix, cache.make_key("job"), None, 0, 0, 2)
    local._delete_dropped()
    assert rows(node, cache, "value") == [2 if verb == "delete" else 1]
    assert not list(node.config.folder.glob("*.owed"))


def write_elsewhere(node: ProcessNode, cache: GroupCache, key: str, value: int) -> None:
    """Set a key as another process would, past this one's queue."""
    write(node, SET, cache.key_prefix, cache.make_key(key), None, 0, 0, value)


@pytest.mark.parametrize("wait", ["sessions"])
@pytest.mark.parametrize("first", ["touch", "get_or_set"])
def test_a_touch_behind_another_write_stores_no_value(
    cache: GroupCache, node: ProcessNode, hold: threading.Event, first: str
) -> None:
    hold.set()
    cache.add("hits" if first == "touch" else "other", 1)
    hold.clear()
    getattr(cache, first)("hits", 50)
    assert cache.touch("hits", 100)
    write_elsewhere(node, cache, "hits", 2)
    if first == "touch":
        assert (cache.get("hits"), cache.get_many(["hits"]), cache.ttl("hits")) == (2, {"hits": 2}, 100)
    hold.set()
    assert cache.incr("hits") == 3
    assert 50 < (cache.ttl("hits") or 0) <= 100


def test_no_thread_reads_a_value_that_loses_in_get_or_set(
    cache: GroupCache, node: ProcessNode, hold: threading.Event
) -> None:
    hold.set()
    cache.set("other", 0)
    hold.clear()
    with ThreadPoolExecutor() as pool:
        loser = pool.submit(cache.get_or_set, "secret", 1)
        eventually(lambda: not batches.sender(node, 10.0).flush(0), "its write is on its way")
        seen = cache.get("secret")
        write_elsewhere(node, cache, "secret", 2)
        hold.set()
        assert (seen, loser.result()) == (None, 2)


@pytest.mark.usefixtures("site")
def test_get_or_set_after_a_deletion_in_a_transaction_replaces_what_came_from_the_old_rows(
    cache: GroupCache, node: ProcessNode
) -> None:
    def new_price() -> int:
        write_elsewhere(node, cache, "price", 1)
        return 2

    cache.set("price", 1)
    with writing():
        cache.delete("price")
        rows(node, cache)
        assert cache.get_or_set("price", new_price) == 2
    assert cache.get("price") == 2


@pytest.mark.usefixtures("site")
def test_a_transaction_that_has_written_learns_that_it_lost_a_race(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def after(rival: Callable[[], object], call: Callable[[], Any]) -> Any:
        send = process.ProcessCache.send
        with monkeypatch.context() as patch:
            patch.setattr(process.ProcessCache, "send", lambda *arguments: (rival(), send(*arguments))[1])
            return call()

    cache.set_many({"token": 1, "mine": 1})
    redeem = partial(write, node, f"DELETE FROM {TABLE} WHERE key = ?", cache.make_key("token"))
    with writing():
        assert after(redeem, lambda: cache.delete("token")) is False
        assert cache.delete("mine") is True
        assert after(partial(write_elsewhere, node, cache, "secret", 2), lambda: cache.get_or_set("secret", 1)) == 2


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize("prefix", [None, 7])
def test_a_key_prefix_need_not_be_a_string(prefix: Any) -> None:
    cache = GroupCache("cache", {"KEY_PREFIX": prefix})
    cache.set("a", "b")
    assert cache.get("a") == "b"


def test_what_a_killed_process_owed_is_deleted_by_another(cache: GroupCache, node: ProcessNode) -> None:
    cache.set_many({"a": "old", "b": "old"})

    def owe_and_die() -> None:
        local = registry.process_cache("cache")
        local._delete_dropped = lambda: False  # type: ignore[method-assign]
        local._outage.lasts = lambda: True  # type: ignore[method-assign]
        cache.delete("a")

    in_child(owe_and_die)
    eventually(lambda: len(rows(node, cache)) == 1, "the key is deleted")
    assert cache.get_many(["a", "b"]) == {"b": "old"}


@pytest.mark.parametrize(
    ("call", "result", "left"),
    [
        (lambda cache: cache.has_key("a"), False, None),
        (lambda cache: cache.ttl("a"), 0, None),
        (lambda cache: cache.touch("a"), False, None),
        (lambda cache: cache.persist("a"), False, None),
        (lambda cache: cache.keys("*"), [], None),
        (lambda cache: cache.delete("a"), False, None),
        (lambda cache: cache.set("a", "new", xx=True), False, None),
        (lambda cache: cache.add("a", "new"), True, "new"),
        (lambda cache: cache.get_or_set("a", "new"), "new", "new"),
        (lambda cache: cache.incr("a", ignore_key_check=True), 1, 1),
        (lambda cache: cache.lock("a").locked(), False, None),
        (lambda cache: cache.lock("a").acquire(blocking=False) and cache.delete("a"), True, None),
    ],
)
def test_an_unreadable_entry_is_missing_for_every_method(
    make: Callable[..., GroupCache], call: Callable[[GroupCache], Any], result: Any, left: Any
) -> None:
    with override_settings(SECRET_KEY="another"):
        make().set("a", "unreadable")
    assert call(make()) == result
    assert make().get("a") == left


def test_the_names_of_other_columns_and_tables_do_not_matter(cache: GroupCache, node: ProcessNode) -> None:
    write(node, 'CREATE TABLE "changes" (exchanges, changes text)')
    node.readers.schema.forget()
    assert cache.set_many({"a": 1, "b": 2}) == []
    assert len(rows(node, cache)) == 2


@pytest.mark.slow
@pytest.mark.parametrize("test_database", [True, False])
def test_a_test_that_freezes_or_moves_the_time_sees_what_locmem_would_show(
    cache: GroupCache, monkeypatch: pytest.MonkeyPatch, test_database: bool
) -> None:
    def story(cache: Any) -> list[Any]:
        cache.set_many({"minute": 1}, 60)
        cache.set("hour", 1, 3600)
        with freezegun.freeze_time() as frozen:
            seen = [cache.get("hour"), cache.get("minute")]
            cache.set("second", 1, 1)
            seen.append(cache.get("second"))
            frozen.tick(2)
            seen += [cache.get("second"), cache.add("second", 2, 1)]
        with time_machine.travel(time.time() + 120):
            seen += [cache.get("hour"), cache.touch("minute"), cache.get("minute")]
        with freezegun.freeze_time("2001-01-01"):
            cache.set("past", 1, 60)
            seen += [cache.get("past"), cache.get("hour")]
        return [*seen, cache.get("past"), cache.get("hour")]

    monkeypatch.setitem(connections.settings["cache"], TEST, test_database)
    monkeypatch.setattr(registry._caches, "opened", {})
    monkeypatch.setattr(registry, "in_tests", lambda: True)
    monkeypatch.setattr("django_raftsqlite.gateway.access.in_tests", lambda: True)
    try:
        assert story(cache) == story(LocMemCache(cache.key_prefix, {}))
    finally:
        cache.clear()
        registry.process_cache("cache").close()


def test_a_process_that_freezes_the_time_expires_nothing_for_the_group(cache: GroupCache) -> None:
    cache.set("hour", 1, 3600)
    with freezegun.freeze_time():
        cache.set("other", 1)
        assert cache.get("hour") == 1
    assert cache.get("hour") == 1


@pytest.mark.slow
def test_what_was_set_last_stays_and_so_do_sessions_and_locks(
    make: Callable[..., GroupCache], node: ProcessNode
) -> None:
    cache = make(MAX_ENTRIES=10, wait=True)
    sessions = [f"{SESSIONS}cache{number}" for number in range(20)]
    for key in sessions:
        cache.set(key, "somebody")
    assert cache.lock("job").acquire()
    for number in range(50):
        cache.set(f"key{number}", number)
        cache.set("busy", number)
        time.sleep(0.001)  # what was written in one millisecond has one age
    kept = [key.rpartition(":")[2] for key in rows(node, cache)]
    assert set(sessions) <= set(kept)
    assert {"busy", "key49", "key48", "job"} <= set(kept)
    assert len(kept) <= 20 + 1 + 10


def test_a_cache_keeps_to_its_size(make: Callable[..., GroupCache], node: ProcessNode) -> None:
    cache = make(MAX_BYTES=2**20)
    for number in range(40):
        cache.set(f"key{number}", "x" * 90_000)
    sizes = rows(node, cache, "size")
    assert len(sizes) > 5
    assert sum(sizes) <= 2**20
    assert cache.get("key39")


def test_what_is_too_large_is_refused_and_its_old_value_goes(
    cache: GroupCache, caplog: pytest.LogCaptureFixture
) -> None:
    cache.set("a", "small")
    cache.set("a", "x" * MAX_VALUE_BYTES)
    assert 'but OPTIONS["MAX_VALUE_BYTES"] is 8388608' in caplog.text
    assert cache.get("a") is None
    assert not cache.add("a", "x" * MAX_VALUE_BYTES)
    assert cache.set_many({"a": "x" * MAX_VALUE_BYTES, "b": 1}) == ["a"]
    assert cache.get_many(["a", "b"]) == {"b": 1}


def test_to_empty_a_cache_leaves_others_alone(make: Callable[..., GroupCache]) -> None:
    one, other = make("1"), make("2")
    one.set("a", 1)
    other.set("a", 2)
    one.clear()
    assert one.get("a") is None
    assert other.get("a") == 2
    assert other.delete_pattern("*") == 1


def test_only_stars_and_question_marks_are_patterns(make: Callable[..., GroupCache]) -> None:
    cache = make("[a]*")
    cache.set_many(dict.fromkeys(["a[1]x", "a1x", "b", "ab"], 1))
    assert cache.delete_pattern("a[1]*") == 1
    assert cache.delete_pattern("?") == 1
    assert cache.get_many(["a[1]x", "a1x", "b", "ab"]) == {"a1x": 1, "ab": 1}
    cache.key_func = lambda *_: "hashed"  # type: ignore[assignment]
    with pytest.raises(ValueError, match="does not end in the pattern"):
        cache.delete_pattern("a*")


def test_of_the_threads_that_miss_a_value_one_computes_it(cache: GroupCache) -> None:
    computed, values = [], []
    begun, go = threading.Event(), threading.Event()

    def compute() -> int:
        computed.append(1)
        begun.set()
        assert go.wait(30)
        assert cache.get_or_set("a", lambda: 5) == 5, "a thread never waits for itself"
        return 5

    threads = [threading.Thread(target=lambda: values.append(cache.get_or_set("a", compute))) for _ in range(5)]
    threads[0].start()
    assert begun.wait(30)
    for thread in threads[1:]:
        thread.start()
    go.set()
    for thread in threads:
        thread.join()
    assert len(computed) == 1
    assert values == [5] * 5


def test_a_lock_is_one_holders_until_it_is_released_or_its_time_is_over(
    cache: GroupCache, caplog: pytest.LogCaptureFixture
) -> None:
    with cache.lock("job"):
        assert not cache.lock("job").acquire(blocking=False)
        with (
            pytest.raises(OperationalError, match=r"lock\('job'\) was not free within 0.01 s"),
            cache.lock("job", blocking_timeout=0.01, sleep=0.001),
        ):
            pass
    assert cache.get("job") is None
    with cache.lock("job", timeout=0.001):
        time.sleep(0.002)
        other = cache.lock("job")
        assert other.acquire()
    assert "expired after 0.001 s, before its holder was done" in caplog.text
    assert not cache.lock("job").acquire(blocking=False)
    assert other.release()
    assert not other.release()


def test_a_lock_with_a_timeout_of_zero_never_expires_as_in_django_redis(cache: GroupCache) -> None:
    with cache.lock("job", timeout=0):
        assert cache.ttl("job") is None
        assert not cache.lock("job").acquire(blocking=False)


def test_only_its_holder_can_extend_a_lock(cache: GroupCache) -> None:
    lock, other = cache.lock("job", timeout=100), cache.lock("job", blocking=False)
    assert lock.acquire(token="mine")
    assert (lock.owned(), other.owned(), other.locked(), other.acquire()) == (True, False, True, False)
    assert lock.extend(100)
    assert 100 < (cache.ttl("job") or 0) <= 200
    assert lock.reacquire()
    assert 10 < (cache.ttl("job") or 0) <= 100
    assert lock.extend(0, replace_ttl=True)
    assert other.acquire()
    with pytest.raises(OperationalError, match="not held, or has expired"):
        lock.extend(100)
    assert not lock.release()
    assert other.owned()


@pytest.mark.parametrize(("thread_local", "released"), [(None, True), (False, True), (True, False)])
def test_another_thread_may_release_a_lock_unless_it_is_thread_local(
    cache: GroupCache, thread_local: bool | None, released: bool
) -> None:
    lock = cache.lock("job", thread_local=thread_local)
    assert lock.acquire()
    with ThreadPoolExecutor() as pool:
        assert pool.submit(lock.release).result() is released
    assert lock.locked() is not released


def test_a_thread_whose_time_was_over_does_not_release_the_next_holder_of_a_shared_lock(cache: GroupCache) -> None:
    lock = cache.lock("job")
    assert lock.acquire()
    cache.expire("job", 0)
    with ThreadPoolExecutor() as pool:
        assert pool.submit(lock.acquire).result()
    assert not lock.release()
    assert lock.locked()


@pytest.mark.parametrize("step", ["_put_if", "_execute"], ids=["acquiring", "releasing"])
def test_a_cancelled_task_does_not_keep_a_lock(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    reached, go, done = threading.Event(), threading.Event(), threading.Event()
    original = getattr(cache, step)

    def slow(*arguments: Any, **options: Any) -> Any:
        reached.set()
        assert go.wait(30)
        try:
            return original(*arguments, **options) if step == "_put_if" else None
        finally:
            done.set()

    async def work() -> None:
        async with cache.lock("job"):
            monkeypatch.setattr(cache, step, slow)

    async def cancel() -> None:
        if step == "_put_if":
            monkeypatch.setattr(cache, step, slow)
        task = asyncio.create_task(work())
        await asyncio.to_thread(reached.wait, 30)
        task.cancel()
        await asyncio.wait([task], timeout=0.1)
        go.set()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(cancel())
    assert done.wait(30)
    eventually(lambda: rows(node, cache) == [], "the lock is free")


def test_asynchronous_code_has_all_of_it(cache: GroupCache) -> None:
    async def use_it() -> None:
        async with cache.lock("job"):
            assert not await cache.lock("job").aacquire(blocking=False)
        assert await cache.aset("n", 1, nx=True)
        assert await cache.aincr("n") == 2
        assert await cache.aset_many({"a": 1}) == []
        assert await cache.aget_many(["n", "a"]) == {"n": 2, "a": 1}
        assert await cache.attl("a") == 300
        await cache.adelete_many(["a"])
        assert await cache.aget_or_set("b", 5) == 5
        assert await cache.adelete_pattern("*") == 2

    asyncio.run(use_it())


def test_keys_are_warned_about_as_django_does(cache: GroupCache) -> None:
    with warnings.catch_warnings(record=True, category=CacheKeyWarning, action="always") as found:
        cache.get("in order")
        cache.get("in_order")
    assert len(found) == 1


def test_a_key_that_is_no_unicode_is_refused_and_blocks_no_deletion(cache: GroupCache, node: ProcessNode) -> None:
    cache.set("a", "old")
    for call in (lambda key: cache.set(key, 1), cache.delete, cache.delete_pattern):
        with pytest.raises(UnicodeEncodeError):
            call("\ud800")
    assert cache.get("a") == "old"
    lines = [json.dumps([cache.key_prefix, cache.make_key(key)]) for key in ("\ud800", "a")]
    (draft := node.config.folder / "cache-0.new").write_text("\n".join(lines))
    draft.rename(draft.with_suffix(".owed"))
    eventually(lambda: not rows(node, cache), "the other key is deleted")


def test_a_table_that_is_gone_is_made_again(cache: GroupCache, node: ProcessNode) -> None:
    """By a restore, say."""
    cache.set("a", 1)
    rows(node, cache)
    write(node, f"DROP TABLE {TABLE}")
    assert cache.get("a") is None
    assert cache.add("a", 2)
    assert cache.get("a") == 2
    batches.sender(node, 10.0).flush()
    write(node, f"DROP TABLE {TABLE}")
    cache.set("a", 4)
    assert rows(node, cache, "value") == [4]


def test_a_group_that_is_being_upgraded_takes_nothing_and_says_nothing(tmp_path: Path) -> None:
    """Else each page would fail on exactly the node that was upgraded first."""
    name = tmp_path / "old.sqlite3"
    settings = {**connections.settings["default"], "NAME": str(name), "OPTIONS": {}, TEST: True}
    open_node(replace(configure("old", settings).node, protocols=(1, 2)))
    connections.settings["old"] = settings
    try:
        cache = GroupCache("old", {})
        cache.set("a", 1)
        assert cache.set_many({"b": 1}) == ["b"]
        assert cache.get("a") is None
        assert not cache.add("a", 1)
        assert not cache.delete("a")
        cache.clear()
        with pytest.raises(ValueError, match="not found"):
            cache.incr("a")
        with pytest.raises(NotSupportedError, match="upgrade the others first"):
            cache.lock("a").acquire()
    finally:
        close_node(name)
        del connections.settings["old"]


def test_a_node_that_cannot_be_read_is_an_empty_cache(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    cache.set("a", 1)
    rows(node, cache)
    asked = []

    def refuse() -> int:
        asked.append(1)
        raise Unavailable("its content differs", "suspect")

    monkeypatch.setattr(node.readers, "permit", refuse)
    assert [cache.get("a", "missing") for _ in range(5)] == ["missing"] * 5
    assert cache.get_many(["a"]) == {}
    assert len(asked) == 1, "each page would wait"
    assert "the cache in database 'cache' cannot be read: its content differs" in caplog.text
    monkeypatch.undo()
    monkeypatch.setattr(registry.process_cache("cache").store, "_again", 0)
    assert cache.get("a") == 1


@pytest.mark.parametrize("wait", ["sessions"])
def test_a_forked_child_uses_the_cache_and_sends_nothing_of_its_parent(
    cache: GroupCache, node: ProcessNode, hold: threading.Event
) -> None:
    cache.set("n", 1)

    def check() -> None:
        hold.set()
        assert cache.get("n") is None, "the parent has yet to send it"
        assert cache.add("child", 1)

    in_child(check)
    assert cache.get("child") == 1
    assert cache.get("n") == 1


def test_a_test_without_this_database_has_a_cache_of_its_own(cache: GroupCache, node: ProcessNode) -> None:
    """Else it would write to the site's."""

    class Test(SimpleTestCase):
        def test(self) -> None:
            cache.set("a", 2)
            assert cache.incr("a") == 3
            assert cache.get("a") == 3
            assert cache.get_many(["a"]) == {"a": 3}

    cache.set("a", "the site's")
    rows(node, cache)
    settings = connections.settings["cache"]
    settings[TEST] = False
    setup_test_environment()
    try:
        result = Test("test").run()
        assert result is not None
        assert result.wasSuccessful(), result.errors + result.failures
    finally:
        teardown_test_environment()
        settings[TEST] = True
    assert cache.get("a") == "the site's"


@pytest.mark.parametrize(
    ("location", "options", "told"),
    [
        ("nowhere", {}, "needs the django_raftsqlite database 'nowhere'"),
        ("cache", {"WAIT": True}, "has no option 'WAIT'"),
        ("cache", {"wait": "yes"}, "OPTIONS\\[\"wait\"\\] of a GroupCache is 'yes'"),
        ("cache", {"MAX_VALUE_BYTES": 2**30}, "use a number of bytes up to OPTIONS"),
        ("cache", {"MAX_BYTES": "64M"}, "OPTIONS\\[\"MAX_BYTES\"\\] of a GroupCache is '64M'"),
    ],
)
def test_a_wrong_setting_is_named(node: ProcessNode, location: str, options: dict[str, Any], told: str) -> None:
    with pytest.raises(ImproperlyConfigured, match=told):
        GroupCache(location, {"OPTIONS": options}).get("a")


def test_without_a_location_it_is_in_the_database_called_cache(cache: GroupCache) -> None:
    GroupCache("", {"KEY_PREFIX": cache.key_prefix}).set("a", 1)
    assert cache.get("a") == 1


def test_threads_that_begin_together_share_what_was_sent(node: ProcessNode, monkeypatch: pytest.MonkeyPatch) -> None:
    first = registry.process_cache("cache")

    @contextmanager
    def behind_another_thread() -> Iterator[None]:
        registry._caches.opened["cache"] = connections.settings["cache"]["NAME"], first
        yield

    monkeypatch.setattr(registry._caches, "opened", {})
    monkeypatch.setattr(registry._caches, "_mutex", behind_another_thread())
    assert registry.process_cache("cache") is first


def test_pending_deletions_are_retried_after_a_lack_of_memory(cache: GroupCache, node: ProcessNode) -> None:
    cache.set("a", "old")
    (key,), local = rows(node, cache), registry.process_cache("cache")
    with fails_once(local, "_delete_dropped", MemoryError(), thread="raftsqlite-cache"):
        local._adopt([(cache.key_prefix, key)])
    eventually(lambda: not rows(node, cache), "the key is deleted")

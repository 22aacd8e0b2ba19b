"""GroupCache beyond Django's own tests (tests/django_suite): what it promises when others write, or nothing works."""

from __future__ import annotations

import asyncio
import pickle
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import freezegun
import pytest
import time_machine
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import CacheKeyWarning
from django.core.cache.backends.locmem import LocMemCache
from django.core.exceptions import ImproperlyConfigured
from django.db import DataError, OperationalError, connections, transaction
from django.test import SimpleTestCase, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment

from django_raftsqlite import batches as queued
from django_raftsqlite import errors, reads
from django_raftsqlite.backend.configuration import TEST, configure
from django_raftsqlite.backend.gateway import batches
from django_raftsqlite.cache import GroupCache, backend, process, registry
from django_raftsqlite.cache.options import MAX_VALUE_BYTES
from django_raftsqlite.cache.sessions import SESSIONS
from django_raftsqlite.cache.statements import SET, TABLE
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, Unavailable
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.registry import close_node, open_node
from tests.support.deadlines import scaled
from tests.support.forks import in_child
from tests.support.nodes import eventually, read, write


def use(folder: Path, alias: str = "cache") -> ProcessNode:
    """Have a database with a group of its own; its node."""
    settings = {
        **connections.settings["default"],
        "NAME": str(folder / f"{alias}.sqlite3"),
        "OPTIONS": {"timeout": scaled(15)},  # the largest write here takes over a second of processor time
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
def cache(make: Callable[..., GroupCache]) -> GroupCache:
    return make()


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


def refuse(*_arguments: Any, **_options: Any) -> Any:
    raise Unavailable("no leader", "no leader")


@contextmanager
def without_writes(node: ProcessNode) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node.ordered(), "submit_groups", refuse)
        yield


@contextmanager
def cut_off(node: ProcessNode) -> Iterator[None]:
    """The node has its file, but cannot know whether that is current, and cannot write."""
    with pytest.MonkeyPatch.context() as patch, without_writes(node):
        patch.setattr(node, "await_current", refuse)
        yield


READS: list[tuple[Callable[[GroupCache], Any], Any]] = [
    (lambda cache: cache.get("a", "default"), "default"),
    (lambda cache: cache.get("missing"), None),
    (lambda cache: cache.get_many(["a"]), {}),
    (lambda cache: cache.has_key("a"), False),
    (lambda cache: cache.ttl("a"), None),
    (lambda cache: cache.keys("*"), []),
    (lambda cache: asyncio.run(cache.aget("a")), None),
    (lambda cache: asyncio.run(cache.aget_many(["a"])), {}),
]
WRITES: list[tuple[Callable[[GroupCache], Any], Any]] = [
    (lambda cache: cache.set("a", 2), None),
    (lambda cache: cache.set("a", 2, xx=True), None),
    (lambda cache: cache.set_many({"a": 2, "b": 2}), ["a", "b"]),
    (lambda cache: cache.add("b", 2), None),
    (lambda cache: cache.get_or_set("b", lambda: 2), 2),
    (lambda cache: cache.touch("a", 0), None),
    (lambda cache: cache.persist("a"), None),
    (lambda cache: cache.incr("a"), None),
    (lambda cache: cache.incr("a", 0.5), None),
    (lambda cache: cache.incr("b", ignore_key_check=True), None),
    (lambda cache: cache.incr_version("a"), None),
    (lambda cache: cache.delete("a"), None),
    (lambda cache: cache.delete_many(["a"]), None),
    (lambda cache: cache.delete_pattern("*"), None),
    (lambda cache: cache.clear(), None),
    (lambda cache: asyncio.run(cache.aset("a", 2)), None),
]
"""Each call, with its result if the error is ignored."""


def test_a_node_that_cannot_know_raises_for_every_read(cache: GroupCache, node: ProcessNode) -> None:
    cache.set("a", 1)
    with cut_off(node):
        for call in (*(call for call, _ in READS), lambda cache: cache.lock("a").locked()):
            with pytest.raises(errors.Unavailable):
                call(cache)


def test_a_write_that_fails_raises_and_is_never_sent(cache: GroupCache, node: ProcessNode) -> None:
    cache.set("a", 1)
    with without_writes(node):
        for call, _ in WRITES:
            with pytest.raises(errors.Unavailable):
                call(cache)
    cache.set("later", 3)
    assert rows(node, cache, "value") == [1, 3]
    assert cache.ttl("a")


def test_a_write_whose_outcome_is_unknown_says_so_and_is_left_alone(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache.set("a", 1)
    submit = node.ordered().submit_groups

    def unanswered(*arguments: Any, **options: Any) -> None:
        submit(*arguments, **options)
        raise CommitOutcomeUnknown("no answer")

    monkeypatch.setattr(node.ordered(), "submit_groups", unanswered)
    with pytest.raises(errors.CommitOutcomeUnknown):
        cache.set("a", 2)
    assert rows(node, cache, "value") == [2]


def test_a_site_that_ignores_exceptions_goes_on_except_for_sessions_and_locks(
    make: Callable[..., GroupCache], node: ProcessNode
) -> None:
    cache, session = make(IGNORE_EXCEPTIONS=True, MAX_VALUE_BYTES=1000), f"{SESSIONS}cache1"
    cache.set("a", 1)
    assert cache.set_many({"large": "x" * 1000}) == ["large"]
    with cut_off(node):
        assert [call(cache) for call, _ in READS + WRITES] == [result for _, result in READS + WRITES]
        for call in (cache.get, cache.delete, lambda key: cache.add(key, 1), lambda _: cache.lock("job").acquire()):
            with pytest.raises(errors.Unavailable):
                call(session)
        with pytest.raises(errors.Unavailable):
            cache.get_or_set("b", lambda: (_ for _ in ()).throw(errors.Unavailable("the site's own query")))
    assert rows(node, cache, "value") == [1]


def test_a_session_in_a_refused_cache_raises_instead_of_being_empty() -> None:
    refused = {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": "missing"}
    with override_settings(CACHES={"default": refused}), pytest.raises(ImproperlyConfigured, match="missing"):
        session = SessionStore("a" * 32)
        session.load()
    assert session.session_key == "a" * 32


def test_a_weaker_level_reads_the_file_but_sessions_follow_only_a_block_that_names_the_cache(
    cache: GroupCache, node: ProcessNode
) -> None:
    session = f"{SESSIONS}cache1"
    cache.set_many({"a": 1, session: 2})
    with cut_off(node):
        with reads("local"):
            assert cache.get("a") == 1
            with pytest.raises(errors.Unavailable):
                cache.get(session)
        with reads("local", using="cache"):
            assert cache.get_many(["a", session]) == {"a": 1, session: 2}


def test_the_level_of_the_caches_database_counts(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(connections.settings["cache"], "OPTIONS", {"reads": "local"})
    monkeypatch.setattr(registry._caches, "opened", {})
    cache.set("a", 1)
    with cut_off(node):
        assert cache.get("a") == 1
        with reads("current"), pytest.raises(errors.Unavailable):
            cache.get("a")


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
    for cache in (make(MAX_VALUE_BYTES=1000), make(MAX_BYTES=2**20)):
        with pytest.raises(DataError, match="MAX_VALUE_BYTES"):
            cache.set("page", page)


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


def write_elsewhere(node: ProcessNode, cache: GroupCache, key: str, value: int) -> None:
    """Set a key as another process would, past this one's queue."""
    write(node, SET, cache.key_prefix, cache.make_key(key), None, 0, 0, value)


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
        commit = process.ProcessCache.write
        with monkeypatch.context() as patch:
            patch.setattr(process.ProcessCache, "write", lambda *arguments: (rival(), commit(*arguments))[1])
            return call()

    cache.set_many({"token": 1, "mine": 1})
    redeem = partial(write, node, f"DELETE FROM {TABLE} WHERE key = ?", cache.make_key("token"))
    with writing():
        assert after(redeem, lambda: cache.delete("token")) is False
        assert cache.delete("mine") is True
        assert after(partial(write_elsewhere, node, cache, "secret", 2), lambda: cache.get_or_set("secret", 1)) == 2


@pytest.mark.usefixtures("site")
def test_a_write_in_a_transaction_is_stored_or_raises_at_once(cache: GroupCache, node: ProcessNode) -> None:
    cache.set("a", 1)
    with writing():
        cache.set("b", 2)
        assert read(node, f"SELECT count(*) FROM {TABLE} WHERE space = ?", cache.key_prefix) == [(2,)]
        with without_writes(node), pytest.raises(errors.Unavailable):
            cache.delete("a")
    assert cache.get("a") == 1, "a deletion that failed is not repeated"


@pytest.mark.usefixtures("site")
def test_a_deletion_that_cannot_be_repeated_raises_after_the_projects_hooks(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    ran = []
    with pytest.raises(OperationalError, match="was committed, but its deletions") as raised, writing():
        cache.delete("a")
        transaction.on_commit(lambda: ran.append(True), using="shop")
        monkeypatch.setattr(node.ordered(), "submit_groups", refuse)
    assert ran == [True]
    assert not isinstance(raised.value, errors.Unavailable), "which would invite a repetition"


@pytest.mark.usefixtures("site")
def test_a_deletion_is_repeated_while_the_error_of_an_earlier_one_is_still_held(
    cache: GroupCache, node: ProcessNode
) -> None:
    with without_writes(node), pytest.raises(errors.Unavailable) as held, writing():
        cache.delete("a")
    with writing():
        with without_writes(node), pytest.raises(errors.Unavailable) as held_too, writing():
            cache.delete("a")
        cache.delete("price")
        write_elsewhere(node, cache, "price", 1)
    assert cache.get("price") is None, (held, held_too)


def in_another_request(call: Callable[[], Any]) -> Any:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(call).result()


def add_after_a_miss(cache: GroupCache, key: str, value: Any) -> bool:
    return cache.get(key) is None and cache.add(key, value)


TAKE = {"set": GroupCache.set, "get_or_set": GroupCache.get_or_set, "miss": add_after_a_miss, "add": GroupCache.add}


@pytest.mark.usefixtures("site")
@pytest.mark.parametrize("inside", [True, False])
@pytest.mark.parametrize("rival", TAKE)
@pytest.mark.parametrize("own", TAKE)
def test_a_repeated_deletion_spares_only_the_next_holder_of_a_mutex(
    make: Callable[..., GroupCache], own: str, rival: str, inside: bool
) -> None:
    cache = make()
    if not inside:
        TAKE[own](cache, "key", "own")
    with writing():
        if inside:
            TAKE[own](cache, "key", "own")
        assert cache.delete("key")
        in_another_request(lambda: TAKE[rival](make(), "key", "rival"))
    mutex = {"add", "miss"} if inside else {"add"}
    assert cache.get("key") == ("rival" if {own, rival} <= mutex else None)


@pytest.mark.usefixtures("site")
@pytest.mark.parametrize("inside", [True, False])
@pytest.mark.parametrize("delete", [GroupCache.clear, lambda cache: cache.delete_pattern("*[1]")])
def test_a_repeated_pattern_spares_the_next_holder_of_a_mutex(
    make: Callable[..., GroupCache], delete: Callable[[GroupCache], Any], inside: bool
) -> None:
    cache = make()
    keys = ["mutex[1]", "filled[1]"]
    if not inside:
        assert all(cache.add(key, "own") for key in keys)
    with writing():
        if inside:
            assert all(add_after_a_miss(cache, key, "own") for key in keys)
        assert delete(cache) in {None, 2}
        assert in_another_request(lambda: make().add("mutex[1]", "rival") and add_after_a_miss(cache, "other[1]", 0))
        in_another_request(lambda: make().set("filled[1]", "stale"))
    assert cache.get_many([*keys, "other[1]"]) == {"mutex[1]": "rival"}


@pytest.mark.usefixtures("site")
def test_a_repeated_deletion_spares_a_lock(cache: GroupCache) -> None:
    lock = cache.lock("report")
    with writing():
        cache.delete("report")
        assert in_another_request(lambda: cache.get("report") is None and lock.acquire())
    assert lock.release()


@pytest.mark.usefixtures("site")
@pytest.mark.parametrize(("ignores", "key"), [(False, "denied"), (True, f"{SESSIONS}cached_db1")])
def test_a_failed_repetition_is_hidden_only_if_each_deletion_would_hide_its_errors(
    make: Callable[..., GroupCache], node: ProcessNode, monkeypatch: pytest.MonkeyPatch, ignores: bool, key: str
) -> None:
    with monkeypatch.context() as patch, writing():
        make(IGNORE_EXCEPTIONS=True).delete("page")
        patch.setattr(node.ordered(), "submit_groups", refuse)
    with pytest.raises(OperationalError, match="was committed, but its deletions"), writing():
        make(IGNORE_EXCEPTIONS=True).delete("page")
        make(IGNORE_EXCEPTIONS=ignores).delete(key)
        monkeypatch.setattr(node.ordered(), "submit_groups", refuse)


@pytest.mark.usefixtures("site")
def test_a_mutex_is_one_after_a_savepoints_rollback_and_after_its_holder_has_set_it(cache: GroupCache) -> None:
    with writing():
        with transaction.atomic(using="shop"):
            assert add_after_a_miss(cache, "mutex", "own")
            transaction.set_rollback(True, using="shop")
        cache.delete("mutex")
        assert in_another_request(lambda: (cache.add("mutex", "rival"), cache.set("mutex", "renewed"))) == (
            True,
            None,
        )
    assert cache.get("mutex") == "renewed"


@pytest.mark.usefixtures("site")
@pytest.mark.parametrize("delete", [GroupCache.clear, lambda cache: cache.delete_pattern("*")])
@pytest.mark.parametrize("count", [1, pytest.param(40_000, marks=pytest.mark.slow)])
def test_a_repeated_pattern_spares_what_the_transaction_has_stored_since(
    cache: GroupCache, delete: Callable[[GroupCache], Any], count: int
) -> None:
    own = {f"own{number}": number for number in range(count)}
    with writing():
        delete(cache)
        entries = list(own.items())
        for start in range(0, count, 2000):  # each call has the database's timeout
            cache.set_many(dict(entries[start : start + 2000]))
        in_another_request(lambda: cache.set("stale", 1))
    assert cache.get_many([*own, "stale"]) == own


@pytest.mark.usefixtures("site")
def test_a_deletion_is_repeated_after_a_commit_by_hand(cache: GroupCache) -> None:
    transaction.set_autocommit(False, using="shop")
    try:
        connections["shop"].cursor().execute("INSERT INTO sale VALUES (NULL)")
        cache.delete("price")
        in_another_request(lambda: cache.set("price", "old"))
        transaction.commit(using="shop")
        assert cache.get("price") is None
    finally:
        transaction.rollback(using="shop")
        transaction.set_autocommit(True, using="shop")


@pytest.mark.usefixtures("site")
def test_a_deletion_is_repeated_after_a_commit_whose_outcome_is_unknown(
    cache: GroupCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    def commit_in_doubt() -> None:
        patch.undo()
        commit()
        raise CommitOutcomeUnknown("the leader was lost")

    with pytest.raises(errors.CommitOutcomeUnknown), monkeypatch.context() as patch, writing():
        cache.delete("price")
        in_another_request(lambda: cache.set("price", "old"))
        commit = connections["shop"].connection.commit
        patch.setattr(connections["shop"].connection, "commit", commit_in_doubt)
    assert cache.get("price") is None


@pytest.mark.usefixtures("site")
def test_a_deletion_is_repeated_after_the_transactions_queued_writes(
    cache: GroupCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fill_first(*arguments: Any, **options: Any) -> Any:
        cache.set("price", "old")
        return submit(*arguments, **options)

    with transaction.atomic(using="shop"):
        shop = connections["shop"].connection.node.ordered()
        submit = shop.submit_groups
        monkeypatch.setattr(shop, "submit_groups", fill_first)
        queued.send(["INSERT INTO sale VALUES (NULL)"], using="shop")
        cache.delete("price")
    assert queued.flush(using="shop")
    assert cache.get("price") is None


@pytest.mark.usefixtures("site")
def test_the_repetition_waits_as_long_as_a_queued_write_may_take(
    cache: GroupCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fill_late(*arguments: Any, **options: Any) -> Any:
        time.sleep(batches.GRACE_SECONDS * 2)
        cache.set("price", "old")
        return submit(*arguments, **options)

    with transaction.atomic(using="shop"):
        node = connections["shop"].connection.node
        submit = node.ordered().submit_groups
        monkeypatch.setattr(node.ordered(), "submit_groups", fill_late)
        monkeypatch.setattr(batches.sender(node, 0.01), "_timeout", 0.01)
        queued.send(["INSERT INTO sale VALUES (NULL)"], using="shop", timeout=60)
        cache.delete("price")
    assert queued.flush(using="shop", timeout=60)
    assert cache.get("price") is None


def test_a_new_version_has_the_increments_that_came_between(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def after_a_rival(*arguments: Any) -> Any:
        monkeypatch.undo()
        write_elsewhere(node, cache, "count", 2)
        return process.ProcessCache.write(*arguments)

    cache.set("count", 1)
    cache.set("count", "replaced", version=2)
    monkeypatch.setattr(process.ProcessCache, "write", after_a_rival)
    assert cache.incr_version("count") == 2
    assert (cache.get("count"), cache.get("count", version=2)) == (None, 2)


def test_the_table_of_an_earlier_release_keeps_its_entries_and_still_takes_its_writes(
    cache: GroupCache, node: ProcessNode
) -> None:
    earlier = (
        f"INSERT INTO {TABLE}(space, key, expires, written, size, lasting, value) VALUES (?, ?, NULL, 0, 0, 0, 3)"
    )
    cache.set("old", 1)
    write(node, f"ALTER TABLE {TABLE} DROP COLUMN origin")
    assert cache.get("old") == 1
    assert cache.add("new", 2)
    write(node, earlier, cache.key_prefix, cache.make_key("mixed"))
    assert cache.get_many(["old", "new", "mixed"]) == {"old": 1, "new": 2, "mixed": 3}


@pytest.mark.usefixtures("site")
def test_a_write_that_would_wait_for_its_own_transaction_is_refused() -> None:
    with writing(), pytest.raises(ImproperlyConfigured, match="would wait for your own transaction"):
        GroupCache("shop", {}).set("a", 1)


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize("prefix", [None, 7])
def test_a_key_prefix_need_not_be_a_string(prefix: Any) -> None:
    cache = GroupCache("cache", {"KEY_PREFIX": prefix})
    cache.set("a", "b")
    assert cache.get("a") == "b"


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
    monkeypatch.setattr("django_raftsqlite.backend.gateway.access.in_tests", lambda: True)
    try:
        assert story(cache) == story(LocMemCache(cache.key_prefix, {}))
    finally:
        cache.clear()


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


def test_what_is_too_large_raises_and_changes_nothing(cache: GroupCache) -> None:
    cache.set("a", "small")
    large = "x" * MAX_VALUE_BYTES
    for call in (cache.set, cache.add, lambda key, value: cache.set_many({"b": 1, key: value})):
        with pytest.raises(DataError, match=r'but OPTIONS\["MAX_VALUE_BYTES"\] is 8388608'):
            call("a", large)
    assert cache.get_many(["a", "b"]) == {"a": "small"}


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


def test_a_lock_is_one_holders_until_it_is_released_or_its_time_is_over(cache: GroupCache) -> None:
    with cache.lock("job"):
        assert not cache.lock("job").acquire(blocking=False)
        with (
            pytest.raises(OperationalError, match=r"lock\('job'\) was not free within 0.01 s"),
            cache.lock("job", blocking_timeout=0.01, sleep=0.001),
        ):
            pass
    assert cache.get("job") is None
    with pytest.raises(errors.LockLost, match="before its block ended"), cache.lock("job", timeout=0.001):
        time.sleep(0.002)
        other = cache.lock("job")
        assert other.acquire()
    assert not cache.lock("job").acquire(blocking=False)
    assert other.release()
    assert not other.release()


def test_a_lock_that_cannot_be_released_raises(
    cache: GroupCache, node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(errors.Unavailable), cache.lock("job"):
        monkeypatch.setattr(node.ordered(), "submit_groups", refuse)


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


@pytest.mark.parametrize("step", ["_put_if", "_write"], ids=["acquiring", "releasing"])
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


def test_a_key_that_is_no_unicode_is_refused(cache: GroupCache) -> None:
    cache.set("a", "old")
    for call in (lambda key: cache.set(key, 1), cache.delete, cache.delete_pattern):
        with pytest.raises(UnicodeEncodeError):
            call("\ud800")
    assert cache.get("a") == "old"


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


def test_a_forked_child_uses_the_cache(cache: GroupCache) -> None:
    cache.set("n", 1)

    def check() -> None:
        assert cache.incr("n") == 2

    in_child(check)
    assert cache.get("n") == 2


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
        ("default", {}, "needs a database of its own. Add DATABASES"),
        ("cache", {"wait": False}, "is False, but every write now waits.*Delete the option"),
        ("cache", {"wait": "sessions"}, "is 'sessions', but every write now waits.*Delete the option"),
        ("cache", {"IGNORE_EXCEPTIONS": "no"}, "use True or False"),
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


def test_threads_that_begin_together_share_one_cache(node: ProcessNode, monkeypatch: pytest.MonkeyPatch) -> None:
    first = registry.process_cache("cache")

    @contextmanager
    def behind_another_thread() -> Iterator[None]:
        registry._caches.opened["cache"] = connections.settings["cache"]["NAME"], first
        yield

    monkeypatch.setattr(registry._caches, "opened", {})
    monkeypatch.setattr(registry._caches, "_mutex", behind_another_thread())
    assert registry.process_cache("cache") is first

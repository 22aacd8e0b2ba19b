"""Keys: what a process writes under a name, all others read; errors, ends and versions are as users expect."""

from __future__ import annotations

import io
import json
import random
import sys
from collections.abc import Iterator
from datetime import datetime, timedelta
from enum import Enum
from itertools import pairwise
from typing import Any

import pytest
from django.core.management import CommandError, call_command
from django.db import DataError, connection, transaction
from django.test import TestCase, TransactionTestCase

from django_raftsqlite import batches
from django_raftsqlite import keys as module
from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.keys import LARGEST_VALUE, Entry, Namespace
from tests.support.django_tests import run_as_test

pytestmark = pytest.mark.usefixtures("database")

space = Namespace("settings")


class Clock:
    """The log time, as far as this process knows; an entry has it, too."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.ahead = 0
        log_time = ProcessNode.log_time
        monkeypatch.setattr(ProcessNode, "log_time", lambda node, **options: log_time(node, **options) + self.ahead)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    return Clock(monkeypatch)


@pytest.fixture(autouse=True)
def _no_table() -> Iterator[None]:
    """Each test begins without the table, as a new project does."""
    _drop()  # other files write keys, too
    yield
    _drop()


def _drop() -> None:
    batches.flush()
    batches.execute(["DROP TABLE IF EXISTS raftsqlite_keys"])


def rows() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM raftsqlite_keys")
        return int(cursor.fetchone()[0])


# Values ---------------------------------------------------------------------------------------------------------


def test_before_the_first_write_there_is_nothing() -> None:
    assert space.get("a") is None
    assert space.get("a", 5) == 5
    assert space.get_many(["a"]) == {}
    assert space.keys() == []
    assert not space.delete("a")
    assert space.set("a", 1, version=7) is None
    space.clear()
    assert "raftsqlite_keys" not in connection.introspection.table_names()


VALUES: list[Any] = [
    None, "", "text", "5", "nul\0", "ü€😀", b"", b"\x00\xff", 0, -5, 2**63 - 1, -(2**63), 2**63, 10**40, True, False,
    1.0, 0.1, -1e300, [], {}, [1, "a", None, True, 1.5], {"a": {"b": [2**70]}},
]  # fmt: skip


@pytest.mark.parametrize("value", VALUES, ids=repr)
def test_a_value_comes_back_as_what_it_was(value: Any) -> None:
    space.set("a", value)
    space.set_many({"b": value})
    found = space.get_many(["a", "b", "c"])
    assert found == {"a": value, "b": value}
    assert type(found["a"]) is type(value)


def test_the_empty_key_is_listed_once() -> None:
    space.set_many({"": 1, "a": 2})
    assert (space.keys(), space.keys(after="")) == (["", "a"], ["a"])


def test_a_member_of_an_enum_is_stored_as_its_value() -> None:
    fast = Enum("Mode", {"FAST": "fast"}, type=str).FAST
    space.set("a", fast)
    assert space.get("a") == fast


def test_a_member_of_an_enum_as_a_key_is_refused_with_both_of_its_names() -> None:
    with pytest.raises(TypeError, match=r"pass 'fast' .* or 'Mode.FAST'"):
        space.set(Enum("Mode", {"FAST": "fast"}, type=str).FAST, 1)
    assert space.get_many(["fast", "Mode.FAST"]) == {}


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (datetime(2026, 1, 1), "value of 'a' cannot be stored: .*datetime is not JSON"),
        ([float("nan")], "value of 'a' cannot be stored"),
        ({1, 2}, "set is not JSON"),
        ("\ud800", "surrogates"),
    ],
    ids=["datetime", "nan", "set", "surrogate"],
)
def test_what_could_not_come_back_is_refused(value: Any, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        space.set("a", value)


def test_sizes_are_limited_and_the_error_says_how() -> None:
    space.set("k" * 1000, "v" * LARGEST_VALUE)
    with pytest.raises(DataError, match="'a' has 1048577 bytes, but the limit is 1048576"):
        space.set("a", b"v" * (LARGEST_VALUE + 1))
    with pytest.raises(DataError, match="at most 1000 bytes, not 1002"):
        space.get("é" * 501)
    with pytest.raises(TypeError, match="a key must be a str, not 5"):
        space.get(5)  # type: ignore[arg-type]
    for name in ("", "a/b", "n" * 101, "line\n"):
        with pytest.raises(ValueError, match="a namespace needs a name"):
            Namespace(name)


def test_namespaces_do_not_know_each_other() -> None:
    other = Namespace("other")
    space.set("a", 1)
    other.set("a", 2)
    other.clear()
    assert (space.get("a"), other.get("a")) == (1, None)


# Versions -------------------------------------------------------------------------------------------------------


def test_a_value_is_only_changed_if_nobody_else_has() -> None:
    first = space.set("a", 1, version=0)
    assert first
    assert space.set("a", 2, version=0) is None
    assert space.entry("a") == Entry(1, first, None)
    second = space.set("a", 2, version=first)
    assert second not in (None, first)
    assert space.set("a", 3, version=first) is None
    assert not space.delete("a", version=first)
    assert space.get("a") == 2
    assert space.delete("a", version=second)
    assert space.get("a") is None


def test_a_key_that_was_gone_meanwhile_has_another_version() -> None:
    first = space.set("a", 1)
    space.delete("a")
    assert space.set("a", 1) != first
    assert space.set("a", 2, version=first) is None


# Counters -------------------------------------------------------------------------------------------------------


def test_a_counter_begins_at_0() -> None:
    assert [space.incr("hits"), space.incr("hits", 5), space.incr("hits", -10)] == [1, 6, -4]
    assert space.get("hits") == -4


def test_what_is_no_integer_is_not_added_to() -> None:
    for value in ("5", 1.5, None, True, 2**63 - 1):
        space.set("a", value)
        with pytest.raises(DataError, match="not an integer, or the sum"):
            space.incr("a")
        assert space.get("a") == value
    with pytest.raises(TypeError, match="takes an integer"):
        space.incr("a", 1.5)  # type: ignore[arg-type]


# Time to live ---------------------------------------------------------------------------------------------------


def test_a_key_ends_after_its_time(clock: Clock) -> None:
    space.set("short", 1, ttl=60)
    space.set_many({"long": 1}, ttl=timedelta(hours=1))
    space.set("ever", 1)
    entry = space.entry("short")
    assert entry is not None
    assert entry.ttl is not None
    assert 50 < entry.ttl <= 60
    clock.ahead = 60_000
    assert space.get_many(["short", "long", "ever"]) == {"long": 1, "ever": 1}
    assert space.keys() == ["ever", "long"]
    clock.ahead = 3_600_000
    assert space.keys() == ["ever"]


def test_a_key_that_has_ended_is_as_good_as_none(clock: Clock) -> None:
    version = space.set("a", 5, ttl=0.001)
    space.set("b", 5, ttl=0.001)
    space.set("c", 5, ttl=0.001)
    while space.keys():
        pass
    assert space.set("a", 6, version=version) is None
    assert not space.delete("a")
    assert space.set("a", 6, version=0)
    assert space.incr("b", ttl=60) == 1
    assert space.incr("b", ttl=3600) == 2
    clock.ahead = 60_000
    assert space.get("b") is None


def test_later_writes_bury_what_has_ended_a_few_at_a_time(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BURIED", 2)
    space.set_many({str(n): n for n in range(9)} | {"a": 1}, ttl=0.001)
    space.set("kept", 1, ttl=60)
    clock.ahead = 60_000  # this process is wrong about the time: what lives by the log's stays
    batches.flush()
    left = [rows()]
    while left[-1] > 2:
        space.set("a", 1)
        batches.flush()
        left.append(rows())
    assert max(before - after for before, after in pairwise(left)) <= 2
    clock.ahead = 0
    assert space.get("kept") == 1


def test_a_write_that_is_done_does_not_fail_because_of_what_comes_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    def log_time(_node: ProcessNode, *, writes: bool) -> int:
        raise Unavailable("the host has gone", "too slow")

    monkeypatch.setattr(ProcessNode, "log_time", log_time)
    assert space.set("a", 1, ttl=60)


@pytest.mark.parametrize("ttl", [0, -1, float("nan"), 1e12, timedelta(0)])
def test_a_time_to_live_that_is_none_is_refused(ttl: Any) -> None:
    with pytest.raises(ValueError, match="must be more than 0"):
        space.set("a", 1, ttl=ttl)


# Lists ----------------------------------------------------------------------------------------------------------


def test_keys_are_listed_by_prefix_in_pages() -> None:
    chance = random.Random(5)
    letters = "ab%_*\ud7ff\ue000\U0010ffff"
    names = {"".join(chance.choices(letters, k=chance.randint(1, 4))) for _ in range(300)}
    space.set_many(dict.fromkeys(names, 1))
    for prefix in ["", *letters, "ab", "\U0010ffff\U0010ffff", "\ud7ffa"]:
        found: list[str] = []
        while page := space.keys(prefix, after=found[-1] if found else "", limit=20):
            assert len(page) <= 20
            found += page
        assert found == sorted(name for name in names if name.startswith(prefix))


def test_many_keys_are_written_and_read_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "AT_ONCE", 10)
    values = {str(n): n for n in range(35)}
    space.set_many(values, ttl=60)
    assert space.get_many(values) == values
    space.set_many({})


# Transactions ---------------------------------------------------------------------------------------------------


def test_within_a_transaction_keys_are_part_of_it() -> None:
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        space.set("a", 1, ttl=60)
        assert space.incr("a") == 2
        assert space.keys() == ["a"]
        raise ZeroDivisionError
    assert space.get("a") is None
    with transaction.atomic():
        space.set("a", 1, ttl=60)
    assert space.get("a") == 1


def test_a_testcase_undoes_what_it_wrote() -> None:
    def body() -> None:
        space.set("a", 1, ttl=60)
        assert space.get("a") == 1

    run_as_test(TestCase, body)
    assert space.get("a") is None


def test_flush_leaves_keys_alone() -> None:
    run_as_test(TransactionTestCase, lambda: space.set("a", 1))
    assert space.get("a") == 1


# The command ----------------------------------------------------------------------------------------------------


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def raft_keys(*words: str, terminal: bool = False) -> str:
    out = Terminal() if terminal else io.StringIO()
    call_command("raft", "keys", *words, stdout=out)
    return out.getvalue()


def given(monkeypatch: pytest.MonkeyPatch, content: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content)))


@pytest.mark.slow
def test_the_command_reads_and_writes(
    monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    raft_keys("set", "settings", "text", "5")
    raft_keys("set", "settings", "number", "5", "--json", "--ttl", "60")
    assert space.get_many(["text", "number"]) == {"text": "5", "number": 5}
    assert raft_keys("get", "settings", "text") == "5"
    assert raft_keys("get", "settings", "text", terminal=True) == "5\n"
    space.set("list", [1, "é"])
    assert json.loads(raft_keys("get", "settings", "list")) == [1, "é"]
    for encoding in ("utf-8", "utf-8-sig"):
        given(monkeypatch, f'["{encoding}"]\r\n'.encode(encoding))
        raft_keys("set", "settings", "saved", "--json")
        assert space.get("saved") == [encoding]
    given(monkeypatch, "[]".encode("utf-16"))
    with pytest.raises(CommandError, match=r"standard input cannot be read: .*Save it as UTF-8"):
        raft_keys("set", "settings", "saved", "--json")
    space.delete("saved")
    given(monkeypatch, b"a line\n")
    raft_keys("set", "settings", "text")
    assert raft_keys("get", "settings", "text", terminal=True) == "a line\n"
    given(monkeypatch, b"\xff\x00")
    raft_keys("set", "settings", "bytes")
    raft_keys("get", "settings", "bytes")
    assert capfdbinary.readouterr().out == b"\xff\x00"


def test_the_command_counts_compares_versions_and_takes_many_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    given(monkeypatch, '{"a": 1, "b": "é"}'.encode("utf-8-sig"))
    raft_keys("set-many", "settings")
    assert raft_keys("incr", "settings", "a", "-5") == "-4\n"
    version = raft_keys("version", "settings", "b").strip()
    raft_keys("set", "settings", "b", "new", "--if-version", version)
    for words in (["set", "settings", "b", "late"], ["delete", "settings", "b"]):
        with pytest.raises(CommandError, match="does not have version") as caught:
            raft_keys(*words, "--if-version", version)
        assert caught.value.returncode == 1
    assert json.loads(raft_keys("get-many", "settings", "a", "b", "c")) == {"a": -4, "b": "new"}


def test_the_command_lists_page_by_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Namespace.keys, "__kwdefaults__", {"after": None, "limit": 2})
    space.set_many(dict.fromkeys("abcde", 1))
    assert raft_keys("list", "settings").split() == [*"abcde"]
    assert raft_keys("list", "settings", "b").split() == ["b"]
    assert raft_keys("list", "nothing") == ""


@pytest.mark.slow
def test_the_command_tells_a_missing_key_from_a_mistake(monkeypatch: pytest.MonkeyPatch) -> None:
    space.set("a", 1)
    raft_keys("delete", "settings", "a")
    given(monkeypatch, b"x" * (LARGEST_VALUE + 1))
    for status, words in [
        (1, ["get", "settings", "a"]),
        (1, ["delete", "settings", "a"]),
        (2, ["get", "a/b", "a"]),
        (2, ["set", "settings", "a", "nonsense", "--json"]),
        (2, ["set", "settings", "a", "x", "--ttl", "0"]),
        (2, ["set", "settings", "a"]),
    ]:
        with pytest.raises(CommandError) as caught:
            raft_keys(*words)
        assert (caught.value.returncode, words) == (status, words)


def test_the_command_does_not_take_a_wrong_database_for_a_missing_key() -> None:
    with pytest.raises(CommandError, match="no database") as raised:
        call_command("raft", "keys", "get", "settings", "mode", "--database", "typo")
    assert raised.value.returncode == 2

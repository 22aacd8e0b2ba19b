"""Django's REGEXP gives what Python's `re` gives, and comes to an end, whatever somebody types."""

from __future__ import annotations

import os
import re
import signal
import threading
from collections.abc import Callable, Iterator

import pytest
from django.db.backends.sqlite3._functions import _sqlite_regexp, register
from hypothesis import given, settings
from hypothesis import strategies as st

from django_raftsqlite.core.sqlite.determinism import functions, patterns
from django_raftsqlite.core.sqlite.entry import Status
from django_raftsqlite.core.sqlite.errors import NodeFault
from tests.support.forks import in_child

from .replay import Replica

ENDLESS = "(a+)+$"
TEXT = "a" * 60 + "b"

pieces = st.sampled_from(["a", "b", ".", "[^b]", r"\w", "^", "$", r"\b", "(?=a)", "(?!b)", "é"])
wholes = st.recursive(
    pieces,
    lambda inner: st.one_of(
        st.tuples(inner, inner).map("".join),
        st.tuples(inner, inner).map(lambda both: f"(?:{both[0]}|{both[1]})"),
        st.tuples(inner, st.sampled_from(["*", "+", "?", "{2}", "{1,3}", "{2,}", "*?", "+?"])).map(
            lambda both: f"({both[0]}){both[1]}"
        ),
    ),
    max_leaves=8,
)
texts = st.one_of(st.text("abé \n", max_size=12), st.integers(0, 40).map(lambda size: "a" * size))


@pytest.fixture
def elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    """Everything is searched in the other process."""
    monkeypatch.setattr(patterns, "_FAST_STEPS", -1.0)


def found(search: Callable[[object, object], object], pattern: object, text: object) -> object:
    try:
        return search(pattern, text)
    except re.error:
        return "no pattern"


@pytest.mark.slow
@pytest.mark.usefixtures("elsewhere")
@given(wholes, texts)
@settings(max_examples=300)
def test_the_other_process_gives_the_same_answers(pattern: str, text: str) -> None:
    if patterns._price(pattern).of(text) < 1e6:
        assert found(patterns.limited(_sqlite_regexp, 20.0), pattern, text) == found(_sqlite_regexp, pattern, text)


@pytest.mark.slow
@given(wholes, st.integers(0, 300).map(lambda size: "a" * size + "b"))
@settings(max_examples=300)
def test_what_is_searched_here_comes_to_an_end(pattern: str, text: str) -> None:
    """Tried in the other process, with a hundred times what it should take."""
    if patterns._price(pattern).of(text) <= patterns._FAST_STEPS:
        process = patterns._take()
        assert process.search(pattern, text, 20.0) in {True, False}


@pytest.mark.parametrize(
    "pattern",
    ["name", "^item-[0-9]+$", "(foo|bar|baz)", r"\d{4}-\d{2}-\d{2}", r"^[\w.]+@[\w.]+$", ".*end.*", "(?i)x|y"],
)
def test_ordinary_patterns_need_no_other_process(pattern: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(patterns, "_take", None)
    assert patterns.limited(_sqlite_regexp, 1.0)(pattern, "x" * 200) in {True, False}


def test_a_search_without_an_end_is_ended_and_others_go_on_meanwhile() -> None:
    """It holds no lock of the interpreter's."""
    search = patterns.limited(_sqlite_regexp, 0.5)
    raised: list[Exception] = []

    def run() -> None:
        try:
            search(ENDLESS, TEXT)
        except TimeoutError as error:
            raised.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    assert search("(a+)+b", "aaab") is True
    thread.join(30)
    assert "more than 0.5 s" in str(raised[0])


def test_a_process_that_was_killed_is_replaced() -> None:
    search = patterns.limited(_sqlite_regexp, 20.0)
    assert search(ENDLESS, "aaa") is True
    for process in patterns._idle:
        os.kill(process.popen.pid, signal.SIGKILL)
        process.popen.wait()
    assert search(ENDLESS, "aaa") is True


def test_a_forked_child_has_processes_of_its_own() -> None:
    """And those of its parent end with that."""
    search = patterns.limited(_sqlite_regexp, 20.0)
    assert search(ENDLESS, "aaa") is True
    (pid,) = {process.popen.pid for process in patterns._idle[-1:]}

    def child() -> None:
        assert not patterns._idle
        assert search(ENDLESS, "aaa") is True
        assert pid not in {process.popen.pid for process in patterns._idle}

    in_child(child)
    assert search(ENDLESS, "aaa") is True
    assert patterns._idle[-1].popen.pid == pid


class TestApply:
    @pytest.fixture
    def replica(self, make_replica: Callable[..., Replica], monkeypatch: pytest.MonkeyPatch) -> Iterator[Replica]:
        monkeypatch.setattr(functions, "APPLY_TIMEOUT_SECONDS", 0.5)
        return make_replica("CREATE TABLE t(a)", f"INSERT INTO t VALUES ('{TEXT}')", registrars=(register,))

    def test_the_limit_never_gives_a_result(self, replica: Replica) -> None:
        """Another node may be faster: this one cannot go on."""
        with pytest.raises(NodeFault, match="TimeoutError"):
            replica.run(f"UPDATE t SET a = 'x' WHERE a REGEXP '{ENDLESS}'")

    def test_how_deep_a_pattern_is_nested_does_not_matter(self, replica: Replica) -> None:
        """The interpreter's limit, of whoever called, stopped every node at it."""
        outcome = replica.run(f"UPDATE t SET a = 'x' WHERE a REGEXP '{'(' * 3000}{')' * 3000}'")
        assert outcome.status is Status.DONE
        assert replica.rows("SELECT a FROM t") == [("x",)]

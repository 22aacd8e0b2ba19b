"""The first release is told the facts that it knows, and every other member is told all of them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from django_raftsqlite import __version__
from django_raftsqlite.raft.handshake import FIRST_FUNCTIONS, Difference, Handshake, Hello, Identity, Redial, Unfit

LOW, HIGH = "127.0.0.1:7101", "127.0.0.1:7102"
COMMON = dict.fromkeys(("sqlite", "sqlite source", "architecture", "python", "django", "tz", "tzdata"), "same")
FIRST = {**COMMON, "functions": "old"}
TOLD = {**COMMON, "functions": "new", "history": "0", "group": "shop"}


def present(address: str) -> Identity:
    facts = {**TOLD, FIRST_FUNCTIONS: "old"}
    return Identity(address, frozenset({LOW, HIGH} - {address}), b"c" * 16, "s3cret", (1, 3), facts=facts)


def first(address: str) -> Identity:
    return replace(present(address), protocols=(1, 2), facts=FIRST)


def test_the_first_release_is_answered_with_the_facts_that_it_knows() -> None:
    answer = Handshake(present(LOW)).receive(first(HIGH).hello(LOW).wire())
    assert answer is not None
    assert (answer["facts"], answer["package"]) == (FIRST, __version__)


def test_the_first_release_is_dialled_again_with_the_facts_that_it_knows() -> None:
    dialer = Handshake(present(HIGH), dial=LOW)
    assert dialer.start()["facts"] == TOLD
    with pytest.raises(Redial) as caught:
        dialer.receive(first(LOW).hello(HIGH).wire())
    assert caught.value.first_release
    dialer = Handshake(present(HIGH), dial=LOW, first_release=True)
    assert dialer.start()["facts"] == FIRST
    assert "proof" in (dialer.receive(first(LOW).hello(HIGH).wire()) or {})


def test_a_member_that_was_upgraded_since_is_dialled_again_with_all_facts() -> None:
    """Otherwise two upgraded members would not compare their histories and their groups."""
    dialer = Handshake(present(HIGH), dial=LOW, first_release=True)
    answer = Handshake(present(LOW)).receive(dialer.start())
    assert answer is not None and answer["facts"] == TOLD
    with pytest.raises(Redial) as caught:
        dialer.receive(answer)
    assert not caught.value.first_release


def test_facts_that_the_first_release_is_not_told_still_count_on_this_side() -> None:
    """A node whose group has a name refuses a new node without one."""

    def compare(here: Hello, there: Hello) -> Iterator[Difference]:
        assert here.facts["functions"] == there.facts["functions"]
        yield Difference(here.facts["group"], fatal=True)

    dialer, acceptor = Handshake(first(HIGH), dial=LOW), Handshake(replace(present(LOW), compare=compare))
    proof = dialer.receive(acceptor.receive(dialer.start()) or {})
    with pytest.raises(Unfit, match="shop"):
        acceptor.receive(proof or {})

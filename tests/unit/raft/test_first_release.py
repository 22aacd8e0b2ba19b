"""A member of the first release is told that it is too old, and nobody else is."""

from __future__ import annotations

from dataclasses import replace

import pytest

from django_raftsqlite.raft.net.handshake import Handshake, HandshakeError, Identity

LOW, HIGH = "127.0.0.1:7101", "127.0.0.1:7102"
FIRST = dict.fromkeys(
    ("sqlite", "sqlite source", "architecture", "python", "django", "tz", "tzdata", "functions"), "x"
)


def present(address: str) -> Identity:
    facts = {**FIRST, "history": "0"}
    return Identity(address, frozenset({LOW, HIGH} - {address}), b"c" * 16, "s3cret", (1, 4), facts=facts)


@pytest.mark.parametrize(("here", "there"), [(LOW, HIGH), (HIGH, LOW)], ids=["dialled", "dialling"])
def test_the_hello_of_the_first_release_is_refused_with_the_cure(here: str, there: str) -> None:
    handshake = Handshake(present(here), dial=there if here == HIGH else None)
    with pytest.raises(HandshakeError, match=r"too old .* to 0\.2\.0 first") as caught:
        handshake.receive(replace(present(there), protocols=(1, 2), facts=FIRST).hello(here).wire())
    assert caught.value.answer == {"refused": str(caught.value)}


def test_an_old_protocol_number_alone_is_no_reason() -> None:
    answer = Handshake(present(LOW)).receive(replace(present(HIGH), protocols=(1, 1)).hello(LOW).wire())
    assert answer is not None and answer["to"] == HIGH

"""A member of a release before 0.6.0 is told that it is too old, and nobody else is."""

from __future__ import annotations

from dataclasses import replace

import pytest

from django_raftsqlite.raft.net.handshake import Handshake, HandshakeError, Identity

LOW, HIGH = "127.0.0.1:7101", "127.0.0.1:7102"


def present(address: str) -> Identity:
    return Identity(address, frozenset({LOW, HIGH} - {address}), b"c" * 16, "s3cret", (1, 6))


@pytest.mark.parametrize("release", ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"])
@pytest.mark.parametrize(("here", "there"), [(LOW, HIGH), (HIGH, LOW)], ids=["dialled", "dialling"])
def test_the_hello_of_an_old_release_is_refused_with_the_cure(here: str, there: str, release: str) -> None:
    handshake = Handshake(present(here), dial=there if here == HIGH else None)
    with pytest.raises(HandshakeError, match=rf"'{release}', which is too old .* to 0\.7\.0 first") as caught:
        handshake.receive(replace(present(there).hello(here), package=release).wire())
    assert caught.value.answer == {"refused": str(caught.value)}


@pytest.mark.parametrize("release", ["0.6.0", "0.7.0", "0.40.0", "0.10.0", "1.0.1"])
def test_a_later_release_is_answered_whatever_its_protocol(release: str) -> None:
    hello = replace(present(HIGH).hello(LOW), package=release, protocols=(1, 1))
    answer = Handshake(present(LOW)).receive(hello.wire())
    assert answer is not None and answer["to"] == HIGH

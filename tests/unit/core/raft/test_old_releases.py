"""A member of a release before 0.11.0 is told that it is too old, and nobody else is."""

from __future__ import annotations

from dataclasses import replace

import pytest

from django_raftsqlite.core.raft.net.handshake import Handshake, HandshakeError, Identity, Unfit

LOW, HIGH = "127.0.0.1:7101", "127.0.0.1:7102"


def shake(*, dialer=None, acceptor=None, secret="s3cret"):
    """Run a handshake in which one side names another release. Return both sides."""

    def identity(address, release):
        class Release(Identity):
            def hello(self, to):
                return replace(super().hello(to), package=release) if release else super().hello(to)

        return Release(address, frozenset({LOW, HIGH} - {address}), b"c" * 16, secret if release else "s3cret")

    sides = [Handshake(identity(HIGH, dialer), dial=LOW), Handshake(identity(LOW, acceptor))]
    message = sides[0].start()
    while message is not None:
        sides.reverse()
        message = sides[0].receive(message)
    return sides


@pytest.mark.parametrize("release", [f"0.{minor}.0" for minor in range(1, 11)])
@pytest.mark.parametrize("side", ["dialer", "acceptor"])
def test_an_old_release_is_refused_with_the_cure(side, release):
    """The status shows the text of an Unfit, whichever side has dialled."""
    with pytest.raises(Unfit, match=rf"'{release}', which is too old .* to 0\.11\.0 first") as caught:
        shake(**{side: release})
    assert caught.value.answer == {"refused": str(caught.value)}


def test_a_caller_without_the_secret_cannot_make_a_member_look_old():
    with pytest.raises(HandshakeError, match="not this cluster's secret"):
        shake(dialer="0.8.0", secret="another")


@pytest.mark.parametrize("release", ["0.11.0", "0.11.1", "0.40.0", "0.90.0", "1.0.1"])
@pytest.mark.parametrize("side", ["dialer", "acceptor"])
def test_a_later_release_gets_a_session(side, release):
    assert all(each.done for each in shake(**{side: release}))

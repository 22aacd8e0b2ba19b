"""Messages between an attached process and its host."""

import threading
import time

import pytest

from django_raftsqlite.node.attach import wire
from django_raftsqlite.sqlite.entry import pack
from tests.support.deadlines import scaled


@pytest.fixture
def ends():
    one, other = wire.pair()
    with one, other:
        yield one, other


def framed(message):
    body = pack(message)
    return len(body).to_bytes(4, "big") + body


@pytest.mark.parametrize("size", [0, 2040, 2050, 16370, 16380, 3_000_000])
def test_a_message_of_any_size_arrives_whole(ends, size):
    sender = threading.Thread(target=wire.send, args=(ends[0], [b"x" * size]))
    sender.start()
    assert wire.receive(ends[1], time.monotonic() + scaled(10)) == [b"x" * size]
    sender.join()


@pytest.mark.parametrize("sent", [0, 2, 4, 6])
def test_the_wait_for_the_rest_of_a_message_has_a_deadline(ends, sent):
    ends[0].sendall(framed(["a message"])[:sent])
    with pytest.raises(TimeoutError):
        (wire.receive_begun if sent else wire.receive)(ends[1], time.monotonic() + 0.01)


def test_a_large_message_that_nobody_reads_has_a_deadline(ends):
    with pytest.raises(TimeoutError):
        wire.send(ends[0], [b"x" * 10_000_000], 0.01)


def test_a_message_out_of_turn_ends_the_connection_and_is_not_dropped(ends):
    ends[0].sendall(framed(["one"]) + framed(["two"]))
    with pytest.raises(wire.Closed, match="before the previous one was answered"):
        wire.receive(ends[1])

"""Messages between an attached process and its host."""

import signal
import threading
import time
from concurrent.futures import Future

import pytest

from django_raftsqlite.core.common.interruptions import InternalTimeoutError, is_done, is_interruption
from django_raftsqlite.core.node.attach import wire
from django_raftsqlite.core.sqlite.entry import pack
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
    with pytest.raises(InternalTimeoutError):
        (wire.receive_begun if sent else wire.receive)(ends[1], time.monotonic() + 0.01)


def test_a_large_message_that_nobody_reads_has_a_deadline(ends):
    with pytest.raises(InternalTimeoutError):
        wire.send(ends[0], [b"x" * 10_000_000], 0.01)


@pytest.mark.parametrize("kind", [TimeoutError, OSError, RuntimeError])
@pytest.mark.parametrize("wait", ["send", "receive", "future"])
def test_a_callers_time_limit_leaves_a_wait_as_an_interruption(ends, wait, kind):
    def ring(_number, frame):
        frame = frame.f_back
        raise kind("too long")

    waits = {
        "send": lambda: wire.send(ends[0], [b"x" * 10_000_000], scaled(10)),
        "receive": lambda: wire.receive(ends[1], time.monotonic() + scaled(10)),
        "future": lambda: is_done(Future(), scaled(10)),
    }
    before = signal.signal(signal.SIGUSR1, ring)
    timer = threading.Timer(0.05, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
    try:
        with pytest.raises(kind, match="too long") as raised:
            timer.start(), waits[wait]()
        assert is_interruption(raised.value)
    finally:
        timer.join()
        signal.signal(signal.SIGUSR1, before)


def test_a_message_out_of_turn_ends_the_connection_and_is_not_dropped(ends):
    ends[0].sendall(framed(["one"]) + framed(["two"]))
    with pytest.raises(wire.Closed, match="before the previous one was answered"):
        wire.receive(ends[1])

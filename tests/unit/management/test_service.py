"""A service stops when it is asked to, whatever it was doing at that moment, and its manager hears of it."""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

import pytest

from django_raftsqlite.core.common.stop_signals import StopSignals
from django_raftsqlite.management.processes.service import notify

NUMBER = signal.SIGUSR1


@pytest.fixture(autouse=True)
def handler() -> Iterator[None]:
    before = signal.getsignal(NUMBER)
    yield
    signal.signal(NUMBER, before)


def signal_at_line(place: int, wait: Callable[[], object]) -> bool:
    """Wait, and have the signal come when so many lines of Python were run; whether there were as many."""
    lines = 0

    def trace(_frame: FrameType, event: str, _argument: Any) -> Any:
        nonlocal lines
        if event == "line":
            lines += 1
            if lines == place:
                signal.raise_signal(NUMBER)
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        wait()
    finally:
        sys.settrace(before)
    return lines >= place


@pytest.mark.timeout(30)
def test_a_signal_may_come_at_any_line_of_the_wait_for_it() -> None:
    place = 1
    stop = StopSignals(NUMBER)
    while signal_at_line(place, lambda stop=stop: stop.within(0.001)):
        assert stop.within(0.0), place
        assert stop.within(0.0), "and it stays so"
        stop = StopSignals(NUMBER)
        place += 1
    assert place > 3
    assert not stop.within(0.0)


@pytest.mark.timeout(30)
def test_a_signal_ends_the_wait() -> None:
    for _ in range(300):
        stop = StopSignals(NUMBER)
        sender = threading.Thread(target=os.kill, args=(os.getpid(), NUMBER))
        sender.start()
        assert stop.within(10.0)
        sender.join()


@pytest.mark.timeout(30)
def test_a_signal_that_reaches_another_thread_ends_the_wait() -> None:
    stop = StopSignals(NUMBER)
    sender = threading.Timer(0.05, signal.raise_signal, (NUMBER,))
    sender.start()
    assert stop.within(10.0)
    sender.join()


def test_an_abstract_socket_of_the_service_manager_is_found(monkeypatch: Any) -> None:
    name = f"raftsqlite-notify-{os.getpid()}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(f"\0{name}")
        notify("READY=1")
        assert listener.recv(100) == b"READY=1"
    monkeypatch.delenv("NOTIFY_SOCKET")
    notify("READY=1")  # nobody asked

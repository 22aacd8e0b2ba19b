"""Lines of the node's own threads wait for no handler."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator

import pytest

from django_raftsqlite.core.common import logs
from django_raftsqlite.core.common.interruptions import interruptible
from tests.support.nodes import eventually

logger = logging.getLogger("django_raftsqlite.node")


class Slow(logging.Handler):
    """Takes one line, and the next when it may."""

    def __init__(self) -> None:
        super().__init__()
        self.may_go_on = threading.Event()
        self.lines: list[str] = []
        self.all_here = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        assert self.may_go_on.wait(10)
        self.lines.append(record.getMessage())
        if threading.current_thread().name.startswith(logs.OWN_THREADS):
            logger.warning("its own work makes the package say something")
        if self.lines[-1] == "last":
            self.all_here.set()


@pytest.fixture
def slow(monkeypatch: pytest.MonkeyPatch) -> Iterator[Slow]:
    delivery = logs.LogQueue()
    monkeypatch.setattr(logs, "_delivery", delivery)
    handler = Slow()
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)
    handler.may_go_on.set()
    delivery.close(10)


def say(*lines: str) -> None:
    """As a thread of the node."""
    thread = threading.Thread(target=lambda: [logger.error(line) for line in lines], name="raftsqlite test")
    thread.start()
    thread.join(10)
    assert not thread.is_alive(), "it waited for the handler"


def test_a_slow_handler_gets_all_lines_in_order_and_none_about_its_own_work(slow: Slow) -> None:
    say("first", "second", "last")
    slow.may_go_on.set()
    assert slow.all_here.wait(10)
    assert slow.lines == ["first", "second", "last"]


def test_lines_beyond_the_limit_are_for_streams_alone_which_are_told_how_many(
    slow: Slow, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "WAITING", 3)
    say(*map(str, range(10)))
    assert [record.getMessage() for record in caplog.records] == list(map(str, range(10)))
    slow.may_go_on.set()
    eventually(lambda: "log lines were dropped" in caplog.text, "the rest is counted")
    assert slow.lines == list(map(str, range(len(slow.lines))))
    assert f"{10 - len(slow.lines)} log lines" in caplog.text


def test_a_line_about_a_statement_adds_nothing_to_its_transaction(slow: Slow) -> None:
    """A handler that writes to the database would do so in the midst of it."""
    statements = logging.getLogger(logs.AMID)
    statements.addHandler(slow)
    try:
        statements.warning("last")
    finally:
        statements.removeHandler(slow)
    assert slow.lines == []
    slow.may_go_on.set()
    assert slow.all_here.wait(10)


def test_a_line_of_another_thread_is_with_the_handler_at_once(slow: Slow) -> None:
    slow.may_go_on.set()
    logger.error("last")
    assert slow.all_here.is_set()


def test_a_handler_is_not_called_in_the_middle_of_a_statement(slow: Slow) -> None:
    interruptible(lambda _: logger.error("last"))(None)
    assert not slow.lines
    slow.may_go_on.set()
    assert slow.all_here.wait(10)

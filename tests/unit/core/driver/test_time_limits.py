"""An exception from a signal handler is no error of the statement that it interrupts."""

from __future__ import annotations

import signal
import sys
from functools import partial

import pytest

from django_raftsqlite.core.exceptions import IntegrityError, OperationalError
from django_raftsqlite.core.sqlite.determinism import clock, vfs


def ring(*_):
    raise ValueError("the time is up")


def tidy(number, frame):
    del number, frame
    ring()


class Penalty:
    def handle(self, _number, _frame):
        ring()


@pytest.fixture(autouse=True)
def _alarm(connection):
    connection.create_function("alarm", 0, alarm)
    before = signal.signal(signal.SIGUSR1, ring)
    yield
    signal.signal(signal.SIGUSR1, before)


def alarm():
    signal.raise_signal(signal.SIGUSR1)


@pytest.mark.parametrize("handler", [ring, tidy, Penalty().handle, partial(ring, "task")])
def test_a_time_limit_within_a_sql_function_is_raised_as_it_is(connection, handler):
    signal.signal(signal.SIGUSR1, handler)
    with pytest.raises(ValueError, match="the time is up"):
        connection.execute("SELECT alarm()")


def test_the_same_exception_from_the_function_itself_is_the_statements_error(connection):
    connection.create_function("ring", 2, ring)
    with pytest.raises(OperationalError, match="ring raised ValueError"):
        connection.execute("SELECT ring(1, 2)")


def test_the_code_that_handles_a_time_limit_gets_the_errors_of_its_own_statements(connection):
    connection.execute("CREATE TABLE log (text NOT NULL)")
    with pytest.raises(IntegrityError):
        try:
            connection.execute("SELECT alarm()")
        except ValueError:
            connection.execute("INSERT INTO log VALUES (NULL)")


def test_a_transaction_that_has_only_read_goes_on_and_so_does_another_cursor(connection):
    connection.execute("BEGIN")
    rows = connection.execute("SELECT value FROM json_each(?)", [str([*range(1000)])])
    with pytest.raises(ValueError, match="the time is up"):
        connection.execute("SELECT alarm()")
    assert len(rows.fetchall()) == 1000
    connection.commit()


def test_a_time_limit_while_sqlite_reads_the_clock_is_not_dropped(connection, monkeypatch):
    monkeypatch.setattr(sys, "unraisablehook", vfs._keep_dropped)  # pytest has put its own there
    monkeypatch.setattr(clock, "now_ms", alarm)
    with pytest.raises(ValueError, match="the time is up"):
        connection.execute("SELECT datetime('now')")

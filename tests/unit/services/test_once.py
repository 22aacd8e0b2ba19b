"""`raft only` and `raft once` on one machine: exit status, environment, and which run is due."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterator
from io import StringIO
from pathlib import Path
from unittest.mock import Mock

import pytest
from django.core.management import CommandError, call_command
from django.db import connection

from django_raftsqlite.backend.gateway import gateway, locks
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.jobs import only
from django_raftsqlite.jobs.leased import FORWARDED
from django_raftsqlite.management.verbs import once
from django_raftsqlite.management.verbs.once import TABLE
from tests.support.nodes import eventually

pytestmark = pytest.mark.usefixtures("database")

Run = Callable[..., tuple[int, str]]


@pytest.fixture
def run() -> Iterator[Run]:
    """Run `manage.py raft ...`; its exit status, and what it said."""
    handlers = {number: signal.getsignal(number) for number in FORWARDED}

    def run(*arguments: str, verbosity: int = 1) -> tuple[int, str]:
        said = StringIO()
        with pytest.raises(SystemExit) as ended:
            call_command("raft", *arguments, stderr=said, verbosity=verbosity)
        return int(str(ended.value.code)), said.getvalue()

    yield run
    for number, handler in handlers.items():
        signal.signal(number, handler)


@pytest.fixture
def nightly(run: Run, tmp_path: Path) -> Iterator[Callable[..., tuple[int, str]]]:
    """Run a command once a day: how often it has run so far, and what was said."""
    done = tmp_path / "done"
    done.touch()

    def nightly(exit_status: int = 0, *options: str, verbosity: int = 1, then: str = "") -> tuple[int, str]:
        command = ("sh", "-c", f"echo x >> {done}; {then} exit {exit_status}")
        status, said = run("once", "nightly", "--every", "day", *options, "--", *command, verbosity=verbosity)
        assert status in {0, exit_status}
        return done.read_text().count("x"), said

    yield nightly
    with connection.cursor() as cursor:
        cursor.execute(f"DROP TABLE {TABLE}")


def change(what: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(f"UPDATE {TABLE} SET {what}")


@pytest.mark.parametrize("options", [("beat",), ("beat", "--lease", "9"), ("--lease", "9", "beat")])
def test_a_command_keeps_its_own_double_dashes(run: Run, tmp_path: Path, options: tuple[str, ...]) -> None:
    told = tmp_path / "told"
    run("only", *options, "--", "sh", "-c", f'echo "$@" > {told}', "sh", "--", "-a", "--")
    assert told.read_text() == "-- -a --\n"


def test_a_command_has_its_token_and_its_exit_status_is_handed_on(run: Run, tmp_path: Path) -> None:
    told = tmp_path / "told"
    status, said = run("only", "beat", "--", "sh", "-c", f'echo "$RAFT_TOKEN $RAFT_FENCE" > {told}; exit 7')
    token, fence = told.read_text().split(maxsplit=1)
    assert status == 7
    assert f"beat: starting here (token {token})" in said and "ended with exit status 7" in said
    assert f'"beat", {token}]' in fence and os.path.realpath(connection.settings_dict["NAME"]) in fence


@pytest.mark.slow
@pytest.mark.parametrize("name", ["TERM", "QUIT"])
def test_a_signal_is_passed_on_to_the_command(run: Run, name: str) -> None:
    if signal.getsignal(signal.SIGQUIT) is signal.SIG_IGN:  # as in a shell's background job
        signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    script = f"trap 'exit 5' {name}; kill -{name} {os.getpid()}; while :; do sleep 0.01; done"
    assert run("only", "beat", "--", "sh", "-c", script)[0] == 5


def test_a_signal_that_reaches_another_thread_is_passed_on_too(run: Run, tmp_path: Path) -> None:
    started = tmp_path / "started"

    def receive() -> None:
        eventually(started.exists, "the command runs")
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

    thread = threading.Thread(target=receive)
    thread.start()
    script = f"trap 'exit 5' TERM; touch {started}; for each in $(seq 200); do sleep 0.1; done"
    status, _ = run("only", "beat", "--", "sh", "-c", script)
    thread.join()
    assert status == 5


@pytest.mark.slow
def test_a_command_runs_once_in_a_period(nightly: Callable[..., tuple[int, str]]) -> None:
    assert nightly(4)[0] == 1
    count, said = nightly(verbosity=2)
    assert count == 1, "it failed, but it had its run"
    assert "nothing to do: the last run started" in said and "ended with exit status 4" in said
    change("log_time = log_time - 50000000, started = started - 50000")
    assert nightly()[0] == 2


def test_once_is_silent_when_there_is_nothing_to_say(nightly: Callable[..., tuple[int, str]]) -> None:
    assert [nightly(), nightly()] == [(1, ""), (1, "")]


@pytest.mark.slow
def test_a_run_that_a_shutdown_cuts_short_is_started_again(nightly: Callable[..., tuple[int, str]]) -> None:
    assert nightly(143, then=f"kill -TERM {os.getpid()}; while :; do sleep 0.01; done;")[0] == 1
    assert [nightly()[0], nightly()[0]] == [2, 2]


@pytest.mark.slow
def test_a_run_whose_machine_was_lost_is_taken_up_a_few_times(nightly: Callable[..., tuple[int, str]]) -> None:
    counts = []
    for _ in range(4):
        counts.append(nightly(0, "--attempts", "3")[0])
        change("ended = NULL, status = NULL")
    assert counts == [1, 2, 3, 3]


@pytest.mark.slow
def test_the_period_passes_also_while_there_is_no_group_and_whatever_a_clock_says(
    nightly: Callable[..., tuple[int, str]],
) -> None:
    """The time of the log stands still then; and a clock that was wrong tells nothing."""
    nightly()
    change("started = started - 50000")
    assert nightly()[0] == 2
    change("log_time = log_time - 50000000, started = started + 1e9")
    assert nightly()[0] == 3


def test_a_machine_whose_clock_is_behind_does_not_repeat_a_run(nightly: Callable[..., tuple[int, str]]) -> None:
    """Its cron shows the same time of day, more than half a period later."""
    nightly()
    change("log_time = log_time - 50000000")
    assert nightly()[0] == 1


@pytest.mark.slow
def test_a_run_that_was_missed_is_told(nightly: Callable[..., tuple[int, str]]) -> None:
    nightly()
    change("started = started - 200000")
    assert "a run was missed: the last run started 2 days ago" in nightly()[1]


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize("terminated", [False, True])
def test_a_command_that_its_guard_stopped_is_unfinished_even_if_the_lock_survives(
    tmp_path: Path, terminated: bool
) -> None:
    """So it starts again, unless SIGTERM came in the meantime."""
    ready = tmp_path / "ready"
    runner = only.CommandRunner(gateway("default"), "late", 300, print)
    held = runner.wait()
    assert held is not None

    def miss_renewals() -> None:
        eventually(ready.exists, "the command runs")
        if terminated:
            runner._on_signal(signal.SIGTERM, None)
        runner._send_renewal(held.renewed - 300)

    threading.Thread(target=miss_renewals).start()
    status = runner.run(held, ["sh", "-c", f"trap '' TERM; touch {ready}; sleep 60"])
    held.release()
    assert status is None
    if again := runner.wait():
        again.release()
    assert (again is None) == terminated


def test_a_lock_that_was_granted_late_is_renewed_before_the_command_starts(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The request waited behind a long transaction, and a lease counts from when its request was sent."""
    monkeypatch.setattr(
        "django_raftsqlite.backend.gateway.locks.Held",
        lambda node, wish, token, sent: only.Held(node, wish, token, sent - 60),
    )
    assert run("only", "slow", "--", "sh", "-c", "exit 7")[0] == 7


def test_once_gives_up_when_the_group_is_down_for_a_whole_period(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise cron would pile up processes."""
    monkeypatch.setitem(once._UNITS, "minute", 0.0)
    monkeypatch.setattr(locks, "take", Mock(side_effect=[OperationalError("no leader")]))
    with pytest.raises(CommandError, match="no leader"):
        run("once", "a", "--every", "minute", "--", "true")


@pytest.mark.parametrize(
    ("arguments", "what"),
    [
        (("only", "", "--", "true"), "1 to 200 characters"),
        (("only", "a", "--lease", "1", "--", "true"), "--lease must be 2 to 86400 seconds"),
        (("once", "a", "--every", "0days", "--", "true"), "'0days' is not minute, hour, day, week"),
        (("once", "a", "--every", "fortnight", "--", "true"), "'fortnight' is not minute, hour, day, week"),
        (("once", "a", "--every", "day", "--attempts", "0", "--", "true"), "--attempts must be at least 1"),
        (("worker", "--lease", "1"), "--lease must be 2 to 86400 seconds"),
        (("worker", "--max-tasks", "0"), "--max-tasks must be at least 1"),
        (("worker",), "INSTALLED_APPS"),
        (("only", "a"), "required: COMMAND"),
    ],
)
def test_what_cannot_be_is_refused_at_once(arguments: tuple[str, ...], what: str) -> None:
    with pytest.raises(CommandError, match=what):
        call_command("raft", *arguments)

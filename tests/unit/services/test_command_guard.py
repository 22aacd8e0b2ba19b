"""The guard of `raft only`: a command and all that it has started end within the lease, whoever stands still."""

from __future__ import annotations

import os
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator

import pytest

from django_raftsqlite.jobs import leased
from django_raftsqlite.jobs.leased import clock

LEASE = 30.0
SLEEP = f"60.{os.getpid()}"
"""Seconds, by which the processes of these tests are known."""

STUBBORN = f"""
import signal, subprocess, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
children = [
    subprocess.Popen(["sleep", "{SLEEP}"]),
    subprocess.Popen(["sleep", "{SLEEP}"], start_new_session=True),
    subprocess.Popen(["sh", "-c", "setsid sh -c 'sleep {SLEEP} & sleep {SLEEP}' & exit"]),
]
time.sleep(60)
"""


class Guard:
    """A guard, whose supervisor is the test."""

    def __init__(self, *command: str, ago: float = 0) -> None:
        read, self.pipe = os.pipe()
        arguments = [sys.executable, leased.__file__, str(read), str(LEASE), repr(clock() - ago), *command]
        self.process = subprocess.Popen(
            arguments,
            pass_fds=[read],
            start_new_session=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        os.close(read)

    def renew(self, ago: float) -> float:
        """Tell it that the lock was renewed so many seconds ago; when that was."""
        renewed = clock() - ago
        os.write(self.pipe, struct.pack("d", renewed))
        return renewed

    def close(self) -> None:
        os.close(self.pipe)
        self.process.kill()
        self.process.communicate()


Start = Callable[..., Guard]


@pytest.fixture
def start() -> Iterator[Start]:
    guards: list[Guard] = []

    def make(*command: str, ago: float = 0) -> Guard:
        guards.append(Guard(*command, ago=ago))
        return guards[-1]

    yield make
    for guard in guards:
        guard.close()


def sleepers() -> int:
    """How many processes of the test above are left, wherever they have gone."""
    found = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout
    return found.splitlines().count(f"sleep {SLEEP}")


def wait_for(number: int) -> None:
    while sleepers() != number:
        time.sleep(0.01)


def test_output_and_exit_status_are_the_commands(start: Start) -> None:
    guard = start("sh", "-c", "echo out; echo err >&2; exit 7")
    assert guard.process.communicate() == ("out\n", "err\n")
    assert guard.process.returncode == 7


@pytest.mark.parametrize(("command", "status"), [("/nowhere/at/all", 127), ("/etc/passwd", 126)])
def test_a_command_that_cannot_be_started_is_told_as_a_shell_does(start: Start, command: str, status: int) -> None:
    guard = start(command)
    assert f"{command} cannot be started" in guard.process.communicate()[1]
    assert guard.process.returncode == status


def test_a_signal_is_the_commands(start: Start) -> None:
    guard = start("sh", "-c", "trap 'echo asked; exit 3' TERM; echo ready; while :; do sleep 0.01; done")
    assert guard.process.stdout is not None
    assert guard.process.stdout.readline() == "ready\n"
    guard.process.send_signal(signal.SIGTERM)
    assert (guard.process.communicate()[0], guard.process.returncode) == ("asked\n", 3)


def test_what_is_ignored_stays_so_for_the_command(start: Start) -> None:
    """As nohup wants it."""
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        guard = start("sh", "-c", "kill -HUP $PPID $$; echo still here")
    finally:
        signal.signal(signal.SIGHUP, before)
    assert (guard.process.communicate()[0], guard.process.returncode) == ("still here\n", 0)


def test_nothing_is_left_of_a_command_whose_lock_is_not_renewed(start: Start) -> None:
    """Also not what ignores SIGTERM, is in another session, or has lost its parent; and all within the lease."""
    guard = start(sys.executable, "-c", STUBBORN)
    wait_for(4)
    renewed = guard.renew(ago=26)
    assert guard.process.wait(30) == -signal.SIGALRM
    assert clock() - renewed < LEASE
    assert sleepers() == 0


def test_a_command_goes_on_while_its_lock_is_renewed_and_ends_with_its_supervisor(start: Start) -> None:
    guard = start("sleep", SLEEP)
    wait_for(1)
    guard.renew(ago=17.5)
    guard.renew(ago=0)
    with pytest.raises(subprocess.TimeoutExpired):
        guard.process.wait(1)
    os.close(guard.pipe)  # as when the supervisor is killed
    guard.pipe = os.open(os.devnull, os.O_WRONLY)
    assert guard.process.wait(30) == -signal.SIGALRM


def test_what_a_command_leaves_behind_ends_with_it(start: Start) -> None:
    guard = start("sh", "-c", f"sleep {SLEEP} & setsid sleep {SLEEP} & exit 5")
    assert guard.process.wait(30) == 5
    assert sleepers() == 0


def test_a_command_does_not_start_when_its_lease_has_run_out(start: Start) -> None:
    guard = start("/nowhere/at/all", ago=LEASE)
    assert guard.process.communicate() == ("", ""), "an attempt to start it would be reported"
    assert guard.process.returncode == -signal.SIGALRM


def test_orphans_of_a_running_command_do_not_remain_as_zombies(start: Start) -> None:
    guard = start("sh", "-c", "pid=$(sh -c 'sleep 0.05 & echo $!'); while [ -e /proc/$pid ]; do sleep 0.01; done")
    assert guard.process.wait(30) == 0


def test_a_command_ends_when_its_machine_wakes_up_after_the_lease() -> None:
    """The clock jumps by a day during the first wait, which itself does not notice."""
    program = f"""
import os, select
from django_raftsqlite.jobs import leased
clock, wait = leased.clock, select.select
def suspended(*arguments):
    leased.clock = lambda: clock() + 86400
    return wait(*arguments)
select.select = suspended
leased.main([str(os.pipe()[0]), "3600", repr(clock()), "sleep", "{SLEEP}"])
"""
    done = subprocess.run([sys.executable, "-c", program], start_new_session=True, timeout=30, check=False)
    assert (done.returncode, sleepers()) == (-signal.SIGALRM, 0)

"""Tasks for the worker of django-tasks-db, each of which adds its number to a file."""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import sys
import threading
import time

import django
from django.db import OperationalError, transaction

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task


@task()
def note(number: int, place: str) -> None:
    """One line, which is there as a whole when this returns."""
    descriptor = os.open(place, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    try:
        os.write(descriptor, f"{number}\n".encode())
    finally:
        os.close(descriptor)


def enqueue(count: int, place: str) -> None:
    """So many tasks, with the commit of one transaction."""
    with transaction.atomic():
        for number in range(count):
            note.enqueue(number, place)


def enqueue_and_tell(count: int, place: str, told: str) -> None:
    """Ten with each commit, whoever dies meanwhile. The numbers of those that were acknowledged go to a file, too."""
    for first in range(0, count, 10):
        numbers = range(first, first + 10)
        try:
            with transaction.atomic():
                for number in numbers:
                    note.enqueue(number, place)
        except OperationalError:  # they may be there, or not
            continue
        for number in numbers:
            note.call(number, told)


@task()
def leave() -> None:
    """What a command does that was not written for a worker."""
    sys.exit("done")


@task()
def note_twice(number: int, place: str, seconds: float) -> None:
    """One line when it begins, and after a while another one."""
    note.call(number, place)
    time.sleep(seconds)
    note.call(-number, place)


@task()
def return_nan() -> float:
    """Python writes it as JSON, but the column's constraint refuses it."""
    return float("nan")


@task()
def raise_surrogate() -> None:
    """Like an error about a file whose name is not UTF-8."""
    raise ValueError("\udcff")


@task()
def leave_transaction_open() -> None:
    transaction.atomic().__enter__()


@task()
def crash() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


@task()
def abandon_pool() -> None:
    """Leaving the block terminates the pool's child, and waits for it."""
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.apply_async(time.sleep, [3600])


@task()
def sleep_while_another_thread_gets_signals() -> None:
    """The kernel may hand a signal to any thread, and then the main thread's sleep is not interrupted."""

    def receive() -> None:
        for number in signal.SIGQUIT, signal.SIGTERM:
            signal.pthread_kill(threading.get_ident(), number)

    threading.Timer(0.5, receive).start()
    time.sleep(3600)


@task()
def hold_interpreter(place: str, seconds: int) -> None:
    note.call(1, place)
    ctypes.PyDLL(None).sleep(seconds)


@task()
def wait_for_file(place: str, awaited: str) -> None:
    note.call(1, place)
    while not os.path.exists(awaited):  # noqa: PTH110
        time.sleep(0.01)


@task()
def fail_twice(place: str) -> None:
    note.call(0, place)
    if os.path.getsize(place) < 3 * len("0\n"):  # noqa: PTH202
        raise RuntimeError("not yet")


@task()
def tick() -> None:
    """For a schedule."""

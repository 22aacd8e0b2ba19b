"""Tasks for the worker of django-tasks-db. Many of the tasks record each run by appending a number to a file."""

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

from django_raftsqlite import batches

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task


@task()
def note(number: int, place: str) -> None:
    """Append ``number`` to the file ``place`` as one line, in a single unbuffered write."""
    descriptor = os.open(place, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    try:
        os.write(descriptor, f"{number}\n".encode())
    finally:
        os.close(descriptor)


def enqueue(count: int, place: str) -> None:
    """Enqueue ``count`` tasks in one transaction."""
    with transaction.atomic():
        for number in range(count):
            note.enqueue(number, place)


def enqueue_and_tell(count: int, place: str, told: str) -> None:
    """Enqueue ``count`` tasks, ten per transaction, and continue after errors that a dying node causes.

    Append the numbers of the acknowledged tasks to the file ``told``.
    """
    for first in range(0, count, 10):
        numbers = range(first, first + 10)
        try:
            with transaction.atomic():
                for number in numbers:
                    note.enqueue(number, place)
        except OperationalError:  # the tasks may or may not have been committed
            continue
        for number in numbers:
            note.call(number, told)


@task()
def leave() -> None:
    """Call sys.exit(), like a command that was not written to run in a worker."""
    sys.exit("done")


@task()
def note_twice(number: int, place: str, seconds: float) -> None:
    """Append ``number`` to the file, sleep for ``seconds``, and then append the negated number."""
    note.call(number, place)
    time.sleep(seconds)
    note.call(-number, place)


@task()
def return_nan() -> float:
    """Return NaN, which Python serializes as JSON but the column's constraint rejects."""
    return float("nan")


@task()
def raise_surrogate() -> None:
    """Raise an error that contains a surrogate, like an error about a file whose name is not UTF-8."""
    raise ValueError("\udcff")


@task()
def leave_transaction_open() -> None:
    transaction.atomic().__enter__()


@task()
def crash() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


@task()
def abandon_pool() -> None:
    """Leave a pool's block while a child is busy, which terminates the child and waits for the exit."""
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.apply_async(time.sleep, [3600])


@task()
def queue_a_write_in_a_child() -> None:
    if not (child := os.fork()):
        batches.send([("INSERT INTO forked VALUES (1)", [])])
        sys.exit()
    os.waitpid(child, 0)


@task()
def sleep_while_another_thread_gets_signals() -> None:
    """Sleep while another thread receives SIGQUIT and SIGTERM.

    The kernel may deliver a signal to any thread, and then the main thread's sleep is not interrupted.
    """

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
    """Do nothing. This task exists to be scheduled."""

"""SQLite in a forked child: its own files, its own locks, no mutex that nobody will release."""

from __future__ import annotations

import gc
import os
import random
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import apsw
import pytest
from django.utils import timezone

from django_raftsqlite.core.common.properties import cached_property
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.sqlite import forking
from django_raftsqlite.core.sqlite.determinism.connections import open_reader, open_writer
from tests.support.forks import Child, in_child
from tests.support.seeds import choose_seed

pytestmark = pytest.mark.slow


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A database whose writer this process has open."""
    monkeypatch.setattr(forking, "_paths", set())  # or each child would open the thousands of earlier tests' files
    writer = open_writer(tmp_path / "db.sqlite3", (), applies=True)
    writer.execute("CREATE TABLE t(i integer PRIMARY KEY, text); CREATE INDEX t_text ON t(text)")
    writer.execute("INSERT INTO t VALUES (1, 'one')")
    yield tmp_path / "db.sqlite3"
    writer.close()


class Threads:
    """Threads that call functions again and again until the block ends."""

    def __init__(self, *work: Callable[[], object]) -> None:
        self._stop = threading.Event()
        self.failure: BaseException | None = None
        self._threads = [threading.Thread(target=self._run, args=(each,)) for each in work]

    def _run(self, work: Callable[[], object]) -> None:
        try:
            while not self._stop.is_set():
                work()
        except BaseException as error:
            self.failure = error

    def __enter__(self) -> Threads:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        assert self.failure is None, self.failure


@pytest.mark.skipif(not Path("/proc/locks").exists(), reason="there is no /proc/locks here")
def test_a_child_holds_locks_of_its_own_on_the_files_that_its_parent_has_open(path: Path) -> None:
    """SQLite knows a file by device and inode, and would believe that the parent's locks are the child's."""
    parents = open_reader(path, ())
    parents.execute("BEGIN; SELECT * FROM t")

    def check() -> None:
        reader = open_reader(path, ())
        reader.execute("BEGIN; SELECT * FROM t")
        locked = {line.split()[5].split(":")[-1] for line in own_locks()}
        files = {str(path.with_name(path.name + suffix).stat().st_ino) for suffix in ("", "-shm")}
        assert locked == files

    def own_locks() -> list[str]:
        lines = Path("/proc/locks").read_text().splitlines()
        return [line for line in lines if line.split()[4] == str(os.getpid())]

    in_child(check)
    parents.close()


@pytest.mark.parametrize("generation", [1, 2])
def test_a_childs_snapshot_is_respected_by_its_parent(path: Path, generation: int) -> None:
    """The parent's checkpoint must not overwrite what the child still reads; a grandchild's neither."""
    parents = open_reader(path, ())
    parents.execute("BEGIN; SELECT * FROM t")
    reading, go_on = os.pipe(), os.pipe()

    def check() -> None:
        reader = open_reader(path, ())
        reader.execute("BEGIN")
        assert reader.execute("SELECT * FROM t").fetchall() == [(1, "one")]
        os.write(reading[1], b"x")
        os.read(go_on[0], 1)
        reader.pragma("cache_size", 0)
        reader.release_memory()
        assert reader.execute("SELECT * FROM t").fetchall() == [(1, "one")]
        reader.close()

    with Child(check if generation == 1 else lambda: in_child(check)) as child:
        os.close(reading[1])
        if not os.read(reading[0], 1):
            child.join()
        parents.execute("COMMIT")
        writer = apsw.Connection(str(path))
        writer.execute("UPDATE t SET text = 'two'")
        with pytest.raises(apsw.BusyError):
            writer.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)
        os.write(go_on[1], b"x")
    writer.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)
    assert parents.execute("SELECT * FROM t").fetchall() == [(1, "two")]
    writer.close()
    parents.close()
    for descriptor in (reading[0], *go_on):
        os.close(descriptor)


def test_a_child_can_write_where_its_parent_was_writing_when_it_died(tmp_path: Path) -> None:
    """In the copied records the parent holds the write lock for ever."""
    path = tmp_path / "db.sqlite3"
    code = f"""
import os, signal, time
from pathlib import Path
from django_raftsqlite.core.sqlite.determinism.connections import open_writer
signal.alarm(30)
path = Path({str(path)!r})
writer = open_writer(path, (), applies=True)
writer.execute("CREATE TABLE t(i)")
writer.execute("BEGIN IMMEDIATE; INSERT INTO t VALUES (1)")
parent = os.getpid()
if os.fork():
    os._exit(0)
signal.alarm(30)
while os.getppid() == parent:
    time.sleep(0.01)
own = open_writer(path, (), applies=True)
own.execute("INSERT INTO t VALUES (2)")
print(own.execute("SELECT i FROM t").fetchall(), own.pragma("integrity_check"))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout == "[(2,)] ok\n", done.stderr


@pytest.mark.timeout(300)  # a busy machine takes long for sixty forks
def test_children_forked_while_other_threads_run_sql_are_not_stuck(path: Path) -> None:
    rng = random.Random(choose_seed())
    readers = [open_reader(path, ()) for _ in range(2)]
    writer = open_writer(path, ())

    def write() -> None:
        writer.execute("INSERT INTO t(text) VALUES (hex(randomblob(1000)))")
        writer.execute("DELETE FROM t WHERE i < (SELECT max(i) - 100 FROM t)")

    def check() -> None:
        reader = open_reader(path, ())
        assert reader.execute("SELECT count(*) FROM t").fetchone() is not None
        reader.close()

    def read(reader: apsw.Connection) -> None:
        reader.execute("SELECT i, lower(text) FROM t WHERE text LIKE '%A%' ORDER BY text").fetchall()

    with Threads(write, lambda: read(readers[0]), lambda: read(readers[1])):
        for _ in range(60):
            time.sleep(rng.random() * 0.005)
            in_child(check)
    for connection in (*readers, writer):
        connection.close()


@pytest.mark.timeout(300)  # a busy machine takes long for sixty forks
def test_children_forked_while_other_threads_open_and_close_are_not_stuck(path: Path) -> None:
    rng = random.Random(choose_seed())

    def check() -> None:
        reader = open_reader(path, ())
        reader.execute("SELECT count(*) FROM t").fetchall()
        reader.close()

    with Threads(check, check, check):
        for _ in range(60):
            time.sleep(rng.random() * 0.005)
            in_child(check)


@contextmanager
def held_by_another_thread(take, leave):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(take).result()
        try:
            yield
        finally:
            thread.submit(leave).result()


def test_a_child_uses_sqlite_although_a_thread_of_its_parent_held_every_global_mutex(path: Path) -> None:
    def check() -> None:
        assert open_reader(path, ()).execute("SELECT count(*), length(randomblob(8)) FROM t").get == (1, 8)

    takes, leaves = zip(*forking._mutexes, strict=True)
    gc.collect()  # no connection may be closed meanwhile
    with held_by_another_thread(lambda: [take() for take in takes], lambda: [leave() for leave in leaves]):
        child = Child(check)
    child.join(10)


def test_a_child_computes_a_cached_property_that_a_thread_of_its_parent_was_computing() -> None:
    parent, began, enough = os.getpid(), threading.Event(), threading.Event()

    class Query:
        @cached_property
        def plan(self) -> bool:
            began.set()
            return os.getpid() != parent or enough.wait(30)

    with Threads(lambda: Query().plan):
        assert began.wait(30)
        child = Child(lambda: Query().plan)
        enough.set()
    child.join(10)


def test_a_child_sets_the_time_zone_although_a_thread_of_its_parent_was_asking() -> None:
    import django_raftsqlite.base  # noqa: F401

    (lock,) = (each for each in vars(timezone._active).values() if isinstance(each, type(threading.RLock())))
    with held_by_another_thread(lock.acquire, lock.release):
        child = Child(timezone.deactivate)
    child.join(10)


def test_a_signal_during_a_fork_keeps_no_thread_of_the_parent_from_opening() -> None:
    code = """
import os, signal, sys, threading
from django_raftsqlite.core.sqlite import forking
def interrupt(frame, event, _):
    if event == "call" and frame.f_code is forking._after_in_parent.__code__:
        signal.raise_signal(signal.SIGINT)
sys.setprofile(interrupt)
if not os.fork():
    os._exit(0)
threading.Thread(target=lambda: print(forking.opening.acquire(blocking=False))).start()
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, "KeyboardInterrupt" in done.stderr) == ("True\n", True), done.stderr


def test_a_fork_does_not_wait_for_ever_for_a_thread_that_opens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forking, "OPEN_TIMEOUT_SECONDS", 0.1)
    held, enough = threading.Event(), threading.Event()

    def hold() -> None:
        with forking.opening:
            held.set()
            assert enough.wait(30)

    with Threads(hold):
        assert held.wait(30)
        in_child(lambda: forking.opening.acquire(timeout=0) or pytest.fail("the child's lock is not free"))
        enough.set()
    assert forking.opening.acquire(timeout=1), "the parent's lock is free again"
    forking.opening.release()


def test_a_child_in_which_sqlite_cannot_be_put_right_opens_nothing(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its structures are looked at before anything is changed; another SQLite may have others."""
    monkeypatch.setattr(forking._Record, "device", -1)

    def check() -> None:
        with pytest.raises(
            OperationalError, match="was forked, and cannot reset the file state that SQLite inherited"
        ):
            open_reader(path, ())
        with pytest.raises(OperationalError, match="was forked"):
            open_reader(path, ())

    in_child(check)
    open_reader(path, ()).close()


def test_what_is_kept_for_ever_is_not_collected_at_the_end_of_the_interpreter() -> None:
    code = """
from django_raftsqlite.core.sqlite.forking import keep_for_ever
class Thing:
    def __del__(self): print("collected")
keep_for_ever([Thing()])
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, done.returncode) == ("", 0), done.stderr


@pytest.mark.parametrize("used", [True, False])
def test_a_fork_that_python_was_not_told_of_is_refused_if_the_parent_used_a_database(path: Path, used: bool) -> None:
    """As uWSGI forks. In a process of its own, since such a child waits for threads that it does not have."""
    code = f"""
import ctypes, os, pathlib
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.sqlite import forking
from django_raftsqlite.core.sqlite.determinism.connections import open_reader
if {used}:
    open_reader(pathlib.Path({str(path)!r}), ())
child = ctypes.PyDLL(None).fork()
if not child:
    try:
        assert forking.inherited()
        forking.notice()
        os._exit(1 if forking.inherited() else 2)
    except OperationalError as error:
        os._exit(3 if "--py-call-uwsgi-fork-hooks" in str(error) else 1)
    finally:
        os._exit(1)
os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == (3 if used else 2), done.stderr

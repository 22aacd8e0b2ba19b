"""The WAL stays below its limit, unless a reader keeps it; then that is said."""

from __future__ import annotations

import itertools
import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.core.node.api import Moved
from django_raftsqlite.core.node.apply.checkpoints import QUIET_SECONDS, WARN_AFTER_SECONDS, Checkpoints
from django_raftsqlite.core.node.apply.speculation import WriterArbiter
from django_raftsqlite.core.node.cluster.lease import WriteLockRequest
from django_raftsqlite.core.sqlite.determinism.connections import Snapshot, open_reader
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from tests.support.clocks import set_time
from tests.support.nodes import eventually
from tests.unit.core.sqlite.replay import REGISTRARS, Replica, open_origin, statement

LIMIT = 1024 * 1024


class Rig:
    """A state machine, an arbiter, and the checkpoints on a clock of their own."""

    def __init__(self, path: Path, stack: ExitStack) -> None:
        self.replica = Replica(path)
        stack.callback(self.replica.close)
        self.replica.apply(open_origin())
        self.replica.done("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
        self.arbiter = WriterArbiter(SpeculativeConnection(path, REGISTRARS, durable=False))
        stack.callback(self.arbiter.close)
        self.oldest: Snapshot | None = None
        self.offset = 0.0
        self.busy = True
        set_time(Checkpoints, monotonic=self.clock)
        self.checkpoints = Checkpoints(
            self.replica.machine.file,
            self.arbiter,
            LIMIT,
            name="db.sqlite3",
            oldest_snapshot=lambda: self.oldest,
            entries_wait=lambda: self.busy,
        )

    def clock(self) -> float:
        return time.monotonic() + self.offset

    def write(self, mebibytes: int, *, tend: bool = True) -> None:
        for _ in range(mebibytes * 8):
            self.replica.done("INSERT INTO t(a) VALUES (randomblob(131072))")
            if tend:
                self.checkpoints.maintain()

    def tend(self) -> None:
        """As after a second without an entry."""
        self.replica.machine.file.watch.check_files()
        self.checkpoints.maintain()

    @property
    def size(self) -> int:
        return self.replica.machine.file.wal.size

    def settle(self) -> None:
        """Try, and go on in time, until the WAL is below its limit."""

        def below() -> bool:
            self.tend()
            left = self.checkpoints.left()
            self.offset += left or 0.0
            return left is None

        eventually(below, f"the WAL has {self.size} bytes")
        assert self.size <= LIMIT

    @contextmanager
    def reader(self) -> Iterator[apsw.Connection]:
        with closing(open_reader(self.replica.path, REGISTRARS)) as connection:
            yield connection


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[Rig]:
    with ExitStack() as stack:
        yield Rig(tmp_path / "db.sqlite3", stack)


def look(connection: apsw.Connection) -> None:
    connection.execute("BEGIN").execute("SELECT count(*) FROM t").fetchall()


def test_without_readers_a_burst_leaves_a_small_wal(rig: Rig) -> None:
    """A checkpoint alone would leave the file as large as it ever was."""
    rig.write(4, tend=False)
    assert rig.size > 3 * LIMIT
    rig.tend()
    assert rig.size == 0
    rig.write(4)
    assert rig.size < 2 * LIMIT
    rig.settle()
    assert rig.replica.rows("SELECT count(*) FROM t") == [(64,)]


def test_what_vacuum_leaves_over_is_given_back_although_the_wal_is_below_its_limit(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    """To the file system, when its last reader has ended; of a WAL that is small nobody is warned."""
    rig.write(4)
    rig.settle()
    rig.replica.done("DELETE FROM t")
    rig.replica.machine.file.wal.write_back()
    rig.checkpoints.on_idle()
    rig.tend()
    assert rig.checkpoints.left() is None and rig.replica.path.stat().st_size > 4 * LIMIT
    with rig.reader() as reader:
        look(reader)
        rig.replica.done("VACUUM", solo=True)
        assert 0 < rig.size < LIMIT
        rig.checkpoints.on_idle()
        with caplog.at_level(logging.WARNING):
            for _ in range(3):
                rig.tend()
                rig.offset += WARN_AFTER_SECONDS
        assert rig.replica.path.stat().st_size > 4 * LIMIT
        assert caplog.messages == []
    rig.settle()
    assert rig.replica.path.stat().st_size < LIMIT // 2 and rig.size == 0
    rig.checkpoints.on_idle()
    rig.tend()
    assert rig.checkpoints.left() is None


def test_a_transaction_that_changes_more_than_the_limit_comes_to_its_end(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    """To interrupt it again and again would never make the WAL smaller."""
    rig.write(4, tend=False)
    rig.arbiter._speculative._connection.pragma("cache_size", -2000)  # so that these few megabytes spill into the WAL
    write_lock, left = WriteLockRequest("somebody", "UPDATE t SET a = ?"), lambda: 1.0
    rewrite = [statement("UPDATE t SET a = randomblob(131072)")]
    rig.arbiter.enter(write_lock, {}, left)
    rig.arbiter.execute(write_lock, rewrite)
    rig.tend()
    with pytest.raises(Moved):
        rig.arbiter.execute(write_lock, rewrite)
    rig.arbiter.enter(write_lock, {}, left)
    for _ in range(2):
        rig.arbiter.execute(write_lock, rewrite)
        rig.offset += WARN_AFTER_SECONDS
        with caplog.at_level(logging.WARNING):
            rig.tend()
    assert "the current transaction alone exceeds the limit: UPDATE t" in caplog.text
    assert rig.size > LIMIT
    rig.arbiter.leave(write_lock)
    rig.settle()


@pytest.mark.slow
def test_readers_that_overlap_do_not_keep_it(rig: Rig) -> None:
    """There is no moment without a snapshot, so that SQLite by itself never begins the WAL anew."""
    stop = threading.Event()
    failures: list[BaseException] = []

    def overlap() -> None:
        try:
            with rig.reader() as one, rig.reader() as two:
                look(one)
                for old, new in itertools.cycle([(one, two), (two, one)]):
                    look(new)
                    old.execute("COMMIT")
                    if stop.wait(0.002):
                        break
        except BaseException as error:
            failures.append(error)

    thread = threading.Thread(target=overlap)
    thread.start()
    try:
        rig.write(4, tend=False)
        grown = rig.size
        rig.settle()
        rig.write(8)
        rig.settle()
    finally:
        stop.set()
        thread.join()
    assert not failures
    assert grown > 3 * LIMIT
    assert rig.replica.rows("SELECT count(*) FROM t") == [(96,)]


def test_an_old_reader_is_named_once_and_after_it_the_wal_shrinks(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    """It keeps its state for as long as it wants."""
    with rig.reader() as old:
        look(old)
        rig.oldest = Snapshot(rig.clock(), "SELECT  count(*)\nFROM t")
        rig.write(3)
        assert not caplog.records
        for _ in range(3):
            rig.offset += WARN_AFTER_SECONDS
            rig.write(1)
        assert rig.size > 5 * LIMIT
        (record,) = caplog.records
        assert record.levelno == logging.WARNING
        assert "above its limit of 1.0 MiB" in record.message
        assert "s old: SELECT count(*) FROM t" in record.message
        assert old.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
        old.execute("COMMIT")
    rig.oldest = None
    rig.settle()
    assert rig.replica.rows("SELECT count(*) FROM t") == [(48,)]


def test_a_reader_of_another_process_is_suspected_where_there_is_none_here(
    rig: Rig, caplog: pytest.LogCaptureFixture
) -> None:
    """What other processes read cannot be seen from here."""
    with rig.reader() as old:
        look(old)
        rig.write(2)
        rig.offset += WARN_AFTER_SECONDS
        rig.write(1)
    assert "another process that reads the file" in caplog.text


def test_nothing_waits_for_an_old_reader_again_and_again(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each attempt to empty the WAL rolls back the open dry run and makes writes wait."""
    attempts = []
    empty = rig.replica.machine.file.empty_wal

    def counted(keep_waiting: Callable[[], bool]) -> bool:
        attempts.append(rig.size)
        return empty(keep_waiting)

    monkeypatch.setattr(rig.replica.machine.file, "empty_wal", counted)
    with rig.reader() as old:
        look(old)
        for _ in range(4):
            rig.write(1)
            rig.offset += 60.0
        assert len(attempts) == 1
        old.execute("COMMIT")
    rig.settle()
    assert len(attempts) == 2


def test_a_disk_that_is_full_is_reported_and_tried_again(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The WAL still has everything."""

    def full() -> tuple[int, int]:
        raise apsw.FullError("database or disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(rig.replica.machine.file.wal, "write_back", full)
        rig.write(2)
    assert "disk is full" in caplog.text
    rig.settle()
    assert rig.replica.rows("SELECT count(*) FROM t") == [(16,)]


def test_a_plain_copy_of_a_quiet_site_has_everything(rig: Rig) -> None:
    def copied() -> int:
        copy = rig.replica.path.with_suffix(".copy")
        copy.write_bytes(rig.replica.path.read_bytes())
        with closing(apsw.Connection(str(copy))) as connection:
            return int(connection.execute("SELECT count(*) FROM t").get)

    rig.settle()
    for rows in (1, 2):
        rig.replica.done("INSERT INTO t(a) VALUES (1)")
        rig.checkpoints.on_idle()
        rig.offset += QUIET_SECONDS / 2
        rig.replica.done("UPDATE t SET a = 2")
        rig.checkpoints.on_idle()
        assert rig.replica.machine.file.wal.frames()[1] == 0, "the site is not quiet yet"
        rig.offset += QUIET_SECONDS
        rig.checkpoints.on_idle()
        assert copied() == rows

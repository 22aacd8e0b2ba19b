"""Short paths that the random jobs seldom take, interrupted at each of their points."""

import gc
import signal
import threading
from contextlib import closing, suppress
from types import SimpleNamespace

import apsw
import pytest

from django_raftsqlite.common.interruptions import clear_frames
from django_raftsqlite.dbapi.errors import borrowed
from django_raftsqlite.raft.thread import LoopThread
from django_raftsqlite.sqlite.determinism.connections import open_for_inspection
from django_raftsqlite.sqlite.file.readers import ReaderPool
from tests.support.deadlines import scaled
from tests.support.nodes import eventually

from .points import Points


@pytest.fixture(autouse=True)
def _only_the_interruption():
    handler = signal.getsignal(signal.SIGUSR1)
    gc.disable()  # a collection would add the points of unrelated finalizers
    yield
    gc.enable()
    signal.signal(signal.SIGUSR1, handler)


@pytest.fixture
def writer(tmp_path):
    with closing(apsw.Connection(str(tmp_path / "db.sqlite3"))) as connection:
        connection.execute("PRAGMA journal_mode = WAL; CREATE TABLE t (a)").fetchall()
        yield connection


def interruptions(work, prepare):
    """Interrupt ``work`` at each point, assert that the caller gets the exception, and yield the place."""
    for _ in range(2):  # the first run fills the caches
        prepare()
        (rehearsal := Points()).run(work)
    assert rehearsal.passed
    for target in rehearsal.passed:
        prepare()
        points, raised = Points(target, 1, TimeoutError()), None  # an OSError, which much code catches
        try:
            points.run(work)
        except Exception as error:
            clear_frames(raised := error)
        assert raised is points.error, points.stack[:4]
        yield points.stack[:4]


@pytest.mark.parametrize("fails", [False, True], ids=["the block ends", "the block raises"])
def test_a_borrowed_reader_keeps_no_snapshot_that_would_block_checkpoints(tmp_path, writer, fails):
    def read():
        with suppress(LookupError), borrowed(pool) as reader:
            reader.execute("BEGIN; SELECT * FROM t").fetchall()
            if fails:
                raise LookupError

    with closing(ReaderPool(tmp_path / "db.sqlite3", [])) as pool:
        for place in interruptions(read, prepare=read):
            writer.execute("INSERT INTO t VALUES (1)")
            assert writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").get == (0, 0, 0), place


def test_opening_the_files_of_a_connection_loses_no_time_limit(tmp_path, writer):
    with closing(open_for_inspection(tmp_path / "db.sqlite3")) as reader:
        for place in interruptions(reader.hold_files, prepare=reader.release_files):
            assert reader.execute("SELECT count(*) FROM t").get == 0, place


def test_waking_the_loop_loses_no_time_limit_and_no_later_call():
    async def nothing():
        pass

    def runs_calls():
        ran = threading.Event()
        return thread.call(ran.set) and ran.wait(scaled(20))

    thread = LoopThread("a loop", SimpleNamespace(on_start=nothing, on_stop=nothing, settle=lambda: None))
    thread.start()
    try:
        for place in interruptions(
            lambda: thread.call(int), prepare=lambda: eventually(lambda: not thread._awake, "the loop is idle")
        ):
            assert runs_calls(), place
    finally:
        thread.stop(nothing)

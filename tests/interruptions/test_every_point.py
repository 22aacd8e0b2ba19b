"""Short paths that the random jobs seldom take, interrupted at each of their points."""

import gc
import signal
import threading
from contextlib import closing, suppress
from types import FunctionType, SimpleNamespace

import apsw
import pytest

from django_raftsqlite.core.common.interruptions import Event, Future, Semaphore, clear_frames, is_done, try_acquire
from django_raftsqlite.core.driver.errors import borrowed
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.backends import Backends
from django_raftsqlite.core.raft.thread import LoopThread
from django_raftsqlite.core.sqlite.determinism.connections import open_for_inspection
from django_raftsqlite.core.sqlite.file.readers import ReaderPool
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


def interruptions(work, prepare, *, may_vary=False):
    """Interrupt ``work`` at each point, assert that the caller gets the exception, and yield the place.

    The path of work that waits for a thread ``may_vary``, so that a point is not reached again.
    """
    for _ in range(2):  # the first run fills the caches
        prepare()
        (rehearsal := Points()).run(work)
    assert rehearsal.passed
    for target in rehearsal.passed:
        if target[0].co_qualname == "WeakSet.__init__.<locals>._remove":
            continue  # Python drops what the callback of a weak reference raises
        prepare()
        points, raised = Points(target, 1, TimeoutError()), None  # an OSError, which much code catches
        try:
            points.run(work)
        except Exception as error:
            clear_frames(raised := error)
        assert raised is points.error or (may_vary and not points.stack), points.stack[:4]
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


def on_another_thread(work):
    """Return the result of some work, which must not wait for this thread."""
    done = []
    thread = threading.Thread(target=lambda: done.append(work()), daemon=True)
    thread.start()
    thread.join(scaled(10))
    return done


# If Thread.start() is interrupted, the new thread may end with a KeyError before it has run anything.
@pytest.mark.filterwarnings("ignore:Exception ignored in thread started by")
def test_a_lost_host_is_replaced_after_any_interruption_of_an_earlier_attempt(tmp_path):
    backends = Backends(NodeConfig(name=tmp_path / "db.sqlite3", address="localhost", peers=("localhost",)))
    backends._open = lambda _deadline: SimpleNamespace(lost=False, close=lambda: None)

    def lose_host():
        backends.current().lost = True

    for place in interruptions(backends.current, prepare=lose_host, may_vary=True):
        assert on_another_thread(backends.current), place


def test_an_interrupted_wait_for_a_future_blocks_nobody():
    futures = []

    def wait():
        if not is_done(futures[-1], 0.001):
            futures[-1].done()

    for place in interruptions(wait, prepare=lambda: futures.append(Future())):
        assert on_another_thread(lambda: futures[-1].set_result(1)), place


def test_an_interrupted_use_of_an_event_blocks_nobody():
    event = Event()
    for place in interruptions(as_ours(lambda: (event.wait(0.001), event.set())), prepare=event.clear):
        assert on_another_thread(event.set), place


@pytest.mark.parametrize(
    "lock", [threading.Lock(), threading.RLock(), Semaphore(1)], ids=["Lock", "RLock", "Semaphore"]
)
def test_a_lock_with_a_timeout_is_free_after_any_interruption(lock):
    def use():
        taken = []
        try:
            return try_acquire(lock, 0, taken)
        finally:
            if taken:
                lock.release()

    for place in interruptions(use, prepare=use):
        assert on_another_thread(use) == [True], place


def as_ours(work):
    """Make a function count as the package's, so that the standard library's code below it has points."""
    return FunctionType(work.__code__, {"__name__": "django_raftsqlite"}, closure=work.__closure__)

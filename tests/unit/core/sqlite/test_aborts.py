"""Which request apply blames for a fault, and what becomes of a request that the group has aborted."""

from __future__ import annotations

import resource
import signal
from contextlib import closing, contextmanager

import apsw
import pytest

from django_raftsqlite.core.sqlite.entry import Item, ItemKind, RequestId, Status
from django_raftsqlite.core.sqlite.errors import ForeignWrite, NodeFault
from django_raftsqlite.core.sqlite.replay.aborts import Abort, Cause, RequestFault, encode_abort
from django_raftsqlite.core.sqlite.replay.transactions import TransactionRunner

from .replay import ORIGIN, encoded, use_protocol

TABLE = "CREATE TABLE t (x)"
LARGE = "INSERT INTO t VALUES (randomblob(8000000))"


@contextmanager
def files_limited_to(size):
    before, handler = resource.getrlimit(resource.RLIMIT_FSIZE), signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
        signal.signal(signal.SIGXFSZ, handler)


def inserts(replica, *values):
    return [replica.next(f"INSERT INTO t VALUES ({value})", low_water=1) for value in values]


def fault_of(replica, *items):
    with pytest.raises(NodeFault) as caught:
        replica.apply(*items)
    return caught.value


def test_a_write_to_a_full_disk_is_not_mistaken_for_a_foreign_write(make_replica):
    replica = make_replica(TABLE)
    item = replica.next(LARGE)
    with files_limited_to(3_000_000):
        for _ in range(2):
            assert fault_of(replica, item).cause is Cause.NO_ROOM
            replica.machine.file.watch.check()
    assert [outcome.status for outcome in replica.apply(item)] == [Status.DONE]


def test_the_room_that_a_failed_write_took_is_given_back_and_no_commit_with_it(make_replica):
    replica = make_replica(TABLE, "INSERT INTO t VALUES (1)")
    before = replica.machine.file.wal.size
    with files_limited_to(3_000_000):
        fault_of(replica, replica.next(LARGE))
    assert replica.machine.file.wal.size > 2_000_000
    replica.machine.file.trim_wal()
    assert replica.machine.file.wal.size == before
    replica.done("INSERT INTO t VALUES (2)")
    replica.restart()
    assert replica.rows("SELECT x FROM t") == [(1,), (2,)]


def test_another_programs_write_right_after_a_failed_one_is_still_found(make_replica, monkeypatch):
    replica = make_replica(TABLE)
    abandon = TransactionRunner.abandon

    def abandoned(runner):
        abandon(runner)
        with closing(apsw.Connection(str(replica.path))) as other:
            other.execute("INSERT INTO t VALUES ('foreign')")

    with files_limited_to(3_000_000), monkeypatch.context() as patched:
        patched.setattr(TransactionRunner, "abandon", abandoned)
        fault_of(replica, replica.next(LARGE))
    with pytest.raises(ForeignWrite):
        replica.machine.file.watch.check()


@pytest.mark.parametrize("culprit", range(4))
def test_after_an_error_at_commit_dry_runs_find_the_request_and_keep_nothing(make_replica, culprit):
    """The row fits into SQLite's cache, so nothing is written before COMMIT."""
    replica = make_replica(TABLE)
    items = inserts(replica, *("randomblob(1500000)" if position == culprit else position for position in range(4)))
    with files_limited_to(1_000_000):
        fault = fault_of(replica, *items)
    assert (fault.work.position, fault.cause) == (culprit, Cause.NO_ROOM)
    assert replica.rows("SELECT x FROM t") == []
    assert [outcome.status for outcome in replica.apply(*items)] == [Status.DONE] * 4


def test_no_request_is_blamed_for_a_newer_protocol_an_entry_that_cannot_be_decoded_or_a_failed_fsync(
    make_replica, monkeypatch
):
    replica = make_replica(TABLE)
    (item,) = inserts(replica, 1)
    assert not isinstance(fault_of(replica, item, use_protocol(99)), RequestFault)
    assert not isinstance(fault_of(replica, item, Item(ItemKind.TRANSACTION, b"\xc1")), RequestFault)

    def commit(_runner):
        raise apsw.exception_for(apsw.SQLITE_IOERR_FSYNC)

    monkeypatch.setattr(TransactionRunner, "commit", commit)
    assert not isinstance(fault_of(replica, item), RequestFault)


def test_an_aborted_request_is_never_executed_and_the_others_of_its_entry_are(make_replica):
    replica = make_replica(TABLE)
    machine, items = replica.machine, inserts(replica, 0, 1, 2)
    index = machine.applied_index + 1
    abort = Abort(index, 1, Cause.NO_MEMORY, "a reason")
    outcomes = machine.apply(index, 1, encoded(*items), aborts={index + 2: abort})
    assert [outcome.status for _, outcome in outcomes] == [Status.DONE, Status.ABORTED, Status.DONE]
    assert machine.apply(index + 2, 1, encode_abort(abort)) == []
    replica.restart()
    assert replica.machine.last_abort == index + 2
    assert replica.apply(items[1]) == [abort.outcome], "a second copy of the request finds its outcome"
    assert replica.machine.outcome(RequestId(ORIGIN, replica.sequence - 1)) == abort.outcome
    assert replica.rows("SELECT x FROM t") == [(0,), (2,)]

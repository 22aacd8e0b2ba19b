"""Reads on this node's own file: the readers of one Connection, and streams for the unread rows of a SELECT."""

from __future__ import annotations

import secrets
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Protocol, TypeVar

import apsw

from ..common.clock import monotonic
from ..common.interruptions import interruptible, raise_if_interruption, try_acquire
from ..common.unhooked import UnhookedConnection
from ..exceptions import OperationalError
from ..sqlite import forking
from ..sqlite.determinism import clock
from ..sqlite.determinism.connections import Snapshot, SQLiteConnection
from ..sqlite.determinism.vfs import raise_dropped
from ..sqlite.entry import Row
from ..sqlite.file.page_cache import PageCache
from ..sqlite.file.readers import ReaderPool
from ..sqlite.replay.execution import describe
from ..sqlite.sql.direct_writes import Schema
from ..sqlite.text import traits
from .counting import Inserted
from .errors import from_reader, operational
from .script import Read
from .spool import Spool
from .types import Columns, adapt_all, bindable, named

_T = TypeVar("_T")

EAGER = 256
"""The number of rows fetched at once. Most SELECTs have fewer, and so are finished when execute() returns."""

_BATCH_BYTES = 256 * 1024  # the size that a list of rows in a spool aims at, so that wide rows need little memory
# How long another thread waits for a Connection's lock in order to free its old snapshots.
_LOCK_TIMEOUT_SECONDS = 0.5
# The steps of SQLite's virtual machine between two calls of ``stop()`` while a stream is drained.
_STEPS_BETWEEN_CHECKS = 100_000


def moment() -> tuple[int, int]:
    """Return the wall clock (ms since the epoch) and a random 63-bit seed for a new statement.

    The seed comes from the operating system, because a generator would yield the same values in two forked processes.
    """
    return time.time_ns() // 1_000_000, secrets.randbits(63)


class Reader:
    """A read-only SQLite connection to this node's file, borrowed from the pool by one Connection.

    ``spare`` is an idle cursor kept for reuse. ``open`` counts the users of the reader's snapshot: half-read SELECTs
    and an open transaction. While ``open`` is not zero, an autocommit statement must not run here: the statement
    would see the old state and miss the Connection's own writes. ``reusable`` is false once the SQLite connection was
    altered (functions, limits, temporary or attached tables), so that the pool never lends it again.
    """

    __slots__ = ("cache", "connection", "open", "reusable", "spare")

    def __init__(self, connection: SQLiteConnection) -> None:
        self.connection = connection
        self.cache = PageCache(connection)
        self.open = 0
        self.reusable = True
        self.spare: apsw.Cursor | None = None

    @property
    def private(self) -> bool:
        """Whether the reader has temporary or attached tables, which no other connection has."""
        return self.connection.private

    def set_apart(self) -> None:
        """Mark this reader as modified, so that the pool never lends the reader to another Connection.

        The reader also gets its own cache of classified statements. With extra functions or other limits, the reader
        may be able to prepare statements that other readers cannot.
        """
        if self.reusable:
            self.reusable = False
            self.connection.classified = dict(self.connection.classified)

    def reads(self, what: str) -> None:
        """Record when a read begins, and its description ``what``, to identify reads that block a WAL reset.

        If another read is still open, the earlier record stays, because both reads share one snapshot.
        """
        if not self.open:
            self.connection.snapshot = Snapshot(monotonic(), what)

    def ended(self) -> None:
        """Clear the record of the reader's snapshot after a read has ended, unless ``open`` counts another read."""
        self.cache.end()
        if not self.open:
            self.connection.snapshot = None

    def commit_revocably(self) -> Callable[[], None]:
        """Commit the reader's writes to temporary tables. Return a function that restores their former content."""
        written = self.connection.serialize("temp")
        self.connection.execute("ROLLBACK")
        former = self.connection.serialize("temp")
        self._replace_temporary(written)
        return partial(self._replace_temporary, former)

    def _replace_temporary(self, content: bytes | None) -> None:
        with forking.opening:
            source = UnhookedConnection(":memory:")
        try:
            with closing(source):
                source.deserialize("main", content or b"")
                with self.connection.backup("temp", source, "main") as backup:
                    backup.step()
        except apsw.Error as error:
            raise from_reader(error) from error

    def detach(self) -> apsw.Connection:
        """Undo this object's setup of the SQLite connection, and return the connection for release to the pool."""
        if self.spare is not None:
            self.spare.close(True)
            self.spare = None
        return self.connection


@dataclass(slots=True)
class Answer:
    """The result of a statement. The rows are all in ``stream`` if that is set, or else all in ``rows``."""

    columns: Columns = ()
    rows: list[Row] = field(default_factory=list)
    stream: Stream | None = None
    rowcount: int = -1
    inserted: Inserted | None = None


class Stream:
    """A SELECT that still had unread rows when execute() returned.

    A stream is used under the owner's lock. Invariant: ``reader.open`` counts the stream exactly as long as the
    statement can still be stepped. The unread rows are first in ``_waiting``, and then either in the statement or,
    after :meth:`drain`, in a spool. ``failure`` is raised after the preceding rows have been fetched, as in sqlite3.
    """

    _raw: apsw.Cursor | None = None
    _spool: Spool | None = None

    def __init__(
        self,
        raw: apsw.Cursor,
        reader: Reader,
        first: list[Row],
        owner: Readers,
        *,
        read: Read | None,
        failure: Exception | None,
    ) -> None:
        self.reader = reader
        self._raw = raw
        self._waiting = first
        self._owner = owner
        self._read = read
        self._failure = failure
        reader.open += 1
        owner.began(self)
        if failure is not None:
            self._end()

    def __iter__(self) -> Iterator[list[Row]]:
        """Yield the remaining rows, a list at a time."""
        while rows := self._take():
            yield rows

    def _recover(self, _interruption: BaseException) -> None:
        with self._owner.lock:
            self.close()  # rows may have been lost
            self._owner.recover()

    @interruptible
    def _take(self) -> list[Row]:
        with self._owner.lock:
            rows, self._waiting = self._waiting, []
            if not rows and self._raw is not None:
                rows = self._step(EAGER)
            elif not rows and self._spool is not None:
                rows = self._spool.take()
            if not rows and self._failure is not None:
                failure, self._failure = self._failure, None
                raise failure
            return rows

    def _step(self, count: int) -> list[Row]:
        assert self._raw is not None
        read = self._read
        rows: list[Row] = []
        if read is not None:
            clock.enter(read.statement.clock, read.statement.seed, read.generator)
        try:
            rows.extend(islice(self._raw, count))
        except Exception as error:
            self._failure = from_reader(error)
            if read is not None:
                read.failed(error)
        finally:
            if read is not None:
                read.generator = clock.leave()
            raise_dropped()
        if read is not None:
            read.add(rows)
        if len(rows) < count:
            if read is not None:
                read.complete = True
            self._end()
        return rows

    def drain(self, stop: Callable[[], bool] | None = None) -> None:
        """Move the remaining rows to a spool, to free the reader.

        If that fails, or ``stop()`` interrupts it, a later fetch raises the error.
        """
        if self._raw is None:
            return
        if stop is not None:
            self.reader.connection.set_progress_handler(stop, _STEPS_BETWEEN_CHECKS, id=Stream)
        spool = Spool(Path(self.reader.connection.filename))
        self._spool = spool
        count = 1
        try:
            while self._raw is not None and (rows := self._step(count)):
                size = spool.put(rows)
                count = max(1, min(EAGER, 2 * count, count * _BATCH_BYTES // size))
        except OperationalError as error:
            self._fail(error)
            raise_if_interruption(error)
        except BaseException as error:
            self._fail(operational(f"the SELECT was ended by {error!r} while its unread rows were being set aside"))
            raise

    def _fail(self, failure: Exception) -> None:
        self._failure = failure
        self._close_spool()
        self._end()

    def _close_spool(self) -> None:
        if self._spool is not None:
            self._spool.close()

    @property
    def has_reader(self) -> bool:
        """Whether the statement can still be stepped. Afterwards, ``reader`` may serve another Connection."""
        return self._raw is not None

    def is_older_than(self, time: float) -> bool:
        """Return whether the stream holds a snapshot from before ``time`` that is not an open transaction's."""
        snapshot = self.reader.connection.snapshot
        if self._raw is None or snapshot is None:
            return False
        return snapshot.since < time and not self.reader.connection.in_transaction

    def close(self) -> None:
        """Discard the unread rows, and release the reader."""
        self._waiting = []
        self._failure = None
        self._close_spool()
        self._end()

    def __del__(self) -> None:
        if forking.inherited():
            forking.keep_for_ever(self)
            return
        # The cursor was dropped half read. Skip the owner's callback, because garbage collection may run anywhere,
        # under any lock.
        self._close_spool()
        raw, self._raw = self._raw, None
        if raw is not None:
            with suppress(apsw.Error):
                raw.close(True)
            self.reader.open -= 1
            self.reader.ended()

    def _end(self) -> None:
        raw, self._raw = self._raw, None
        if raw is not None:
            raw.close(True)
            self.reader.connection.set_progress_handler(None, id=Stream)
            self.reader.open -= 1
            self.reader.ended()
            self._owner.finished(self.reader)


def select(reader: Reader, sql: str, parameters: Any, owner: Readers, read: Read | None = None) -> Answer:
    """Start a read on ``reader``, and finish at once if there are few rows.

    ``read`` records the result in a transaction's script. Raise PEP 249's exceptions, or the errors of binding.
    """
    # Take the spare cursor away while in use, because a Python function in the SQL may run nested statements.
    raw = reader.spare or reader.connection.cursor()
    reader.spare = None
    rows: list[Row] = []
    failure: Exception | None = None
    begun = False
    columns: Columns = ()
    reader.reads(sql)
    reader.cache.begin(sql)
    if read is not None:
        clock.enter(read.statement.clock, read.statement.seed)
    try:
        if traits(sql).verb == "PRAGMA":  # A pragma that finds nothing does not check its copy of the schema.
            reader.connection.execute("SELECT 1 FROM sqlite_schema LIMIT 0")
        try:
            bound = bindable(parameters)
            raw.execute(sql, bound)
        except KeyError:
            bound = bind(reader, sql, parameters)
            raw.execute(sql, bound)
        begun = True
        try:
            columns = raw.get_description()
        except apsw.ExecutionCompleteError:  # APSW forgets the columns of a SELECT that had no row.
            columns = describe(reader.connection, sql, bound)
        else:
            rows.extend(islice(raw, EAGER))
    except Exception as error:
        failure = from_reader(error)
        if read is not None:
            read.failed(error)
        if not begun:
            raw.close(True)
            reader.ended()
            raise failure from error
    finally:
        if read is not None:
            read.generator = clock.leave()
        raise_dropped()
    complete = len(rows) < EAGER and failure is None
    if read is not None:
        read.complete = complete
        read.add(rows)
    if complete:
        reader.spare = raw
        reader.ended()
        return Answer(columns, rows)
    return Answer(columns, stream=Stream(raw, reader, rows, owner, read=read, failure=failure))


def bind(reader: Reader, sql: str, parameters: Any) -> Any:
    """Prepare and bind a statement exactly as every node will, without executing. Return the bound parameters.

    A mapping keeps only the names that the statement uses. Raise PEP 249's exceptions, or the errors of binding.
    """
    adapted = adapt_all(parameters)
    has_failed = False
    names: tuple[str | None, ...] = ()

    def stop(cursor: apsw.Cursor, _sql: str, _bindings: Any) -> bool:
        nonlocal names
        names = cursor.bindings_names
        return False

    raw = reader.connection.cursor()
    raw.exec_trace = stop
    try:
        while True:
            try:
                if has_failed:  # Load another connection's change of the schema, which SQLite does not always notice.
                    reader.connection.execute("SELECT 1 FROM sqlite_schema LIMIT 0")
                raw.execute(sql, adapted)
                break  # The SQL has only white space and comments.
            except apsw.ExecTraceAbort:
                break
            except KeyError as missing:
                assert isinstance(adapted, dict)
                adapted[missing.args[0]] = named(parameters, missing.args[0])
            except Exception as error:
                if has_failed or not isinstance(error, apsw.SQLError):
                    raise from_reader(error) from error
                has_failed = True
    finally:
        raw.close(True)
    if isinstance(adapted, dict):
        return {name: adapted[name] for name in names if name is not None}
    return adapted or None


class SnapshotHolder(Protocol):
    """A transaction that holds a read snapshot on ``reader``."""

    @property
    def reader(self) -> Reader | None: ...

    def give_up(self, why: str) -> None:
        """Release the snapshot. If the transaction cannot go on with a newer one, it fails with ``why``."""


class Readers:
    """The readers that one Connection has borrowed from the node's pool. The caller holds ``lock``.

    The class implements the pool's Borrower protocol. ``lock`` is the Connection's lock, and ``home`` is
    the reader for the next statement. Invariant: an autocommit read never runs on a reader with a half-read SELECT
    (:meth:`idle`), because the read would share that SELECT's old snapshot and miss later writes.
    """

    def __init__(self, pool: ReaderPool) -> None:
        self.lock = threading.RLock()
        self.home: Reader | None = None
        self.chunked = False  # whether the running statement's rows will be fetched in parts, and may be very many
        self._pool = pool
        self._streams: weakref.WeakSet[Stream] = weakref.WeakSet()
        self._holder: weakref.ref[SnapshotHolder] | None = None
        self._alterations: list[Callable[[apsw.Connection], object]] = []
        pool.join(self)

    def current(self) -> Reader:
        """Return the reader for the next statement, even if that reader has an open read."""
        if self.home is None:
            reader = Reader(self._pool.acquire())
            for alteration in self._alterations:
                reader.set_apart()
                alteration(reader.connection)
            self.home = reader
            with suppress(apsw.Error):  # A pooled reader may have an old schema. The statement reports any error.
                reader.connection.execute("SELECT 1 FROM sqlite_schema LIMIT 0")
        return self.home

    def serves(self, reader: Reader) -> bool:
        """Return whether ``reader`` is open on the node's current database file.

        This is false after the file was replaced by another member's copy. Raise Unavailable while the node must not
        be read.
        """
        return reader.connection.generation == self._pool.permit()

    def idle(self) -> Reader:
        """Return a reader without an open read, which therefore sees the latest writes."""
        reader = self.current()
        if not self.serves(reader):
            outdated = reader
            reader = self._another()
            if not outdated.open:
                self._release(outdated)
        if reader.open:
            if reader.private:
                self.drain()
            else:
                # The half-read SELECTs keep the old reader, and the last one to finish releases the reader.
                reader = self._another()
        return reader

    def schema(self) -> Schema:
        """Return this process's cached view of the schema, which decides whether a write needs a dry run."""
        with self.lock:  # The services call this without the lock, while another thread may be draining a stream.
            return self._pool.schema.get(lambda: self.idle().connection)

    def check_schema(self) -> None:
        """Discard the cached view of the schema if another process has changed the schema."""
        if self.schema().cookie != self.current().connection.execute("PRAGMA schema_version").get:
            self.forget_schema()

    def drop_empty_private_schema(self) -> bool:
        """Clear the current reader's ``private`` flag if it has no temporary or attached table left.

        Return whether the reader is an ordinary one now.
        """
        connection = self.current().connection
        schemas = {name for _, name, _ in connection.execute("PRAGMA database_list")}
        if schemas <= {"main", "temp"} and not connection.execute("SELECT 1 FROM sqlite_temp_schema").fetchall():
            connection.private = False
        return not connection.private

    def forget_schema(self) -> None:
        """Discard the cached view of the schema, after the schema has changed."""
        self._pool.schema.forget()

    def _another(self) -> Reader:
        """Switch to a new reader, and return that reader.

        If no reader is available, raise the error but keep the old reader. Statements that read nothing, such as
        ROLLBACK TO, also need a reader, and must still work afterwards.
        """
        old, self.home = self.home, None
        try:
            return self.current()
        except BaseException:
            self.home = old
            raise

    def began(self, stream: Stream) -> None:
        """Track a half-read SELECT."""
        self._streams.add(stream)

    def finished(self, reader: Reader) -> None:
        """Return ``reader`` to the pool after a read has ended, unless the reader is current or still in use."""
        if reader is not self.home and not reader.open:
            self._release(reader)

    def drain(self) -> None:
        """Move the remaining rows of all half-read SELECTs to spools, so that no SELECT holds a snapshot."""
        for stream in list(self._streams):
            stream.drain()

    def recover(self) -> None:
        """After an interruption, recount the current reader's open reads, and end a snapshot that is left over."""
        clock.leave()
        if (reader := self.home) is None:
            return
        transaction = None if self._holder is None else self._holder()
        is_held = transaction is not None and transaction.reader is reader
        if reader.connection.in_transaction and not is_held:
            reader.connection.execute("ROLLBACK")
        reader.open = is_held + sum(each.has_reader and each.reader is reader for each in list(self._streams))
        reader.ended()

    def holds(self, transaction: SnapshotHolder | None) -> None:
        """Record the transaction that has opened a snapshot, or None when the snapshot is closed."""
        self._holder = None if transaction is None else weakref.ref(transaction)

    def free_snapshots(self, *, drain_before: float, end_before: float, stop: Callable[[], bool]) -> list[Snapshot]:
        """Release the snapshots of old reads, as :meth:`ReaderPool.free_snapshots` says. Another thread calls this.

        If a statement keeps ``lock``, nothing is released. No transaction has the write lock while its Connection has
        a snapshot, so no other writer waits for this work.
        """
        if not (self._streams or self._holder) or not self.lock.acquire(timeout=_LOCK_TIMEOUT_SECONDS):
            return []
        try:
            return self._free_snapshots(drain_before, end_before, stop)
        finally:
            self.lock.release()

    def _free_snapshots(self, drain_before: float, end_before: float, stop: Callable[[], bool]) -> list[Snapshot]:
        # This is a separate function so that the references to streams die before the lock is released. Otherwise a
        # stream that the owner has dropped could be collected, and closed, while the owner runs a statement.
        for stream in list(self._streams):
            if stream.is_older_than(drain_before):
                stream.drain(stop)
        transaction = None if self._holder is None else self._holder()
        if transaction is None or (reader := transaction.reader) is None or reader.private:
            return []  # Ending the snapshot would undo writes to temporary or attached tables.
        snapshot = reader.connection.snapshot
        if snapshot is None or snapshot.since >= end_before:
            return []
        for stream in list(self._streams):
            if stream.reader is reader:
                stream.drain(stop)
        transaction.give_up(
            f"a transaction that had not written was open for {monotonic() - snapshot.since:.0f} s and kept the"
            ' WAL from being reset, which is far above its limit (OPTIONS["wal_limit"]); read less in one transaction'
        )
        return [snapshot]

    def release_idle_reader(self) -> None:
        """Return the current reader to the pool, unless it has an open read, or temporary or attached tables.

        The next statement gets another reader. Any thread may call this method, which never waits for the lock.
        """
        taken: list[bool] = []
        try:
            home = self.home if try_acquire(self.lock, 0, taken) else None
            if home is not None and not home.open and not home.private:
                self.home = None
                self._release(home)
        finally:
            if taken:
                self.lock.release()

    def alter(self, alteration: Callable[[apsw.Connection], _T]) -> _T:
        """Call ``alteration`` on the current reader's SQLite connection, and return the result.

        The callable makes a change such as registering a function. Every reader that this Connection borrows later
        gets the same change.
        """
        reader = self.current()
        reader.set_apart()
        result = alteration(reader.connection)
        self._alterations.append(alteration)
        return result

    def close(self) -> None:
        """Close all streams, and return all readers to the pool."""
        for stream in list(self._streams):
            stream.close()
        home, self.home = self.home, None
        if home is not None:
            self._release(home)

    def interrupt(self) -> None:
        """Abort the running reads. Another thread calls this method, without the lock."""
        for reader in {self.home, *(stream.reader for stream in list(self._streams) if stream.has_reader)}:
            if reader is not None:
                reader.connection.interrupt()

    def inherited(self) -> list[object]:
        """Return the objects that a forked child must neither use nor close."""
        return [self.home, *self._streams]

    def _release(self, reader: Reader) -> None:
        self._pool.release(reader.detach(), reuse=reader.reusable)

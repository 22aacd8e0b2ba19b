"""Reads on this node's own file: one Connection's readers, and the rows of a SELECT that are still to come."""

from __future__ import annotations

import secrets
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, suppress
from itertools import islice
from typing import Any, Protocol, TypeVar

import apsw

from ..common.clock import monotonic
from ..sqlite import forking
from ..sqlite.determinism import clock
from ..sqlite.determinism.connections import Connection, Snapshot
from ..sqlite.entry import Row
from ..sqlite.file.readers import ReaderPool
from ..sqlite.replay.execution import describe
from ..sqlite.sql.direct_writes import Schema
from .counting import Inserted
from .errors import from_reader, operational
from .script import Read
from .types import Columns, adapt_all, bindable, convert_binding, named

_T = TypeVar("_T")

EAGER = 256
"""Rows read at once. A SELECT with fewer, which nearly all are, is over when execute() returns."""

DRAIN_LIMIT = 100_000
"""Rows of one half-read SELECT that are read into memory when its reader is needed for something else."""


def moment() -> tuple[int, int]:
    """The wall clock (ms since the epoch) and 63 random bits of a statement that begins now.

    From the system's randomness: after a fork, two processes would draw the same from a generator's state.
    """
    return time.time_ns() // 1_000_000, secrets.randbits(63)


class Reader:
    """A read-only connection to this node's file, held by one Connection.

    ``spare`` is a cursor that is not in use. ``open`` counts the SELECTs that are half read on it, and the
    transaction whose snapshot it holds. While there is one, an autocommit statement must not run here: it would see
    the old state and miss the connection's own writes. ``reusable`` is false once the connection was altered
    (functions, limits, temporary or attached tables), so that nobody else gets it.
    """

    __slots__ = ("connection", "open", "reusable", "spare")

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.open = 0
        self.reusable = True
        self.spare: apsw.Cursor | None = None
        connection.convert_binding = convert_binding

    @property
    def private(self) -> bool:
        """Whether it has temporary or attached tables, which no other connection has."""
        return self.connection.private

    def set_apart(self) -> None:
        """Keep this reader out of the pool, and its classifications to itself: it may prepare what others cannot."""
        if self.reusable:
            self.reusable = False
            self.connection.classified = dict(self.connection.classified)

    def reads(self, what: str) -> None:
        """A statement or a transaction begins to read; the first one has the snapshot of all that follow."""
        if not self.open:
            self.connection.snapshot = Snapshot(monotonic(), what)

    def ended(self) -> None:
        """A statement or a transaction has ended; ``open`` is right."""
        if not self.open:
            self.connection.snapshot = None

    def detach(self) -> apsw.Connection:
        """The connection as the pool had it."""
        if self.spare is not None:
            self.spare.close(True)
            self.spare = None
        self.connection.convert_binding = None
        return self.connection


class Answer:
    """The result of a statement: ``rows`` is complete unless ``stream`` is set, which then has all of them."""

    __slots__ = ("columns", "inserted", "rowcount", "rows", "stream")

    def __init__(
        self,
        columns: Columns = (),
        rows: list[Row] | None = None,
        stream: Stream | None = None,
        rowcount: int = -1,
        inserted: Inserted | None = None,
    ) -> None:
        self.columns = columns
        self.rows: list[Row] = [] if rows is None else rows
        self.stream = stream
        self.rowcount = rowcount
        self.inserted = inserted


class Owner(Protocol):
    """The user of readers: ``lock`` is the Connection's, and ``finished(reader)`` is called when a stream no longer
    needs one.
    """

    @property
    def lock(self) -> AbstractContextManager[Any]: ...

    def began(self, stream: Stream) -> None: ...

    def finished(self, reader: Reader) -> None: ...


class Stream:
    """A SELECT that was not read to its end when execute() returned.

    Used under its owner's lock. Invariant: ``reader.open`` counts this stream exactly as long as its statement can
    still be stepped. ``failure`` is raised when the rows before it were given out, as sqlite3 does.
    """

    def __init__(
        self,
        raw: apsw.Cursor,
        reader: Reader,
        first: list[Row],
        owner: Owner,
        *,
        read: Read | None,
        failure: Exception | None,
    ) -> None:
        self.reader = reader
        self._raw: apsw.Cursor | None = raw
        self._waiting = first
        self._owner = owner
        self._read = read
        self._failure = failure
        self._hurried = False
        reader.open += 1
        owner.began(self)
        if failure is not None:
            self._end()

    def __iter__(self) -> Iterator[list[Row]]:
        """The remaining rows, in batches."""
        while rows := self._take():
            yield rows

    def _take(self) -> list[Row]:
        with self._owner.lock:
            if not self._waiting and self._raw is not None:
                if self._hurried:
                    self._read_out()
                else:
                    self._step(EAGER)
            rows, self._waiting = self._waiting, []
            if not rows and self._failure is not None:
                failure, self._failure = self._failure, None
                raise failure
            return rows

    def _step(self, count: int) -> None:
        assert self._raw is not None
        read = self._read
        rows: list[Row] = []
        if read is not None:
            clock.enter(read.statement.clock, read.statement.seed)
        try:
            rows.extend(islice(self._raw, count))
        except Exception as error:
            self._failure = from_reader(error)
            if read is not None:
                read.failed(error)
        except BaseException:
            # Interrupted: rows between those and the next ones may be lost.
            self._end()
            raise
        finally:
            if read is not None:
                clock.leave()
        self._waiting += rows
        if read is not None:
            read.add(rows)
        if len(rows) < count:
            if read is not None:
                read.complete = True
            self._end()

    def drain(self) -> None:
        """Read what is left into memory, so that the reader is free. Raises OperationalError over the limit."""
        if self._raw is None:
            return
        room = DRAIN_LIMIT - len(self._waiting)
        self._step(max(room, 1))
        if self._raw is not None:
            raise operational(
                f"a SELECT is still open with more than {DRAIN_LIMIT} rows to read; read it to its end, or close its"
                " cursor, before the transaction writes"
            )

    @property
    def autocommit(self) -> bool:
        """Whether its snapshot is its own, and not an open transaction's."""
        return not self.reader.connection.in_transaction

    def hurry(self) -> None:
        """Read the rest into memory at the next fetch, so that the snapshot is free."""
        self._hurried = True

    def end(self, why: str) -> None:
        """Give the snapshot up: once the rows that are here were given out, fetching raises OperationalError."""
        if self._raw is not None:
            self._failure = operational(why)
            self._end()

    def _read_out(self) -> None:
        self._step(DRAIN_LIMIT)
        self.end(
            "the SELECT was ended: it was left half read for a long time, kept the WAL from being reset, which is "
            f'above its limit (OPTIONS["wal_limit"]), and had more than {DRAIN_LIMIT} rows to read; read it faster, '
            "or in parts"
        )

    def close(self) -> None:
        """Forget the rows not read yet."""
        self._waiting = []
        self._failure = None
        self._end()

    def __del__(self) -> None:
        if forking.inherited():
            forking.keep_for_ever(self)
            return
        # The cursor was dropped half read. Without the callback: collection may happen anywhere, under any lock.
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
            self.reader.open -= 1
            self.reader.ended()
            self._owner.finished(self.reader)


def select(reader: Reader, sql: str, parameters: Any, owner: Owner, read: Read | None = None) -> Answer:
    """Begin a read on ``reader`` and, with a few rows, end it. ``read`` records it in a transaction's script.

    Raises PEP 249's exceptions, and what binding raises.
    """
    # Taken out while in use: a Python function in the SQL may run statements of its own.
    raw, reader.spare = reader.spare or reader.connection.cursor(), None
    rows: list[Row] = []
    failure: Exception | None = None
    begun = False
    columns: Columns = ()
    reader.reads(sql)
    if read is not None:
        clock.enter(read.statement.clock, read.statement.seed)
    try:
        try:
            raw.execute(sql, bound := bindable(parameters))
        except KeyError:
            raw.execute(sql, bound := bind(reader, sql, parameters))
        begun = True
        try:
            columns = raw.get_description()
        except apsw.ExecutionCompleteError:  # APSW forgets the columns of a SELECT that had no row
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
    except BaseException:
        # Interrupted: as long as anybody keeps the traceback, the statement would keep the reader's snapshot.
        raw.close(True)
        raise
    finally:
        if read is not None:
            clock.leave()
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
    """Prepare and bind a statement exactly as every node will, without running it; return what it was bound to.

    Of a mapping, only the names that the statement uses are kept. Raises PEP 249's exceptions, and what binding
    raises.
    """
    adapted = adapt_all(parameters)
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
                raw.execute(sql, adapted)
            except apsw.ExecTraceAbort:
                break
            except KeyError as missing:
                assert isinstance(adapted, dict)
                adapted[missing.args[0]] = named(parameters, missing.args[0])
            except Exception as error:
                raise from_reader(error) from error
            else:
                break  # nothing but white space and comments
    finally:
        raw.close(True)
    if isinstance(adapted, dict):
        return {name: adapted[name] for name in names if name is not None}
    return adapted or None


class Holder(Protocol):
    """A transaction that reads, by the snapshot of ``reader``."""

    @property
    def reader(self) -> Reader | None: ...

    def give_up(self, why: str) -> None:
        """Let go of the snapshot; what would be read in it from now on fails, and says why."""


class Readers:
    """Lends readers from the node's pool to one Connection, whose lock (``lock``) the caller holds.

    ``home`` is where the next statement runs. Invariant: an autocommit read never runs where a SELECT is half
    read (:meth:`idle`), because it would share that SELECT's old snapshot and miss what was written since.
    """

    def __init__(self, pool: ReaderPool) -> None:
        self.lock = threading.RLock()
        self.home: Reader | None = None
        self._pool = pool
        self._streams: weakref.WeakSet[Stream] = weakref.WeakSet()
        self._holder: weakref.ref[Holder] | None = None
        self._alterations: list[Callable[[apsw.Connection], object]] = []
        pool.join(self)

    def current(self) -> Reader:
        """The reader for the next statement, busy or not."""
        if self.home is None:
            reader = Reader(self._pool.acquire())
            for alteration in self._alterations:
                reader.set_apart()
                alteration(reader.connection)
            self.home = reader
        return self.home

    def serves(self, reader: Reader) -> bool:
        """Whether it is on the node's present file, which a resync replaces. Raises Unavailable while the node must
        not be read."""
        return reader.connection.generation == self._pool.permit()

    def idle(self) -> Reader:
        """A reader on which no SELECT is half read, so that it sees what was written last."""
        reader = self.current()
        if not self.serves(reader):
            outdated, reader = reader, self._another()
            if not outdated.open:
                self._release(outdated)
        if reader.open:
            if reader.private:
                self.drain()
            else:
                # The SELECTs that are half read keep it; the last of them gives it back.
                reader = self._another()
        return reader

    def schema(self) -> Schema:
        """Return which writes the node's schema makes plain, as far as this process knows it."""
        return self._pool.schema.get(lambda: self.idle().connection)

    def forget_schema(self) -> None:
        """It was changed."""
        self._pool.schema.forget()

    def _another(self) -> Reader:
        """Return another reader. If none is available, keep the old one: statements that read nothing, such as
        ROLLBACK
        TO, must not fail.
        """
        old, self.home = self.home, None
        try:
            return self.current()
        except BaseException:
            self.home = old
            raise

    def began(self, stream: Stream) -> None:
        """A SELECT stays half read."""
        self._streams.add(stream)

    def finished(self, reader: Reader) -> None:
        """A half-read SELECT or a snapshot came to its end, or was closed."""
        if reader is not self.home and not reader.open:
            self._release(reader)

    def drain(self) -> None:
        """Read all half-read SELECTs to their end. Raises OperationalError where one has too many rows."""
        for stream in list(self._streams):
            stream.drain()

    def holds(self, transaction: Holder | None) -> None:
        """A transaction has opened a snapshot, or with None closed it."""
        self._holder = None if transaction is None else weakref.ref(transaction)

    def free_snapshots(self, *, drain_before: float, end_before: float, far_above: bool) -> list[Snapshot]:
        """See Borrower. Called by another thread, without the lock; where that is taken, a statement is at work."""
        if not self.lock.acquire(blocking=False):
            return []
        try:
            ended = self._end_selects(drain_before, end_before)
            return [*ended, *self._end_transaction(end_before)] if far_above else ended
        finally:
            self.lock.release()

    def _end_selects(self, drain_before: float, end_before: float) -> list[Snapshot]:
        # In a function of its own: its references end before the lock is given back, so that no stream that its
        # owner dropped meanwhile is collected, and closed, beside a statement of the owner's.
        ended = []
        for stream in list(self._streams):
            snapshot = stream.reader.connection.snapshot
            if snapshot is None or not stream.autocommit:
                continue
            if snapshot.since < end_before:
                stream.end(
                    f"the SELECT was ended: it was half read for {monotonic() - snapshot.since:.0f} s"
                    ' and kept the WAL from being reset, which is above its limit (OPTIONS["wal_limit"]); read it'
                    " faster, or read it in parts"
                )
                ended.append(snapshot)
            elif snapshot.since < drain_before:
                stream.hurry()
        return ended

    def _end_transaction(self, end_before: float) -> list[Snapshot]:
        transaction = None if self._holder is None else self._holder()
        if transaction is None or (reader := transaction.reader) is None or reader.private:
            return []  # what was written to tables of its own would be undone
        snapshot = reader.connection.snapshot
        if snapshot is None or snapshot.since >= end_before:
            return []
        why = (
            f"a transaction that had not written was open for {monotonic() - snapshot.since:.0f} s and kept the"
            ' WAL from being reset, which is far above its limit (OPTIONS["wal_limit"]); read less in one transaction'
        )
        for stream in list(self._streams):
            if stream.reader is reader:
                stream.end(why)
        transaction.give_up(why)
        return [snapshot]

    def release_idle_reader(self) -> None:
        """See Borrower. The next statement gets another reader."""
        if not self.lock.acquire(blocking=False):
            return
        try:
            home = self.home
            if home is not None and not home.open and not home.private:
                self.home = None
                self._release(home)
        finally:
            self.lock.release()

    def alter(self, alteration: Callable[[apsw.Connection], _T]) -> _T:
        """Change all readers of this Connection from now on, and return the result for the current one."""
        reader = self.current()
        reader.set_apart()
        result = alteration(reader.connection)
        self._alterations.append(alteration)
        return result

    def close(self) -> None:
        """Give all readers back."""
        for stream in list(self._streams):
            stream.close()
        home, self.home = self.home, None
        if home is not None:
            self._release(home)

    def interrupt(self) -> None:
        """Make what runs now fail, from another thread, without the lock."""
        for reader in {self.home, *(stream.reader for stream in list(self._streams))}:
            if reader is not None:
                reader.connection.interrupt()

    def inherited(self) -> list[object]:
        """Everything that must not be touched in a forked child."""
        return [self.home, *self._streams]

    def _release(self, reader: Reader) -> None:
        self._pool.release(reader.detach(), reuse=reader.reusable)

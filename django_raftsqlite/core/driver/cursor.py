"""PEP 249's Cursor."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any

from ..exceptions import ProgrammingError
from ..sqlite.text import statements
from .counting import provisional_rowid
from .types import Description, plan

if TYPE_CHECKING:
    from .connection import Connection
    from .counting import Inserted
    from .reading import Answer, Stream


class Cursor:
    """A cursor, which runs one statement at a time and returns the resulting rows.

    Only one thread may use a cursor at a time, but different threads may use different cursors of one Connection.
    ``description`` stays valid until the next statement, even if there were no rows. ``rowcount`` is -1 unless the
    statement was an INSERT, UPDATE, DELETE or REPLACE. With RETURNING, ``rowcount`` is known before any row is
    fetched.
    """

    # The defaults are class attributes for speed: nearly every statement creates a cursor.
    arraysize = 1
    description: Description | None = None
    rowcount = -1
    _inserted: Inserted | None = None
    _rows: Iterator[Any] = iter(())
    _stream: Stream | None = None
    _closed = False
    _chunked = False

    def __init__(self, connection: Connection, /) -> None:
        self.connection = connection
        self.row_factory = connection.row_factory

    @property
    def lastrowid(self) -> int | None:
        """The rowid of the last row that :meth:`execute` inserted.

        Raises NotSupportedError if the rowid is provisional, so that the row may get another one at COMMIT.
        """
        if self._inserted is None:
            return None
        if self._inserted.is_provisional:
            raise provisional_rowid("lastrowid")
        return self._inserted.observe()

    def expect_many_rows(self) -> None:
        """Make this cursor's SELECTs keep their rows out of memory even where that takes longer."""
        self._chunked = True

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        """Run one statement, with qmark or named parameters.

        Raise ProgrammingError if ``sql`` contains more than one statement.
        """
        connection = self.connection
        if connection.unusable is not None or self._closed:
            self._refuse()
        with connection.lock:
            self._reset()
            answer = connection.run_chunked(sql, parameters) if self._chunked else connection.run(sql, parameters)
            self._stream = answer.stream
            try:
                self._present(answer)
            except BaseException:
                self._reset()
                raise
        return self

    def _present(self, answer: Answer) -> None:
        self.description, convert = plan(answer.columns)
        self.rowcount = answer.rowcount
        if answer.inserted is not None:
            self._inserted = answer.inserted
        if answer.stream is None and convert is None:
            self._rows = iter(answer.rows)
        else:
            batches: Iterable[Any] = (answer.rows,) if answer.stream is None else answer.stream
            self._rows = chain.from_iterable(batches if convert is None else map(convert, batches))
        if self.row_factory is not None:
            self._rows = map(partial(self.row_factory, self), self._rows)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:
        """Run an INSERT, UPDATE, DELETE or REPLACE once for each item of ``parameters``.

        In autocommit mode, each execution is a separate transaction. ``rowcount`` is the sum over all executions, and
        ``lastrowid`` does not change.
        """
        connection = self.connection
        if connection.unusable is not None or self._closed:
            self._refuse()
        with connection.lock:
            self._reset()
            self.rowcount = connection.run_many(sql, parameters)
        return self

    def executescript(self, sql_script: str, /) -> Cursor:
        """Commit any open transaction, then run the statements of the script one by one.

        Each statement finishes before the next begins. Result rows are discarded.
        """
        if self.connection.unusable is not None or self._closed:
            self._refuse()
        if not isinstance(sql_script, str):
            raise TypeError(f"executescript() argument must be str, not {type(sql_script).__name__}")
        with self.connection.lock:
            rowcount = self.rowcount
            self._reset()
            self.rowcount = rowcount
            self.connection.commit()
            for sql in statements(sql_script):
                answer = self.connection.run(sql, None)
                if answer.stream is not None:
                    answer.stream.close()
        return self

    def fetchone(self) -> Any:
        """Return the next row, or None if no rows remain."""
        if self.connection.unusable is not None or self._closed:
            self._refuse()
        return next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return the next ``size`` rows (default: ``arraysize``), or fewer at the end of the result."""
        if self.connection.unusable is not None or self._closed:
            self._refuse()
        return list(islice(self._rows, self.arraysize if size is None else size))

    def fetchall(self) -> list[Any]:
        """Return all remaining rows."""
        if self.connection.unusable is not None or self._closed:
            self._refuse()
        return list(self._rows)

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        if self.connection.unusable is not None or self._closed:
            self._refuse()
        return next(self._rows)

    def close(self) -> None:
        """Discard the unread rows. The cursor cannot be used again."""
        self._discard_rows()
        self._closed = True

    def _discard_rows(self) -> None:
        if self._stream is not None and self.connection.unusable is None:
            with self.connection.lock:
                self._reset()
        self._rows = iter(())

    def setinputsizes(self, sizes: Any, /) -> None:
        """Do nothing, as PEP 249 allows."""

    def setoutputsize(self, size: Any, column: Any = None, /) -> None:
        """Do nothing, as PEP 249 allows."""

    def _reset(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.close()
        self._rows = iter(())
        self.description = None
        self.rowcount = -1

    def _refuse(self) -> None:
        self.connection.check()
        raise ProgrammingError("Cannot operate on a closed cursor.")

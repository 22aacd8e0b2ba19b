"""Runs SELECTs on this node's own file, on a connection that nobody had before and nobody gets afterwards."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import apsw

from ..gateway import Gateway, Row, SQLiteConnection, from_reader
from ..sqlite.text import quoted, renamed
from .answers import Table
from .credentials import Hidden, refuse_implicit_joins
from .limits import MOST_ANSWER, Refused, Room, overdue, time_limit
from .parsing import ClientStatement
from .statements import LISTED, OURS, Rules, check_text

AGAIN = 0.05
"""Seconds between two interruptions: one that comes between two statements has no effect."""

_LISTS = re.compile("sqlite_(master|schema)", re.IGNORECASE)
_LISTED = dict.fromkeys(("sqlite_master", "sqlite_schema"), quoted(LISTED))
_VIEW = f"CREATE TEMP VIEW IF NOT EXISTS {quoted(LISTED)} AS SELECT * FROM main.sqlite_schema WHERE " + " AND ".join(
    f"tbl_name NOT GLOB '{prefix}*'" for prefix in OURS
)
"""Programs do something with each table that they find, so they do not find the package's own."""


@contextmanager
def interrupted_after(connection: SQLiteConnection, seconds: float) -> Iterator[None]:
    """Interrupt whatever the connection runs after so many seconds, at the end of its current step."""
    done = threading.Event()

    def watch() -> None:
        pause = seconds
        while not done.wait(pause):
            connection.interrupt()
            pause = AGAIN

    thread = threading.Thread(target=watch, name="raftsqlite-time-limit", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


class Reader:
    """A connection for the SELECTs of one request, which all see one state of the database, until its time is up."""

    def __init__(
        self, connection: SQLiteConnection, room: Room, seconds: float, hidden: Hidden, *, qualify: bool
    ) -> None:
        self._hidden = hidden
        self._connection = connection
        self._room = room
        self._seconds = seconds
        self._qualify = qualify
        self._deadline = time.monotonic() + seconds
        # SQLite needs a place for a second database to write one by VACUUM INTO.
        connection.limit(apsw.SQLITE_LIMIT_ATTACHED, 0)
        connection.limit(apsw.SQLITE_LIMIT_LENGTH, MOST_ANSWER)
        connection.execute("BEGIN")
        connection.execute("SELECT 1 FROM sqlite_schema").fetchone()

    def run(self, parts: Sequence[str], values: Any) -> Table:
        """Run the statements of one text, and return the rows of the last one.

        Raises Refused, PEP 249's exceptions and what binding raises.
        """
        table = Table((), (), ())
        for sql in parts:
            check_text(sql)
            refuse_implicit_joins(sql, self._hidden)
            if self._is_late():
                raise overdue(self._seconds)
            table = self._select(ClientStatement(sql, values))
        return table

    def _select(self, asked: ClientStatement) -> Table:
        rules = Rules(self._hidden)
        columns: Sequence[Any] = ()

        def describe(cursor: apsw.Cursor, _sql: str, _bindings: object) -> bool:
            nonlocal columns
            columns = cursor.description_full or columns
            return True

        if _LISTS.search(asked.sql):
            asked = asked._replace(sql=renamed(asked.sql, _LISTED))
            self._connection.execute(_VIEW)
        cursor = self._connection.cursor()
        cursor.exec_trace = describe
        rows: list[Row] = []
        self._connection.authorizer = rules
        try:
            for row in cursor.execute(asked.sql, asked.values or None, can_cache=False):
                self._room.take(row)
                rows.append(row)
        except Refused:
            raise
        except Exception as error:
            if rules.refusal is not None:
                raise Refused(rules.refusal) from error
            if isinstance(error, apsw.ReadOnlyError):
                raise Refused("attempt to change database via query operation") from error
            if isinstance(error, apsw.InterruptError) and self._is_late():
                raise overdue(self._seconds) from error
            if isinstance(error, UnicodeDecodeError):
                raise Refused("a text in the answer is not valid UTF-8: select CAST(... AS BLOB) instead") from error
            raised = from_reader(error)
            raise raised from (None if raised is error else error)
        finally:
            cursor.close(True)
            self._connection.authorizer = None
        names = [f"{column[3]}.{column[0]}" if self._qualify and column[3] else column[0] for column in columns]
        return Table(names, [(column[1] or "").lower() for column in columns], rows)

    def _is_late(self) -> bool:
        return time.monotonic() > self._deadline


@contextmanager
def reader_of(
    node: Gateway, room: Room, longest: float | None, hidden: Hidden, *, qualify: bool = False
) -> Iterator[Reader]:
    """A Reader for one request. Raises Unavailable, and apsw.CantOpenError without a file."""
    with node.private_reader("an HTTP request") as connection:
        reader = Reader(connection, room, time_limit(longest), hidden, qualify=qualify)
        with interrupted_after(connection, time_limit(longest)):
            yield reader

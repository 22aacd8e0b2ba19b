"""What a request may use. Above it, the client gets an error that names the limit."""

from __future__ import annotations

import apsw

from ..exceptions import Unavailable

MIB = 1024 * 1024

MOST_BODY = 32 * MIB
"""Bytes of a request with statements."""
MOST_LOADED = 16 * 1024 * MIB
"""Bytes of a SQLite file that is loaded."""
MOST_STATEMENTS = 100_000
"""Statements of one request."""
MOST_LISTS = 2_000_000
"""Lists and objects in the JSON of a request: each takes more memory than its brackets."""
MOST_ROWS = 500_000
"""Rows that the statements of one request may return together."""
MOST_ANSWER = 64 * MIB
"""Bytes of them: of texts and BLOBs as they are, and a few for each other value."""
MOST_RETURNED = 16 * MIB
"""Bytes of them that come from writes and their transactions: the node holds those in memory several times."""
MOST_MEMORY = 256 * MIB
"""Bytes of memory that the statements of one request may use."""
MOST_TEMPORARY = 1024 * MIB
"""Bytes of each temporary file of a request: for sorting, and for the pages that its writes change."""
MOST_KEPT = MIB
"""Bytes of an answer that is remembered for an Idempotency-Key."""
MAX_READ_SECONDS = 30.0
"""Seconds that one write, consecutive SELECTs, or a transaction that contains a SELECT may take."""
MAX_WAIT_SECONDS = 60.0
"""Seconds that a client may have a write wait for the group."""
SLOWEST = MIB // 2
"""Bytes of statements a second that the group is given time for, besides its own timeout."""
LONGEST_KEY = 255
"""Characters of an Idempotency-Key."""

THREADS = 8
"""Requests at work at the same time."""
MOST_CONNECTIONS = 1000
"""Open connections of clients; more of them wait."""
SPARE_FILES = 256
"""Open files that clients must leave to the node."""
SILENCE_SECONDS = 120
"""Seconds without a byte after which a connection is closed."""


class Refused(Exception):
    """A statement was not run, or its result not given; the text is for the client."""


class OverLimit(Refused):
    """A statement needs more than a limit allows."""


class WorkerUnavailable(Unavailable):
    """No worker process was free, or it ended before its statement did. Nothing was written."""


def overdue(seconds: float) -> OverLimit:
    """Return the error for a statement that has used up its time."""
    return OverLimit(f"the statement was interrupted after {seconds:g} s")


def out_of_memory() -> OverLimit:
    """Return the error for a statement that has used up its memory."""
    return OverLimit(f"the statement needs more than {MOST_MEMORY // MIB} MiB of memory")


def over_limit(error: Exception) -> OverLimit | None:
    """Return the limit that an error in a worker process stands for, if any."""
    if isinstance(error, MemoryError | apsw.NoMemError):
        return out_of_memory()
    if isinstance(error, apsw.TooBigError):
        return OverLimit(f"string or blob too big: a value or a row may have {MOST_ANSWER // MIB} MiB")
    if isinstance(error, apsw.FullError) or getattr(error, "extendedresult", None) == apsw.SQLITE_IOERR_WRITE:
        return OverLimit(
            f"the statement needs a temporary file of more than {MOST_TEMPORARY // MIB} MiB, or more than the "
            "server's temporary directory has free: work on fewer rows at a time"
        )
    return error if isinstance(error, OverLimit) else None


def time_limit(asked: float | None) -> float:
    """Seconds for running statements: a client may ask for less, but not for more."""
    return min(asked or MAX_READ_SECONDS, MAX_READ_SECONDS)


class Room:
    """What is left for the rows of one request. As JSON, they may be half as large again, as BLOBs nearly are."""

    def __init__(self, size: int | None = None) -> None:
        self._most_rows = self._rows = MOST_ROWS
        self._most_bytes = self._bytes = MOST_ANSWER if size is None else size
        self._encoded = self._bytes * 3 // 2

    @classmethod
    def of_writes(cls) -> Room:
        """Return the room for the rows of writes, and of SELECTs in their transaction."""
        return cls(min(MOST_RETURNED, MOST_ANSWER))

    def take(self, row: tuple[object, ...]) -> None:
        """Make room for one more row. Raises OverLimit."""
        if not self._rows:
            raise OverLimit(f"the answer has more than {self._most_rows} rows: use LIMIT to ask for fewer")
        size = size_of(row)
        self._need(size, self._bytes)
        self._rows -= 1
        self._bytes -= size

    def take_encoded(self, size: int) -> None:
        """Make room for so many bytes of JSON. Raises OverLimit."""
        self._need(size, self._encoded)
        self._encoded -= size

    def _need(self, size: int, left: int) -> None:
        if size > left:
            raise OverLimit(
                f"the answer is larger than {self._most_bytes // MIB} MiB: use LIMIT to ask for fewer rows"
            )


def size_of(row: tuple[object, ...]) -> int:
    """Return the bytes that a row counts for."""
    return sum([len(value) if isinstance(value, str | bytes) else 8 for value in row])

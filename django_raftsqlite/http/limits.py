"""The limits of a request. A client that exceeds one gets an error that names it."""

from __future__ import annotations

import apsw

from ..core.exceptions import Unavailable

MIB = 1024 * 1024
_SIZED = (str, bytes)

MOST_BODY = 32 * MIB
"""Bytes of a request with statements."""
MOST_LOADED = 16 * 1024 * MIB
"""Bytes of a SQLite file that is loaded."""
MOST_STATEMENTS = 100_000
"""Statements of one request."""
MOST_LISTS = 2_000_000
"""The most lists and objects in the JSON of a request. Once parsed, each takes far more memory than its text."""
MOST_ROWS = 500_000
"""Rows that the statements of one request may return together."""
MOST_ANSWER = 64 * MIB
"""Bytes of all returned rows: the length of each text and BLOB, and eight bytes for any other value."""
MOST_RETURNED = 16 * MIB
"""Bytes of the rows from writes and their transactions, which the node holds in memory several times."""
MOST_MEMORY = 256 * MIB
"""Bytes of memory that the statements of one request may use."""
MOST_TEMPORARY = 1024 * MIB
"""Bytes of each temporary file of a request: for sorting, and for the pages that its writes change."""
MOST_KEPT = MIB
"""Bytes of an answer that is remembered for an Idempotency-Key."""
MAX_READ_SECONDS = 30.0
"""Seconds that one write, consecutive SELECTs, or a transaction that contains a SELECT may take."""
MAX_WAIT_SECONDS = 60.0
"""The longest wait for the cluster that a client may ask for."""
SLOWEST = MIB // 2
"""In bytes per second. Without a client's own timeout, a request gets one more second for each SLOWEST bytes."""
LONGEST_KEY = 255
"""Characters of an Idempotency-Key."""

THREADS = 8
"""Requests that are handled at the same time."""
MOST_CONNECTIONS = 1000
"""Open connections of clients; more of them wait."""
SPARE_FILES = 256
"""Open files that clients must leave to the node."""
SILENCE_SECONDS = 120
"""Seconds without a byte after which a connection is closed."""


class Refused(Exception):
    """A statement was not run, or its result was withheld. The client may read the message."""

    sqlite_errorcode: int | None = None

    @classmethod
    def like(cls, error: Exception) -> Refused:
        """Return a refusal with the text and SQLite's code of a statement's own error."""
        refused = cls(str(error))
        refused.sqlite_errorcode = getattr(error, "sqlite_errorcode", None) or getattr(error, "extendedresult", None)
        return refused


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
    """Return the seconds that statements may run. A client may ask for less than the limit, but not for more."""
    return min(asked or MAX_READ_SECONDS, MAX_READ_SECONDS)


class Room:
    """A request's remaining budget of rows and bytes.

    The budget for the encoded JSON is 1.5 times that for the values, since BLOBs grow when they are encoded.
    ``of_writes`` selects the smaller budget for rows that writes return.
    """

    def __init__(self, *, of_writes: bool = False) -> None:
        self._most_rows = self._rows = MOST_ROWS
        self._most_bytes = self._bytes = min(MOST_RETURNED, MOST_ANSWER) if of_writes else MOST_ANSWER
        self._encoded = self._bytes * 3 // 2

    def take(self, row: tuple[object, ...]) -> int:
        """Charge a row to the budget, and return the bytes that it counts for. Raises OverLimit."""
        if not self._rows:
            raise OverLimit(f"the answer has more than {self._most_rows} rows: use LIMIT to ask for fewer")
        size = size_of(row)
        self._need(size, self._bytes)
        self._rows -= 1
        self._bytes -= size
        return size

    def take_encoded(self, size: int) -> None:
        """Charge bytes of JSON to the budget. Raises OverLimit."""
        self._need(size, self._encoded)
        self._encoded -= size

    def _need(self, size: int, left: int) -> None:
        if size > left:
            raise OverLimit(
                f"the answer is larger than {self._most_bytes // MIB} MiB: use LIMIT to ask for fewer rows"
            )


def size_of(row: tuple[object, ...]) -> int:
    """Return the bytes that a row counts for."""
    size = 0
    for value in row:
        size += len(value) if isinstance(value, _SIZED) else 8
    return size

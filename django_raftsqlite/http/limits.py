"""What a request may use. Above it, the client gets an error that names the limit."""

from __future__ import annotations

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
MOST_KEPT = MIB
"""Bytes of an answer that is remembered for an Idempotency-Key."""
LONGEST_READ = 30.0
"""Seconds that consecutive SELECTs, or a transaction that contains one, may take."""
LONGEST_WAIT = 60.0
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
SILENCE = 120
"""Seconds without a byte after which a connection is closed."""


class Refused(Exception):
    """A statement was not run, or its result not given; the text is for the client."""


def overdue(seconds: float) -> Refused:
    """The error for a statement that has used up its time."""
    return Refused(f"the statement was interrupted after {seconds:g} s")


def time_limit(asked: float | None) -> float:
    """Seconds for running statements: a client may ask for less, but not for more."""
    return min(asked or LONGEST_READ, LONGEST_READ)


class Room:
    """What is left for the rows of one request."""

    def __init__(self) -> None:
        self.rows = MOST_ROWS
        self._bytes = MOST_ANSWER

    def take(self, row: tuple[object, ...]) -> None:
        """Make room for one more row. Raises Refused."""
        size = sum([len(value) if isinstance(value, str | bytes) else 8 for value in row])
        self.need(1, size)
        self.rows -= 1
        self._bytes -= size

    def need(self, rows: int, size: float) -> None:
        """Raise Refused unless there is room for so many rows and bytes."""
        if rows > self.rows:
            raise Refused(f"the answer has more than {MOST_ROWS} rows: use LIMIT to ask for fewer")
        if size > self._bytes:
            raise Refused(f"the answer is larger than {MOST_ANSWER // MIB} MiB: use LIMIT to ask for fewer rows")

"""Stores the answer to a request with an ``Idempotency-Key``, so that repeating the request changes nothing.

The answer is a row of an ordinary table, written in the request's transaction. So after any failure, every node has
the answer if and only if the request took effect.
"""

from __future__ import annotations

import hashlib

from django.http import HttpRequest

from ..backend.gateway import Connection, Gateway, OwnTable
from ..backend.gateway.batches import require_results
from .limits import LONGEST_KEY, MIB, MOST_KEPT, Refused
from .parsing import BadRequest
from .statements import ANSWERS

DAY_MS = 24 * 3600 * 1000
"""Milliseconds for which an answer is kept at least."""

_TABLE = OwnTable(
    ANSWERS,
    f"CREATE TABLE IF NOT EXISTS {ANSWERS}(user TEXT, key TEXT, asked BLOB NOT NULL, answer BLOB NOT NULL,"
    " time INTEGER NOT NULL, PRIMARY KEY (user, key)) WITHOUT ROWID",
    f"CREATE INDEX IF NOT EXISTS {ANSWERS}_time ON {ANSWERS}(time)",
)


class AnsweredBefore(Exception):
    """The request has already taken effect. The argument is its original answer."""


class Repeatable:
    """A user's request with an idempotency key."""

    def __init__(self, node: Gateway, user: str, request: HttpRequest, body: bytes) -> None:
        """Create the table if needed. Raises BadRequest, and a write's errors."""
        if not 0 < len(key := request.headers["Idempotency-Key"]) <= LONGEST_KEY:
            raise BadRequest(f"an Idempotency-Key must have 1 to {LONGEST_KEY} characters")
        if not node.rows(_TABLE.lookup):
            require_results(node.batches.execute(_TABLE.statements))
        digest = hashlib.sha256()
        for part in (str(request.method).encode(), request.get_full_path().encode(), body):
            digest.update(len(part).to_bytes(8, "big") + part)
        self.node = node
        self.name = (user, key)
        self.asked = digest.digest()

    def look(self, connection: Connection) -> None:
        """Raise AnsweredBefore if the key is known, or BadRequest if another request had it."""
        found = connection.execute(f"SELECT asked, answer FROM {ANSWERS} WHERE user = ? AND key = ?", self.name)
        for asked, answer in found.fetchall():
            reused = BadRequest("this Idempotency-Key was already used for a different request", status=422)
            raise AnsweredBefore(answer) if asked == self.asked else reused

    def keep(self, connection: Connection, answer: bytes) -> None:
        """Store the answer, and delete expired ones. Raises Refused."""
        if len(answer) > MOST_KEPT:
            raise Refused(
                f"nothing was written: with an Idempotency-Key, the answer is limited to {MOST_KEPT // MIB} MiB"
            )
        # Not the newest entry's time: in a quiet cluster, that may be more than a day ago.
        now = self.node.log_time(writes=True)
        # A restore may bring answers whose times come from another log time. So no answer is deleted during the first
        # day of a lineage. The row with an empty user and key records when the lineage was first seen.
        first = ("", "", self.node.position().lineage)
        found = connection.execute(f"SELECT time FROM {ANSWERS} WHERE (user, key, asked) = (?, ?, ?)", first)
        if (since := found.fetchone()) is None:
            connection.execute(f"REPLACE INTO {ANSWERS} VALUES (?, ?, ?, x'', ?)", (*first, now))
        elif since[0] < now - DAY_MS:
            expired = f"DELETE FROM {ANSWERS} WHERE (time < ? OR time > ?) AND key <> ''"
            connection.execute(expired, (now - DAY_MS, now + DAY_MS))
        connection.execute(f"INSERT INTO {ANSWERS} VALUES (?, ?, ?, ?, ?)", (*self.name, self.asked, answer, now))

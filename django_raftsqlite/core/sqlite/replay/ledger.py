"""The record of the writing processes and their requests' outcomes, which keeps a request from running twice."""

from __future__ import annotations

import apsw

from ..entry import Outcome, RequestId, decode_outcome
from ..tables import OriginRecord, load_outcome


class Ledger:
    """The record of the writing processes (origins) and of their requests' outcomes, while one entry is applied.

    The ledger shows the committed state, overlaid with the entry's changes. Nothing is written before :meth:`save`,
    which the state machine calls in the entry's SQLite transaction. If the entry is rolled back, the ledger is
    discarded.

    ``connection`` is normally the apply connection. A restore substitutes a connection to the new file.
    """

    def __init__(self, connection: apsw.Connection, committed: dict[bytes, OriginRecord]) -> None:
        self.connection = connection
        self._committed = committed
        self._changed: dict[bytes, OriginRecord | None] = {}
        self._reopened: set[bytes] = set()
        self._outcomes: dict[RequestId, bytes] = {}

    def origin(self, origin: bytes) -> OriginRecord | None:
        """Return the record of a writing process, or None if it is not registered. Do not change the record."""
        return self._changed[origin] if origin in self._changed else self._committed.get(origin)

    def outcome(self, request: RequestId) -> Outcome | None:
        """Return the stored outcome of a request, or None if none is stored or the sender is not registered."""
        kept = self._outcomes.get(request)
        if kept is not None:
            return decode_outcome(kept)
        origin = self.origin(request.origin)
        if origin is None or request.sequence > origin.highest or request.origin in self._reopened:
            return None
        return load_outcome(self.connection, request)

    def open(self, origin: bytes, version: int, time: int) -> None:
        """Register a writing process, so that its requests are accepted. A registered process is left unchanged."""
        if self.origin(origin) is None:
            self._changed[origin] = OriginRecord(0, version, time)
            self._reopened.add(origin)

    def close(self, origin: bytes) -> None:
        """Unregister a writing process, and discard the stored outcomes of its requests."""
        if self.origin(origin) is not None:
            self._changed[origin] = None
            for request in [request for request in self._outcomes if request.origin == origin]:
                del self._outcomes[request]

    def expire(self, version: int, time: int) -> list[bytes]:
        """Unregister the idle writing processes, and return their ids, sorted.

        A process is idle if it has sent nothing after database version ``version``, nor after log time ``time``.
        """
        known = self._committed.keys() | self._changed.keys()
        idle = sorted(
            name
            for name in known
            if (origin := self.origin(name)) is not None and origin.version <= version and origin.time <= time
        )
        for name in idle:
            self.close(name)
        return idle

    def heard_of(self, request: RequestId, low_water: int, version: int, time: int) -> None:
        """Record that the sender of ``request`` was active at database version ``version`` and log time ``time``.

        ``low_water`` is the lowest sequence number whose outcome the sender still needs, so older outcomes can be
        deleted. The stored value never decreases, and is not raised beyond the request's own sequence number.
        """
        origin = self._mutable(request.origin)
        origin.low_water = max(origin.low_water, min(low_water, request.sequence))
        origin.version = version
        origin.time = time

    def keep(self, request: RequestId, outcome: bytes, version: int) -> None:
        """Store a request's encoded outcome, and the database ``version`` after it, so that it is not run again."""
        origin = self._mutable(request.origin)
        origin.highest = max(origin.highest, request.sequence)
        origin.version = version
        self._outcomes[request] = outcome

    def save(self) -> None:
        """Write the changed origins and the new outcomes, and delete the outcomes that are no longer needed."""
        execute = self.connection.execute
        executemany = self.connection.executemany
        for name, origin in self._changed.items():
            before = self._committed.get(name)
            if before is not None and (origin is None or name in self._reopened):
                execute("DELETE FROM _raftsqlite_outcome WHERE origin = ?", (name,))
            if origin is None:
                execute("DELETE FROM _raftsqlite_origin WHERE origin = ?", (name,))
                continue
            if before is not None and origin.low_water > before.low_water:
                execute("DELETE FROM _raftsqlite_outcome WHERE origin = ? AND sequence < ?", (name, origin.low_water))
            execute(
                "INSERT OR REPLACE INTO _raftsqlite_origin VALUES (?, ?, ?, ?)",
                (name, origin.low_water, origin.version, origin.time),
            )
        wanted = [
            (request.origin, request.sequence, outcome)
            for request, outcome in self._outcomes.items()
            if (origin := self.origin(request.origin)) is not None and request.sequence >= origin.low_water
        ]
        if wanted:
            executemany("INSERT OR REPLACE INTO _raftsqlite_outcome VALUES (?, ?, ?)", wanted)

    def merged(self) -> dict[bytes, OriginRecord]:
        """Merge the entry's changes into the committed records of writing processes, and return those records by id.

        Call this method after :meth:`save` and COMMIT. The ledger must not be used afterwards.
        """
        for name, origin in self._changed.items():
            if origin is None:
                self._committed.pop(name, None)
            else:
                self._committed[name] = origin
        return self._committed

    def _mutable(self, name: bytes) -> OriginRecord:
        origin = self._changed.get(name)
        if origin is None:
            known = self._committed[name]
            origin = self._changed[name] = OriginRecord(known.low_water, known.version, known.time, known.highest)
        return origin

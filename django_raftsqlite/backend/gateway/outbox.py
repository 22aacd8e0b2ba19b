"""The outbox: all that the services postpone until a transaction has committed."""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable
from typing import Protocol

from django.db import Error, OperationalError

from ...core.common.interruptions import raise_if_interruption

logger = logging.getLogger("django_raftsqlite.batches")


class Invalidation(Protocol):
    """A transaction's deletions from one cache, which have taken effect once."""

    def is_needed(self, *, after_queue: bool, timeout: float) -> bool:
        """Return whether rows may have changed since. With ``after_queue``, first wait for the queued writes.

        Those may take the database's timeout, or their own ``timeout``.
        """

    def repeat(self) -> None:
        """Delete the entries again. Raise the exceptions of ``django.db``."""


class Outbox:
    """What one connection sends after its COMMIT, before the project's hooks. It belongs to the connection's thread.

    It has three parts, which are sent in this order:

    1. Checks. If one raises, the transaction counts as failed, and nothing else is sent.
    2. Queued writes, in the order of their calls. A savepoint's rollback discards those that came after it.
    3. ``invalidations``, by cache. They outlast a savepoint's rollback, as the cache's writes do.

    An entry holds copies of its values, and no decision about stored data: its SQL has the conditions.
    """

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self.discard()

    def discard(self) -> None:
        """Forget everything, because the transaction has ended without a COMMIT."""
        self._checks: list[Callable[[], object]] = []
        self._writes: list[Callable[[], object]] = []
        self._timeout = 0.0  # the longest that a write has of its own
        self._savepoints: list[tuple[str, int]] = []  # each with the number of earlier writes
        self.invalidations: dict[Hashable, Invalidation] = {}

    def add_check(self, check: Callable[[], object]) -> None:
        self._checks.append(check)

    def add_write(self, write: Callable[[], object], timeout: float = 0.0) -> None:
        self._writes.append(write)
        self._timeout = max(self._timeout, timeout)

    # ---- savepoints

    def begin_savepoint(self, name: str) -> None:
        self._savepoints.append((name, len(self._writes)))

    def release_savepoint(self, name: str) -> None:
        if (place := self._place_of(name)) is not None:
            del self._savepoints[place:]

    def roll_back_to(self, name: str) -> None:
        if (place := self._place_of(name)) is not None:
            del self._writes[self._savepoints[place][1] :]
            del self._savepoints[place + 1 :]

    def _place_of(self, name: str) -> int | None:
        places = reversed(range(len(self._savepoints)))
        return next((place for place in places if self._savepoints[place][0] == name), None)

    # ---- the end of the transaction

    def send(self) -> Error | None:
        """Send everything after a COMMIT. Return the error to raise once the project's hooks have run, if any."""
        checks = self._checks
        writes = self._writes
        invalidations = self.invalidations
        timeout = self._timeout
        self.discard()
        for check in checks:
            check()
        for write in writes:
            try:
                write()
            except Exception as error:
                raise_if_interruption(error)
                logger.exception("a write could not be sent after the COMMIT on database %r", self._alias)
        failure = None
        for invalidation in invalidations.values():
            if invalidation.is_needed(after_queue=bool(writes), timeout=timeout):
                failure = self._repeat(invalidation, "was committed") or failure
        return failure

    def send_in_doubt(self) -> None:
        """Send only what is right whether or not the COMMIT has succeeded. Failures are logged."""
        invalidations = self.invalidations
        self.discard()
        for invalidation in invalidations.values():
            self._repeat(invalidation, "may have been committed")

    def _repeat(self, invalidation: Invalidation, outcome: str) -> Error | None:
        try:
            invalidation.repeat()
        except Error as error:
            failure = OperationalError(
                f"the transaction on database {self._alias!r} {outcome}, but its deletions from the cache could not "
                f"be repeated, so the cache may hold values from the old rows: {error}"
            )
            failure.__cause__ = error
            logging.getLogger("django_raftsqlite.cache").error("%s", failure)  # a hook of the project may raise first
            return failure
        return None

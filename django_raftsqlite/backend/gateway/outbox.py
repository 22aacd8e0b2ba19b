"""The outbox: all that the services postpone until a transaction has committed."""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable
from functools import partial
from typing import Protocol

from django.db import Error, OperationalError

from ...core.common.interruptions import raise_if_interruption
from ...core.driver.transaction import Transaction

logger = logging.getLogger("django_raftsqlite.batches")


class Invalidation(Protocol):
    """A transaction's deletions from one cache, which have taken effect once."""

    def is_needed(self, *, after_queue: bool, timeout: float) -> bool:
        """Return whether rows may have changed since. With ``after_queue``, first wait for the queued writes.

        That wait may last for the database's timeout, or for ``timeout``, the longest that those writes were given.
        """

    def repeat(self) -> None:
        """Delete the entries again. Raise the exceptions of ``django.db``."""


class Outbox:
    """What one connection sends after its COMMIT, before the project's hooks. It belongs to the connection's thread.

    It has three parts, which are sent in this order:

    1. Checks. If one raises, the transaction counts as failed, and nothing else is sent.
    2. Queued writes, in the order of their calls. The driver's transaction keeps each until COMMIT, so a rollback
       drops it together with the rows that were written beside it.
    3. Invalidations, by cache. They outlast a savepoint's rollback, as the cache's writes do.

    An entry holds copies of its values, and no decision about stored data: its SQL has the conditions.
    """

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self.discard()

    def discard(self) -> None:
        """Forget everything."""
        self._checks: list[Callable[[], object]] = []
        self._writes: list[Callable[[], object]] = []
        # The number of leading _writes whose transaction has committed. A rollback keeps those.
        self._committed = 0
        # The longest timeout, in seconds, that one of the writes was given.
        self._timeout = 0.0
        # The transactions that made the invalidations. If one has committed, a rollback keeps the invalidations.
        self._deleting: set[Transaction] = set()
        self._invalidations: dict[Hashable, Invalidation] = {}

    def add_check(self, check: Callable[[], object]) -> None:
        self._checks.append(check)

    def add_write(self, write: Callable[[], object], transaction: Transaction | None, timeout: float = 0.0) -> None:
        """Add a write once the driver's ``transaction`` has committed, or at once if that has not begun."""
        self._timeout = max(self._timeout, timeout)
        if transaction is None:
            self._writes.append(write)
        else:
            transaction.at_commit.append(partial(self._add_committed, write))

    def _add_committed(self, write: Callable[[], object]) -> None:
        self._writes.append(write)
        self._committed = len(self._writes)

    def invalidations(self, transaction: Transaction | None) -> dict[Hashable, Invalidation]:
        """Return the invalidations by cache, for a caller who changes them within the driver's ``transaction``."""
        if transaction is not None:
            self._deleting.add(transaction)
        return self._invalidations

    # ---- the end of the transaction

    def roll_back(self) -> None:
        """Forget all but what belongs to an earlier COMMIT, such as one that raw SQL has made."""
        self._checks = []
        del self._writes[self._committed :]
        if not (self._writes or any(each.committed for each in self._deleting)):
            self.discard()

    def send(self) -> Error | None:
        """Send everything after a COMMIT. Return the error to raise once the project's hooks have run, if any."""
        checks = self._checks
        writes = self._writes
        invalidations = self._invalidations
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
        invalidations = self._invalidations
        self.roll_back()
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

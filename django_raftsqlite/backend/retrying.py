"""Repeats a transaction after a conflict: :class:`retry`."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextvars import ContextVar
from types import TracebackType
from typing import Any

from asgiref.sync import sync_to_async
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import TransactionManagementError
from django.utils.asyncio import async_unsafe

from ..core.common.decorators import F, wrapped
from ..core.exceptions import CommitOutcomeUnknown
from ..errors import TransactionConflict
from .gateway.connections import in_test_transaction
from .gateway.retried_ids import RetriedIds

__all__ = ["FIRST_PAUSE", "LONGEST_PAUSE", "Attempt", "Errors", "note_commit", "retry"]

Errors = type[BaseException] | tuple[type[BaseException], ...]

FIRST_PAUSE = 0.01
LONGEST_PAUSE = 1.0
"""The first and the highest bound of the pause between two attempts, in seconds.

The pause is drawn between 0 and a bound that doubles after each attempt ("full jitter").
"""

_current: ContextVar[Attempt | None] = ContextVar("django_raftsqlite.retry", default=None)


class Attempt:
    """One run of the block: a context manager, entered once. ``number`` counts from 1.

    Invariant: an attempt in which something was committed is never repeated, since that would commit it twice.
    """

    def __init__(
        self, owner: retry, number: int, entered: Callable[[], None] = lambda: None, ids: RetriedIds | None = None
    ) -> None:
        self._ids = ids or RetriedIds()
        self.number = number
        self.failed = False
        self.committed = False
        self.outer: Attempt | None = None
        self._owner = owner
        self._entered = entered

    def __enter__(self) -> Attempt:
        self._entered()
        self.outer = _current.get()
        _current.set(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        _current.set(self.outer)
        if not isinstance(error, self._owner.on) or isinstance(error, CommitOutcomeUnknown):
            return False
        if self.committed:
            error.add_note(
                "retry() did not repeat the block, since it had committed something before: put one transaction, and "
                "no write outside of it, into each retry()."
            )
            return False
        if self.number >= self._owner.attempts or self._ids.refused:
            return False
        self._ids.attempt_failed()
        self.failed = True
        return True


class retry:
    """Run a block or function again from its start when it raises ``on``. The last attempt's error is raised.

    It decorates sync and async functions, or surrounds a block with ``for`` or ``async for``. Between two attempts
    it waits at random, for up to 10 ms, 20 ms, 40 ms and so on, at most a second. Threads may share one instance.

    It never repeats CommitOutcomeUnknown, or an attempt that has committed something. Within a transaction of the
    database ``using``, other than a TestCase's, it raises TransactionManagementError.

    An object from a failed attempt may have an id that another row has taken since. The first statement that contains
    such an id raises an error. A loop of your own lacks this protection.
    """

    def __init__(self, attempts: int = 5, on: Errors = TransactionConflict, *, using: str | None = None) -> None:
        if not isinstance(attempts, int):
            raise TypeError(f"retry(attempts={attempts!r}): not a number. As a decorator, write @retry().")
        if attempts < 1:
            raise ValueError(f"retry(attempts={attempts}): at least one is needed.")
        errors = on if isinstance(on, tuple) else (on,)
        for error in errors:
            if not (isinstance(error, type) and issubclass(error, BaseException)):
                raise TypeError(f"retry(on={error!r}): not an exception class.")
            if issubclass(error, CommitOutcomeUnknown):
                raise ValueError(
                    "retry(on=CommitOutcomeUnknown): the write may have been committed, so a retry is unsafe. "
                    "Catch it yourself, and repeat the write with a unique key chosen before the first attempt."
                )
        self.attempts = attempts
        self.on = errors
        self.using = DEFAULT_DB_ALIAS if using is None else using

    @async_unsafe('In asynchronous code, write "async for attempt in retry(...): with attempt: ...".')
    def __iter__(self) -> Iterator[Attempt]:
        self._refuse_within_a_transaction()
        return self._attempts()

    def _attempts(self) -> Iterator[Attempt]:
        ids = RetriedIds()
        for number in range(1, self.attempts + 1):
            # The attempt checks again on entry: the loop's body may have opened atomic() around `with attempt`.
            attempt = Attempt(self, number, self._refuse_within_a_transaction, ids)
            yield attempt
            if not attempt.failed:
                return
            time.sleep(_pause(number))

    async def __aiter__(self) -> AsyncIterator[Attempt]:
        # The connection of asynchronous code is that of the thread which sync_to_async() uses.
        await sync_to_async(self._refuse_within_a_transaction)()
        ids = RetriedIds()
        for number in range(1, self.attempts + 1):
            attempt = Attempt(self, number, ids=ids)
            yield attempt
            if not attempt.failed:
                return
            await asyncio.sleep(_pause(number))

    def __call__(self, function: F) -> F:
        """Decorate; raises TypeError for a generator function, whose body would run after the attempt ended."""

        async def repeated(*args: Any, **kwargs: Any) -> Any:
            async for attempt in self:
                with attempt:
                    return await function(*args, **kwargs)
            return None  # never: the last attempt returned or raised

        def repeated_sync(*args: Any, **kwargs: Any) -> Any:
            for attempt in self:
                with attempt:
                    return function(*args, **kwargs)
            return None  # never: the last attempt returned or raised

        return wrapped("retry", function, repeated_sync, repeated)

    def __getitem__(self, _order: slice) -> list[retry]:
        """Serve Django's ``method_decorator()``, which takes anything iterable for a list of decorators."""
        return [self]

    def __repr__(self) -> str:
        names = [error.__name__ for error in self.on]
        on = names[0] if len(names) == 1 else f"({', '.join(names)})"
        return f"retry(attempts={self.attempts}, on={on}, using={self.using!r})"

    def _refuse_within_a_transaction(self) -> None:
        connection = connections[self.using]
        blocks = connection.atomic_blocks
        if blocks and not in_test_transaction(connection):
            raise TransactionManagementError(
                f"retry() within an atomic() block of database {self.using!r} would repeat only part of a failed "
                "transaction: put retry() around the outermost atomic()."
            )
        if not blocks and not connection.get_autocommit():
            raise TransactionManagementError(
                f"retry() needs autocommit, which is off for database {self.using!r}: it repeats whole atomic() "
                "blocks."
            )


def note_commit() -> None:
    """Record a commit, so that the current attempts, if any, are not repeated."""
    attempt = _current.get()
    while attempt is not None:
        attempt.committed = True
        attempt = attempt.outer


def check_statement(connection: Any, sql: str, parameters: Any) -> Any:
    """Return the parameters, or refuse a statement with an id that a failed attempt has lost to another row."""
    attempt = _current.get()
    while attempt is not None:
        attempt._ids.check(connection, sql, parameters)
        attempt = attempt.outer
    return parameters


def _pause(number: int) -> float:
    return random.uniform(0, min(FIRST_PAUSE * 2 ** min(number - 1, 32), LONGEST_PAUSE))

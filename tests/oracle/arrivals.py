"""Tickets that arrive in the middle of a statement, each time that it has scanned their table.

A schedule cannot do that, since its steps are whole statements. PostgreSQL needs no such tickets, because a statement
there never sees what is committed after its start. Each ticket matches only the statement during which it arrives.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from django.db import connection, transaction
from django.db.models import Q, QuerySet

from django_raftsqlite.core.sqlite.dry_run.views import View

from .models import Ticket


class _Visitors(threading.local):
    """Each client's two visitors, with their own threads and connections. One creates tickets, and one locks them."""

    def __init__(self) -> None:
        self.creator, self.locker = (ThreadPoolExecutor(1, "visitor") for _ in range(2))
        self.label: int | None = None
        self.locks = False


_visitors = _Visitors()


@contextmanager
def arriving_tickets(label: int, *, locked: bool) -> Iterator[QuerySet[Ticket]]:
    """Yield the open tickets, for one statement without a LIMIT. The arrivals may stay ``locked`` until its end."""
    with transaction.atomic(savepoint=False):  # outside a transaction, a deadlock would begin the statement anew
        _visitors.label, _visitors.locks = label, locked
        try:
            yield Ticket.with_arrivals.filter(Q(arrived_for=None) | Q(arrived_for=label), pk__gt=0, amount=0)
        finally:
            _visitors.label = None
            if locked:
                _visitors.locker.submit(_unlock).result()


def _lock(ticket: Ticket) -> None:
    if transaction.get_autocommit():
        transaction.set_autocommit(False)
    Ticket.with_arrivals.select_for_update().get(pk=ticket.pk)


def _unlock() -> None:
    if connection.connection and not transaction.get_autocommit():
        transaction.rollback()
        transaction.set_autocommit(True)


def _has_write_lease() -> bool:
    """Return whether the statement runs on a job's own view. A visitor would wait then, so none arrives."""
    return connection.connection.transaction.session is not None


def _execute_and_arrive(view: View, command: Any, execute: Callable[..., Any] = View.execute) -> Any:
    result = execute(view, command)
    if _visitors.label and '"arrived_for" = ' in getattr(command, "sql", "") and not _has_write_lease():
        created = _visitors.creator.submit(Ticket.with_arrivals.create, label=9999, arrived_for=_visitors.label)
        ticket = created.result()
        if _visitors.locks:
            _visitors.locker.submit(_lock, ticket).result()
    return result


View.execute = _execute_and_arrive

"""Transactions that let others pass while they wait: :func:`concurrent`."""

from __future__ import annotations

from typing import Any, overload

from django.db import DEFAULT_DB_ALIAS, transaction

from .common.decorators import F
from .gateway.connections import has_node

__all__ = ["concurrent"]


class _Concurrent(transaction.Atomic):
    def __enter__(self) -> None:
        connection = transaction.get_connection(self.using)
        if not has_node(connection):
            super().__enter__()
            return
        before, connection.transaction_mode = connection.transaction_mode, "CONCURRENT"
        try:
            super().__enter__()
        finally:
            connection.transaction_mode = before


@overload
def concurrent(using: F) -> F: ...
@overload
def concurrent(using: str | None = None, savepoint: bool = True, durable: bool = False) -> transaction.Atomic: ...
def concurrent(using: Any = None, savepoint: bool = True, durable: bool = False) -> Any:
    """Return a ``transaction.atomic()`` that lets other writers pass while it waits, as a block or a decorator.

    The transaction keeps the ids that ``create()`` and ``bulk_create()`` returned. A later statement, or the end of
    the block, raises TransactionConflict if something that the transaction has read was changed meanwhile.

    The arguments are those of ``atomic()``. Within another transaction, and with other backends, it is a plain
    ``atomic()``.
    """
    if callable(using):
        return _Concurrent(DEFAULT_DB_ALIAS, savepoint, durable)(using)
    return _Concurrent(using, savepoint, durable)

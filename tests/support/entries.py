"""A second implementation of the encoding of log entries, so that a change of the format fails a test."""

from __future__ import annotations

import msgpack

from django_raftsqlite.core.sqlite.entry import LoggedTransaction, statement_to_builtins, transaction_head


def encode_transaction(transaction: LoggedTransaction) -> bytes:
    """Encode a whole transaction at once. The production code builds the same bytes incrementally."""
    fields = (
        *transaction_head(transaction),
        [statement_to_builtins(statement) for statement in transaction.statements],
    )
    packed: bytes = msgpack.packb(fields, use_bin_type=True, unicode_errors="surrogatepass")
    return packed

"""What is in log entries, written down a second time: so that a change of the format fails a test."""

from __future__ import annotations

import msgpack

from django_raftsqlite.sqlite.entry import Transaction, statement_to_builtins, transaction_head


def encode_transaction(transaction: Transaction) -> bytes:
    """Encode a whole transaction at once, as its author does piece by piece."""
    fields = (
        *transaction_head(transaction),
        [statement_to_builtins(statement) for statement in transaction.statements],
    )
    packed: bytes = msgpack.packb(fields, use_bin_type=True, unicode_errors="surrogatepass")
    return packed

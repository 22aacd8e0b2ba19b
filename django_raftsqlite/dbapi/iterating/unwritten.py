"""The SELECT of an ``iterator()`` in a transaction that has the write lock, but has not written yet.

The speculative connection returns all rows of a SELECT at once. Until the first write, this node's file can give the
same rows, and a reader puts them into a spool.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ...exceptions import HostLost, Unavailable
from ...node.api import Node
from ...sqlite.tables import read_base
from ..reading import Answer, Reader, Readers

if TYPE_CHECKING:
    from ..transaction import Transaction

_ATTEMPTS = 3


def read_from_file(
    transaction: Transaction, node: Node, readers: Readers, select: Callable[[Reader], Answer]
) -> Answer | None:
    """Run ``select`` on a reader that sees the state of the write session. Return None if there is no such reader."""
    for _ in range(_ATTEMPTS):
        transaction.execute("SELECT 1", None, writes=False)  # revalidates the transaction if its session is outdated
        assert transaction.session is not None
        base = transaction.session.base
        try:  # The speculative connection may show COMMITs that are still under way.
            if read_base(readers.idle().connection) != base:
                node.reach(base.lineage, base.version, timeout=node.config.timeout)
        except (Unavailable, HostLost):
            return None
        reader = readers.idle()
        reader.connection.execute("BEGIN")
        try:
            if read_base(reader.connection) == base:
                answer = select(reader)
                readers.drain()  # a revalidation must compare all rows
                return answer
        finally:
            if reader.connection.in_transaction:
                reader.connection.execute("COMMIT")
    return None

"""The refusal of statements that would read a rowid which its row may not keep.

At read committed, COMMIT inserts a new row again, by the values of its columns. If the table's rowid is not one of
those, as with a text primary key, SQLite then chooses it anew. Until COMMIT, such a rowid is *provisional*.
"""

from __future__ import annotations

from collections.abc import Callable

import apsw

from ...sqlite.sql.classify import Classified, counters_called
from ...sqlite.sql.compiling import Actions, actions_of
from ...sqlite.text import QUERIES, may_name_rowid
from ..counting import provisional_rowid
from ..reading import Readers
from ..transaction import Transaction

_READING = QUERIES | {"CREATE"}


def refuse_last_rowid(readers: Readers, sql: str, classified: Classified) -> None:
    """Raise NotSupportedError if a statement calls `last_insert_rowid()`, itself or in a known view.

    The cached schema may lack the view. Then the function itself refuses, while the statement runs.
    """
    if classified.counting or readers.current().private or readers.schema().views_count:
        actions = _actions(readers, sql, classified)
        if "last_insert_rowid" in (counters_called(sql) if actions is None else actions.functions):
            raise provisional_rowid("last_insert_rowid()")


def forget_committed_rowids(transaction: Transaction, is_between_blocks: Callable[[], bool]) -> None:
    """Let a test read the rowids of the rows that would be committed by now outside of a test."""
    if transaction.provisional_rowids and is_between_blocks():
        transaction.provisional_rowids.clear()


def refuse_new_rowids(readers: Readers, transaction: Transaction, sql: str, classified: Classified) -> None:
    """Raise NotSupportedError if a statement reads the rowids of a table to which its transaction has added rows."""
    if not transaction.provisional_rowids or transaction.schema_words:
        # After a change of the schema, nobody else can write before COMMIT, so the rowids will stay the same.
        return
    # This is a write that selects rows. For a read, the executor has checked the schema already.
    if classified.selects:
        readers.check_schema()
    if not (may_name_rowid(sql) or readers.schema().views_name_rowids):
        return
    actions = None if classified.insert and not classified.selects else _actions(readers, sql, classified)
    if actions is not None and (tables := actions.rowids & transaction.provisional_rowids):
        raise provisional_rowid(f"{min(tables)}.rowid")


def _actions(readers: Readers, sql: str, classified: Classified) -> Actions | None:
    """Return what a statement does, or None if it reads no rows, or a reader cannot compile it."""
    if classified.keyword not in _READING:
        return None
    reader = readers.current()
    try:
        if reader.private:
            return actions_of(reader.connection, sql)
        return readers.schema().actions.get(lambda: readers.idle().connection, sql)
    except apsw.Error:
        return None

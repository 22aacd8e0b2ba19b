"""The protection of a retried transaction from the ids that its failed attempts were given."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any

from ...core.driver.connection import Connection
from ...core.driver.serializable import SerializableTransaction
from ...core.driver.states import TransactionState
from ...core.driver.transaction import Transaction
from ...core.exceptions import TransactionConflict
from ...core.sqlite.entry import NewIds
from ...core.sqlite.replay.write_sets import reservation
from ...core.sqlite.text import quoted, tokens, traits


class RetriedIds:
    """The ids of rolled-back rows, which the application's objects still hold when a block runs again.

    Before the next attempt's first statement, the ids are reserved, so that ``save()`` finds no row and inserts.
    Those that another row has got meanwhile are *taken*. A statement that contains a taken id is refused, since it
    may mean the rolled-back row, and ``refused`` becomes true. The attempts use the object one at a time.
    """

    def __init__(self) -> None:
        # The transactions that the attempts have used, each with its node.
        self._watched: dict[Transaction, object] = {}
        self._given: dict[object, dict[NewIds, object]] = {}
        # The nodes on which the rolled-back ids must be reserved before the next statement.
        self._unchecked: set[object] = set()
        # The table of each taken id. An id is a key both as an integer and as a text.
        self._taken: dict[int | str, str] = {}
        self.refused = False

    def attempt_failed(self) -> None:
        """Collect the ids of the attempt's transactions that were rolled back."""
        for watched in [each for each in self._watched if (each.successor or each).state is TransactionState.OVER]:
            node = self._watched.pop(watched)
            transaction = watched.successor or watched
            if not transaction.committed and (given := transaction.given_ids()):
                self._given.setdefault(node, {}).update(given)
        self._unchecked = set(self._given)

    def check(self, connection: Connection, sql: str, parameters: Any) -> None:
        """Prepare for a statement of an attempt. Raise TransactionConflict if the statement has a taken id."""
        if connection.node in self._unchecked:
            self._reserve(connection, self._given[connection.node])
            self._unchecked.discard(connection.node)
        if connection.transaction is not None:
            self._watched[connection.transaction] = connection.node
        if not self._taken:
            return
        values = list(parameters.values() if isinstance(parameters, Mapping) else parameters or ())
        values += [token.text for token in tokens(sql)] if traits(sql).dml else []
        for value in values:
            if type(value) in {int, str} and value in self._taken:
                self.refused = True
                raise TransactionConflict(
                    f"retry() cannot repeat the block: a failed attempt inserted the row {value} into "
                    f"{self._taken[value]}, another row has got that id since, and this statement may mean the "
                    f"former: {sql[:200]!r}. Build new objects inside the block that is retried"
                )

    def _reserve(self, used: Connection, given: dict[NewIds, object]) -> None:
        """Find the ids that are taken, and raise the counters above the others."""
        with closing(Connection(used.node, timeout=used.timeout, patient=False)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("SELECT 1")  # The leader stores its counters before it grants the write lease.
            assert isinstance(connection.transaction, SerializableTransaction)
            epoch = connection.transaction.leader_epoch() if set(given.values()) - {True, False} else None
            for ids, state in given.items():
                reserved = state in {True, epoch}
                if not connection.execute("SELECT 1 FROM pragma_table_list(?)", (ids.table,)).fetchall():
                    continue  # the failed attempt had created the table
                rows = f"SELECT _rowid_ FROM {quoted(ids.table)} WHERE _rowid_ BETWEEN ? AND ?"
                taken = {each for (each,) in connection.execute(rows, (ids.first, ids.last))}
                if ids.reservable:
                    counter = "SELECT ifnull(max(seq), 0) FROM sqlite_sequence WHERE name = ? COLLATE NOCASE"
                    ((highest,),) = connection.execute(counter, (ids.table,))
                    taken.update(() if reserved else range(ids.first, min(highest, ids.last) + 1))
                self._taken |= {form: ids.table for each in taken for form in (each, str(each))}
            for ids in given:
                for write in reservation(ids.table, ids.last) if ids.reservable else ():
                    connection.execute(*write)
            connection.commit()
        given.update(dict.fromkeys(given, True))

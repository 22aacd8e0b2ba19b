"""A transaction's script: the record of statements and results that a revalidation runs again and compares."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random

from ..exceptions import TransactionConflict
from ..sqlite.determinism.connections import SQLiteConnection
from ..sqlite.dry_run.commands import Command, HashRows
from ..sqlite.entry import Column, NewIds, Result, Row, Statement, result_digest
from ..sqlite.errors import StatementError, convert_error
from ..sqlite.replay.execution import RowHash, run
from ..sqlite.sql.classify import markers
from ..sqlite.text import QUERIES, traits
from .counting import Inserted

LIMIT = 64 * 1024 * 1024
"""The approximate limit, in bytes, on a script's statements. A larger transaction cannot be revalidated."""

KEPT_ROWS = 256
"""The number of rows at which a read's result is stored as a digest instead of as rows, to save memory."""

KEPT_READS = 1000
"""The number of items in a script after which the results of all further reads are kept only as digests."""

# The number of items that a revalidation sends to the host in one call.
_TOGETHER = 100
# The bytes that each item counts against LIMIT, besides its SQL and its text and binary parameters.
_OVERHEAD = 500
_CONTROL = frozenset({"SAVEPOINT", "RELEASE", "ROLLBACK"})


class Read:
    """One read in a script, with its result.

    The clock and seed in ``statement`` make the read repeatable. ``count`` is the number of rows read, and
    ``complete`` is true if the read ran to the end. ``code`` and ``kind`` come from the StatementError that ended the
    read, or are 0 and "". The rows of a small result are kept, since the application holds the rows anyway and most
    transactions are never revalidated. A large result is kept as a running digest, so that memory stays bounded.
    ``generator`` continues the random numbers of a half-read SELECT.
    """

    __slots__ = ("_digest", "_kept", "code", "complete", "count", "generator", "kind", "statement")

    def __init__(self, statement: Statement, *, keep: bool = True) -> None:
        self.statement = statement
        self.count = 0
        self.complete = False
        self.code = 0
        self.kind = ""
        self._kept: list[Row] | None = None
        self._digest = None if keep else RowHash()
        self.generator: Random | None = None

    def add(self, rows: list[Row]) -> None:
        """Record further rows of the result."""
        self.count += len(rows)
        if self._kept is None and self._digest is None and self.count < KEPT_ROWS:
            self._kept = rows
            return
        if self._digest is None:
            self._digest = RowHash(self._kept or ())
            self._kept = None
        self._digest.add(rows)

    def failed(self, error: Exception) -> None:
        """Record the error that ended the read."""
        self.end(convert_error(error))

    def end(self, outcome: Result | StatementError) -> None:
        """Record the result or the error of a finished read in one call, and mark the read as complete."""
        if isinstance(outcome, Result):
            self.add(outcome.rows)
        else:
            self.code = outcome.code
            self.kind = outcome.kind
        self.complete = True

    @property
    def rerun(self) -> Statement | HashRows:
        """The command whose outcome :meth:`same` compares. A large result is not held in memory."""
        # One more row than a complete result had shows whether the result has grown.
        return HashRows(self.statement, self.count + self.complete) if self._is_large else self.statement

    @property
    def _is_large(self) -> bool:
        sql = self.statement.sql
        return self.count >= KEPT_ROWS and traits(sql).verb in QUERIES and not markers(sql)  # locks need the rows

    def same(self, outcome: Result | StatementError) -> bool:
        """Return whether the ``outcome`` of :attr:`rerun` matches the original error, or the rows that were read."""
        if isinstance(outcome, StatementError):
            return (self.count, self.code, self.kind) == (0, outcome.code, outcome.kind)
        return not self.kind and outcome.rows == [self._answer()] if self._is_large else self.same_rows(outcome.rows)

    def same_rows(self, rows: list[Row]) -> bool:
        """Return whether ``rows``, from a rerun, match the original result. Rows never fetched are not compared."""
        if self.kind or len(rows) < self.count or (self.complete and len(rows) != self.count):
            return False
        return RowHash(rows[: self.count]).row() == self._answer()

    def _answer(self) -> Row:
        return (self._digest or RowHash(self._kept or ())).row()


@dataclass(slots=True, eq=False)
class Step:
    """One write in a script. ``statement.expect`` is the digest of the result.

    - ``inserted`` is the inserted rowid.
    - ``ids`` holds the ids of the new rows. A rerun that gives other ids than the run before adds an item.
    - ``undone`` says whether ROLLBACK TO undoes the statement. It is false for ``defer_foreign_keys`` and the like.
    - ``columns`` are those of the RETURNING clause. Their names are compared separately, since the digest lacks them.
    """

    statement: Statement
    inserted: Inserted | None = None
    ids: list[NewIds] = field(default_factory=list)
    undone: bool = True
    columns: Sequence[Column] | None = None

    def same(self, outcome: Result | StatementError) -> bool:
        """Return whether a rerun of the statement gave the same outcome as the original run.

        The inserted rowid may differ if the application has not read it yet. The new rowid then replaces the old one.
        """
        if isinstance(outcome, StatementError):
            return result_digest(outcome.applied_code, None) == self.statement.expect
        if result_digest(0, outcome) != self.statement.expect or _names(outcome.columns) != _names(self.columns):
            return False
        same = outcome.lastrowid is None if self.inserted is None else self.inserted.again(outcome.lastrowid)
        if same and outcome.new_ids is not None and self.ids[-1:] != [outcome.new_ids]:
            self.ids.append(outcome.new_ids)
        return same


def _names(columns: Sequence[Column] | None) -> list[str]:
    return [column[0] for column in columns or ()]


class Script:
    """The ordered record of a transaction as the application saw it: reads, writes, errors and savepoint commands.

    A rollback to a savepoint removes no item, because an error within the savepoint may have decided the
    application's next step. The script lives in the process that runs the transaction, and so survives the exit of
    the host process. :data:`LIMIT` bounds the memory: a larger script is discarded, and the transaction can no longer
    be revalidated.
    """

    def __init__(self) -> None:
        self._items: list[Read | Step] = []
        self._bytes = 0
        self._unrepeatable: tuple[str, str] | None = None

    def read(self, statement: Statement) -> Read:
        """Append a read to the script, and return the new item, in which the caller then records the result."""
        read = Read(statement, keep=len(self._items) < KEPT_READS)
        self.add(read)
        return read

    @property
    def repeatable(self) -> bool:
        """Whether all statements can be run again."""
        return self._unrepeatable is None

    def unrepeatable(self, sql: str, why: str) -> None:
        """Mark the script as unrepeatable, because ``sql`` cannot be run again on another connection."""
        self._unrepeatable = self._unrepeatable or (sql, why)

    def check(self, repeat: Callable[[list[Command]], list[Result | StatementError]]) -> None:
        """Run the script again through ``repeat``, and compare the results.

        Raise TransactionConflict, naming the statement, if a result differs or the script is unrepeatable.
        """
        if self._unrepeatable is not None:
            raise _conflict(*self._unrepeatable)
        for start in range(0, len(self._items), _TOGETHER):
            items = self._items[start : start + _TOGETHER]
            outcomes = repeat([item.rerun if isinstance(item, Read) else item.statement for item in items])
            for place, item in enumerate(items):
                if place >= len(outcomes) or not item.same(outcomes[place]):
                    raise _conflict(item.statement.sql, "would now give a different result")

    def holds_on(self, reader: SQLiteConnection) -> bool:
        """Return whether a script without writes gives the same results in the snapshot that ``reader`` has open."""
        reads = (
            item for item in self._items if isinstance(item, Read) and traits(item.statement.sql).verb not in _CONTROL
        )
        return self.repeatable and all(read.same(_outcome(reader, read.rerun)) for read in reads)

    def add(self, item: Read | Step) -> None:
        """Append an item to the script."""
        if self._unrepeatable is not None:
            return
        self._bytes += _size(item.statement)
        if self._bytes > LIMIT:
            self._items.clear()
            self.unrepeatable(
                item.statement.sql, f"is beyond the {LIMIT} bytes of statements that are kept for replay"
            )
            return
        self._items.append(item)


def _outcome(reader: SQLiteConnection, command: Statement | HashRows) -> Result | StatementError:
    try:
        return run(reader, *command) if isinstance(command, HashRows) else run(reader, command)
    except Exception as error:
        return convert_error(error)


def _size(statement: Statement) -> int:
    parameters = statement.parameters
    values = parameters.values() if isinstance(parameters, dict) else parameters or ()
    long = sum(len(value) for value in values if isinstance(value, (str, bytes)))
    return _OVERHEAD + len(statement.sql) + long


def _conflict(sql: str, why: str) -> TransactionConflict:
    shown = sql if len(sql) <= 200 else sql[:197] + "..."
    return TransactionConflict(
        f"another transaction was committed since this one began, and one of this transaction's statements {why}: "
        f"{shown!r}; the transaction was rolled back and can be retried as a whole"
    )

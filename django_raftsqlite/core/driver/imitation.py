"""Temporary tables within a test case, whose one transaction stands for all transactions of the tested code.

In production, a temporary table lives on the connection's reader. That reader cannot see the rows of a test, which
are never committed. So a test's temporary tables live on the speculative connection, and go with its rollback. The
refusals of production are imitated here.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ..exceptions import NotSupportedError, OperationalError
from ..sqlite.entry import Parameters
from ..sqlite.sql.classify import mixes_private_tables
from ..sqlite.text import folded, names
from .errors import private_write_too_late
from .transaction import Transaction

_MAIN: Final = 0
_TEMP: Final = 1
"""SQLite's numbers for the two schemas."""


@dataclass
class Block:
    """The outermost ``atomic()`` of the tested code, which would be a transaction in production.

    ``depth`` counts the open savepoints at its beginning, including its own. It ``is_writing`` once it has written a
    replicated table, or locked a row.
    """

    depth: int = 0
    is_writing: bool = False


def has_temporary_tables(transaction: Transaction) -> bool:
    """Return whether a transaction may have created temporary tables on the speculative connection."""
    return not transaction.schema_words.isdisjoint(("temp", "temporary"))


def schemas_of(transaction: Transaction, sql: str, parameters: Parameters) -> dict[int, bool]:
    """Return the schemas that a statement uses, each with whether the statement writes it."""
    try:
        program = transaction.execute(f"EXPLAIN {sql}", parameters, writes=False).rows
    except OperationalError:  # which the statement itself reports
        return {}
    schemas = {int(str(step[2])): bool(step[3]) for step in program if step[1] == "Transaction"}
    views = transaction.execute("SELECT name FROM sqlite_temp_schema WHERE type = 'view'", None, writes=False).rows
    if not names(sql).isdisjoint(folded(str(name)) for (name,) in views):
        schemas.setdefault(_TEMP, False)
    return schemas


def is_replicated_write(schemas: dict[int, bool]) -> bool:
    return schemas.get(_MAIN, False)


def refuse_as_in_production(transaction: Transaction, block: Block | None, schemas: dict[int, bool]) -> None:
    """Raise what production raises for a statement that uses these ``schemas``. ``block`` is None outside of one."""
    if _TEMP not in schemas:
        return
    if is_replicated_write(schemas):
        raise mixes_private_tables()
    if block is None:
        return
    if schemas[_TEMP] and (block.is_writing or transaction.savepoint_depth > block.depth):
        raise private_write_too_late()
    if block.is_writing:
        raise NotSupportedError(
            "Temporary tables exist on this connection only, and cannot be used after a transaction's first write."
        )

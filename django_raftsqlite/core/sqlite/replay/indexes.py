"""The rebuilding of *computed* indexes: those on expressions or virtual columns, and partial ones.

Such an index holds what one SQLite has computed. Another may compute something else, and then misses rows
(https://sqlite.org/staleexpridx.html). So each file's indexes are those of the SQLite that writes to it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw

from ...common.shortages import is_shortage
from .. import forking
from ..determinism.connections import SQLiteConnection
from ..determinism.functions import Registrar, register
from ..errors import MISSING
from ..file.copying import open_copy
from ..rules import rules_of
from ..service_tables import COMPANION
from ..tables import State, load_state
from ..text import quoted

logger = logging.getLogger("django_raftsqlite.sqlite")

# In pragma_index_xinfo, cid = -2 marks an expression. In pragma_table_xinfo, hidden = 2 marks a virtual column.
# A *companion* index repeats another index with the package's own sort keys, which never change. So it can only be
# stale in a table that has another computed index.
_COMPUTED = f"""
WITH computed AS (
    SELECT i.tbl_name, i.name FROM sqlite_schema AS i WHERE i.type = 'index' AND (
        (SELECT partial FROM pragma_index_list(i.tbl_name) WHERE name = i.name)
        OR EXISTS (
            SELECT 1 FROM pragma_index_xinfo(i.name)
            WHERE cid = -2 OR cid IN (SELECT cid FROM pragma_table_xinfo(i.tbl_name) WHERE hidden = 2)
        )
    )
)
SELECT tbl_name, name FROM computed
WHERE tbl_name IN (SELECT tbl_name FROM computed WHERE name NOT GLOB '{COMPANION}*') ORDER BY name
"""
_UNKNOWN_NAME = (*MISSING, "unknown function: ")
_OF_THE_ROWS = apsw.ConstraintError, apsw.SQLError, apsw.TooBigError


class UnfitRows(Exception):
    """An index cannot be rebuilt from its table's rows. The message names it, and says what to do."""

    def __init__(self, problem: str) -> None:
        super().__init__(f"{problem}. Mend those rows or drop the index, with the SQLite that wrote them")


def computed_indexes(connection: apsw.Connection) -> list[tuple[str, str]]:
    """Return the table and the name of each index that another SQLite could make stale."""
    rows: Any = connection.execute(_COMPUTED).fetchall()
    return [*rows]


def may_rebuild(state: State, build: str) -> bool:
    """Return whether a member with the SQLite ``build`` may rebuild its indexes without the other members.

    Before protocol 11, all members may have the same stale index. If one of them rebuilt it alone, a write that uses
    the index could change other rows there than on the others. A member whose SQLite is not the cluster's reference
    may rebuild all the same, since it commits only results that have been confirmed.
    """
    return rules_of(state.protocol).rebuilds_indexes or state.reference.build not in {"", build}


def rebuild(connection: apsw.Connection) -> str:
    """Rebuild the computed indexes. Return a description of those that cannot be built from the rows, or "".

    Such an index stays as it was. So does an index whose function or collation is missing, which no statement can
    use. Raises apsw.Error for a fault of the file or the disk.
    """
    problems = []
    for table, index in computed_indexes(connection):
        try:
            with connection:
                connection.execute(f"REINDEX main.{quoted(index)}")
        except Exception as error:  # a project's function may raise anything
            if is_shortage(error) or (isinstance(error, apsw.Error) and not isinstance(error, _OF_THE_ROWS)):
                raise
            if not str(error).startswith(_UNKNOWN_NAME):
                problems.append(_explain(table, index, error))
    return "; ".join(problems)


def _explain(table: str, index: str, error: Exception) -> str:
    what = "computes the same key for two rows" if isinstance(error, apsw.ConstraintError) else "fails on a row"
    return (
        f"the index {quoted(index)} cannot be rebuilt, because SQLite {apsw.sqlite_lib_version()} {what} of "
        f"{quoted(table)} ({error})"
    )


def rebuild_or_log(connection: apsw.Connection) -> None:
    """Rebuild the computed indexes, and only log those that fail. Raises apsw.Error.

    This is for work that cannot be refused any more, such as a committed entry.
    """
    log_problem(rebuild(connection))


def log_problem(problem: str) -> None:
    """Log the ``problem`` that :func:`rebuild` has returned, if there is one."""
    if problem:
        logger.error("%s. Queries may miss rows, and backups fail, until you mend the rows and run REINDEX", problem)


def rebuild_copy(path: Path, registrars: Iterable[Registrar]) -> str:
    """Do :func:`rebuild` in a copy of a database that nobody has open. Raises apsw.Error and OSError."""
    with closing(open_copy(path)) as reader:
        if not computed_indexes(reader):
            return ""
    for suffix in ("-journal", "-wal", "-shm"):  # a killed process may have left them beside an earlier copy
        Path(f"{path}{suffix}").unlink(missing_ok=True)
    with forking.opening:
        connection = SQLiteConnection(str(path), flags=apsw.SQLITE_OPEN_READWRITE)
    with closing(connection):
        register(connection, registrars)
        journal_mode = connection.pragma("journal_mode")
        connection.pragma("synchronous", 0)
        connection.pragma("journal_mode", "delete")  # so that each commit reaches the file itself, or raises
        problem = rebuild(connection)
        connection.pragma("journal_mode", journal_mode)
        return problem


def fit_snapshot(path: Path, registrars: Iterable[Registrar], build: str) -> None:
    """Rebuild the indexes in another member's copy, for this member's SQLite ``build``.

    Raises UnfitRows if this is not the cluster's SQLite, and cannot index the rows. Also apsw.Error and OSError.
    """
    with closing(open_copy(path)) as reader:
        state = load_state(reader)
    problem = rebuild_copy(path, registrars) if may_rebuild(state, build) else ""
    if problem and state.reference.build != build:
        raise UnfitRows(problem)
    log_problem(problem)  # the other members have the same index, and this one must be able to join them

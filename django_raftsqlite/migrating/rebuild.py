"""The rebuild of a table: https://sqlite.org/lang_altertable.html#otheralter. Only this module knows its steps."""

from __future__ import annotations

from typing import Any

from ..sqlite.sql.create_table import joined, written_columns
from ..sqlite.text import has_keyword, quoted
from .stored import Part, Table, views_of, without_parts

COPY_PREFIX = "new__"
"""What Django puts before the name of a table to name its copy."""

_COPY_COUNTER = f"INSERT INTO sqlite_sequence SELECT '{COPY_PREFIX}' || name, seq FROM sqlite_sequence WHERE name = ?"
"""Gives a table's counter to its copy, which would otherwise repeat the ids of deleted rows."""


def rebuild_as(editor: Any, table: Table) -> None:
    """Give a table these clauses and parts, without a model. It keeps its columns."""
    with without_parts(editor, _dependents(editor, table)):
        editor.change_counters(_COPY_COUNTER, table.name)
        for statement in _replacing(table):
            editor.execute(statement, None)
        editor.alter_db_table(None, COPY_PREFIX + table.name, table.name)


def rebuild_script(editor: Any, table: Table) -> list[str]:
    """Return the statements with which a migration does what :func:`rebuild_as` does."""
    name, copy, parts = quoted(table.name), quoted(COPY_PREFIX + table.name), _dependents(editor, table)
    create, fill, drop = _replacing(table)
    return [
        *(f"DROP {part.kind.upper()} {quoted(part.name)}" for part in reversed(parts) if part.kind != "index"),
        create,
        f"SELECT * FROM {copy} UNION ALL SELECT * FROM {name} LIMIT 0 /* fails if the table has more columns */",
        *[_COPY_COUNTER.replace("?", editor.quote_value(table.name))] * has_keyword(create, "AUTOINCREMENT"),
        fill,
        drop,
        f"ALTER TABLE {copy} RENAME TO {name}",
        *(part.sql for part in parts),
    ]


def _dependents(editor: Any, table: Table) -> list[Part]:
    return [*dict.fromkeys([*views_of(editor, table.name), *table.parts])]


def _replacing(table: Table) -> tuple[str, str, str]:
    name, copy = quoted(table.name), quoted(COPY_PREFIX + table.name)
    columns = ", ".join(map(quoted, written_columns(table.clauses)))
    return (
        f"CREATE TABLE {copy} ({joined(table.clauses)}){table.options}",
        f"INSERT INTO {copy} ({columns}) SELECT {columns} FROM {name}",
        f"DROP TABLE {name}",
    )

"""What a database's schema says about the setting ``compatibility``.

A view marks a database whose schema and values have the form that ``"postgresql"`` expects. Backups contain the view,
plain SQLite can read it, and Django's lists of tables leave it out.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ..sqlite.errors import POSTGRESQL_PREFIXES
from ..sqlite.service_tables import COMPANION
from ..sqlite.text import outer_tokens, tokens

MARKER = "raftsqlite_compatibility"
MARK = f"CREATE VIEW IF NOT EXISTS {MARKER} AS SELECT 'postgresql' AS compatibility"
UNMARK = f"DROP VIEW IF EXISTS {MARKER}"

_STATE = f"""
SELECT CASE WHEN max(name = '{MARKER}') THEN 'postgresql' WHEN count(*) THEN 'sqlite' END FROM sqlite_schema
WHERE name = '{MARKER}'
OR type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'raftsqlite_*' AND name NOT GLOB '_raftsqlite_*'
"""


def look_up(connection: Any, sql: str, *parameters: Any) -> list[Any]:
    """Return the rows of a query, which Django neither logs nor counts."""
    rows: list[Any] = connection.schema_editor().look_up(sql, *parameters)
    return rows


def stored_compatibility(connection: Any) -> str | None:
    """Return the value of the setting that the database is made for, or None if it has no table of the project."""
    found: str | None = look_up(connection, _STATE)[0][0]
    return found


def definitions(sql: str) -> list[str]:
    """Return the columns and constraints of a `CREATE TABLE`, each as it is written."""
    opening, closing, *_ = (start for start, token in outer_tokens(sql) if token.text in {"(", ")"})
    listed = sql[opening + 1 : closing]
    commas = [start for start, token in outer_tokens(listed) if token.text == ","]
    return [listed[start + 1 : end] for start, end in zip([-1, *commas], [*commas, None], strict=True)]


def needing_our_functions(connection: Any) -> Iterator[str]:
    """Name the parts of the schema that call a function, or use a collation, which plain SQLite does not have."""
    query = "SELECT type, name, sql FROM sqlite_schema WHERE instr(sql, ?) AND sql NOT LIKE 'CREATE VIRTUAL%'"
    found = look_up(connection, query, "pg")
    if any(name.startswith(COMPANION) for _, name, _ in found):
        yield 'the indexes for OPTIONS["collation"]'
    for kind, name, sql in (row for row in found if not row[1].startswith(COMPANION)):
        for part in definitions(sql) if kind == "table" else [sql]:
            first, second, *_ = words = [*tokens(part), *tokens(" ;")]
            if not any(word.kind == "word" and word.text.startswith(POSTGRESQL_PREFIXES) for word in words):
                continue
            if kind != "table":
                yield f"the {kind} {name}"
            elif first.text.upper() == "CONSTRAINT":
                yield f"the constraint {second.name} of {name}"
            else:
                yield f"the column {name}.{first.name}"

"""What a database's schema says about the setting ``compatibility``.

A view marks a database whose schema and values have the form that ``"postgresql"`` expects. Backups contain the view,
plain SQLite can read it, and Django's lists of tables leave it out.
"""

from __future__ import annotations

from typing import Any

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
    connection.ensure_connection()
    with connection.wrap_database_errors:
        rows: list[Any] = connection.connection.execute(sql, parameters).fetchall()
    return rows


def stored_compatibility(connection: Any) -> str | None:
    """Return the value of the setting that the database is made for, or None if it has no table of the project."""
    found: str | None = look_up(connection, _STATE)[0][0]
    return found

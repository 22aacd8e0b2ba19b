"""What a database's schema says about the setting ``compatibility``.

A view marks a database whose schema and values have the form that ``"postgresql"`` expects. Another marks one that is
between the two forms. Backups contain the views, plain SQLite can read them, and Django's lists of tables omit them.
"""

from __future__ import annotations

from typing import Any

MARKER = "raftsqlite_compatibility"
MARK = f"CREATE VIEW IF NOT EXISTS {MARKER} AS SELECT 'postgresql' AS compatibility"
UNMARK = f"DROP VIEW IF EXISTS {MARKER}"

SWITCHING = "switching"
"""The setup of a database whose conversion has begun, but not ended. It agrees with no settings."""
_SWITCH = "raftsqlite_switching"
BEGIN_SWITCH = f"CREATE VIEW IF NOT EXISTS {_SWITCH} AS SELECT 'run manage.py raft compatibility' AS advice"
END_SWITCH = f"DROP VIEW IF EXISTS {_SWITCH}"

IS_PROJECTS = "name NOT GLOB 'sqlite_*' AND name NOT GLOB 'raftsqlite_*' AND name NOT GLOB '_raftsqlite_*'"
"""The condition for the rows of `sqlite_schema` that belong to the project."""

_COMPATIBILITY = f"""
SELECT CASE WHEN max(name = '{MARKER}') THEN 'postgresql' WHEN count(*) THEN 'sqlite' END FROM main.sqlite_schema
WHERE name = '{MARKER}' OR type = 'table' AND {IS_PROJECTS}
"""
SETUP = f"SELECT ifnull((SELECT '{SWITCHING}' FROM main.sqlite_schema WHERE name = '{_SWITCH}'), ({_COMPATIBILITY}))"
"""The query of :func:`stored_setup`."""


def look_up(connection: Any, sql: str, *parameters: Any) -> list[Any]:
    """Return the rows of a query, which Django neither logs nor counts. It runs whatever the database's setup is."""
    connection.ensure_open()
    with connection.wrap_database_errors:
        rows: list[Any] = connection.connection.execute(sql, parameters).fetchall()
    return rows


def stored_compatibility(connection: Any) -> str | None:
    """Return the value of the setting that the database was last made for, or None if it has no project's table."""
    found: str | None = look_up(connection, _COMPATIBILITY)[0][0]
    return found


def stored_setup(connection: Any) -> str | None:
    """Return :data:`SWITCHING` during a conversion, and otherwise the same as :func:`stored_compatibility`."""
    found: str | None = look_up(connection, SETUP)[0][0]
    return found

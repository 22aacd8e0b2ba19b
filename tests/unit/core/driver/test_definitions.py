"""The check for unknown functions in views and triggers accepts what only looks like a call."""

from __future__ import annotations

import pytest

from django_raftsqlite import dbapi

SCRIPTS = [
    "CREATE TABLE view(name varchar(9))",
    "BEGIN; CREATE VIRTUAL TABLE f USING fts5(x); CREATE VIEW v AS SELECT * FROM f('urgent'); COMMIT",
    "CREATE VIEW v AS SELECT * FROM t JOIN later('urgent')",
    *(
        f"CREATE VIEW v AS SELECT sum(a) OVER (ORDER BY a {unit} (7 * 24) PRECEDING) FROM t"
        for unit in ("RANGE", "ROWS", "GROUPS")
    ),
    'CREATE VIEW v AS SELECT CAST(a AS "varchar"(3)) FROM t',
    *(
        f"CREATE TABLE {name}(a); CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO {name}(a) VALUES (1); END"
        for name in ("हिंदीनाम", "cena€x")
    ),
]


@pytest.mark.parametrize("script", SCRIPTS)
def test_valid_sql_is_accepted(connection: dbapi.Connection, script: str) -> None:
    connection.executescript(f"CREATE TABLE t(a); {script}")


@pytest.mark.parametrize("query", ["SELECT unknown(1)", 'SELECT 1 AS a, "unknown"(1)'])
def test_an_unknown_function_is_refused(connection: dbapi.Connection, query: str) -> None:
    with pytest.raises(dbapi.NotSupportedError, match="no function unknown"):
        connection.execute(f"CREATE VIEW v AS {query}")

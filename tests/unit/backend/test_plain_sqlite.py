"""The dry run on plain SQLite names each table that fails there, with the cause."""

from __future__ import annotations

from contextlib import closing

import apsw
import pytest

from django_raftsqlite.backend.configuration.sql import register_django_functions
from django_raftsqlite.backend.postgresql.plain_sqlite import SCHEMA, Obstacles, try_schema
from django_raftsqlite.core.sqlite.determinism.functions import register

CALL = "split_part(a, '@', 2)"
TABLE = "CREATE TABLE t (a, b);"


def tried(script: str) -> Obstacles:
    with closing(apsw.Connection(":memory:")) as connection:
        register(connection, [register_django_functions])
        connection.create_scalar_function("own", str, 1, deterministic=True)
        connection.execute(script)
        return try_schema(connection.execute(SCHEMA).fetchall())


@pytest.mark.parametrize(
    ("script", "unreadable", "part"),
    [
        (f"{TABLE} CREATE INDEX i ON t ({CALL})", [], "the index i"),
        (f"{TABLE} CREATE INDEX i ON t (b) WHERE {CALL.upper()} > ''", [], "the index i"),
        (f'{TABLE} CREATE INDEX i ON t ("Own" /* of the project */ (a))', [], "the index i"),
        (f"CREATE TABLE t (a, CONSTRAINT c CHECK ({CALL} > ''))", [], "the constraint c of t"),
        (f"CREATE TABLE t (a, CHECK ({CALL} > ''))", [], "a constraint of t"),
        ("CREATE TABLE t (a DEFAULT (initcap('x')))", [], "the column t.a"),
        (f"CREATE TABLE t (a, b AS ({CALL}) STORED)", [], "the column t.b"),
        (f"CREATE TABLE t (a, b AS ({CALL}))", ["t"], "the column t.b"),
        ('CREATE TABLE t (a COLLATE "pg1_inet" UNIQUE, b)', ["t"], "the column t.a"),
        *(
            (f"{TABLE} CREATE TRIGGER g AFTER {event} ON t BEGIN SELECT {CALL} FROM t; END", [], "the trigger g")
            for event in ("INSERT", "UPDATE OF b", "DELETE")
        ),
    ],
)
def test_a_part_that_stops_writes_is_named(script: str, unreadable: list[str], part: str) -> None:
    found = tried(f"CREATE TABLE sound (split_part); {script}")
    assert (found.unreadable, found.unwritable, found.errors) == (unreadable, ["t"], {})
    assert [need.part for need in found.needs] == [part]
    assert f"change or drop {part}" in list(found.lines())[-1]


def test_a_view_is_named_with_all_that_it_lacks() -> None:
    found = tried(f'{TABLE} CREATE VIEW "a ""v" AS SELECT {CALL}, initcap(b) FROM t')
    assert (found.unreadable, found.unwritable) == (['a "v'], [])
    assert [need.name for need in found.needs] == ["split_part", "initcap"]


def test_any_other_failure_is_given_in_sqlites_words() -> None:
    found = try_schema([("table", "v", "CREATE VIRTUAL TABLE v USING vec0 (a)")])
    assert (found.unreadable, found.errors) == (["v"], {"the table v": "no such module: vec0"})


def test_nothing_is_said_of_what_djangos_backend_can_use() -> None:
    script = """
        CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, pg1_a COLLATE NOCASE DEFAULT 'split_part(');
        CREATE INDEX i ON t (md5(pg1_a));
        CREATE VIRTUAL TABLE words USING fts5 (a);
        CREATE VIRTUAL TABLE terms USING fts5vocab (words, row);
        CREATE VIEW endless AS WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n;
        CREATE TRIGGER g INSTEAD OF DELETE ON endless BEGIN SELECT 1; END;
        ANALYZE; VACUUM
    """
    assert list(tried(script).lines()) == []

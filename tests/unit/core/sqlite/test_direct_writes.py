"""Which writes may go into the log untried."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from django.db.backends.sqlite3._functions import register as django_functions

from django_raftsqlite.core.common.protocols import OLDEST
from django_raftsqlite.core.sqlite.determinism.connections import open_reader
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry
from django_raftsqlite.core.sqlite.sql.classify import classify
from django_raftsqlite.core.sqlite.sql.direct_writes import KnownSchema

from .replay import Replica, is_plain, use_protocol

Make = Callable[..., Replica]

ORDINARY = """CREATE TABLE item(
    id integer NOT NULL PRIMARY KEY AUTOINCREMENT, name varchar(100) NOT NULL, code char(32) UNIQUE,
    price decimal(10, 2) CHECK (price >= 0 AND price < 1000), data text CHECK ((JSON_VALID(data) OR data IS NULL)),
    short text GENERATED ALWAYS AS (lower(substr(name, 1, 3))) STORED,
    parent_id bigint REFERENCES item(id) ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED
)"""


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO item(name, price) VALUES (?, ?) RETURNING id",
        "INSERT INTO item(name) VALUES ('a'), ('b'), ('c')",
        "INSERT INTO item(code) VALUES (?) ON CONFLICT(code) DO UPDATE SET name = excluded.name",
        "UPDATE item SET name = upper(name), price = price * 2 WHERE id IN (1, 2, 3)",
        "UPDATE item SET data = json_set(data, '$.a', 1) WHERE name LIKE '%x%' ESCAPE '\\'",
        "UPDATE item SET name = 'x' WHERE name = 'y' COLLATE NOCASE",
        "UPDATE item SET price = instr(lower(name), ?), name = trim(name), code = ltrim(code, 'ab')",
        "UPDATE item SET data = json_patch(data, :patch) WHERE name NOT GLOB :pattern AND code LIKE :other",
        "UPDATE item SET name = hex(quote(name)) || hex(code) || hex(data) || hex(price)",
        "INSERT INTO item(name) VALUES ('born in Paris'), ('b')",
        "DELETE FROM item WHERE id IN (1)",
        "CREATE TABLE other(id integer PRIMARY KEY, a varchar(10) DEFAULT (lower('A')))",
        "CREATE INDEX i ON item(upper(name)) WHERE length(name) > 3",
        "ALTER TABLE item RENAME TO items",
        "DROP TABLE item",
        "ANALYZE",
        "REINDEX",
        "VACUUM",
        "PRAGMA user_version = 3",
    ],
)
def test_ordinary_writes_are_plain(make_replica: Make, sql: str) -> None:
    """What Django sends for create(), update() and delete(), and definitions, which take a pass over a table."""
    replica = make_replica(ORDINARY, "CREATE INDEX item_parent ON item(parent_id)", registrars=(django_functions,))
    assert is_plain(replica, sql)


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO item(name) SELECT name FROM item",
        "UPDATE item SET name = (WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT 1 FROM n)",
        "UPDATE item SET name = other.name FROM item AS other",
        "DELETE FROM item WHERE id IN (SELECT id FROM item)",
        "UPDATE item SET name = 'x' WHERE name REGEXP '(a+)+$'",
        "UPDATE item SET name = REPEAT(name, 1000)",
        "UPDATE item SET name = replace(name, 'a', ?)",
        "INSERT INTO item(name) VALUES (zeroblob(1000000000))",
        "UPDATE item SET price = instr(name, data)",
        "UPDATE item SET price = instr(substr(name, ?), lower(data))",
        "UPDATE item SET price = instr(name, ? || data)",
        f"UPDATE item SET price = instr(name, '{'a' * 1001}')",
        "UPDATE item SET name = trim(name, data)",
        "UPDATE item SET name = unhex(name, data)",
        "UPDATE item SET data = json_patch(data, name)",
        "UPDATE item SET price = like(name, ?)",
        "DELETE FROM item WHERE name LIKE data",
        "DELETE FROM item WHERE name NOT GLOB '*' || data",
        "UPDATE item SET name = hex(hex(lower(quote(hex(name)))))",
        "INSERT INTO item(name) VALUES (0 IN names)",
        "CREATE INDEX i ON item(instr(name, data))",
        "CREATE VIRTUAL TABLE v USING fts5(a)",
        "CREATE TABLE copy AS SELECT * FROM item",
        "CREATE INDEX i ON item(REPEAT(name, 1000))",
        "CREATE INDEX i ON item(name) WHERE name REGEXP '(a+)+$'",
        "ALTER TABLE item ADD COLUMN x CHECK (x REGEXP '(a+)+$')",
    ],
)
def test_what_may_run_away_is_not(make_replica: Make, sql: str) -> None:
    """Another SELECT, and functions whose cost or result has no bound."""
    replica = make_replica(
        ORDINARY,
        "CREATE INDEX item_parent ON item(parent_id)",
        "CREATE VIEW names AS SELECT name FROM item",
        registrars=(django_functions,),
    )
    assert not is_plain(replica, sql)


@pytest.mark.parametrize(
    ("definitions", "sql"),
    [
        (
            ["CREATE TABLE t(a)", "CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT 1; END"],
            "INSERT INTO t VALUES (1)",
        ),
        (["CREATE VIRTUAL TABLE t USING fts5(a)"], "INSERT INTO t VALUES (1)"),
        (["CREATE TABLE t(a CHECK (a REGEXP 'x'))"], "INSERT INTO t VALUES (1)"),
        (["CREATE TABLE t(a, b AS (REPEAT(a, 3)))"], "INSERT INTO t VALUES (1)"),
        (["CREATE TABLE t(a, b)", "CREATE INDEX i ON t(a) WHERE b REGEXP 'x'"], "INSERT INTO t VALUES (1, 2)"),
        (["CREATE TABLE t(a, b)", "CREATE INDEX i ON t(a) WHERE b REGEXP 'x'"], "REINDEX"),
        (["CREATE TABLE t(a, b AS (REPEAT(a, 3)))"], "CREATE INDEX i ON t(b)"),
        (["CREATE TABLE t(a PRIMARY KEY)", "CREATE TABLE child(a REFERENCES t(a))"], "DELETE FROM t"),
        (
            [
                "CREATE TABLE t(a PRIMARY KEY)",
                "CREATE TABLE child(a UNIQUE REFERENCES t(a) ON DELETE CASCADE)",
                "CREATE TABLE grandchild(a UNIQUE REFERENCES child(a) ON DELETE SET NULL)",
                "CREATE TRIGGER r AFTER UPDATE ON grandchild BEGIN DELETE FROM child; END",
            ],
            "DELETE FROM t WHERE a = 1",
        ),
    ],
    ids=["trigger", "module", "check", "column", "partial index", "reindex", "index", "no index", "cascade"],
)
def test_what_the_schema_adds_counts(make_replica: Make, definitions: list[str], sql: str) -> None:
    """Nothing of it is in the text of the write."""
    assert not is_plain(make_replica(*definitions, registrars=(django_functions,)), sql)


def test_functions_of_the_projects_own_are_not_plain_whatever_their_name(make_replica: Make) -> None:
    """Nobody knows what they cost. Nor do collations."""

    def registrar(registry: FunctionRegistry) -> None:
        registry.create_function("twice", 1, lambda x: 2 * x)
        registry.create_function("lower", 1, lambda x: x.casefold())
        registry.create_collation("german", lambda a, b: (a > b) - (a < b))

    replica = make_replica("CREATE TABLE t(a)", "CREATE TABLE s(a COLLATE german)", registrars=(registrar,))
    for sql, plain in (
        ("INSERT INTO t VALUES (upper('x'))", True),
        ("INSERT INTO t VALUES (twice(2))", False),
        ("INSERT INTO t VALUES (lower('X'))", False),
        ("DELETE FROM t WHERE a = 'x' COLLATE german", False),
        ("INSERT INTO s VALUES ('x')", False),
    ):
        assert is_plain(replica, sql, registrar) is plain, sql


def test_the_schema_is_read_again_when_somebody_says_so_or_nobody_would(make_replica: Make) -> None:
    """Apply tells its author that it is another one. While an older release's log is replayed, SQLite is asked."""
    replica = make_replica("CREATE TABLE t(a)")
    reader = open_reader(Path(replica.machine.path), ())
    known = KnownSchema()
    assert known.get(lambda: reader).is_provisional
    replica.done("CREATE TRIGGER r AFTER INSERT ON t BEGIN DELETE FROM t; END")
    assert known.get(lambda: reader).reacting == {"t"}
    replica.apply(use_protocol(OLDEST))
    replica.done("DROP TRIGGER r")
    assert (known.get(lambda: reader).definitions, known.get(lambda: reader).reacting) == (1, frozenset())
    replica.done("CREATE VIEW v AS SELECT 1")
    assert known.get(lambda: reader).definitions == 1
    known.forget()
    assert known.get(lambda: reader).definitions == 2
    reader.close()


@pytest.mark.parametrize("parameters", [("%" + "a" * 2000 + "b",), {"x": b"a" * 2000}])
def test_a_search_for_a_long_text_is_tried_first(make_replica: Make, parameters: object) -> None:
    """It takes minutes in a text that is long, too, and nothing interrupts it."""
    replica = make_replica(ORDINARY, registrars=(django_functions,))
    mark = ":x" if isinstance(parameters, dict) else "?"
    search = f"UPDATE item SET price = 1 WHERE name LIKE {mark}"
    assert not is_plain(replica, search, parameters=parameters)
    assert is_plain(replica, search, parameters=("%a%",))
    assert is_plain(replica, f"UPDATE item SET name = {mark}", parameters=parameters)


@pytest.mark.parametrize("column", ["c CHECK (instr(a, b))", "c AS (a LIKE b)", "c DEFAULT (changes())"])
def test_a_write_is_tried_first_for_what_its_table_computes(make_replica: Make, column: str) -> None:
    replica = make_replica(f"CREATE TABLE t(a, b, {column})", "CREATE TABLE other(a CHECK (a LIKE 'x%'))")
    assert not is_plain(replica, "INSERT INTO t(a, b) VALUES (?, ?)")
    assert is_plain(replica, "INSERT INTO other VALUES (?)")


def test_a_write_that_may_remove_a_key_without_an_index_on_its_children_is_tried_first(make_replica: Make) -> None:
    """SQLite reads all children for each such row."""
    replica = make_replica(
        "CREATE TABLE top(id INTEGER PRIMARY KEY)",
        "CREATE TABLE t(id INTEGER PRIMARY KEY, code UNIQUE, name, top UNIQUE REFERENCES top ON DELETE CASCADE)",
        "CREATE TABLE replacing(id INTEGER PRIMARY KEY ON CONFLICT REPLACE)",
        "CREATE TABLE child(a REFERENCES t, b REFERENCES t(code), c REFERENCES replacing)",
    )
    for sql, plain in (
        ("UPDATE t SET id = id + 1", False),
        ("UPDATE t SET rowid = rowid + 1", False),
        ("UPDATE t SET Code = name", False),
        ("REPLACE INTO t(id) VALUES (1)", False),
        ("UPDATE OR REPLACE t SET top = 1", False),
        ("INSERT INTO t(id) VALUES (1) ON CONFLICT DO UPDATE SET code = 2", False),
        ("INSERT INTO replacing VALUES (1)", False),
        ("DELETE FROM top", False),
        ("UPDATE t SET name = ? WHERE id = ?", True),
        ("INSERT INTO t(code) VALUES (?)", True),
    ):
        assert is_plain(replica, sql) is plain, sql


def test_a_name_with_the_letters_of_a_counting_function_is_no_call(make_replica: Make) -> None:
    replica = make_replica(
        "CREATE TABLE changes (id INTEGER PRIMARY KEY)",
        "CREATE TABLE exchanges(changes UNIQUE REFERENCES changes (id))",
        "CREATE VIEW listed AS SELECT changes FROM exchanges",
    )
    reader = open_reader(Path(replica.machine.path), ())
    assert not KnownSchema().get(lambda: reader).views_count
    assert not classify(reader, "SELECT changes FROM exchanges").counting
    assert classify(reader, 'SELECT "Changes" /* of the last one */ ( )').counting
    reader.close()


def test_what_is_remembered_of_foreign_keys_is_what_a_fresh_reading_finds(make_replica: Make) -> None:
    replica = make_replica("CREATE TABLE Parent(id INTEGER PRIMARY KEY)", "CREATE TABLE Child(a REFERENCES parent)")
    reader, known, searched = open_reader(Path(replica.machine.path), ()), KnownSchema(), []
    for change in [
        "CREATE TABLE other(x)",
        "CREATE INDEX by_a ON CHILD(a)",
        "ALTER TABLE child ADD b REFERENCES other(x) ON DELETE CASCADE",
        "ALTER TABLE other RENAME TO renamed",
        "DROP INDEX by_a",
        "DROP TABLE child",
    ]:
        replica.done(change)
        known.forget()
        assert known.get(lambda: reader) == KnownSchema().get(lambda: reader)
        searched.append(sorted(known.get(lambda: reader).searched))
    assert searched == [["parent"], [], ["other"], ["renamed"], ["parent", "renamed"], []]
    reader.close()


@pytest.mark.parametrize("name", ["json_each", 'a "quoted" ü\\'])
def test_foreign_keys_are_found_whatever_the_tables_are_called(make_replica: Make, name: str) -> None:
    replica = make_replica(
        "CREATE TABLE parent(id INTEGER PRIMARY KEY)", f"CREATE TABLE '{name}'(a REFERENCES parent)"
    )
    with closing(open_reader(Path(replica.machine.path), ())) as reader:
        assert KnownSchema().get(lambda: reader).searched == {"parent"}

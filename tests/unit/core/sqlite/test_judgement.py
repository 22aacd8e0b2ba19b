"""What a statement can reach is read from what SQLite has compiled, and agrees with what SQLite then does."""

from __future__ import annotations

from contextlib import closing
from itertools import product

import apsw
import pytest

from django_raftsqlite.core.sqlite.determinism.connections import open_writer
from django_raftsqlite.core.sqlite.sql.judgement import judgement_of
from django_raftsqlite.core.sqlite.sql.table_keys import read_table_keys

TABLES = [
    "(k INTEGER PRIMARY KEY {}, u, n)",
    "(k TEXT PRIMARY KEY {}, u, n)",
    "(k PRIMARY KEY {}, u, n) WITHOUT ROWID",
    "(k UNIQUE {}, u INTEGER PRIMARY KEY, n)",
    "(k UNIQUE {}, u, n, PRIMARY KEY (u, n)) WITHOUT ROWID",
]
COLLIDING = [
    "INSERT {} INTO t VALUES (1, 3, 3)",
    "INSERT {} INTO t VALUES (3, 3, 3), (1, 4, 4)",
    "INSERT {} INTO t SELECT k, u + 5, n FROM t",
    "UPDATE {} t SET k = 1 WHERE n = 2",
    "UPDATE {} t SET k = 1 FROM (SELECT 2 AS two) WHERE n = two",
]


@pytest.fixture
def db(tmp_path):
    with closing(open_writer(tmp_path / "db.sqlite3", (), durable=False)) as connection:
        connection.execute("BEGIN")
        yield connection


@pytest.mark.parametrize("trigger", ["", "CREATE TRIGGER g AFTER DELETE ON t BEGIN SELECT 1; END"])
def test_replace_and_ignore_are_found_wherever_they_are_asked_for(db, trigger):
    for table, write, way, in_table in product(TABLES, COLLIDING, ["ABORT", "IGNORE", "REPLACE"], [False, True]):
        definition = table.format(f"ON CONFLICT {way}" * in_table)
        db.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t {definition}; {trigger}")
        sql = write.format("" if in_table else f"OR/**/{way}")
        found = judgement_of(db, sql)
        assert (found.refusal, found.target) == ("", "t")
        assert found.collisions[:2] == (way == "REPLACE", way == "IGNORE"), (definition, sql)
        assert found.only_adds_rows == (way == "ABORT" and sql.startswith("INSERT"))


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.parametrize(
    ("rows", "most"),
    [
        ("VALUES (1, 1, '), (')", 1),
        ("VALUES (?, ?, ?), (?, ?, ?), (3, 3, x'ff')", 3),
        ("VALUES (1, 1, 1) UNION ALL VALUES (2, 2, abs(random()))", 2),
        ("SELECT * FROM t WHERE n", None),
        ("SELECT value, 1, 1 FROM json_each('[1, 2]') WHERE 1", None),
        ("WITH a (k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM a LIMIT 5) SELECT k, k, k FROM a WHERE 1", None),
    ],
)
def test_an_insert_may_have_skipped_rows_unless_it_has_written_all_that_it_can_have(db, table, rows, most):
    db.execute(f"CREATE TABLE t {table.format('')}")
    for ending in ["DO NOTHING", "(k) DO UPDATE SET n = 0 WHERE n > 1"]:
        found = judgement_of(db, f"INSERT INTO t {rows} ON CONFLICT {ending}")
        assert not found.collisions.replaces
        assert found.may_have_skipped_rows((most or 99) - 1)
        assert found.may_have_skipped_rows(most or 99) == (most is None)


@pytest.mark.parametrize(
    ("sql", "names_rowid"),
    [
        ("INSERT INTO t ('_ROWID_', k) VALUES (NULL, 1)", True),
        ("REPLACE INTO t (rowid, k) SELECT 1, 1", True),
        ("INSERT INTO t VALUES (1, 1) RETURNING rowid", True),
        ("INSERT INTO t VALUES (1, 1) ON CONFLICT DO UPDATE SET rowid = 3", True),
        ("UPDATE t SET _rowid_ = 3", True),
        ("REPLACE INTO t (k, oid) VALUES ('rowid', 1) RETURNING oid", False),
        ("INSERT INTO t VALUES (1, 1) ON CONFLICT DO UPDATE SET oid = 3", False),
        ("UPDATE t SET oid = 3 WHERE rowid = 1", False),
    ],
)
def test_only_the_rowid_itself_counts_as_named(db, sql, names_rowid):
    db.execute("CREATE TABLE t (k TEXT PRIMARY KEY, oid UNIQUE)")
    db.execute("CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT new.rowid; END")
    assert judgement_of(db, sql).names_rowid is names_rowid


@pytest.mark.parametrize(
    ("sql", "tables"),
    [
        ("DROP INDEX by_up", {"child"}),
        ("DROP TRIGGER g", {"other"}),
        ("DROP TABLE parent", {"parent", "child"}),
        ("CREATE INDEX i ON other (parent)", {"other"}),
        ("ALTER TABLE other ADD child", {"other"}),
        ("CREATE TABLE new (other)", set()),
    ],
)
def test_a_change_of_the_schema_reaches_its_tables_whether_or_not_it_names_them(db, sql, tables):
    db.execute("""
        CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE other (parent);
        CREATE TABLE child (up REFERENCES parent ON DELETE CASCADE); CREATE INDEX by_up ON child (up);
        CREATE TRIGGER g AFTER INSERT ON other BEGIN SELECT 1; END""")
    assert judgement_of(db, sql).redefined - {"sqlite_master"} == tables


@pytest.mark.parametrize(
    ("column", "is_plain"),
    [
        ("NOT NULL DEFAULT 'ON CONFLICT IGNORE', b AS (a) NOT NULL", True),
        ("UNIQUE ON CONFLICT ABORT", True),
        ("UNIQUE ON CONFLICT IGNORE", False),
        ("UNIQUE ON CONFLICT REPLACE", False),
        ("UNIQUE ON CONFLICT ROLLBACK", False),
        ("NOT NULL ON CONFLICT FAIL", False),
        ("NOT NULL ON CONFLICT IGNORE", False),
        ("NOT NULL ON CONFLICT REPLACE DEFAULT 1", True),
    ],
)
def test_a_table_is_plain_only_if_an_insert_adds_its_row_or_aborts(column, is_plain):
    db = apsw.Connection(":memory:")
    db.execute(f"CREATE TABLE t (id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, a {column})")
    keys = read_table_keys(db, "t")
    assert (keys.is_plain, keys.reservable, keys.resolves_by_fail) == (is_plain, is_plain, "FAIL" in column)


@pytest.mark.parametrize(
    ("columns", "is_immediate"),
    [
        ("a REFERENCES t {0}, FOREIGN KEY (id) REFERENCES t {0}", False),
        ("a REFERENCES t {0} {0}, b REFERENCES t", True),
        ("a REFERENCES t {0}, b NOT DEFERRABLE", True),
        ("a {0}, b REFERENCES t", True),
    ],
)
def test_each_foreign_key_needs_its_own_deferral(columns, is_immediate):
    db = apsw.Connection(":memory:")
    db.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, {columns.format('DEFERRABLE INITIALLY DEFERRED')})")
    assert read_table_keys(db, "t").has_immediate_parents is is_immediate

"""What only one connection has: temporary tables, attached databases, and the modules of an extension."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw
import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import NotSupportedError, TransactionConflict
from tests.support.direct_node import DirectNode

EXTENSION = Path(apsw.__file__).with_name("sqlite_extra_binaries") / "spellfix.so"
needs_extension = pytest.mark.skipif(not EXTENSION.exists(), reason="this build of APSW brings no extensions")


@pytest.fixture
def db(connection: dbapi.Connection, tmp_path: Path) -> dbapi.Connection:
    with closing(apsw.Connection(str(tmp_path / "side"))) as side:
        side.execute("CREATE TABLE kept(a)")
    connection.executescript(
        """CREATE TABLE t(temp, mine); CREATE TABLE other(a);
        CREATE TEMP TABLE mine(a); CREATE TEMP VIEW shown AS SELECT * FROM t"""
    )
    connection.execute("ATTACH ? AS Side", (str(tmp_path / "side"),))
    return connection


@pytest.mark.parametrize("read", ["SELECT count(*) FROM t", 'SELECT "t"."temp", "t"."mine" FROM "t"'])
def test_a_temporary_table_does_not_fail_a_transaction_that_never_read_it(
    db: dbapi.Connection, node: DirectNode, read: str
) -> None:
    db.execute("BEGIN")
    db.execute(read).fetchall()
    node.foreign("INSERT INTO other VALUES (1)")
    db.execute("INSERT INTO t VALUES (1, 2)")
    db.execute("COMMIT")
    assert db.execute("SELECT * FROM t").fetchall() == [(1, 2)]


@pytest.mark.parametrize("table", ["mine", "[MINE]", "temp.mine", "shown", "kept", "side.kept", "sqlite_temp_master"])
def test_a_transaction_that_read_one_cannot_be_checked_again(
    db: dbapi.Connection, node: DirectNode, table: str
) -> None:
    db.execute("BEGIN")
    db.execute("SELECT count(*) FROM t").fetchall()
    db.execute(f"SELECT count(*) FROM {table}").fetchall()
    node.foreign("INSERT INTO other VALUES (1)")
    with pytest.raises(TransactionConflict, match="used temporary or attached tables") as raised:
        db.execute("INSERT INTO t VALUES (1, 2)")
    assert f"FROM {table}" in str(raised.value)


@needs_extension
def test_a_module_of_an_extension_serves_temporary_tables_only(
    connection: dbapi.Connection, node: DirectNode
) -> None:
    connection.enable_load_extension(True)
    connection.load_extension(str(EXTENSION))
    with pytest.raises(NotSupportedError, match="module spellfix1 is registered on this connection only"):
        connection.execute("CREATE VIRTUAL TABLE words USING spellfix1")
    assert not node.submitted
    connection.execute("CREATE VIRTUAL TABLE temp.words USING spellfix1")
    assert connection.execute("SELECT count(*) FROM words").fetchall() == [(0,)]


@needs_extension
def test_nor_does_it_enter_the_log_if_sql_loaded_it(connection: dbapi.Connection, node: DirectNode) -> None:
    connection.enable_load_extension(True)
    connection.execute("SELECT load_extension(?)", (str(EXTENSION),))
    with pytest.raises(NotSupportedError, match="module spellfix1"):
        connection.execute("CREATE VIRTUAL TABLE words USING spellfix1")
    assert not node.submitted


@pytest.mark.parametrize("read_committed", [False, True])
@pytest.mark.parametrize(("end", "kept"), [("ROLLBACK", [(1,)]), ("COMMIT", [(1,), (2,), (3,)])])
def test_temporary_rows_end_like_the_replicated_ones_of_their_transaction(site, read_committed, end, kept):
    db = site.connect()
    db.read_committed = read_committed
    db.executescript("""CREATE TEMP TABLE mine (a); INSERT INTO mine VALUES (1);
        BEGIN; INSERT INTO mine VALUES (2); SELECT * FROM mine; INSERT INTO mine VALUES (3)""")
    db.execute("INSERT INTO unrelated VALUES (7)")
    db.execute(end)
    assert db.execute("SELECT * FROM mine").fetchall() == kept


def test_a_temporary_table_neither_hides_newer_rows_nor_outlives_its_rollback(site):
    db = site.begin("CREATE TEMP TABLE mine AS SELECT 1 AS a")
    assert db.execute("SELECT count(*) FROM mine, unrelated").fetchall() == [(1,)]
    db.rollback()
    assert db.execute("SELECT * FROM sqlite_temp_master").fetchall() == []


@pytest.mark.parametrize("read_committed", [False, True])
@pytest.mark.parametrize("sql", ["SELECT count(*) FROM line", "INSERT INTO unrelated SELECT count(*) FROM line"])
def test_a_table_is_never_read_in_place_of_the_temporary_one_that_hides_it(site, read_committed, sql):
    db = site.connect()
    db.read_committed = read_committed
    db.executescript("CREATE TEMP TABLE line (a); CREATE TEMP TABLE name (a); BEGIN; DELETE FROM keyless")
    with pytest.raises(NotSupportedError, match="emporary"):
        db.execute(sql)
    assert db.execute("SELECT name FROM main.line JOIN item ON item.id = line.item").fetchall() == [("a",)]


@pytest.fixture(params=[False, True], ids=["serializable", "read committed"])
def migrating(request, site):
    """A transaction with a new table, so that its connection's reader cannot prepare what uses that table."""
    db = site.connect()
    db.read_committed = request.param
    db.executescript("ANALYZE; BEGIN; CREATE TABLE added (a); INSERT INTO added VALUES (1), (2)")
    return db


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TEMP TABLE unrelated AS SELECT * FROM added",
        'CREATE TABLE "Temp".unrelated AS SELECT * FROM added',
        "CREATE TEMPORARY TRIGGER unrelated AFTER INSERT ON added BEGIN DELETE FROM line; END",
    ],
)
def test_no_commit_leaves_a_temporary_object_to_other_connections(site, migrating, sql):
    migrating.execute(sql)
    with pytest.raises(NotSupportedError, match="temporary 'unrelated'"):
        migrating.execute("COMMIT")
    assert not migrating.in_transaction
    other = site.connect()
    other.execute("INSERT INTO unrelated VALUES (77)")
    assert (77,) in other.execute("SELECT * FROM unrelated").fetchall()
    assert other.execute("SELECT 1 FROM sqlite_schema WHERE name = 'added'").fetchall() == []


def test_no_commit_leaves_temporary_statistics_that_would_hide_the_real_ones(migrating):
    for sql in ("CREATE TEMP TABLE scratch AS SELECT a FROM added", "ANALYZE scratch", "DROP TABLE scratch"):
        migrating.execute(sql)
    with pytest.raises(NotSupportedError, match="drop the temporary 'sqlite_stat1', 'sqlite_stat4' first"):
        migrating.execute("COMMIT")


def test_a_migration_may_use_a_temporary_table_that_it_drops_again(migrating):
    migrating.execute("CREATE TEMP TABLE scratch AS SELECT a FROM added WHERE a = 1")
    migrating.execute("DELETE FROM added WHERE a IN scratch")
    migrating.execute("ANALYZE scratch")
    for table in ("scratch", "sqlite_stat1", "sqlite_stat4"):
        migrating.execute(f"DROP TABLE temp.{table}")
    migrating.execute("ALTER TABLE added RENAME a TO temp")
    migrating.execute("COMMIT")
    assert migrating.execute("SELECT temp FROM added").fetchall() == [(2,)]


@pytest.mark.parametrize(
    ("sql", "why"),
    [
        ("INSERT INTO added SELECT pageno FROM dbstat", "dbstat differs between nodes"),
        ("UPDATE added SET a = (SELECT file FROM pragma_database_list)", "pragma_database_list differs between"),
        ("INSERT INTO added SELECT * FROM files", "pragma_database_list differs between"),
        ("CREATE TABLE copied AS SELECT * FROM files", "pragma_database_list differs between"),
        ("INSERT INTO sqlite_stat1 SELECT 'line', NULL, a FROM added", "sqlite_stat1 is SQLite's own table"),
        ("INSERT INTO added VALUES (fts5_locale('de', 'text'))", "fts5_locale.. differs between nodes"),
    ],
)
def test_a_new_table_lets_no_write_pass_that_differs_between_nodes(migrating, sql, why):
    migrating.execute("CREATE VIEW files AS SELECT file FROM pragma_database_list")
    migrating.execute("CREATE VIRTUAL TABLE found USING fts5(text, locale=1)")
    with pytest.raises(NotSupportedError, match=why):
        migrating.execute(sql)


def test_a_migration_may_fill_its_new_search_index_with_a_locale(migrating):
    migrating.execute("CREATE VIRTUAL TABLE found USING fts5(text, locale=1)")
    migrating.execute("INSERT INTO found SELECT fts5_locale('de', 'Haus ' || a) FROM added")
    migrating.execute("CREATE TRIGGER g INSERT ON added BEGIN INSERT INTO found SELECT fts5_locale('de', new.a); END")
    migrating.execute("COMMIT")
    migrating.execute("INSERT INTO added VALUES ('Haus')")
    assert migrating.execute("SELECT count(*) FROM found('haus')").fetchall() == [(3,)]


def test_a_word_is_not_mistaken_for_a_table_that_differs_between_nodes(migrating):
    migrating.execute("CREATE VIEW size AS SELECT page_count FROM pragma_page_count")
    migrating.execute("ALTER TABLE added RENAME a TO dbstat")
    migrating.execute("UPDATE added SET dbstat = 'pragma_optimize'")
    migrating.execute("COMMIT")
    assert migrating.execute("SELECT DISTINCT dbstat FROM added, size").fetchall() == [("pragma_optimize",)]


@pytest.mark.parametrize("begin", ["", "BEGIN"])
@pytest.mark.parametrize("read_committed", [False, True])
def test_a_trigger_stores_no_value_that_differs_between_nodes(site, read_committed, begin):
    db = site.connect()
    db.read_committed = read_committed
    db.executescript(f"""CREATE TABLE added (a); BEGIN; INSERT INTO added VALUES (1); COMMIT;
        CREATE TRIGGER g AFTER INSERT ON added
        BEGIN UPDATE added SET a = (SELECT file FROM pragma_database_list); END; {begin}""")
    with pytest.raises(NotSupportedError, match="pragma_database_list differs between nodes"):
        db.execute("INSERT INTO added VALUES (1)")

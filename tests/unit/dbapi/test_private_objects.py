"""What only one connection has: temporary tables, attached databases, and the modules of an extension."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import apsw
import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.exceptions import NotSupportedError, TransactionConflict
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

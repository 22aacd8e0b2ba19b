"""A write outside the dialect is refused before it runs, on every way that a write can take."""

from __future__ import annotations

import apsw
import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import NotSupportedError
from django_raftsqlite.core.sqlite.sql import dialect, judgement
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from django_raftsqlite.core.sqlite.sql.direct_writes import KnownSchema
from django_raftsqlite.core.sqlite.sql.table_keys import read_table_keys

ADD = "INSERT INTO t (x) VALUES (1), (2), (1)"
TABLE = "CREATE TABLE t (x UNIQUE)"
SEARCH = "CREATE VIRTUAL TABLE found USING fts5 (text, locale=1)"
CASCADE = f"""{TABLE}; CREATE TABLE Ärger (x PRIMARY KEY REFERENCES t (x) ON DELETE CASCADE);
    CREATE TRIGGER g AFTER DELETE ON Ärger BEGIN SELECT changes(); END"""
TAG = "CREATE TABLE tag (name TEXT PRIMARY KEY, oid)"


def trigger(body: str) -> str:
    return f"{TABLE}; CREATE TRIGGER g BEFORE INSERT ON t BEGIN {body}; END"


def content(value: str, module: str = "fts5") -> str:
    view = f"CREATE VIEW v AS SELECT 1 AS rowid, {value} AS a"
    return f"{TABLE}; {view}; CREATE VIRTUAL TABLE found USING {module} (a, content=v)"


REFUSED = [
    (TABLE, "INSERT OR/**/fail INTO t VALUES (1), (2), (1)", "FAIL is refused"),
    ("CREATE TABLE t (x UNIQUE ON CONFLICT FAIL)", ADD, "FAIL is refused"),
    ("CREATE TABLE t (x NOT NULL ON CONFLICT FAIL)", "INSERT INTO t VALUES (1), (NULL)", "FAIL is refused"),
    ("CREATE VIRTUAL TABLE t USING rtree (x, a, b)", "INSERT OR FAIL INTO t VALUES (1, 0, 0)", "FAIL is refused"),
    (trigger("SELECT x'ff', RAISE(FAIL, 'no') WHERE new.x = 2"), ADD, "FAIL in the trigger g"),
    (trigger("INSERT INTO keyless SELECT 1 WHERE changes() = 0"), ADD, r"changes\(\) in the trigger g"),
    (trigger("SELECT last_insert_rowid()"), "INSERT INTO t VALUES (last_insert_rowid())", "in the trigger g"),
    ("CREATE TABLE t (x, y DEFAULT (last_insert_rowid()))", ADD, "a view, a default or a check"),
    ("CREATE TABLE t (x CHECK (total_changes() >= 0))", ADD, "a view, a default or a check"),
    (f"{TABLE}; CREATE VIEW v AS SELECT changes()", "INSERT INTO t SELECT * FROM v", "a view, a default or a check"),
    ("CREATE VIRTUAL TABLE t USING fts5 (x)", "INSERT INTO t VALUES (changes())", "a virtual table's own writes"),
    (TABLE, "INSERT INTO t SELECT count(*) FROM dbstat", "dbstat differs"),
    (f"{TABLE}; CREATE VIRTUAL TABLE own USING 'DBSTAT'", "INSERT INTO t SELECT count(*) FROM own", "own differs"),
    (TABLE, "INSERT INTO t SELECT * FROM pragma_page_count", "pragma_page_count differs"),
    (TABLE, "INSERT INTO t SELECT 1 FROM pragma_data_version", "pragma_data_version differs"),
    (TABLE, "CREATE TABLE u AS SELECT * FROM pragma_compile_options", "pragma_compile_options differs"),
    (TABLE, "INSERT INTO t SELECT max(rootpage) FROM sqlite_schema", "rootpage differs"),
    (TABLE, "INSERT INTO t SELECT 1 FROM (SELECT 2 AS pageno) JOIN dbstat USING (pageno)", "dbstat differs"),
    (TABLE, "INSERT INTO t SELECT 1 FROM (SELECT 2 AS page_count) NATURAL JOIN pragma_page_count", "count differs"),
    (TABLE, "INSERT INTO t SELECT 1 FROM (SELECT 2 AS rootpage) NATURAL JOIN sqlite_schema", "rootpage differs"),
    (f"{TABLE}; CREATE VIRTUAL TABLE Ä USING dbstat; CREATE TABLE ä (x)", "REPLACE INTO t SELECT 1 FROM Ä", "Ä diff"),
    (CASCADE, "DELETE FROM t", r"changes\(\) in the trigger g"),
    (TABLE, "WITH replace AS (VALUES (1)) INSERT INTO t VALUES (1)", "needs another name"),
    (TABLE, "WITH a (b) AS (VALUES (1)), Replace (b) AS (VALUES (1)) REPLACE INTO t VALUES (1)", "another name"),
    (TABLE, "INSERT INTO t VALUES (fts5_locale /**/ ('en', 'x'))", "fts5_locale"),
    (TABLE, "CREATE TABLE u AS SELECT FTS5_LOCALE ('en', 'x') AS a", "fts5_locale"),
    (trigger("INSERT INTO keyless VALUES (fts5_locale('en', 'x'))"), ADD, "fts5_locale"),
    (TABLE, "INSERT INTO t SELECT load_extension('x')", "load_extension"),
    (f"{TABLE}; ANALYZE", "UPDATE sqlite_stat1 SET stat = '1 1'", "sqlite_stat1 is SQLite's own"),
    (f"{TABLE}; ANALYZE", "DELETE FROM sqlite_stat1", "sqlite_stat1 is SQLite's own"),
    (f'{TABLE}; CREATE TABLE "as" (x)', 'WITH replace AS (VALUES (1)) DELETE FROM "as"', "needs another name"),
    (TABLE, "DELETE FROM _raftsqlite_state", "node's own"),
    (TABLE, "DELETE FROM '_raftsqlite_state'", "node's own"),
    (TABLE, 'UPDATE "_RaftSQLite_state" SET version = 1', "node's own"),
    (TABLE, "DROP TABLE [_raftsqlite_origin]", "node's own"),
    (TABLE, "INSERT INTO t SELECT version FROM main._raftsqlite_state", "node's own"),
    (TABLE, "INSERT INTO t SELECT 1 FROM (SELECT 1 AS version) NATURAL JOIN '_raftsqlite_state'", "node's own"),
    (TABLE, "CREATE TABLE '_raftsqlite_mine' (a)", "node's own"),
    (TABLE, "CREATE INDEX i ON '_raftsqlite_meta' (value)", "node's own"),
    (TABLE, "CREATE VIRTUAL TABLE _raftsqlite USING fts5 (a)", "node's own"),
    (trigger("DELETE FROM '_raftsqlite_outcome'"), ADD, "node's own"),
    (content("changes()"), "INSERT INTO found (found) VALUES ('rebuild')", r"found takes its content.*changes\(\)"),
    (content("last_insert_rowid()"), "INSERT INTO t SELECT a FROM found", "found takes its content"),
    (content("(SELECT max(rootpage) FROM sqlite_schema)", "fts4"), "DELETE FROM found", "content.*rootpage differs"),
    (content("fts5_locale('de', 'x')"), "INSERT INTO t SELECT a FROM found", "content.*fts5_locale"),
    (content("(SELECT version FROM '_raftsqlite_state')"), "DELETE FROM found", "content.*node's own"),
    (
        f"{content('changes()')}; CREATE VIRTUAL TABLE again USING fts5 (a, content=found)",
        "INSERT INTO again (again) VALUES ('rebuild')",
        "again takes its content.*changes",
    ),
]


@pytest.mark.parametrize("site", ["views"], indirect=True)
@pytest.mark.parametrize(("schema", "sql", "why"), REFUSED)
def test_a_write_outside_the_dialect_is_refused_and_changes_nothing(site, schema, sql, why):
    site.plain.executescript(schema)
    for read_committed, begin in [(False, ""), (False, "BEGIN"), (True, ""), (True, "BEGIN")]:
        db = site.connect()
        db.read_committed = read_committed
        db.executescript(f"{begin}; INSERT INTO unrelated VALUES (1), (2)")
        with pytest.raises(NotSupportedError, match=why):
            db.execute(sql)
        assert db.execute("SELECT changes()").fetchall() == [(2,)]
        db.commit()
    assert site.rows("SELECT (SELECT count(*) FROM t), count(*) FROM unrelated") == [(0, 8)]


@pytest.mark.parametrize(
    ("schema", "sql"),
    [
        ("CREATE TABLE t (fail UNIQUE, dbstat)", "INSERT INTO t VALUES ('OR FAIL', 'changes()')"),
        ("CREATE TABLE t (x UNIQUE ON CONFLICT FAIL)", "INSERT INTO t VALUES (1) ON CONFLICT (x) DO NOTHING"),
        ("CREATE TABLE t (x, y DEFAULT (changes()))", "INSERT INTO t VALUES (1, 2)"),
        (f"{TABLE}; CREATE TRIGGER g DELETE ON t BEGIN SELECT changes(); END", "INSERT INTO t VALUES (x'ff')"),
        (TABLE, 'WITH "replace" (a) AS (VALUES (1)) REPLACE INTO t SELECT replace(a, 1, 2) FROM "replace"'),
        (TABLE, "INSERT INTO t SELECT name FROM pragma_table_info('t')"),
        (TABLE, "INSERT INTO t VALUES ('_raftsqlite_x')"),
        (
            f"{TABLE}; CREATE VIEW v AS SELECT x FROM t;"
            " CREATE TRIGGER g INSTEAD OF INSERT ON v BEGIN INSERT INTO t VALUES (new.x); END",
            "REPLACE INTO v VALUES (1)",
        ),
        ("CREATE TABLE t (x, y DEFAULT '_raftsqlite_x')", "INSERT INTO t (x) SELECT 1 AS _raftsqlite_x"),
        (TABLE, "WITH dbstat (a) AS (VALUES (1)) INSERT INTO t SELECT count(*) FROM dbstat, json_each('[1]')"),
        (content("random()"), "INSERT INTO t SELECT a FROM found"),
        (f"{content('changes()')}; CREATE VIRTUAL TABLE o USING fts5 (a)", "INSERT INTO t SELECT count(*) FROM o"),
        (TABLE, "INSERT INTO t SELECT value FROM json_each('[1]'), sqlite_schema WHERE name = 't'"),
        (f"{TABLE}; {SEARCH}", "INSERT INTO t SELECT count(*) FROM found('x')"),
        (f"{SEARCH}; {trigger('''INSERT INTO found VALUES (fts5_locale('de', 'x'))''')}", "INSERT INTO t VALUES (1)"),
    ],
)
@pytest.mark.slow
def test_a_write_is_judged_only_by_what_it_would_run(site, schema, sql):
    site.plain.executescript(schema)
    site.begin(sql).commit()
    assert site.rows("SELECT count(*) FROM t") == [(1,)]


@pytest.mark.parametrize("read_committed", [False, True])
@pytest.mark.parametrize("module", ["fts4", "fts5"])
def test_the_counters_omit_what_a_full_text_table_writes_for_itself(site, read_committed, module):
    site.plain.executescript(f"CREATE TABLE t (x UNIQUE, y); CREATE VIRTUAL TABLE found USING {module} (a)")
    db = site.connect()
    db.read_committed = read_committed
    db.executescript("BEGIN; INSERT INTO found VALUES ('a'), ('b'), ('c')")
    db.execute("INSERT INTO t SELECT changes(), total_changes()")
    assert db.execute("INSERT INTO found (rowid, a) VALUES (90, 'd')").lastrowid == 90
    db.executescript("DELETE FROM found WHERE rowid = 2; DELETE FROM found WHERE rowid = 1")
    assert db.execute("INSERT INTO pair VALUES (7, 7, 7)").lastrowid == 90
    db.commit()
    assert site.rows("SELECT * FROM t") == [(3, 3)]


def test_a_write_whose_text_reads_as_a_query_is_refused(site):
    holder = site.begin("INSERT INTO keyless VALUES (1)")
    with pytest.raises(NotSupportedError, match="plain names"):
        holder.execute("WITH a AS (SELECT $a(')) DELETE FROM keyless --') SELECT 1", (1,))


def test_a_verdict_follows_the_schema_and_the_pragmas(site):
    db = site.begin()
    db.commit()

    def is_refused() -> bool:
        db.execute("BEGIN")
        try:
            db.execute("DELETE FROM line")
        except NotSupportedError:
            return True
        finally:
            db.rollback()
        return False

    assert not is_refused()
    site.rows("CREATE TRIGGER g AFTER DELETE ON part BEGIN SELECT changes(); END")
    assert is_refused()
    db.execute("PRAGMA foreign_keys = OFF")
    assert not is_refused()
    db.execute("PRAGMA foreign_keys = ON")
    assert is_refused()
    site.rows("DROP TRIGGER g")
    assert not is_refused()


@pytest.mark.parametrize("begin", ["", "BEGIN"])
@pytest.mark.parametrize("padding", [0, 20_000])
def test_a_known_statement_is_not_compiled_again(connection, monkeypatch, begin, padding):
    sql = f"{begin}; INSERT INTO t VALUES (random() {' ' * padding})"
    connection.executescript(f"{TABLE}; {sql}")
    connection.commit()
    monkeypatch.delattr(judgement, "program_of")
    connection.executescript(sql)
    assert connection.execute("SELECT count(*) FROM t").fetchall() == [(2,)]


def test_the_definitions_that_get_writes_refused_are_found(site):
    assert site.node.views.refusals_of_schema() == []
    site.plain.executescript("""
        CREATE TABLE t (x UNIQUE ON CONFLICT FAIL);
        CREATE TABLE u (x DEFAULT (changes()), twice AS (2 * x));
        CREATE VIEW v AS SELECT last_insert_rowid();
        CREATE VIEW broken AS SELECT * FROM nowhere;
        CREATE TRIGGER g AFTER UPDATE OF n ON keyless BEGIN SELECT changes(); END;
        CREATE TRIGGER h AFTER DELETE ON part BEGIN SELECT RAISE(FAIL, 'no'); END""")
    found = dict(site.node.views.refusals_of_schema())
    assert list(found) == ["keyless", "line", "part", "t", "u", "v"]
    assert "the trigger h" in found["line"]


@pytest.mark.parametrize(
    "sql",
    ["SELECT rowid FROM tag", "SELECT * FROM numbered", "INSERT INTO keyless SELECT oid FROM tag", "SELECT * FROM v"],
)
def test_a_transaction_cannot_read_the_rowids_that_its_rows_may_not_keep(site, sql):
    site.plain.executescript("""
        CREATE TABLE tag (name TEXT PRIMARY KEY);
        CREATE VIEW numbered AS SELECT _rowid_ FROM tag;
        CREATE VIEW v AS SELECT last_insert_rowid()""")
    holder = site.begin(sql, "INSERT INTO tag VALUES ('mine')", "SELECT rowid FROM keyless", "SELECT * FROM tag")
    with pytest.raises(NotSupportedError, match="RETURNING rowid"):
        holder.execute(sql)


@pytest.mark.parametrize(
    "insert",
    ["INSERT INTO tag VALUES ('rowid', 1)", "INSERT INTO tag (name, OID) VALUES (1, 1)", "DELETE FROM label"],
)
def test_rowids_are_provisional_however_their_rows_were_added(site, insert):
    site.plain.executescript(f"""{TAG}; INSERT INTO label VALUES ('a');
        CREATE TRIGGER g AFTER DELETE ON label BEGIN INSERT INTO tag VALUES (old.item, 1); END""")
    with pytest.raises(NotSupportedError, match="RETURNING rowid"):
        site.begin(insert).execute("SELECT rowid FROM tag")


def test_a_row_whose_insert_names_the_rowid_keeps_it_or_conflicts(site):
    site.rows(TAG)
    holder = site.begin("INSERT INTO tag (rowid, name) VALUES (NULL, 'mine')", "SELECT rowid FROM tag")
    site.rows("INSERT INTO tag VALUES ('theirs', 1)")
    with pytest.raises(dbapi.TransactionConflict):
        holder.commit()


@pytest.mark.parametrize(
    "write",
    [
        "UPDATE tag SET rowid = 70",
        "UPDATE tag SET oid = (SELECT 1 WHERE 1), ('_ROWID_', oid) = (70, 2) WHERE name = 'a'",
        "INSERT INTO tag VALUES ('a', 1) ON CONFLICT DO UPDATE SET rowid = 70",
    ],
)
def test_a_change_of_the_rowid_is_kept(site, write):
    site.plain.executescript(f"{TAG}; INSERT INTO tag VALUES ('a', 0)")
    site.begin(write).commit()
    assert site.rows("SELECT rowid FROM tag") == [(70,)]


@pytest.mark.parametrize("first", ["COMMIT", "SELECT 1"])
def test_a_view_that_the_cached_schema_lacks_cannot_read_a_provisional_rowid(site, monkeypatch, first):
    site.rows(TAG)
    holder = site.begin("INSERT INTO tag VALUES ('mine', 1)", first)
    monkeypatch.setattr(KnownSchema, "forget", lambda _: None)
    site.rows("CREATE VIEW v AS SELECT last_insert_rowid()")
    with pytest.raises(NotSupportedError, match=r"last_insert_rowid\(\) is"):
        holder.execute("SELECT * FROM v")


def test_a_transactions_own_view_cannot_read_a_provisional_rowid(site):
    site.rows(TAG)
    holder = site.begin("INSERT INTO tag VALUES ('mine', 1)")
    holder.execute("CREATE VIEW v AS SELECT last_insert_rowid()")
    with pytest.raises(NotSupportedError, match="RETURNING rowid"):
        holder.execute("SELECT * FROM v")


def test_a_temporary_table_does_not_report_a_provisional_rowid(site):
    site.rows(TAG)
    db = site.begin("INSERT INTO tag VALUES (1, 1)", "COMMIT", "CREATE TEMP TABLE t (a PRIMARY KEY) WITHOUT ROWID")
    with pytest.raises(NotSupportedError, match="RETURNING rowid"):
        assert db.execute("INSERT INTO t VALUES (1)").lastrowid


def test_a_locking_read_finds_the_counters_in_a_view_of_another_process(site, monkeypatch):
    site.rows("INSERT INTO keyless VALUES (1), (2)")
    with monkeypatch.context() as other_process:
        other_process.setattr(KnownSchema, "forget", lambda _: None)
        site.connect().execute("CREATE VIEW v AS SELECT changes()")
    site.rows("BEGIN IMMEDIATE")
    assert site.rows("SELECT * FROM v") == [(2,)]


def test_an_insert_of_a_union_waits_for_the_row_that_it_would_ignore(site):
    site.plain.executescript(f"{TAG}; INSERT INTO tag VALUES ('a', 0)")
    holder = site.begin("DELETE FROM tag")
    other = site.begin()
    waiting = site.start(other.execute, "INSERT OR IGNORE INTO tag VALUES ('a', 1) UNION ALL VALUES ('b', 1)")
    holder.commit()
    assert waiting.result().rowcount == 2


@pytest.mark.parametrize("drop", ["DROP INDEX i", "DROP TRIGGER g"])
def test_a_change_of_the_schema_waits_for_the_rows_of_a_table_that_it_does_not_name(site, drop):
    site.plain.executescript(f"{trigger('SELECT 1')}; CREATE INDEX i ON t (x)")
    holder = site.begin("INSERT INTO t VALUES (1)")
    waiting = site.start(site.connect().execute, drop)
    assert not waiting.done()
    holder.commit()
    waiting.result()
    assert site.rows("SELECT x FROM t") == [(1,)]


@pytest.mark.parametrize(("clause", "is_immediate"), [("DEFERRABLE", False), ("NOT DEFERRABLE", True)])
def test_a_key_that_is_not_deferrable_is_immediate(clause, is_immediate):
    db = apsw.Connection(":memory:")
    db.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, up REFERENCES t {clause} INITIALLY DEFERRED)")
    assert read_table_keys(db, "t").has_immediate_parents is is_immediate


def test_an_insert_that_makes_no_rowid_does_not_report_a_provisional_one(site):
    site.rows("CREATE TABLE tag (name TEXT PRIMARY KEY)")
    cursor = site.begin("INSERT INTO tag VALUES ('mine')").execute("INSERT INTO pair VALUES (7, 7, changes())")
    with pytest.raises(NotSupportedError, match="RETURNING rowid"):
        assert cursor.lastrowid


def test_a_returned_rowid_stays_the_rows(site):
    site.rows("CREATE TABLE tag (name TEXT PRIMARY KEY)")
    holder = site.begin()
    (rowid,) = holder.execute("INSERT INTO tag VALUES ('mine') RETURNING rowid").fetchone()
    holder.execute("UPDATE tag SET name = 'still mine' WHERE rowid = ?", (rowid,))
    holder.commit()
    assert site.rows("SELECT rowid, name FROM tag") == [(rowid, "still mine")]


@pytest.mark.parametrize("name", ["price€", "cafe\u0301", "a\u00a0b"])
@pytest.mark.parametrize("lock", ["UPDATE {} SET n = 2", f"SELECT n FROM {{}} {FOR_UPDATE}"])
def test_a_name_without_quotes_takes_and_meets_row_locks(site, name, lock):
    site.plain.executescript(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, n); INSERT INTO {name} VALUES (1, 2)")
    holder = site.begin(lock.format(name))
    other: dbapi.Connection = site.connect()
    other.read_committed = True
    waiting = site.start(other.execute, f"UPDATE {name} SET n = n * 10")
    assert not waiting.done()
    holder.commit()
    waiting.result()
    assert site.rows(f"SELECT n FROM {name}") == [(20,)]


@pytest.mark.parametrize("begin", ["", "BEGIN"])
def test_a_write_finds_a_table_although_its_node_has_lost_the_lease_unawares(connection, node, monkeypatch, begin):
    def catch_up(**_: object) -> None:
        if node._holder is not None:  # what this node has missed arrives only now
            node.foreign("ALTER TABLE old RENAME TO t")

    connection.execute("CREATE TABLE old (x)")
    connection.execute("ALTER TABLE old RENAME TO t")
    connection.execute(sql := "INSERT INTO t SELECT 1")  # which makes the text known
    connection.executescript(f"ALTER TABLE t RENAME TO old; {begin}")
    monkeypatch.setattr(node, "read_barrier", catch_up)
    assert connection.execute(sql).rowcount == 1
    connection.commit()
    assert connection.execute("SELECT count(*) FROM t").fetchall() == [(2,)]


def test_a_transaction_does_not_commit_after_it_has_returned_a_columns_former_name(connection, node):
    connection.executescript("CREATE TABLE t (old); BEGIN; INSERT INTO t VALUES (1) RETURNING *")
    node.foreign("ALTER TABLE t RENAME old TO new")
    with pytest.raises(dbapi.TransactionConflict):
        connection.commit()


@pytest.mark.parametrize(("schema", "opcode"), [(TABLE, "IdxInsert"), (trigger("SELECT new.x | 1"), "BitOr")])
@pytest.mark.parametrize("begin", ["", "BEGIN"])
def test_a_write_with_an_unknown_opcode_is_refused(site, monkeypatch, schema, opcode, begin):
    site.plain.executescript(schema)
    monkeypatch.setattr(dialect, "OPCODES", dialect.OPCODES - {opcode})
    db = site.connect()
    with pytest.raises(NotSupportedError, match=f"unknown opcode {opcode}"):
        db.executescript(f"{begin}; INSERT INTO t VALUES (1)")
    db.commit()
    assert site.rows("SELECT x FROM t") == []

"""`/db/load` gives what the `sqlite3` shell gives for the same text, or refuses and changes nothing."""

from __future__ import annotations

import gzip
import random
import re
import shutil
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import apsw
import pytest

from django_raftsqlite.core.sqlite.text import statements
from django_raftsqlite.http import bodies
from tests.support.http_client import Client

WRITER = "CREATE TABLE writer(id INTEGER PRIMARY KEY, name TEXT);\nINSERT INTO writer VALUES(1, 'Zoë'), (2, 'Ada');\n"
BOOK = "CREATE TABLE book(writer REFERENCES writer(id) ON DELETE CASCADE);\nINSERT INTO book VALUES(1), (2), (2);\n"
DUMP = "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n%sCOMMIT;\n"
REBUILD = (
    "CREATE TABLE new(id INTEGER PRIMARY KEY, name TEXT NOT NULL);\nINSERT INTO new SELECT * FROM writer;\n"
    "DROP TABLE writer;\nALTER TABLE new RENAME TO writer;\n"
)
TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite_%' ORDER BY name"
NO_SHADOWS = "AND name NOT GLOB 'search_*' ORDER BY"


def load(client: Client, script: str | bytes) -> str | None:
    """Load a script, and return the error if it is refused."""
    (result,) = client.ask("POST", "/db/load", script.encode() if isinstance(script, str) else script).results
    return result.get("error")


def content(rows: Callable[[str], Any]) -> dict[str, Any]:
    return {name: [list(row) for row in rows(f'SELECT rowid, * FROM "{name}"')] for (name,) in rows(TABLES)}


def drop_all(client: Client) -> None:
    """Drop the search indexes first, which takes their own tables along."""
    for which in ("AND sql LIKE 'CREATE VIRTUAL%'", ""):
        names = client.rows(TABLES.replace("ORDER BY", f"{which} ORDER BY"))
        assert load(client, "SELECT 1;" + "".join(f'DROP TABLE "{name}";' for (name,) in names)) is None


@pytest.fixture(autouse=True)
def _nothing_left(client: Client) -> Iterator[None]:
    yield
    drop_all(client)


def test_sqlites_recipe_for_changing_a_table_keeps_the_children(client: Client) -> None:
    assert load(client, WRITER + BOOK) is None
    assert load(client, DUMP % f"{REBUILD}PRAGMA foreign_key_check;\n" + "PRAGMA foreign_keys=ON;") is None
    assert client.rows("SELECT count(*) FROM book") == [[3]]


def test_a_script_that_turns_foreign_keys_on_cascades(client: Client) -> None:
    assert load(client, WRITER + BOOK) is None
    assert load(client, "PRAGMA foreign_keys = 1; DELETE FROM writer WHERE id = 2;") is None
    assert client.rows("SELECT * FROM book") == [[1]]


def test_statements_keep_their_order(client: Client) -> None:
    assert load(client, WRITER) is None
    assert load(client, DUMP % "DROP TABLE IF EXISTS writer;\nCREATE TABLE IF NOT EXISTS writer(x);\n") is None
    assert client.rows("SELECT count(*) FROM writer") == [[0]]


def iterdump() -> bytes:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.executescript(WRITER + BOOK)
        return "\n".join(connection.iterdump()).encode()


@pytest.mark.parametrize(
    "dump",
    [
        pytest.param(iterdump(), id="iterdump"),
        pytest.param(f"-- shop\n/* ; */{DUMP % f'{BOOK}-- writers{chr(10)}{WRITER}'}".encode(), id="comments"),
        pytest.param((DUMP % (BOOK + WRITER)).replace("\n", "\r\n").encode(), id="CRLF"),
        pytest.param(gzip.compress((DUMP % (BOOK + WRITER)).encode("utf-8-sig"), mtime=0), id="gzip"),
    ],
)
def test_dumps_load_as_people_have_them(client: Client, dump: bytes) -> None:
    assert load(client, dump) is None
    assert client.rows("SELECT name FROM book JOIN writer ON writer = id ORDER BY 1") == [["Ada"], ["Ada"], ["Zoë"]]


@pytest.mark.parametrize(
    ("script", "said"),
    [
        ("BEGIN; DELETE FROM book;", "ends before its COMMIT"),
        ("BEGIN; DELETE FROM book; ROLLBACK; -- due to errors", "COMMIT"),
        ("DELETE FROM book; COMMIT;", "COMMIT without a transaction"),
        ("DELETE FROM writer;", "a row of book refers to a missing row of writer"),
        ("DELETE FROM book; PRAGMA foreign_keys=ON; DELETE FROM writer;", "in one transaction"),
        ("DELETE FROM book; INSERT INTO writer VALUES(1, 'again');", "UNIQUE"),
        ("PRAGMA writable_schema=ON; DROP TABLE IF EXISTS book;", "only in a dump"),
        ("PRAGMA writable_schema=ON; ATTACH 'other' AS other;", "only in a dump"),
        ("PRAGMA writable_schema=ON; CREATE TABLE raftsqlite_keys(x);", "not available to clients"),
    ],
)
def test_what_cannot_be_run_faithfully_is_refused_and_changes_nothing(client: Client, script: str, said: str) -> None:
    assert load(client, WRITER + BOOK) is None
    before = content(client.rows)
    assert said in (load(client, script) or "")
    assert content(client.rows) == before


@pytest.mark.parametrize(
    ("body", "status"),
    [
        pytest.param(b"CREATE TABLE t(x);\0", 400, id="a null character"),
        pytest.param(b"CREATE TABLE t(\xe9);", 400, id="Latin-1"),
        pytest.param(WRITER.encode("utf-16"), 400, id="UTF-16"),
        pytest.param(gzip.compress(WRITER.encode(), mtime=0)[:-5], 400, id="gzip that was cut off"),
        pytest.param(gzip.compress(WRITER.encode() + b" " * 5000, mtime=0), 413, id="too large when unpacked"),
    ],
)
def test_a_body_that_is_no_script_is_refused(
    client: Client, monkeypatch: pytest.MonkeyPatch, body: bytes, status: int
) -> None:
    monkeypatch.setattr(bodies, "MOST_BODY", 1000)
    assert client.ask("POST", "/db/load", body).status == status
    assert client.rows(TABLES) == []


SEARCHABLE = """
CREATE TABLE doc(id INTEGER PRIMARY KEY, body TEXT);
INSERT INTO doc VALUES(2, 'apples'), (3, 'pears'), (7, 'plums and pears');
CREATE VIRTUAL TABLE a_search USING fts5(body, content='doc', content_rowid='id');
INSERT INTO a_search(a_search) VALUES('rebuild');
CREATE VIRTUAL TABLE own USING fts5(title, body);
INSERT INTO own(own, rank) VALUES('rank', 'bm25(0.1, 10.0)');
INSERT INTO own(rowid, title, body) VALUES(5, 'pears', 'a'), (9, 'b', 'pears');
CREATE TABLE gaps(name TEXT PRIMARY KEY, twice AS (name || name));
INSERT INTO gaps(rowid, name) VALUES(-4, 'c'), (1, 'b'), (2, 'z'), (8, 'a');
CREATE TABLE tag(id INTEGER PRIMARY KEY AUTOINCREMENT);
INSERT INTO tag VALUES(1), (40);
DELETE FROM tag WHERE id = 40;
"""
QUESTIONS = (
    "SELECT rowid, body FROM a_search('pears')",
    "SELECT rowid FROM own('pears') ORDER BY rank",
    "SELECT rowid, * FROM gaps ORDER BY rowid",
    "SELECT * FROM sqlite_sequence WHERE name = 'tag'",
)


@pytest.mark.parametrize("query", ["fmt=sql", "fmt=sql&compress", "compress"])
def test_our_own_backup_brings_back_rows_rowids_and_search_results(client: Client, query: str) -> None:
    assert load(client, SEARCHABLE) is None
    before = [client.rows(sql) for sql in QUESTIONS]
    assert before[1] == [[9], [5]]
    backup = client.ask("GET", f"/db/backup?{query}").body
    drop_all(client)
    assert not any("error" in result for result in client.ask("POST", "/db/load", backup).results)
    assert [client.rows(sql) for sql in QUESTIONS] == before


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="the sqlite3 shell is not installed: apt-get install sqlite3")
def test_what_the_real_shell_dumps_loads_with_its_search_results(client: Client) -> None:
    def shell(script: str) -> str:
        return subprocess.run(["sqlite3", "-bail"], input=script, capture_output=True, text=True, check=True).stdout

    assert load(client, shell(f"{SEARCHABLE}{WRITER}{BOOK}.dump\n")) is None
    assert [client.rows(sql) for sql in QUESTIONS[:2]] == [[[3, "pears"], [7, "plums and pears"]], [[9], [5]]]
    assert client.rows("SELECT count(*) FROM book JOIN writer ON writer = id") == [[3]]


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("sqlite3"), reason="the sqlite3 shell is not installed: apt-get install sqlite3")
def test_our_dump_keeps_carriage_returns_in_the_real_shell(client: Client) -> None:
    text = "it's\r\nfrom a form\r\r\n\r"
    client.execute("CREATE TABLE t(x)", ["INSERT INTO t VALUES(?)", text])
    script = client.ask("GET", "/db/backup?fmt=sql&tables=t").body + b"SELECT hex(x) FROM t;"
    assert bytes.fromhex(subprocess.check_output(["sqlite3", "-bail"], input=script).decode()) == text.encode()


@pytest.mark.parametrize(
    ("module", "row", "condition"),
    [
        ("fts5(body, content=doc)", "(v) VALUES('rebuild')", "v MATCH 'pears' AND rowid > 6"),
        ("fts4(body, content=doc)", "(v) VALUES('rebuild')", "v MATCH 'pears' AND rowid > 6"),
        ("fts4(body, languageid=tongue)", "(rowid, body, tongue) VALUES(7, 'a', 2)", "v MATCH 'a' AND tongue = 2"),
        ("geopoly()", "(rowid, _shape) VALUES(7, '[[0,0],[1,0],[0,1],[0,0]]')", "true"),
    ],
)
def test_a_dumped_index_finds_the_same_rows(client: Client, module: str, row: str, condition: str) -> None:
    client.execute("CREATE TABLE doc(body)", "INSERT INTO doc(rowid, body) VALUES(6, 'secret pears'), (7, 'pears')")
    client.execute(f"CREATE VIRTUAL TABLE v USING {module}", f"INSERT INTO v{row}")
    dump = client.ask("GET", "/db/backup?fmt=sql").body
    drop_all(client)
    assert load(client, dump) is None
    assert client.rows(f"SELECT rowid FROM v WHERE {condition}") == [[7]]


@pytest.mark.parametrize("module", ["fts5(body, content=doc)", "fts4(body, content=doc)", "fts4(content=doc)"])
@pytest.mark.parametrize(
    "indexed",
    [
        "(6, 'figs'), (7, 'b pears')",
        "(6, 'pears'), (7, 'figs')",
        "(7, 'pears')",
        "(6, 'figs'), (7, 'pears'), (8, 'x')",
    ],
    ids=["other words", "swapped rows", "some rows", "a deleted row"],
)
def test_an_index_that_differs_from_its_content_is_not_dumped(client: Client, module: str, indexed: str) -> None:
    client.execute("CREATE TABLE doc(body)", "INSERT INTO doc(rowid, body) VALUES(6, 'figs'), (7, 'pears')")
    client.execute(f'CREATE VIRTUAL TABLE "a b" USING {module}', f'INSERT INTO "a b"(rowid, body) VALUES{indexed}')
    refused = client.ask("GET", "/db/backup?fmt=sql")
    assert refused.status != 200 and b"differs from its content table" in refused.body
    client.execute(re.findall(r"rows, run (.*) at the source", refused.body.decode())[0])
    dump = client.ask("GET", "/db/backup?fmt=sql").body
    client.execute('DROP TABLE "a b"', "DROP TABLE doc")
    assert load(client, dump) is None
    assert client.rows("""SELECT rowid FROM "a b" WHERE body MATCH 'pears'""") == [[7]]


def test_the_shells_dump_of_a_search_index_loads(client: Client) -> None:
    """The shell writes a virtual table into `sqlite_schema`, and then fills the index's own tables."""
    with closing(apsw.Connection(":memory:")) as source:
        source.execute(SEARCHABLE)
        expected = [[list(row) for row in source.execute(sql)] for sql in QUESTIONS[:2]]
        lines = ["PRAGMA writable_schema=ON;\n"]
        listed = "SELECT name, sql, quote(sql) FROM sqlite_schema WHERE type = 'table' AND name GLOB '[ado]*'"
        for name, sql, literal in source.execute(listed).fetchall():
            if "VIRTUAL" in sql:
                row = f"'table','{name}','{name}',0,{literal}"
                lines.append(f"INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES({row});\n")
                continue
            lines.append(f"{sql.replace('TABLE', 'TABLE IF NOT EXISTS', 1)};\n")
            for row in source.execute(f"SELECT * FROM {name}"):
                lines.append(f"INSERT INTO {name} VALUES({','.join(map(apsw.format_sql_value, row))});\n")
    assert load(client, DUMP % ("".join(lines) + "PRAGMA writable_schema=OFF;\n")) is None
    assert [client.rows(sql) for sql in QUESTIONS[:2]] == expected


def test_a_dump_of_some_tables_has_their_rules_and_leaves_the_others_alone(client: Client) -> None:
    for name in ("some", "other"):
        client.execute(
            f"CREATE TABLE {name}(id INTEGER PRIMARY KEY AUTOINCREMENT, x)",
            f"CREATE UNIQUE INDEX {name}_x ON {name}(x)",
            f"CREATE TRIGGER {name}_gone AFTER INSERT ON {name} WHEN new.x = 0 BEGIN DELETE FROM {name}; END",
            f"INSERT INTO {name}(x) VALUES(1), (0)",
        )
    rules = "SELECT name, sql FROM sqlite_schema UNION SELECT * FROM sqlite_sequence"
    before, dump = client.rows(rules), client.ask("GET", "/db/backup?fmt=sql&tables=some").body
    client.execute("DROP TABLE some")
    assert "error" not in client.ask("POST", "/db/load", dump).results[0]
    assert client.rows(rules) == before


@pytest.mark.parametrize(
    "odd",
    [
        "CREATE VIEW v AS SELECT 1 -- why",
        "CREATE INDEX i ON t(x) /* why",
        "INSERT INTO t VALUES(CAST(x'ff41' AS TEXT))",
    ],
)
def test_a_dump_loads_in_spite_of_a_last_comment_or_a_damaged_text(client: Client, odd: str) -> None:
    client.execute("CREATE TABLE t(x)", "INSERT INTO t VALUES('it''s')", odd)
    content = "SELECT name FROM sqlite_schema UNION SELECT typeof(x) || hex(x) FROM t"
    before, dump = client.rows(content), client.ask("GET", "/db/backup?fmt=sql").body
    client.execute("DROP TABLE t", "DROP VIEW IF EXISTS v")
    assert "error" not in client.ask("POST", "/db/load", dump).results[0]
    assert client.rows(content) == before


def test_a_dump_names_the_table_that_it_cannot_have(client: Client) -> None:
    client.execute("CREATE TABLE doc(x)", "CREATE VIRTUAL TABLE bare USING fts5(x, content = '')")
    assert b"CREATE TABLE doc" in client.ask("GET", "/db/backup?fmt=sql&tables=DOC").body
    for query, said in (("&tables=doc,nosuch", b"no such table: nosuch"), ("", b"search index bare has no content")):
        answer = client.ask("GET", f"/db/backup?fmt=sql{query}")
        assert answer.status == 400 and said in answer.body


PARTS = (
    *("PRAGMA foreign_keys=ON;", "PRAGMA foreign_keys=OFF;", "PRAGMA defer_foreign_keys=ON;", "BEGIN;", "COMMIT;"),
    *(REBUILD, "DROP TABLE IF EXISTS book;", f"DROP TABLE IF EXISTS book;{BOOK}", f"DROP TABLE writer;{WRITER}"),
    *("DELETE FROM writer WHERE id = 2;", "DELETE FROM book WHERE writer = 2;", "-- a comment;\n"),
    *("INSERT INTO book VALUES(3);", "REPLACE INTO writer VALUES(3, 'Eva');", "REPLACE INTO writer VALUES(1, 'X');"),
    "CREATE TABLE IF NOT EXISTS log(x); CREATE TRIGGER t AFTER DELETE ON book BEGIN INSERT INTO log VALUES(1); END;",
    "CREATE VIRTUAL TABLE search USING fts5(name); INSERT INTO search(rowid, name) SELECT * FROM writer;",
)  # fmt: skip


def as_in_the_shell(script: str) -> dict[str, Any]:
    """The shell continues after an error, and rolls back a transaction that is still open at the end."""
    with closing(apsw.Connection(":memory:")) as connection:
        connection.execute(WRITER + BOOK)
        for sql in statements(script):
            try:
                connection.execute(sql).fetchall()
            except apsw.Error:
                continue
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        return content(lambda sql: connection.execute(sql.replace("ORDER BY", NO_SHADOWS)).fetchall())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_any_script_gives_what_sqlite_gives_or_changes_nothing(client: Client, seed: int) -> None:
    chance, loaded = random.Random(seed), 0
    for _ in range(25):
        script = "".join(chance.choices(PARTS, k=chance.randint(1, 5)))
        script = chance.choice(["%s", DUMP, "PRAGMA foreign_keys=ON; BEGIN; %s COMMIT;"]) % script
        drop_all(client)
        assert load(client, WRITER + BOOK) is None
        refused = load(client, script)
        found = content(lambda sql: client.rows(sql.replace("ORDER BY", NO_SHADOWS)))
        assert found == as_in_the_shell("" if refused else script), (script, refused)
        loaded += not refused
    assert loaded >= 5

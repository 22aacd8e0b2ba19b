"""What rqlite's clients are answered, to the byte."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from django.db import OperationalError

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.http import copies
from django_raftsqlite.http.parsing import BadRequest, parse_options, parse_statements
from tests.support.http_client import Client

CITY = "CREATE TABLE city(id INTEGER PRIMARY KEY, name TEXT)"
ULM = "INSERT INTO city(name) VALUES('Ulm')"


@pytest.fixture
def city(client: Client) -> Client:
    client.execute(CITY, ULM)
    return client


ANSWERS: list[tuple[str, list[Any], str]] = [
    ("execute", [ULM, "UPDATE city SET name = 'Bern'"],
     '[{"last_insert_id":2,"rows_affected":1},{"last_insert_id":2,"rows_affected":2}]'),
    ("execute", [ULM, "DROP TABLE city"],
     '[{"last_insert_id":2,"rows_affected":1},{"last_insert_id":2,"rows_affected":1}]'),
    ("execute", ["INSERT INTO city(name) VALUES('x') RETURNING id"],
     '[{"columns":["id"],"types":["integer"],"values":[[2]]}]'),
    ("execute", ["INSERT INTO town VALUES(1)"], '[{"error":"no such table: town"}]'),
    ("execute", [["INSERT INTO city VALUES(:id, :n)", {"id": 7, "n": "ü"}]],
     '[{"last_insert_id":7,"rows_affected":1}]'),
    ("execute?transaction", [ULM, "INSERT INTO city VALUES(1, '')", ULM],
     '[{"last_insert_id":2,"rows_affected":1},{"error":"UNIQUE constraint failed: city.id"}]'),
    ("execute?associative", [ULM], '[{"last_insert_id":2,"rows_affected":1,"rows":null}]'),
    ("query", ["SELECT * FROM city"], '[{"columns":["id","name"],"types":["integer","text"],"values":[[1,"Ulm"]]}]'),
    ("query", ["SELECT * FROM city WHERE 0"], '[{"columns":["id","name"],"types":["integer","text"]}]'),
    ("query", [ULM], '[{"error":"attempt to change database via query operation"}]'),
    ("query", ["SELECT 1; SELECT 2"], '[{"columns":["2"],"types":["integer"],"values":[[2]]}]'),
    ("query", ["", "-- nothing"], "[]"),
    ("query?qualify_columns", ["SELECT id, 1 AS one FROM city"],
     '[{"columns":["city.id","one"],"types":["integer","integer"],"values":[[1,1]]}]'),
    ("query?associative", ["SELECT name, id FROM city", "SELECT id FROM city WHERE 0", "SELECT x FROM city"],
     '[{"types":{"id":"integer","name":"text"},"rows":[{"id":1,"name":"Ulm"}]},'
     '{"types":{"id":"integer"},"rows":[]},{"rows":[],"error":"no such column: x"}]'),
    ("request", [ULM, "SELECT count(*) AS n FROM city", "DELETE FROM city"],
     '[{"last_insert_id":2,"rows_affected":1},{"columns":["n"],"types":["integer"],"values":[[2]]},'
     '{"last_insert_id":2,"rows_affected":2}]'),
    ("request?transaction", [ULM, "SELECT count(*) AS n FROM city", "INSERT INTO city VALUES(1, '')"],
     '[{"last_insert_id":2,"rows_affected":1},{"columns":["n"],"types":["integer"],"values":[[2]]},'
     '{"error":"UNIQUE constraint failed: city.id"}]'),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize(("path", "statements", "results"), ANSWERS)
def test_statements_are_answered_as_rqlite_does(city: Client, path: str, statements: list[Any], results: str) -> None:
    answer = city.post(f"/db/{path}{'&' if '?' in path else '?'}errors=v1", *statements)
    assert answer.body.decode() == f'{{"results":{results}}}'
    assert answer.headers["Content-Type"] == "application/json; charset=utf-8"
    assert answer.headers["Content-Length"] == str(len(answer.body))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "sql", "codes"),
    [
        ("execute", "INSERT INTO city VALUES(1, '')", (19, 1555)),
        ("execute", "INSERT INTO city VALUES(1, '') RETURNING id", (19, 1555)),
        ("request?transaction", "INSERT INTO city VALUES(1, '')", (19, 1555)),
        ("execute", "DELETE FROM town", (1, 1)),
        ("query", "SELECT * FROM town", (1, 1)),
        ("execute", "ATTACH 'other' AS other", None),
    ],
)
def test_an_error_also_comes_with_sqlites_codes_if_it_is_sqlites(city: Client, path, sql, codes) -> None:
    (result,) = city.post(f"/db/{path}", sql).results
    sqlite = {"sqlite": {"code": codes[0], "extended_code": codes[1]}} if codes else {}
    assert result["error_v2"] == {"message": result["error"], **sqlite}
    only = city.post(f"/db/{path}{'&' if '?' in path else '?'}errors=V2", sql).results
    assert only == [{"error_v2": result["error_v2"]}]


def test_nothing_of_a_transaction_that_fails_is_kept(city: Client) -> None:
    for path in ("execute", "request"):
        city.post(f"/db/{path}?transaction", ULM, "SELECT 1", "INSERT INTO city VALUES(1, '')")
    assert city.rows("SELECT count(*) FROM city") == [[1]]


VALUES = [
    ("datetime", "'2004-02-14 07:15:00.120'", "2004-02-14T07:15:00.12Z"),
    ("date", "'2004-02-14'", "2004-02-14T00:00:00Z"),
    ("timestamp", "'2004-02-14T07:15:00+05:30'", "2004-02-14T07:15:00+05:30"),
    ("timestamp", "1076742900", "2004-02-14T07:15:00Z"),
    ("timestamp", "1076742900120", "2004-02-14T07:15:00.12Z"),
    ("datetime", "'soon'", "soon"),
    ("datetime", str(2**62), 2**62),
    *(("datetime", str(stored), stored) for stored in (283996800 * 10**3, 1577836800 * 10**6, -(10**12))),
    ("datetime", "x'c3bc'", "w7w="),
    ("datetime", "NULL", None),
    ("boolean", "1", True),
    ("bool", "1", 1),
    ("text", "x'c3bc'", "ü"),
    ("blob", "x'c3bc'", "w7w="),
    ("integer", str(2**63 - 1), 2**63 - 1),
    ("real", "9e999", float("inf")),
    ("real", "-9e999", float("-inf")),
    ("text", "'+Infinity \"'", '+Infinity "'),
    ("text", "NULL", None),
]


def test_the_declared_type_of_a_column_decides_how_its_values_look(client: Client) -> None:
    columns = ", ".join(f"c{number} {declared}" for number, (declared, _, _) in enumerate(VALUES))
    client.execute(f"CREATE TABLE t({columns})", f"INSERT INTO t VALUES({', '.join(sql for _, sql, _ in VALUES)})")
    assert client.rows("SELECT * FROM t") == [[value for _, _, value in VALUES]]


def test_a_blob_is_converted_wherever_it_stands_among_other_values(client: Client) -> None:
    client.execute("CREATE TABLE t(a, b blob)", "INSERT INTO t VALUES(1, NULL), (x'c3bc', 'text'), (2.5, x'c3bc')")
    assert client.rows("SELECT * FROM t") == [[1, None], ["ü", "text"], [2.5, "w7w="]]


def test_infinite_numbers_are_json(client: Client) -> None:
    def refuse(name: str) -> None:
        raise AssertionError(name)

    answer = client.post("/db/query", "SELECT 9e999, '9e999'")
    json.loads(answer.body, parse_constant=refuse)


def test_blobs_come_and_go_as_lists_and_as_text(client: Client) -> None:
    client.execute("CREATE TABLE t(b BLOB)", ["INSERT INTO t VALUES(?), (?)", [1, 255], "x'01FF'"])
    (result,) = client.post("/db/query?blob_array", "SELECT b FROM t").results
    assert result["values"] == [[[1, 255]], [[1, 255]]]


def test_a_blob_is_base64_unless_its_column_has_text_or_no_type(client: Client) -> None:
    client.execute(
        "CREATE TABLE t(t TEXT, j JSON, u, b BLOB, i INTEGER, r REAL, d DATETIME)",
        "INSERT INTO t VALUES(" + ", ".join(["x'42'"] * 7) + ")",
    )
    for query, encoded in (("", "Qg=="), ("?blob_array", [66])):
        (result,) = client.post(f"/db/query{query}", "SELECT * FROM t").results
        assert result["values"] == [["B"] * 3 + [encoded] * 4]


def test_a_blob_that_cannot_be_sent_as_text_keeps_its_bytes(client: Client) -> None:
    client.execute("CREATE TABLE t(b BLOB, t TEXT)", "INSERT INTO t VALUES(x'61FF', x'C3')")
    (result,) = client.post("/db/query", "SELECT substr(b, 1, 1), max(b), t FROM t").results
    assert result["values"] == [["a", [97, 255], [195]]]


@pytest.mark.parametrize(
    ("text", "seconds"), [("250ms", 0.25), ("1m30s", 90.0), ("1.5h", 5400.0), ("0", None), ("0s", None)]
)
def test_durations_are_gos(text: str, seconds: float | None) -> None:
    assert parse_options({"timeout": text}).timeout == seconds


@pytest.mark.parametrize("text", ["", "1", "s", "1 s", "-1s", "1s!", "1e3s"])
def test_what_is_no_duration_is_refused(client: Client, text: str) -> None:
    answer = client.ask("GET", f"/db/query?q=SELECT+1&timeout={text}")
    assert (answer.status, answer.body) == (400, b"timeout is not a valid duration\n")


@pytest.mark.parametrize(
    ("body", "why"),
    [
        (b"[]", "no statements"),
        (b"[", "invalid JSON body: line 1, column 2: Expecting value"),
        (b"[" * 200_000, "invalid JSON body"),
        (b"[NaN]", "invalid JSON body"),
        (b'{"a": 1}', "invalid request"),
        (b"[1]", "invalid request"),
        (b"[[]]", "invalid request"),
        (
            rb'["SELECT 1 \u0000"]',
            "a statement contains a null character or half of a surrogate pair: use parameters for data",
        ),
        (
            rb'["SELECT \ud800"]',
            "a statement contains a null character or half of a surrogate pair: use parameters for data",
        ),
        (b'[["SELECT ?", {"a": {}}]]', "unsupported type: an object within an object"),
        (b'[["SELECT ?", [256]]]', "unsupported type: a list stands for a BLOB and must hold numbers from 0 to 255"),
    ],
)
def test_a_body_that_makes_no_sense_is_refused_with_the_reason(client: Client, body: bytes, why: str) -> None:
    answer = client.ask("POST", "/db/execute", body)
    assert (answer.status, answer.body.decode()) == (400, f"{why}\n")


def test_numbers_of_any_size_are_taken() -> None:
    (asked,) = parse_statements(f'[["SELECT ?, ?", {2**63 - 1}, {2**70}, true]]'.encode(), "")
    assert asked.values == (2**63 - 1, float(2**70), 1)
    with pytest.raises(BadRequest):
        parse_statements(f'[["SELECT ?", {10**400}]]'.encode(), "")


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("x'00fF'", b"\0\xff"),
        (" X'' ", b""),
        ("x'0'", "x'0'"),
        ("x'0 0'", "x'0 0'"),
        ("x'", "x'"),
        ("xylophone'", "xylophone'"),
    ],
)
def test_a_text_that_looks_like_a_literal_of_a_blob_is_one(text: str, value: str | bytes) -> None:
    (asked,) = parse_statements(json.dumps([["SELECT ?", text]]).encode(), "")
    assert asked.values == (value,)


def test_plain_text_is_one_text_of_sql(city: Client) -> None:
    answer = city.ask("POST", "/db/execute", f"{ULM}; {ULM};".encode(), Content_Type="text/plain")
    assert answer.results == [{"last_insert_id": 3, "rows_affected": 1}]
    assert city.ask("GET", "/db/query?q=SELECT+count(*)+FROM+city").results[0]["values"] == [[3]]


def test_a_queued_write_is_answered_before_it_is_done_or_with_wait_afterwards(city: Client) -> None:
    first = city.post("/db/execute?queue", ULM).json
    second = city.post("/db/execute?queue&wait", ULM, "INSERT INTO town VALUES(1)").json
    assert second == {"results": [], "sequence_number": first["sequence_number"] + 1}
    assert city.rows("SELECT count(*) FROM city") == [[3]]
    assert city.post("/db/execute?queue&wait").status == 200


@pytest.mark.parametrize("way", ["", "?queue&wait"])
@pytest.mark.parametrize("value", ["2", "(SELECT 2)", "2 + changes() * 0"])
def test_a_string_of_statements_runs_completely_or_not_at_all(client: Client, way: str, value: str) -> None:
    client.execute("CREATE TABLE t(x UNIQUE)")
    insert = "INSERT INTO t VALUES({});".format
    client.post(f"/db/execute{way}", insert(1), insert(value) + insert(1), insert(3) + insert(4))
    assert client.rows("SELECT x FROM t") == [[1], [3], [4]]


@pytest.mark.parametrize("way", ["request", "request?transaction", "execute?queue&wait"])
def test_the_counters_pass_from_statement_to_statement(client: Client, way: str) -> None:
    client.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
    results = client.post(
        f"/db/{way}",
        "INSERT INTO t VALUES(7, 0), (8, 0)",
        "SELECT count(*) FROM t",
        "INSERT INTO t(x) SELECT 10 * last_insert_rowid() + changes()",
        "UPDATE t SET x = 1 WHERE id = 7; UPDATE t SET x = 1 WHERE id = 0",
        "INSERT INTO t(x) VALUES(10 * last_insert_rowid() + changes())",
        "SELECT last_insert_rowid(), changes()",
    ).results
    assert client.rows("SELECT x FROM t") == [[1], [0], [82], [90]]
    assert "queue" in way or results[-1]["values"] == [[10, 1]]


@pytest.mark.parametrize("way", ["request", "request?transaction"])
@pytest.mark.parametrize("is_new", [False, True])
def test_the_counters_reach_a_view(client: Client, way: str, is_new: bool) -> None:
    schema = [
        "CREATE TABLE t(id INTEGER PRIMARY KEY, x)",
        "CREATE VIEW latest AS SELECT last_insert_rowid(), changes(), total_changes()",
    ]
    if not is_new:
        client.execute(*schema)
    writes = ["DELETE FROM t", "INSERT INTO t VALUES(7, 0), (8, 0)", "DELETE FROM t WHERE id = 7"]
    asked = [sql for write in writes for sql in (write, "SELECT * FROM latest")]
    results = client.post(f"/db/{way}", *(schema if is_new else []), *asked).results
    assert [each["values"] for each in results[-5::2]] == [[[0, 0, 0]], [[8, 2, 2]], [[8, 1, 3]]]


@pytest.mark.parametrize(
    ("definition", "write"),
    [
        ("CREATE TABLE seen(x DEFAULT (10 * last_insert_rowid() + changes()))", "INSERT INTO seen DEFAULT VALUES"),
        (
            "CREATE TABLE seen(x); CREATE TABLE u(x); CREATE TRIGGER g BEFORE INSERT ON u WHEN changes() BEGIN"
            " INSERT INTO seen VALUES(10 * last_insert_rowid() + changes()); END",
            "INSERT INTO u VALUES(1)",
        ),
    ],
)
def test_the_counters_are_refused_in_a_trigger_and_a_default(client: Client, definition: str, write: str) -> None:
    client.execute(definition)
    assert "only the write itself may call it" in client.post("/db/request", write).results[0]["error"]
    assert client.rows("SELECT count(*) FROM seen") == [[0]]


def test_an_insert_without_a_rowid_reports_the_previous_one(client: Client) -> None:
    client.execute("CREATE TABLE t(x)", "CREATE TABLE pair(x PRIMARY KEY) WITHOUT ROWID")
    client.execute("CREATE TRIGGER g AFTER INSERT ON pair BEGIN SELECT 1; END", "INSERT INTO t(rowid) VALUES(7)")
    assert client.post("/db/execute", "INSERT INTO pair VALUES(1)").results[0]["last_insert_id"] == 7


@pytest.mark.parametrize("way", ["execute?transaction", "execute?transaction&queue&wait", "execute"])
@pytest.mark.parametrize(
    ("schema", "verb"),
    [
        ("CREATE TABLE t(x UNIQUE)", "INSERT OR FAIL"),
        ("CREATE TABLE t(x UNIQUE ON CONFLICT FAIL)", "INSERT"),
        (
            "CREATE TABLE t(x); CREATE TABLE u(x UNIQUE ON CONFLICT FAIL);"
            "CREATE TRIGGER g BEFORE INSERT ON t BEGIN INSERT INTO u VALUES(new.x); END",
            "INSERT",
        ),
    ],
)
def test_a_write_with_fail_keeps_nothing(client: Client, way: str, schema: str, verb: str) -> None:
    client.execute(schema)
    client.post(f"/db/{way}", f"{verb} INTO t VALUES(1), (1)")
    assert client.rows("SELECT count(*) FROM t") == [[0]]


def test_counters_in_the_schema_leave_other_requests_as_they_are(client: Client) -> None:
    client.execute(
        "CREATE TABLE t(x UNIQUE)",
        "CREATE VIEW latest AS SELECT changes()",
        "INSERT INTO t VALUES(1), (2)",
    )
    asked = ("INSERT INTO t VALUES(3), (1)", "SELECT x FROM t")
    failed, read = client.post("/db/request?qualify_columns", *asked).results
    assert "UNIQUE" in failed["error"]
    assert (read["columns"], read["values"]) == (["t.x"], [[1], [2]])


def test_a_request_that_reads_the_counters_keeps_nothing_of_a_failed_write(client: Client) -> None:
    client.execute("CREATE TABLE t(x UNIQUE)")
    asked = ("INSERT INTO t VALUES(1), (2), (1)", "SELECT changes(), count(*) FROM t")
    failed, read = client.post("/db/request", *asked).results
    assert "UNIQUE" in failed["error"]
    assert read["values"] == [[0, 0]]


def test_timings_and_the_index_stand_behind_the_results(city: Client) -> None:
    answer = city.post("/db/execute?timings&raft_index", ULM).json
    assert list(answer) == ["results", "time", "raft_index"]
    assert answer["time"] > 0 < answer["results"][0]["time"] and answer["raft_index"] > 1


def test_a_page_of_the_node_tells_what_clients_read(client: Client) -> None:
    status = client.ask("GET", "/status").json
    assert status["store"]["ready"] and status["store"]["leader"]["node_id"] == "localhost"
    assert status["store"]["raft"]["state"] == "Leader"
    assert client.ask("GET", "/status?key=store.raft.voter").json is True
    assert client.ask("GET", "/status?key=store.nothing").status == 404
    (node,) = client.ask("GET", "/nodes?ver=2").json["nodes"]
    assert node["api_addr"] == "http://127.0.0.1:4001" and node["leader"] and node["reachable"]
    assert client.ask("GET", "/nodes").json == {"localhost": node}
    assert client.ask("GET", "/leader").json == node
    ready = client.ask("GET", "/readyz?sync")
    assert (ready.status, ready.body) == (200, b"[+]node ok\n[+]leader ok\n[+]store ok\n[+]sync ok\n[+]db ok")
    assert client.ask("GET", "/readyz?noleader").body == b"[+]node ok"


def test_other_paths_and_methods_are_refused(client: Client) -> None:
    assert client.ask("GET", "/boot").status == 404
    answer = client.ask("GET", "/db/execute")
    assert (answer.status, answer.headers["Allow"]) == (405, "POST")


def test_a_backup_lacks_the_indexes_and_triggers_that_an_exported_one_lacks(
    city: Client, node_config: NodeConfig
) -> None:
    with closing(Gateway.open(node_config).connect(5)) as connection:
        connection.execute("CREATE INDEX raftsqlite_sorted_city ON city(name)")
        connection.execute("CREATE TRIGGER raftsqlite_changes_city AFTER INSERT ON city BEGIN SELECT 1; END")
    backup = city.ask("GET", "/db/backup").body
    assert b"Ulm" in backup and b"raftsqlite_sorted" not in backup and b"raftsqlite_changes" not in backup


@pytest.mark.parametrize("_turn", ["first", "second"])
def test_a_test_finds_no_counters_of_an_earlier_one(client: Client, _turn: str) -> None:
    assert client.rows("SELECT name FROM sqlite_schema") == []
    client.execute("CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT)")


def test_a_backup_is_a_database_without_the_packages_own_tables(city: Client, tmp_path: Path) -> None:
    city.post("/db/execute", ULM, Idempotency_Key="a secret of somebody")
    copy = tmp_path / "copy.sqlite3"
    copy.write_bytes(city.ask("GET", "/db/backup").body)
    assert b"a secret of somebody" not in copy.read_bytes()
    with sqlite3.connect(copy) as connection:
        assert connection.execute("SELECT name FROM sqlite_schema").fetchall() == [("city",)]
        assert connection.execute("SELECT count(*) FROM city").fetchall() == [(2,)]
    connection.close()
    assert city.ask("GET", "/db/backup?fmt=sql").body.decode() == (
        f"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n{CITY};\n"
        "INSERT INTO \"city\" VALUES(1,'Ulm');\nINSERT INTO \"city\" VALUES(2,'Ulm');\nCOMMIT;\n"
    )


def test_a_dump_can_be_loaded_whatever_order_its_rows_have(client: Client) -> None:
    dump = client.ask("GET", "/db/backup?fmt=sql").body
    assert dump.endswith(b"COMMIT;\n")
    text = (
        "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCREATE TABLE child(parent REFERENCES parent);\n"
        "INSERT INTO child VALUES(1);\nCREATE TABLE parent(id INTEGER PRIMARY KEY);\nINSERT INTO parent VALUES(1);\n"
        "CREATE TRIGGER t AFTER INSERT ON parent BEGIN INSERT INTO child VALUES(new.id); END;\nCOMMIT;\n"
    )
    assert "error" not in client.ask("POST", "/db/load", text.encode()).results[0]
    assert client.rows("SELECT * FROM child JOIN parent ON parent = id") == [[1, 1]]


def test_a_file_replaces_the_content_after_a_backup(city: Client, backups: Path, tmp_path: Path) -> None:
    path = tmp_path / "other.sqlite3"
    with sqlite3.connect(path) as connection:
        connection.execute("CREATE TABLE town(name)")
    connection.close()
    assert city.ask("POST", "/db/load", path.read_bytes()).results == []
    assert city.rows("SELECT name FROM sqlite_schema WHERE name IN ('city', 'town')") == [["town"]]
    (kept,) = backups.glob("*.sqlite3")
    with sqlite3.connect(kept) as connection:
        assert connection.execute("SELECT name FROM city").fetchall() == [("Ulm",)]
    connection.close()


def test_a_load_says_that_it_could_not_empty_the_cache(city: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OperationalError("no leader")

    backup = city.ask("GET", "/db/backup").body
    city.execute(ULM)
    monkeypatch.setattr(copies, "empty_caches", fail)
    (result,) = city.ask("POST", "/db/load", backup).results
    assert "the file was loaded, but the cache was not emptied" in result["error"]
    assert city.rows("SELECT count(*) FROM city") == [[1]]


def test_a_dump_brings_back_exactly_what_was_there(client: Client) -> None:
    texts = ["typed\r\ninto a form", "a\0b", "it's; over"]
    client.execute(
        "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, x)",
        *(["INSERT INTO t(x) VALUES(?)", text] for text in texts),
        f"CREATE TABLE wide({', '.join(f'c{number}' for number in range(600))})",
    )
    dump = client.ask("GET", "/db/backup?fmt=sql").body
    client.execute("DROP TABLE t", "DROP TABLE wide")
    assert "error" not in client.ask("POST", "/db/load", b"\xef\xbb\xbf" + dump).results[0]  # as Notepad saves it
    assert client.rows("SELECT x FROM t") == [[text] for text in texts]
    assert client.rows("SELECT * FROM sqlite_sequence") == [["t", 3]]


def test_of_two_columns_with_one_name_an_object_has_the_last(client: Client) -> None:
    (result,) = client.post("/db/query?associative", "SELECT NULL AS a, 1 AS a, 9 AS b, 2 AS b").results
    assert result["rows"] == [{"a": 1, "b": 2}]


def test_tables_and_columns_may_have_names_that_sqlite_also_uses(client: Client) -> None:
    client.execute("CREATE TABLE temp(bytecode)", "ALTER TABLE temp ADD dbstat", "INSERT INTO temp VALUES(1, 2)")
    assert client.rows("SELECT * FROM temp") == [[1, 2]]


def test_rows_that_follow_their_new_table_share_a_log_entry(client: Client) -> None:
    before = client.post("/db/query?raft_index", "SELECT 1").json["raft_index"]
    answer = client.post("/db/execute?raft_index", CITY, *[ULM] * 50).json
    assert answer["results"][-1]["last_insert_id"] == 50
    assert answer["raft_index"] - before < 10


def test_the_index_includes_a_write_with_an_idempotency_key(city: Client) -> None:
    city.post("/db/execute", ULM, Idempotency_Key="before the index")
    before = city.post("/db/query?raft_index", "SELECT 1").json["raft_index"]
    assert city.post("/db/execute?raft_index", ULM, Idempotency_Key="index").json["raft_index"] > before


@pytest.mark.parametrize("sql", ["SELECT * FROM t", "INSERT INTO t(a) VALUES(1) RETURNING *"])
def test_a_star_stands_for_the_columns_that_a_table_has_now(client: Client, sql: str) -> None:
    client.execute("CREATE TABLE t(a)")
    for count in (1, 2, 3):
        results = client.post("/db/request?transaction", "UPDATE t SET a = 2", sql).results
        assert len(results[1]["columns"]) == count
        client.execute(f"ALTER TABLE t ADD c{count}")

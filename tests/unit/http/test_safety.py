"""What a client may not do, and that nothing of it is left over for the next one."""

from __future__ import annotations

import json
import os
import threading
import tracemalloc
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor, as_completed
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.hashers import MD5PasswordHasher
from django.test import override_settings

from django_raftsqlite.backend import tokens
from django_raftsqlite.backend.gateway import Gateway, batches
from django_raftsqlite.backend.gateway.batches import Sender
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, LeaseTimeout, Unavailable, WriteAborted
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.registry import open_node
from django_raftsqlite.core.sqlite.entry import Result
from django_raftsqlite.http import bodies, limits, parsing, repeated, running, users
from django_raftsqlite.http.api import Api
from django_raftsqlite.http.limits import overdue
from django_raftsqlite.http.users import Users, UsersFault
from tests.support import nodes
from tests.support.http_client import Client, failure, open_api, users_file

pytestmark = pytest.mark.slow

REFUSED = """
    ATTACH 'other.sqlite3' AS other
    ATTACH ':memory:' AS other
    DETACH main
    VACUUM INTO 'stolen.sqlite3'
    VACUUM main INTO 'stolen.sqlite3'
    BEGIN
    BEGIN IMMEDIATE
    COMMIT
    END
    ROLLBACK
    SAVEPOINT s
    RELEASE s
    CREATE TEMP TABLE mine(x)
    CREATE TEMPORARY VIEW mine AS SELECT 1
    CREATE TABLE temp.mine(x)
    CREATE VIEW mine AS SELECT * FROM dbstat
    CREATE TEMP TRIGGER mine AFTER INSERT ON parent BEGIN SELECT 1; END
    SELECT * FROM _raftsqlite_outcome
    SELECT count(*) FROM "_RaftSQLite_Origin"
    INSERT INTO parent SELECT outcome FROM _raftsqlite_outcome
    WITH o AS (SELECT * FROM main._raftsqlite_outcome) SELECT * FROM o
    UPDATE _raftsqlite_state SET version = 0
    DELETE FROM _raftsqlite_meta
    DROP TABLE _raftsqlite_outcome
    ALTER TABLE _raftsqlite_outcome RENAME TO parent2
    CREATE TABLE _raftsqlite_more(x)
    CREATE INDEX i ON _raftsqlite_outcome(outcome)
    CREATE VIEW mine AS SELECT * FROM _raftsqlite_outcome
    CREATE TRIGGER mine AFTER INSERT ON parent BEGIN DELETE FROM _raftsqlite_meta; END
    CREATE VIRTUAL TABLE mine USING fts5(answer, content='raftsqlite_answers')
    ALTER TABLE child RENAME TO raftsqlite_answers
    SELECT * FROM raftsqlite_answers
    SELECT * FROM raftsqlite_cache
    INSERT INTO raftsqlite_cache VALUES (1)
    PRAGMA foreign_keys = OFF
    PRAGMA foreign_keys(0)
    PRAGMA ignore_check_constraints = ON
    PRAGMA recursive_triggers = ON
    PRAGMA user_version = 7
    PRAGMA soft_heap_limit = 1
    PRAGMA cache_size = 1
    PRAGMA writable_schema = ON
    PRAGMA journal_mode = DELETE
    PRAGMA wal_checkpoint(TRUNCATE)
    PRAGMA main.query_only = ON
    SELECT load_extension('evil')
    SELECT * FROM dbstat
    SELECT 1; ATTACH 'other.sqlite3' AS other
    /* raftsqlite: for update */ BEGIN
""".strip().splitlines()


def rules(client: Client) -> Any:
    """What the next client finds: the pragmas, its tables, and whether foreign keys hold."""
    pragmas = ("foreign_keys", "ignore_check_constraints", "recursive_triggers", "user_version", "soft_heap_limit")
    asked = [f"PRAGMA {name}" for name in (*pragmas, "cache_size", "database_list")]
    tables = "SELECT name FROM sqlite_schema UNION ALL SELECT name FROM sqlite_temp_schema"
    return [
        client.post("/db/query", *asked, tables).results,
        client.execute("INSERT INTO child VALUES (1)", "INSERT INTO parent VALUES ('bad')"),
    ]


def test_forty_statements_are_refused_and_change_nothing_for_the_next_client(
    client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert len(REFUSED) >= 40
    client.execute(
        "CREATE TABLE parent(id PRIMARY KEY CHECK (id <> 'bad'))", "CREATE TABLE child(p REFERENCES parent)"
    )
    before = rules(client)
    assert [list(result) for result in before[1]] == [["error", "error_v2"]] * 2
    for sql in map(str.strip, REFUSED):
        for path in ("execute", "query", "request", "request?transaction", "execute?transaction"):
            (result,) = client.post(f"/db/{path}", sql).results
            assert "error" in result, (path, sql, result)
            reason = result["error"]
            said = (
                "not allowed",
                "is not available to clients",
                "only plain VACUUM",
                "temporary tables",
                "via query",
                "no such table",
                "no such vie",
                "already another table",
            )
            assert any(text in reason for text in said), (path, sql, reason)
        assert rules(client) == before, sql
    assert list(tmp_path.iterdir()) == [tmp_path / "backups"]


def test_programs_that_list_the_tables_do_not_find_the_packages_own(client: Client) -> None:
    client.execute("CREATE TABLE t(x)")
    client.post("/db/execute", "INSERT INTO t VALUES(1)", Idempotency_Key="makes its table")
    for name in ("sqlite_master", "SQLite_Schema", '"sqlite_master"'):
        assert client.rows(f"SELECT name, sql FROM {name} WHERE name <> 'sqlite_sequence'") == [
            ["t", "CREATE TABLE t(x)"]
        ]


def test_a_queued_statement_that_is_refused_is_not_sent(client: Client) -> None:
    answer = client.post("/db/execute?queue&wait", "CREATE TABLE t(x)", "DELETE FROM _raftsqlite_meta").json
    assert answer["error"] == "the table _raftsqlite_meta is not available to clients"
    assert client.rows("SELECT * FROM sqlite_schema WHERE name = 't'") == []


def test_a_table_that_the_request_makes_is_known_to_what_follows(client: Client) -> None:
    for path in ("execute", "execute?transaction"):
        made = ["CREATE TABLE t(x)", "ALTER TABLE t ADD COLUMN y", "INSERT INTO t(y) VALUES(1)", "DROP TABLE t"]
        assert not [result for result in client.post(f"/db/{path}", *made).results if "error" in result]


def test_a_literal_keeps_what_looks_like_a_marker(client: Client) -> None:
    text = "/* raftsqlite: for update */ -- ;;"
    for path in ("query", "request", "request?transaction"):
        (result,) = client.post(f"/db/{path}", f"SELECT '{text}' /* raftsqlite: for update skip locked */").results
        assert result["values"] == [[text]]


# Web pages


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "https://evil.example"},
        {"Origin": "null"},
        {"Origin": "http://["},
        {"Sec_Fetch_Site": "cross-site"},
        {"Sec_Fetch_Site": "same-site"},
        {"Host": "evil.example:4001"},
        {"Host": "evil.example:4001", "Origin": "http://evil.example:4001"},
        {"Host": ""},
    ],
)
def test_a_page_of_another_site_is_refused(client: Client, settings_of: Any, headers: Mapping[str, str]) -> None:
    settings_of("ALLOWED_HOSTS", ["*"])
    answer = client.post("/db/execute", "CREATE TABLE t(x)", **headers)
    assert answer.status == 403
    assert not [name for name in answer.headers if name.lower().startswith("access-control")]
    assert client.rows("SELECT * FROM sqlite_schema WHERE name = 't'") == []


@pytest.mark.parametrize("host", ["localhost:4001", "[::1]:4001", "10.0.0.1", "db1.example"])
def test_an_address_and_a_name_of_the_project_are_ours(client: Client, settings_of: Any, host: str) -> None:
    settings_of("ALLOWED_HOSTS", [".example"])
    assert client.post("/db/query", "SELECT 1", Host=host, Origin=f"http://{host}").status == 200


@pytest.fixture
def settings_of(monkeypatch: pytest.MonkeyPatch) -> Any:
    from django.conf import settings

    return lambda name, value: monkeypatch.setattr(settings, name, value, raising=False)


# Users


def basic(name: str, password: str) -> str:
    from base64 import b64encode

    return f"Basic {b64encode(f'{name}:{password}'.encode()).decode()}"


@pytest.fixture(autouse=True, scope="module")
def _quick_hashes() -> Iterator[None]:
    with override_settings(PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"]):
        yield


PEOPLE = [
    {"username": "eva", "password": "plain", "perms": ["query"]},
    {"username": "max", "password": MD5PasswordHasher().encode("hashed", "salt"), "perms": ["all"]},
    {"username": "ci", "token_sha256": sha256(b"a token").hexdigest(), "perms": ["execute"]},
    {"username": "*", "perms": ["ready"]},
]


@pytest.mark.parametrize(
    ("authorization", "query", "execute"),
    [
        (basic("eva", "plain"), 200, 401),
        (basic("eva", "Plain"), 401, 401),
        (basic("eva", ""), 401, 401),
        (basic("nobody", ""), 401, 401),
        (basic("*", ""), 401, 401),
        (basic("ci", ""), 401, 401),
        (basic("max", "hashed"), 200, 200),
        (basic("max", str(PEOPLE[1]["password"])), 401, 401),
        ("Bearer a token", 401, 200),
        (basic("ci", "a token"), 401, 200),
        ("Bearer other", 401, 401),
        ("Basic !", 401, 401),
        ("", 401, 401),
    ],
)
def test_a_user_may_do_what_the_file_says(
    node_config: NodeConfig, tmp_path: Path, authorization: str, query: int, execute: int
) -> None:
    known = Client(Api("default", node_config, Users(users_file(tmp_path, *PEOPLE))), Authorization=authorization)
    assert known.post("/db/query", "SELECT 1").status == query
    assert known.post("/db/execute", "SELECT 1").status == execute
    assert known.ask("GET", "/readyz").status == 200
    assert known.ask("GET", "/readyz").headers["WWW-Authenticate"] == 'Basic realm="rqlite"'


def test_a_hash_is_checked_once_a_minute(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[str] = []
    monkeypatch.setattr(users, "_fits", lambda password, stored: checked.append(password) or password == "hashed")
    known = Users(users_file(tmp_path, *PEOPLE))
    assert [known.name_of(basic("max", "hashed")) for _ in range(3)] == ["max"] * 3
    assert checked == ["hashed"]
    assert known.name_of(basic("max", "wrong")) == known.name_of(basic("max", "wrong")) == ""
    assert checked == ["hashed", "wrong"]


def test_wrong_passwords_occupy_few_threads_and_delay_no_known_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known, ended = Users(users_file(tmp_path, *PEOPLE)), threading.Event()
    assert (known.name_of(basic("max", "hashed")), known.name_of(basic("max", "wrong"))) == ("max", "")
    monkeypatch.setattr(users, "_fits", lambda *_: not ended.wait(60))
    with ThreadPoolExecutor(12) as pool:
        guesses = [pool.submit(known.name_of, basic("max", f"guess {number}")) for number in range(12)]
        try:
            refused = list(islice(as_completed(guesses, timeout=30), 12 - users.MOST_CHECKS))
            assert all(isinstance(guess.exception(), users.TooManyChecks) for guess in refused)
            assert known.name_of(basic("max", "hashed")) == "max"
        finally:
            ended.set()


def test_a_select_of_few_slow_steps_ends_at_its_time_limit(client: Client) -> None:
    rows = "WITH RECURSIVE n(i) AS (VALUES(1) UNION ALL SELECT i + 1 FROM n WHERE i < 300)"
    select = f"{rows} SELECT sum(length(hex(printf('%.*c', 5000000 + i, 'x')))) FROM n"
    assert client.post("/db/query?db_timeout=10ms", select).results == [failure(str(overdue(0.01)))]


def test_odd_input_is_no_internal_error(client: Client) -> None:
    client.rows("SELECT 1")  # the node has started
    assert client.ask("GET", "/readyz?sync&timeout=9999999999999h").status == 200
    assert client.post("/db/query?pretty", "SELECT 1", Content_Type="application/json; charset=hex").status == 200
    assert "not valid UTF-8" in client.post("/db/query", "SELECT CAST(x'ff' AS TEXT)").results[0]["error"]


def test_a_user_who_is_taken_out_of_the_file_is_out(tmp_path: Path) -> None:
    path = users_file(tmp_path, *PEOPLE)
    known = Users(path)
    assert known.name_of(basic("eva", "plain")) == "eva"
    users_file(tmp_path, *PEOPLE[1:])
    os.utime(path, ns=(1, 1))
    assert not known.name_of(basic("eva", "plain"))
    path.write_text("[")
    os.utime(path, ns=(2, 2))
    with pytest.raises(UsersFault):
        known.name_of("Bearer a token")


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ({"password": "x"}, 'a user has no "username"'),
        ({"username": "eva", "password": 1}, "have to be text"),
        ({"username": "eva", "perms": "all"}, '"perms" of eva is not a list'),
        ({"username": "eva", "token_sha256": "abc"}, "is not a SHA-256 in hexadecimal"),
        ({"username": "eva", "perms": ["querry"]}, "unknown permission 'querry'"),
        ({"username": "eva", "permissions": ["query"]}, 'eva has no "perms"'),
        ({"username": "eva", "password": "md5$cut off", "perms": []}, "hash that cannot be checked"),
        ({"username": "eva", "password": "scrypt$1$a$8$1$b", "perms": []}, "PASSWORD_HASHERS"),
        (PEOPLE[2], "ci is listed twice"),
    ],
)
def test_a_file_of_users_that_makes_no_sense_is_refused(tmp_path: Path, given: Any, why: str) -> None:
    with pytest.raises(UsersFault, match=why):
        Users(users_file(tmp_path, PEOPLE[2], given))


# Errors


@pytest.mark.parametrize(
    ("error", "status", "said"),
    [
        (Unavailable("no leader since 4711", "no leader"), 503, "leader not found"),
        (LeaseTimeout("held by 4711: UPDATE card SET n = 1"), 503, "database is locked"),
        (CommitOutcomeUnknown("process 4711"), 200, "it is not known whether this was written"),
        (RuntimeError("4711"), 500, "the node has an internal error"),
    ],
)
def test_an_error_of_the_group_tells_nothing_of_others(
    client: Client, node_config: NodeConfig, monkeypatch: pytest.MonkeyPatch, error: Exception, status: int, said: str
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise error

    monkeypatch.setattr(batches, "sender", fail)
    answer = client.post("/db/execute", "CREATE TABLE t(x)")
    assert answer.status == status and said in answer.body.decode() and "4711" not in answer.body.decode()


def test_what_was_written_before_an_outage_is_told(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client.execute("CREATE TABLE t(x)")
    send = running.RequestRunner._send
    sent: list[int] = []

    def once(self: Any, units: Any, *, atomic: bool) -> Any:
        sent.append(len(units))
        if len(sent) > 1:
            raise Unavailable("4711", "too slow")
        return send(self, units, atomic=atomic)

    monkeypatch.setattr(running.RequestRunner, "_send", once)
    insert = "INSERT INTO t VALUES(1)"
    first, read, *rest = client.post("/db/request", insert, "SELECT * FROM t", insert, insert).results
    assert first["rows_affected"] == 1 and read["values"] == [[1]]
    assert ["not written" in each["error"] for each in rest] == [True, True]


@pytest.mark.parametrize(("path", "errors"), [("/db/execute", 2), ("/db/execute?transaction", 1)])
def test_an_aborted_write_is_the_error_of_its_statements(
    client: Client, monkeypatch: pytest.MonkeyPatch, path: str, errors: int
) -> None:
    def abort(*_: Any, **__: Any) -> None:
        raise WriteAborted("no member could apply the write")

    client.execute("CREATE TABLE t(x)")
    monkeypatch.setattr(Sender, "execute", abort)
    answer = client.post(path, "INSERT INTO t VALUES(1)", "INSERT INTO t VALUES(2)")
    assert answer.status == 200
    assert ["no member could apply" in each["error"] for each in answer.results] == [True] * errors


# Idempotency-Key


def test_a_request_that_is_sent_again_changes_nothing_and_gets_the_same_answer(client: Client) -> None:
    client.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
    insert = ["INSERT INTO t(x) VALUES(?)", "an order"]
    answers = [client.post("/db/request", insert, "SELECT * FROM t", Idempotency_Key="1") for _ in range(3)]
    assert len({answer.body for answer in answers}) == 1 and answers[0].results[1]["values"] == [[1, "an order"]]
    assert [answer.headers.get("Idempotency-Replayed") for answer in answers] == [None, "true", "true"]
    assert client.rows("SELECT count(*) FROM t") == [[1]]
    assert client.post("/db/request", insert, Idempotency_Key="1").status == 422
    assert client.post("/db/request?timings", insert, "SELECT * FROM t", Idempotency_Key="1").status == 422
    assert client.rows("SELECT count(*) FROM t") == [[1]]


def test_a_request_with_a_key_whose_end_is_unknown_is_to_be_sent_again(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any) -> None:
        raise CommitOutcomeUnknown("process 4711")

    client.execute("CREATE TABLE t(x)")
    client.post("/db/execute", "SELECT 1", Idempotency_Key="makes its table")
    monkeypatch.setattr(running, "run_together", fail)
    answer = client.post("/db/execute", "INSERT INTO t VALUES(1)", Idempotency_Key="unknown")
    assert answer.status == 503 and b"send it again" in answer.body and b"4711" not in answer.body


@pytest.mark.parametrize("asked", ["POST /db/load", "POST /db/execute?queue", "POST /keys/a/b?incr"])
def test_a_write_that_would_run_again_refuses_the_key(client: Client, asked: str) -> None:
    answer = client.ask(*asked.split(), b"CREATE TABLE once(x)", Content_Type="text/plain", Idempotency_Key="1")
    assert answer.status == 400 and b"Idempotency-Key" in answer.body


def test_users_have_keys_of_their_own(node_config: NodeConfig, client: Client, tmp_path: Path) -> None:
    client.execute("CREATE TABLE t(x)")
    people = [{"username": name, "password": name, "perms": ["all"]} for name in ("eva", "max")]
    api = Api("default", node_config, Users(users_file(tmp_path, *people)))
    for name in ("eva", "max", "eva"):
        known = Client(api, Authorization=basic(name, name))
        assert known.post("/db/execute", "INSERT INTO t VALUES(1)", Idempotency_Key="own").status == 200
    assert client.rows("SELECT count(*) FROM t") == [[2]]


def test_a_request_that_failed_may_be_sent_again(client: Client) -> None:
    client.execute("CREATE TABLE t(x UNIQUE)", "INSERT INTO t VALUES(1)")
    insert = ["INSERT INTO t VALUES(2)", "INSERT INTO t VALUES(1)"]
    assert "error" in client.post("/db/execute", *insert, Idempotency_Key="failed").results[1]
    assert client.rows("SELECT x FROM t") == [[1]]
    client.execute("DELETE FROM t")
    assert "error" not in client.post("/db/execute", *insert, Idempotency_Key="failed").results[1]


def test_answers_are_forgotten_after_a_day(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client.execute("CREATE TABLE t(x)")
    insert = "INSERT INTO t VALUES(1)"
    client.post("/db/execute", insert, Idempotency_Key="old")
    monkeypatch.setattr(repeated, "DAY_MS", -1000)
    client.post("/db/execute", insert, Idempotency_Key="new")
    monkeypatch.undo()
    client.post("/db/execute", insert, Idempotency_Key="old")
    assert client.rows("SELECT count(*) FROM t") == [[3]]


@pytest.mark.parametrize("days", [-30, 30])
def test_answers_outlive_a_restore_into_a_cluster_of_another_age(
    client: Client, node_config: NodeConfig, monkeypatch: pytest.MonkeyPatch, days: int
) -> None:
    client.execute("CREATE TABLE t(x)")
    client.post("/db/execute", "INSERT INTO t VALUES(1)", Idempotency_Key=f"order {days}")
    node = Gateway.open(node_config)
    now, position = node.log_time() + days * repeated.DAY_MS, node.position()
    monkeypatch.setattr(Gateway, "log_time", lambda *_, **__: now)
    monkeypatch.setattr(Gateway, "position", lambda _: position._replace(lineage=b"%d" % days))
    for key in ("first", "second"):
        client.post("/db/execute", "DELETE FROM t WHERE x = 0", Idempotency_Key=f"{key} {days}")
    client.post("/db/execute", "INSERT INTO t VALUES(1)", Idempotency_Key=f"order {days}")
    assert client.rows("SELECT count(*) FROM t") == [[1]]


@pytest.mark.parametrize("mistake", [["INSERT INTO t VALUES(?)", 1, 2], ["INSERT INTO t VALUES(?)", "\ud83d"]])
def test_a_read_catches_up_after_a_write_that_was_never_sent(
    client: Client, monkeypatch: pytest.MonkeyPatch, mistake: list[Any]
) -> None:
    client.execute("CREATE TABLE t(x)")
    monkeypatch.setattr(Gateway, "read_barrier", lambda *_, **__: client.execute("INSERT INTO t VALUES('earlier')"))
    failed, found = client.post("/db/request", mistake, "SELECT x FROM t").results
    assert "error" in failed and found["values"] == [["earlier"]]


# Limits


def test_a_request_and_an_answer_have_a_largest_size(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bodies, "MOST_BODY", 1000)
    assert client.post("/db/execute", "x" * 1000).status == 413
    assert client.post("/db/query", "SELECT " + " " * 900 + "1").status == 200
    monkeypatch.setattr(parsing, "MOST_STATEMENTS", 3)
    assert b"more than 3 statements" in client.post("/db/execute", *["SELECT 1"] * 4).body
    monkeypatch.setattr(repeated, "MOST_KEPT", 1000)
    client.execute("CREATE TABLE t(x)")
    asked = ["INSERT INTO t VALUES(1)", "SELECT hex(zeroblob(1000))"]
    assert "nothing was written" in client.post("/db/request", *asked, Idempotency_Key="large").results[-1]["error"]
    assert client.rows("SELECT * FROM t") == []


def test_a_large_request_takes_little_more_memory_than_its_bytes() -> None:
    tracemalloc.start()
    try:
        for values in (f"x'{'ab' * 2**20}'", "[" * 2**20, "a;" * 2**20):
            running.units_of(parsing.parse_statements(json.dumps([["SELECT ?", values]]).encode(), ""))
            running.units_of(parsing.parse_statements(json.dumps([f"SELECT '{values[2:-1]}'"]).encode(), ""))
        with pytest.raises(parsing.BadRequest, match="lists and objects"):
            parsing.parse_statements(b"[" + b"[]," * 2**21 + b"[]]", "")
        assert tracemalloc.get_traced_memory()[1] < 32 * 2**20
    finally:
        tracemalloc.stop()


ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT {} FROM c"


def test_an_endless_answer_ends_before_it_fills_the_memory(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MOST_ANSWER", 2**20)
    monkeypatch.setattr(limits, "MOST_ROWS", 5000)
    client.execute("CREATE TABLE t(x)")
    tracemalloc.start()
    try:
        large = client.post("/db/query", ENDLESS.format("hex(zeroblob(5000))")).results
        many = client.post("/db/query", ENDLESS.format("x")).results
        after_write = client.post("/db/request?transaction", "INSERT INTO t VALUES(1)", ENDLESS.format("x")).results
        wide = ENDLESS.format("hex(zeroblob(5000))") + " LIMIT 4000"
        large += client.post("/db/request?transaction", "INSERT INTO t VALUES(1)", wide).results[1:]
        assert tracemalloc.get_traced_memory()[1] < 8 * 2**20
    finally:
        tracemalloc.stop()
    assert ["larger than 1 MiB" in each["error"] for each in large] == [True, True]
    assert "more than 5000 rows" in many[0]["error"] and "more than 5000 rows" in after_write[-1]["error"]


def test_a_large_request_has_more_time(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    given: list[float] = []
    send = batches.Sender.execute

    def noted(self: Any, asked: Any, *, timeout: float, **options: Any) -> Any:
        given.append(timeout)
        return send(self, asked, timeout=timeout, **options)

    monkeypatch.setattr(batches.Sender, "execute", noted)
    client.execute("CREATE TABLE t(x)", ["INSERT INTO t VALUES(?)", "x" * 2**20])
    client.post("/db/execute?timeout=7s", "DROP TABLE t")
    assert 6 < given[0] < 8 and given[-1] == 7


def test_a_select_without_an_end_is_ended(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_READ_SECONDS", 0.1)
    (result,) = client.post("/db/query", ENDLESS.format("count(*)")).results
    assert result == failure("the statement was interrupted after 0.1 s")
    monkeypatch.undo()
    (result,) = client.post("/db/query?db_timeout=50ms", ENDLESS.format("count(*)")).results
    assert result == failure("the statement was interrupted after 0.05 s")


def test_loading_is_off_unless_a_folder_for_backups_is_named(node_config: NodeConfig) -> None:
    answer = Client(open_api(node_config)).ask("POST", "/db/load", b"CREATE TABLE t(x)")
    assert answer.status == 403 and b"--allow-load" in answer.body


def test_a_file_without_migrations_does_not_replace_a_projects_database(client: Client, tmp_path: Path) -> None:
    import sqlite3

    client.execute("CREATE TABLE django_migrations(id)")
    path = tmp_path / "small.sqlite3"
    with sqlite3.connect(path) as connection:
        connection.execute("CREATE TABLE t(x)")
    connection.close()
    (result,) = client.ask("POST", "/db/load", path.read_bytes()).results
    assert "no table django_migrations" in result["error"]
    assert client.rows("SELECT * FROM django_migrations") == []


@pytest.mark.parametrize(
    ("path", "sql"),
    [("request?transaction&", "{}"), ("execute?transaction&", "INSERT INTO t {}"), ("execute?", "INSERT INTO t {}")],
)
def test_a_select_within_a_write_has_the_same_time_limit(client: Client, path: str, sql: str) -> None:
    client.execute("CREATE TABLE t(x)")
    answer = client.post(f"/db/{path}db_timeout=100ms", sql.format(ENDLESS.format("count(*)")), "DELETE FROM t")
    assert answer.results[0] == failure("the statement was interrupted after 0.1 s")
    assert client.execute("INSERT INTO t VALUES(1)")[0]["rows_affected"] == 1


def test_what_a_write_returns_has_the_same_size_limit(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MOST_ROWS", 2)
    client.execute("CREATE TABLE t(x)", "INSERT INTO t VALUES (1), (2), (3)")
    assert "more than 2 rows" in client.execute("DELETE FROM t RETURNING x")[0]["error"]
    assert client.rows("SELECT count(*) FROM t") == [[3]]


def test_a_key_that_is_used_after_a_quiet_weekend_is_remembered(
    client: Client, node_config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The newest entry's time is that of Friday."""
    client.execute("CREATE TABLE t(x)")
    client.post("/db/execute", "SELECT 1", Idempotency_Key="makes its table")
    monkeypatch.setattr(ProcessNode, "log_time", lambda *_, **__: 3 * repeated.DAY_MS)
    client.post("/db/execute", "INSERT INTO t VALUES(1)", Idempotency_Key="monday")
    node = open_node(node_config)
    assert nodes.read(node, "SELECT time FROM raftsqlite_answers WHERE key = 'monday'") == [(3 * repeated.DAY_MS,)]


def test_a_queued_write_that_is_dropped_is_counted(
    client: Client, node_config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise Unavailable("cut off", "no leader")

    client.execute("CREATE TABLE t(x)")
    node = open_node(node_config)
    before = node.figures()["counters"].get("dropped", 0)
    monkeypatch.setattr(ProcessNode, "submit_groups", fail)
    client.post("/db/execute?queue", "INSERT INTO t VALUES(1)")
    client.post("/db/execute?queue&wait")
    assert node.figures()["counters"]["dropped"] == before + 1


def test_who_waits_for_the_queue_hears_of_an_outage_half_way(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batches, "_run_each", lambda *_: [Result(), Unavailable("cut off", "no leader")])
    answer = client.post("/db/execute?queue&wait", "CREATE TABLE t(x)", "CREATE TABLE u(x)")
    assert "not all statements were written" in answer.json["error"]


def test_a_node_that_cannot_catch_up_with_a_token_reads_nothing(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise Unavailable("lags", "too slow")

    monkeypatch.setattr(ProcessNode, "reach", fail)
    seen = tokens.decode(client.post("/db/query", "SELECT 1").headers["Raftsqlite-Session"])
    reached = tokens.encode(seen)
    seen["default"].version += 1000
    for token, status in ((reached, 200), (tokens.encode(seen), 503), ("altered", 400)):
        assert client.post("/db/query?level=none", "SELECT 1", Raftsqlite_Session=token).status == status


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_clients_are_asked_to_wait_while_an_editor_saves_the_users(
    node_config: NodeConfig, tmp_path: Path, encoding: str
) -> None:
    path = users_file(tmp_path, *PEOPLE)
    eva = Client(Api("default", node_config, Users(path)), Authorization=basic("eva", "plain"))
    statuses = []
    for text in ("", json.dumps(PEOPLE, indent=2)):
        path.write_text(text, encoding, newline="\r\n")
        os.utime(path, ns=(1, 1))  # both within one tick of the file system's clock
        statuses.append(eva.post("/db/query", "SELECT 1").status)
    assert statuses == [503, 200]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_a_users_file_in_another_encoding_is_named(tmp_path: Path, encoding: str) -> None:
    (path := tmp_path / "users.json").write_text(json.dumps(PEOPLE), encoding)
    with pytest.raises(UsersFault, match=f"{path} cannot be read: .*Save it as UTF-8"):
        Users(path)


@pytest.mark.parametrize(("options", "kept"), [("", [[1], [2], [3]]), ("&transaction", [[3]])])
def test_a_queued_write_without_an_end_is_dropped(client, node_config, options, kept) -> None:
    """It holds the write lease, so it would stop all writes of the group."""
    node = open_node(node_config)
    client.execute("CREATE TABLE t(x)")
    before = node.figures()["counters"].get("dropped", 0)
    endless = f"INSERT INTO t {ENDLESS.format('count(*)')}"
    path = f"/db/execute?queue&db_timeout=100ms{options}"
    client.post(path, "INSERT INTO t VALUES(1)", endless, "INSERT INTO t VALUES(2)")
    assert client.post("/db/execute?queue&wait", "INSERT INTO t SELECT 3").status == 200
    assert client.rows("SELECT x FROM t") == kept
    assert node.figures()["counters"]["dropped"] == before + 1
    assert b"not all statements were written" in client.post(f"{path}&wait", endless).body

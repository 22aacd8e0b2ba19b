"""Without the permission `credentials`, a client uses only the tables in RAFTSQLITE_HTTP_TABLES, on every path."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth import get_user_model
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.cache.statements import ENTRIES
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.http.api import Api
from django_raftsqlite.http.users import Users
from django_raftsqlite.ops.validation import check_settings
from tests.support.http_client import Client, failure, hosted_node, users_file

pytestmark = pytest.mark.slow

LISTED = ["Copy", "open_*"]
SCHEMA = """
    CREATE TABLE vault(id INTEGER PRIMARY KEY AUTOINCREMENT, word TEXT)
    CREATE TABLE copy(id INTEGER PRIMARY KEY AUTOINCREMENT, word TEXT)
    CREATE INDEX by_word ON vault(word)
    CREATE VIEW open_view AS SELECT word FROM vault
    CREATE VIEW open_outer AS SELECT * FROM open_view
    CREATE VIEW unlisted AS SELECT * FROM copy
    CREATE TABLE open_log(word)
    CREATE TRIGGER fills AFTER INSERT ON open_log BEGIN INSERT INTO copy(word) SELECT word FROM vault; END
    CREATE VIRTUAL TABLE search USING fts5(word)
    CREATE VIRTUAL TABLE open_index USING fts5(word, content='vault', content_rowid=id)
    CREATE VIRTUAL TABLE open_of_view USING fts4(word, content=open_view)
    CREATE VIRTUAL TABLE open_words USING fts5vocab(search, row)
    INSERT INTO vault(word) VALUES('s3cret')
    INSERT INTO search VALUES('s3cret')
    INSERT INTO open_index(open_index) VALUES('rebuild')
    ANALYZE
""".strip().splitlines()
FIRES = "INSERT INTO open_log VALUES('fires the trigger')"
COPIES = "BEGIN INSERT INTO copy(word) SELECT word FROM vault; END"

READS = [
    ("vault", "SELECT * FROM vault"),
    ("vault", 'SELECT count(*) FROM main."VAULT"'),
    ("vault", "SELECT 1 FROM 'vault'"),
    ("vault", "SELECT (1, 's3cret') IN vault"),
    ("vault", "WITH copy AS (SELECT * FROM vault) SELECT * FROM copy"),
    ("vault", "SELECT word FROM copy FULL JOIN vault USING (word)"),
    ("vault", "SELECT word FROM copy NATURAL FULL JOIN vault"),
    ("vault", "SELECT * FROM open_view"),
    ("vault", "SELECT * FROM open_outer"),
    ("unlisted", "SELECT * FROM unlisted"),
    ("vault", "SELECT * FROM open_index"),
    ("vault", "SELECT block FROM open_index_data"),
    ("vault", "SELECT * FROM open_of_view"),
    ("search", "SELECT * FROM search('s3cret')"),
    ("search_content", "SELECT * FROM search_content"),
    ("search", "SELECT term FROM open_words"),
    ("sqlite_stat1", "SELECT * FROM sqlite_stat1"),
    ("sqlite_stat4", "SELECT sample FROM sqlite_stat4"),
    ("sqlite_sequence", "SELECT seq FROM (SELECT 0 AS seq) FULL JOIN sqlite_sequence USING (seq)"),
    ("pragma_foreign_key_check", "SELECT * FROM pragma_foreign_key_check"),
    ("pragma_quick_check", "SELECT 1 FROM (SELECT 'ok' AS quick_check) NATURAL JOIN pragma_quick_check"),
    ("integrity_check", "PRAGMA integrity_check(vault)"),
    ("foreign_key_check", "PRAGMA foreign_key_check"),
]
WRITES = [
    ("vault", "INSERT INTO copy SELECT * FROM vault"),
    ("vault", "INSERT INTO copy(word) VALUES((SELECT word FROM open_view))"),
    ("vault", "INSERT INTO copy(word) VALUES(1) RETURNING (SELECT word FROM vault)"),
    ("vault", "INSERT INTO copy VALUES(1, 1) ON CONFLICT DO UPDATE SET word = (SELECT word FROM vault)"),
    ("vault", "UPDATE copy SET word = vault.word FROM vault"),
    ("vault", FIRES),
    ("vault", "INSERT INTO copy(word) SELECT word FROM open_index"),
    ("search", "INSERT INTO copy(word) SELECT term FROM open_words"),
    ("sqlite_stat4", "INSERT INTO copy(word) SELECT sample FROM sqlite_stat4"),
    ("pragma_foreign_key_check", "INSERT INTO copy(word) SELECT rowid FROM pragma_foreign_key_check"),
    ("vault", "INSERT INTO vault(word) VALUES('mine')"),
    ("vault", "UPDATE vault SET id = id RETURNING *"),
    ("vault", "DELETE FROM vault"),
    ("sqlite_sequence", "DELETE FROM sqlite_sequence"),
    ("vault", "CREATE TABLE open_new AS SELECT * FROM vault"),
    ("vault", "CREATE TABLE open_new(id REFERENCES vault)"),
    ("vault", "CREATE VIEW open_new AS SELECT * FROM vault"),
    ("vault", "CREATE VIRTUAL TABLE open_new USING fts5(word, content=open_outer)"),
    ("vault", "CREATE UNIQUE INDEX open_new ON vault(word)"),
    ("CREATE TRIGGER", "CREATE TRIGGER open_new AFTER INSERT ON copy BEGIN SELECT * FROM future; END"),
    ("vault", "CREATE TABLE IF NOT EXISTS vault(word)"),
    ("other", "CREATE TABLE other(word)"),
    ("vault", "ALTER TABLE copy RENAME TO open_new"),  # SQLite rewrites the trigger
    ("vault", "ALTER TABLE vault RENAME TO open_new"),
    ("vault", "DROP TABLE IF EXISTS vault"),
    ("vault", "DROP INDEX IF EXISTS by_word"),
]


@pytest.fixture(scope="module")
def node_config(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeConfig]:
    """A node for this file alone, since `sqlite_sequence` cannot be dropped."""
    with hosted_node(tmp_path_factory.mktemp("http")) as config:
        yield config


def permitted(node_config: NodeConfig, folder: Path, *permissions: str, tables: Any = LISTED) -> Client:
    users = Users(users_file(folder, {"username": "*", "perms": permissions}))
    with override_settings(RAFTSQLITE_HTTP_TABLES=tables):
        return Client(Api("default", node_config, users, folder))


@pytest.fixture
def limited(client: Client, node_config: NodeConfig, tmp_path: Path) -> Iterator[Client]:
    """A client with every permission for SQL but `credentials`, in a database with a secret."""
    assert not [result for result in client.execute(*SCHEMA) if "error" in result]
    yield permitted(node_config, tmp_path, "query", "execute", "backup", "load")
    client.execute(*(f"DROP TABLE {name}" for name in ("open_words", "open_of_view", "open_index", "search")))
    client.execute(*(f"DROP TABLE IF EXISTS {name}" for name in ("open_child", "open_mid", "hidden")))


def content(client: Client) -> list[Any]:
    return [client.rows(f"SELECT * FROM {name}") for name in ("sqlite_schema", "vault", "copy", "sqlite_sequence")]


def require_refusal(body: bytes, name: str, sql: str) -> None:
    assert f"{name} ".encode() in body and b"RAFTSQLITE_HTTP_TABLES" in body, (sql, body)
    assert b"s3cret" not in body, sql


@pytest.mark.parametrize(
    "path", ["query", "request", "request?transaction", "execute", "execute?queue&wait", "key", "load"]
)
def test_no_statement_reaches_a_table_that_is_not_allowed(limited: Client, client: Client, path: str) -> None:
    before = content(client)
    for name, sql in READS if path == "query" else READS + WRITES:
        if path == "load":
            answer = limited.ask("POST", "/db/load", sql.encode())
        elif path == "key":
            answer = limited.post("/db/request", sql, Idempotency_Key=sql)
        else:
            answer = limited.post(f"/db/{path}", sql)
        require_refusal(answer.body, name, sql)
    assert content(client) == before


def test_a_read_in_a_transaction_that_writes_is_refused_too(limited: Client) -> None:
    for name, sql in READS:
        require_refusal(limited.post("/db/request?transaction", "DELETE FROM copy", sql).body, name, sql)


@pytest.mark.parametrize(
    "first",
    [
        "CREATE TABLE IF NOT EXISTS vault(word)",
        "ALTER TABLE copy RENAME TO vault",
        "CREATE VIEW vault AS SELECT 1 AS word",
        "CREATE TABLE open_new(id INTEGER PRIMARY KEY AUTOINCREMENT)",
        "ANALYZE",
    ],
)
def test_an_earlier_statement_of_the_request_opens_no_table(limited: Client, client: Client, first: str) -> None:
    client.execute("DROP TRIGGER fills")
    names = ("vault", "sqlite_sequence", "sqlite_stat4")
    _, *results = limited.execute(first, *(f"INSERT INTO copy(word) SELECT 1 FROM {name}" for name in names))
    for name, result in zip(names, results, strict=True):
        require_refusal(str(result).encode(), name, first)
    assert client.rows("SELECT * FROM copy") == []


def test_a_table_can_be_given_only_a_listed_name(limited: Client, client: Client) -> None:
    client.execute("DROP TRIGGER fills")
    refused, renamed = limited.execute(*(f"ALTER TABLE open_log RENAME TO {name}" for name in ("other", "open_new")))
    require_refusal(str(refused).encode(), "other", "")
    assert "error" not in renamed and limited.rows("SELECT * FROM open_new") == []


@pytest.mark.parametrize("path", ["execute", "execute?queue&wait"])
@pytest.mark.parametrize("drop", ["DROP TRIGGER fills", "DROP TABLE open_log"])
def test_a_drop_that_fails_hides_no_trigger(limited: Client, client: Client, path: str, drop: str) -> None:
    before = content(client)
    again = "CREATE TABLE IF NOT EXISTS open_log(word)"
    answer = limited.post(f"/db/{path}", f"{drop}; INSERT INTO copy VALUES('no id', 1)", again, FIRES)
    assert b"credentials" in answer.body
    assert content(client) == before


@pytest.mark.parametrize("name", ["vault", "by_word", "search_insert"])
def test_a_trigger_is_checked_whatever_its_name(limited: Client, client: Client, name: str) -> None:
    client.execute("DROP TRIGGER fills", f"CREATE TRIGGER {name} AFTER INSERT ON open_log {COPIES}")
    require_refusal(limited.post("/db/execute", FIRES).body, "vault", name)


def test_a_trigger_of_another_table_may_have_a_listed_name(limited: Client, client: Client) -> None:
    assert "error" not in client.execute(f"CREATE TRIGGER copy AFTER INSERT ON vault {COPIES}")[0]
    assert limited.rows("SELECT * FROM copy") == []
    require_refusal(limited.post("/db/execute", "DROP TRIGGER IF EXISTS copy").body, "DROP TRIGGER", "")


def test_a_search_index_reaches_no_table_by_an_unquoted_name(limited: Client, client: Client) -> None:
    create = "CREATE VIRTUAL TABLE open_new USING fts4(word, content=Api-Keys)"
    client.execute('CREATE TABLE "api-keys" AS SELECT word FROM vault')
    require_refusal(limited.post("/db/execute", create).body, "api-keys", create)
    client.execute(create)
    require_refusal(limited.post("/db/query", "SELECT * FROM open_new").body, "api-keys", create)
    client.execute("DROP TABLE open_new")


@pytest.mark.parametrize("table", ["shop_stat", "shop_docsize"])
def test_a_search_index_adopts_no_other_table(
    client: Client, node_config: NodeConfig, tmp_path: Path, table: str
) -> None:
    client.execute(f"CREATE TABLE {table} AS SELECT 1")
    shop = permitted(node_config, tmp_path, "execute", tables=["shop"])
    answer = shop.post("/db/execute", "CREATE VIRTUAL TABLE shop USING fts3(word)", "DROP TABLE shop")
    require_refusal(answer.body, table, "")
    assert client.rows(f"SELECT * FROM {table}") == [[1]]


def test_a_table_with_the_name_of_a_function_is_refused(limited: Client, client: Client) -> None:
    client.execute("CREATE TABLE json_tree AS SELECT word AS value FROM vault")
    require_refusal(limited.post("/db/query", "SELECT value FROM json_tree").body, "json_tree", "")


def test_only_a_listed_name_is_dropped_if_it_exists(limited: Client) -> None:
    for sql in ("DROP TABLE IF EXISTS future", 'DROP VIEW IF EXISTS main."Future";'):
        require_refusal(limited.post("/db/execute", sql).body, "future", sql)
    assert "error" not in limited.execute("DROP TABLE IF EXISTS open_future")[0]


@pytest.mark.parametrize("module", ["fts5(a)", "fts4(a)", "rtree(a, b, c)"])
def test_a_listed_virtual_table_is_usable_after_vacuum(limited: Client, client: Client, module: str) -> None:
    created = client.execute(f"CREATE VIRTUAL TABLE open_new USING {module}", "VACUUM")
    assert not [result for result in created if "error" in result]
    assert limited.rows("SELECT * FROM open_new") == []
    assert "error" not in limited.execute("DROP TABLE open_new")[0]


@pytest.mark.parametrize(
    ("failing", "then"),
    [
        ("CREATE UNIQUE INDEX of_copy ON copy(word)", "CREATE INDEX of_copy ON copy(word)"),
        ("DROP TABLE copy; SELECT missing", "DELETE FROM copy"),
    ],
)
def test_a_failed_schema_change_stops_no_later_statement(limited: Client, failing: str, then: str) -> None:
    results = limited.execute("INSERT INTO copy(word) VALUES(1), (1)", failing, then, "DELETE FROM vault")
    assert ["error" in result for result in results] == [False, True, False, True]


PARENT = "CREATE TABLE open_parent(id INTEGER PRIMARY KEY, n); INSERT INTO open_parent VALUES(1, 1)"
DELETE = "DELETE FROM open_parent"
DELETED = f"CREATE TRIGGER deleted AFTER DELETE ON open_child {COPIES}"
UPDATED = f"CREATE TRIGGER updated AFTER UPDATE ON main.open_child {COPIES}"


def child(name: str = "open_child", key: str = "open_parent ON DELETE CASCADE") -> str:
    return f"CREATE TABLE {name}(id UNIQUE REFERENCES {key}); INSERT INTO {name} VALUES(1)"


def define(client: Client, *definitions: str) -> None:
    assert not [result for result in client.execute(*definitions) if "error" in result]


CHAIN = [child("open_mid"), child(key="open_mid(id) ON DELETE CASCADE"), DELETED]
ACTIONS = [
    ([child(), DELETED], [DELETE]),
    ([child(), DELETED], ["DROP TABLE open_parent"]),
    ([child(), DELETED], ["REPLACE INTO open_parent VALUES(1, 2)"]),
    ([child(key="Open_Parent ON DELETE SET NULL"), UPDATED], [DELETE]),
    ([child(key="open_parent ON UPDATE CASCADE"), UPDATED], ["UPDATE open_parent SET id = 2"]),
    ([child("hidden"), child(key="hidden(id) ON DELETE CASCADE"), DELETED], [DELETE]),
    (CHAIN, ["DROP TABLE open_mid; INSERT INTO copy VALUES('no id', 1)", DELETE]),
    (
        [child(), DELETED, "CREATE TRIGGER g INSERT ON copy BEGIN REPLACE INTO open_parent VALUES(1, 2); END"],
        ["INSERT INTO copy(word) VALUES(1)"],
    ),
    (
        [child(), "CREATE TRIGGER g DELETE ON open_child BEGIN INSERT INTO open_log VALUES(1); END"],
        [DELETE],
    ),
    (
        [
            child(key="open_parent ON DELETE SET NULL"),
            "CREATE TRIGGER g UPDATE ON open_child WHEN (SELECT 1 FROM open_outer) BEGIN SELECT 1; END",
        ],
        [DELETE],
    ),
    (
        [child(key="open_parent"), DELETED],
        ["ALTER TABLE open_child ADD up DEFAULT NULL REFERENCES copy ON DELETE CASCADE", "DELETE FROM copy"],
    ),
    (
        ["CREATE TABLE open_child(id REFERENCES open_mid(id) ON DELETE CASCADE)", DELETED],
        [child("open_mid"), DELETE],
    ),
]


@pytest.mark.parametrize("path", ["execute", "execute?queue&wait"])
@pytest.mark.parametrize(("definitions", "request_"), ACTIONS)
def test_the_action_of_a_foreign_key_fires_no_trigger_that_uses_another_table(
    limited: Client, client: Client, definitions: list[str], request_: list[str], path: str
) -> None:
    define(client, PARENT, *definitions)
    before = content(client)
    require_refusal(limited.post(f"/db/{path}", *request_).body, "vault", request_[0])
    assert content(client) == before


def test_an_action_fires_no_trigger_of_another_table_whatever_its_parent_is_called(
    limited: Client, client: Client
) -> None:
    copies = "CREATE TRIGGER g DELETE ON hidden BEGIN INSERT INTO copy(word) VALUES(old.id); END"
    define(client, "DROP TRIGGER fills", PARENT, child("hidden"), copies)
    for request in ([DELETE], ["ALTER TABLE open_parent RENAME TO open_new", "DELETE FROM open_new"]):
        require_refusal(limited.post("/db/execute", *request).body, "hidden", request[0])
    assert client.rows("SELECT * FROM copy") == []


def test_an_action_is_judged_by_what_its_triggers_use_and_not_by_their_words(limited: Client, client: Client) -> None:
    define(
        client,
        PARENT,
        child(),
        child("hidden"),
        "CREATE TRIGGER g DELETE ON open_child BEGIN INSERT INTO copy(word) SELECT 'vault' AS hidden; END",
        f"CREATE TRIGGER h INSERT ON hidden {COPIES}",
    )
    define(limited, DELETE)
    assert client.rows("SELECT word FROM copy") == [["vault"]]


def test_no_new_column_wakes_a_trigger_for_an_action(limited: Client, client: Client) -> None:
    define(client, PARENT, child(key="open_parent"), f"CREATE TRIGGER g UPDATE OF up ON open_child {COPIES}")
    add = "ALTER TABLE open_child ADD up REFERENCES open_parent ON DELETE SET NULL"
    require_refusal(limited.post("/db/execute", add).body, "open_child", add)


def test_an_action_may_fire_triggers_that_use_only_listed_tables(limited: Client, client: Client) -> None:
    counts = "CREATE TRIGGER g DELETE ON open_child BEGIN INSERT INTO copy(word) VALUES(old.id); END"
    define(client, PARENT, child(), child("hidden"), counts, UPDATED)
    define(limited, DELETE)
    assert client.rows("SELECT word, (SELECT count(*) FROM hidden) FROM copy") == [["1", 0]]
    define(client, DELETED)
    define(limited, "INSERT INTO open_parent VALUES(2, 2)", "UPDATE open_parent SET n = 3")
    define(limited, "ALTER TABLE open_parent ADD m", child("open_new", "open_parent(id)").split(";")[0])


@pytest.mark.parametrize("module", ["fts5(a)", "fts4(a)", "fts3(a)", "rtree(a, b, c)"])
def test_a_virtual_table_hides_only_its_own_tables(
    client: Client, node_config: NodeConfig, tmp_path: Path, module: str
) -> None:
    define(client, f"CREATE VIRTUAL TABLE shop USING {module}", "VACUUM")
    shadows = client.rows("SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB 'shop_*'")
    define(client, "CREATE TABLE shop_product(a)")
    shop = permitted(node_config, tmp_path, "query", "execute", "backup", tables=["shop_*"])
    define(shop, "INSERT INTO shop_product VALUES(1)")
    assert shadows and shop.rows("SELECT name FROM sqlite_master") == [["shop_product"]]
    assert b"VALUES(1)" in shop.ask("GET", "/db/backup?fmt=sql&tables=shop_product").body
    for (name,) in shadows:
        require_refusal(shop.post("/db/query", f"SELECT * FROM {name}").body, "shop", name)
    define(client, "DROP TABLE shop")


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("ALTER TABLE copy DROP COLUMN word", "vault is not allowed"),
        ("CREATE VIEW open_new AS SELECT word AS vault FROM copy", "vault is not allowed"),
        (["CREATE TABLE open_new AS SELECT * FROM copy LIMIT ?", 1], "datatype mismatch"),
        (
            "CREATE TABLE open_new AS WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 200000) SELECT i FROM n",
            "interrupted",
        ),
    ],
)
def test_a_schema_change_that_the_model_cannot_judge_is_refused(limited: Client, sql: Any, error: str) -> None:
    assert error in limited.execute(sql)[0]["error"]


def test_a_statement_that_cannot_be_checked_is_not_sent(limited: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("django_raftsqlite.backend.gateway.batches.Sender.execute", None)
    assert limited.execute("INSERT INTO copy SELECT * FROM future") == [failure("no such table: future", code=1)]


def test_a_backup_has_only_allowed_tables(limited: Client) -> None:
    for name, query in [
        ("?fmt=sql", ""),
        ("?fmt=sql", "?tables=copy"),
        ("vault", "?fmt=sql"),
        ("vault", "?fmt=sql&tables=copy,VAULT"),
        ("vault", "?fmt=sql&tables=open_index"),
    ]:
        answer = limited.ask("GET", f"/db/backup{query}")
        assert answer.status == 400
        require_refusal(answer.body, name, query)
    dump = limited.ask("GET", "/db/backup?fmt=sql&tables=copy").body
    assert b"CREATE TABLE copy" in dump and b"vault" not in dump


def test_the_list_of_tables_has_only_those_that_can_be_read(limited: Client) -> None:
    assert limited.rows("SELECT name FROM sqlite_master WHERE type <> 'trigger'") == [["copy"], ["open_log"]]


@pytest.mark.parametrize("path", ["request", "request?transaction"])
def test_a_client_creates_and_uses_the_tables_that_are_listed(limited: Client, path: str) -> None:
    results = limited.post(
        f"/db/{path}",
        "CREATE TABLE open_a(id INTEGER PRIMARY KEY AUTOINCREMENT, vault TEXT)",
        "CREATE INDEX of_a ON open_a(vault)",
        "ALTER TABLE open_a ADD other REFERENCES copy",
        "CREATE VIRTUAL TABLE open_b USING fts5(word)",
        "CREATE VIRTUAL TABLE open_c USING rtree(id, low, high)",
        "CREATE VIEW open_d AS SELECT word FROM open_b",
        "INSERT INTO open_a(vault) VALUES('vault') RETURNING id",
        "INSERT INTO open_b SELECT value FROM json_each('[\"found\"]')",
        "INSERT INTO open_c VALUES(1, 2, 3)",
        "ANALYZE",
    ).results
    assert not [result for result in results if "error" in result]
    assert limited.rows("SELECT * FROM open_b('found'), open_d, open_c") == [["found", "found", 1, 2, 3]]
    assert limited.rows("SELECT name FROM pragma_table_info('open_a')") == [["id"], ["vault"], ["other"]]
    dropped = limited.execute("DROP VIEW open_d", *(f"DROP TABLE open_{each}" for each in "abc"))
    assert not [result for result in dropped if "error" in result]


def test_foreign_keys_to_other_tables_hold(limited: Client, client: Client) -> None:
    client.execute("CREATE TABLE open_child(id REFERENCES vault)")
    kept, orphan = limited.execute("INSERT INTO open_child VALUES(1)", "INSERT INTO open_child VALUES(2)")
    assert kept["rows_affected"] == 1 and "FOREIGN KEY" in orphan["error"]
    client.execute("DROP TABLE open_child")


def test_no_table_is_allowed_by_default(client: Client, node_config: NodeConfig, tmp_path: Path) -> None:
    client.execute("CREATE TABLE city(name)")
    users = Users(users_file(tmp_path, {"username": "*", "perms": ["query"]}))
    assert Client(Api("default", node_config, users)).post("/db/query", "SELECT * FROM city").results == [
        failure(
            "the table city is not allowed: add it to RAFTSQLITE_HTTP_TABLES, or give this user the "
            'permission "credentials"'
        )
    ]


@pytest.mark.usefixtures("limited")
def test_a_star_allows_all_tables_but_sqlites(node_config: NodeConfig, tmp_path: Path) -> None:
    reports = permitted(node_config, tmp_path, "query", tables=["*"])
    assert reports.rows("SELECT * FROM open_outer, open_index") == [["s3cret", "s3cret"]]
    require_refusal(reports.post("/db/query", "SELECT * FROM sqlite_stat4").body, "sqlite_stat4", "")


@pytest.mark.parametrize("permissions", [("all",), ("query", "backup", "credentials")])
@pytest.mark.usefixtures("limited")
def test_the_permission_allows_all(node_config: NodeConfig, tmp_path: Path, permissions: tuple[str, ...]) -> None:
    trusted = permitted(node_config, tmp_path, *permissions)
    assert not [sql for _, sql in READS if b"not allowed" in trusted.post("/db/query", sql).body]
    assert trusted.rows("SELECT * FROM open_outer") == [["s3cret"]]
    assert b"s3cret" in trusted.ask("GET", "/db/backup").body


def test_nobody_gets_the_sessions_in_the_cache(client: Client, node_config: NodeConfig) -> None:
    join = f"SELECT value FROM (SELECT 1 AS value) FULL JOIN {ENTRIES.name} USING (value)"
    with closing(Gateway.open(node_config).connect(5)) as connection:
        ENTRIES.create(connection)
        columns = "space, key, written, size, lasting, value"
        connection.execute(f"INSERT INTO {ENTRIES.name}({columns}) VALUES('', 'a session', 0, 0, 0, 0)")
        backup = client.ask("GET", "/db/backup")
        joins = [client.post(f"/db/{path}", join, Idempotency_Key="join").body for path in ("query", "request")]
        connection.execute(f"DROP TABLE {ENTRIES.name}")
    assert backup.status == 200 and b"a session" not in backup.body
    assert all(b"not available to clients" in body for body in joins)


def test_users_without_the_permission_are_known(tmp_path: Path) -> None:
    given = {"a": ["query"], "b": ["all"], "c": ["backup", "credentials"], "d": ["keys-read"], "e": ["load"]}
    users = Users(users_file(tmp_path, *({"username": name, "perms": perms} for name, perms in given.items())))
    assert users.limited() == ["a", "e"]


def reported(**settings: Any) -> list[str | None]:
    with override_settings(**settings):
        return [message.id for message in check_settings() if "RAFTSQLITE_HTTP" in message.msg]


@pytest.mark.parametrize(
    "wrong",
    [{"RAFTSQLITE_HTTP_TABLES": "city"}, {"RAFTSQLITE_HTTP_TABLES": [1]}, {"RAFTSQLITE_HTTP_CREDENTIALS": ["a.b"]}],
)
def test_a_wrong_setting_is_an_error_and_starts_no_api(node_config: NodeConfig, tmp_path: Path, wrong: Any) -> None:
    assert reported(**wrong) == ["raftsqlite.E080"]
    with override_settings(**wrong), pytest.raises(ImproperlyConfigured, match="RAFTSQLITE_HTTP_TABLES"):
        Api("default", node_config, Users(users_file(tmp_path)))


def test_a_site_that_serves_the_api_is_asked_for_the_list() -> None:
    assert reported() == []
    assert reported(RAFTSQLITE_HTTP_USERS="users.json") == ["raftsqlite.W080"]
    assert reported(RAFTSQLITE_HTTP_USERS="users.json", RAFTSQLITE_HTTP_TABLES=[]) == []


def test_a_list_with_passwords_or_sessions_gives_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    assert reported(RAFTSQLITE_HTTP_TABLES=["django_*"]) == ["raftsqlite.W081"]
    monkeypatch.setattr(get_user_model()._meta, "db_table", '"Member"')
    assert reported(RAFTSQLITE_HTTP_TABLES=["member"]) == ["raftsqlite.W081"]


@pytest.mark.parametrize("permission", ["snapshot", "demote", "promote", "optimize", "cdc-hwm-update"])
def test_a_permission_that_only_rqlite_has_is_accepted_and_grants_nothing(
    node_config: NodeConfig, tmp_path: Path, permission: str
) -> None:
    users = Users(users_file(tmp_path, {"username": "*", "perms": [permission]}))
    assert Client(Api("default", node_config, users)).post("/db/query", "SELECT 1").status == 401

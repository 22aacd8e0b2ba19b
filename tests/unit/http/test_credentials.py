"""Without the permission `credentials`, session keys, password hashes and tokens read as NULL."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest
from django.contrib.auth import get_user_model
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.cache.statements import ENTRIES
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.http.api import Api
from django_raftsqlite.http.credentials import hidden_columns
from django_raftsqlite.http.users import Users
from tests.support.http_client import Client, users_file

pytestmark = pytest.mark.slow

COLUMNS = "(session_key TEXT PRIMARY KEY, session_data TEXT, expire_date TEXT)"


def permitted(node_config: NodeConfig, folder: Path, *permissions: str) -> Client:
    return Client(Api("default", node_config, Users(users_file(folder, {"username": "*", "perms": permissions}))))


@pytest.fixture
def reports(client: Client, node_config: NodeConfig, tmp_path: Path) -> Client:
    """A client that may do nearly everything, and a session."""
    client.execute(
        f"CREATE TABLE django_session{COLUMNS}",
        f"CREATE TABLE copy{COLUMNS}",
        "CREATE VIEW logins AS SELECT session_key AS cookie, expire_date FROM django_session",
        "INSERT INTO django_session VALUES('s3cret', 's3cret data', 'soon')",
    )
    return permitted(node_config, tmp_path, "query", "execute", "backup")


@pytest.mark.parametrize(
    ("sql", "rows"),
    [
        ("SELECT * FROM django_session", [[None, None, "soon"]]),
        ('SELECT "SESSION_KEY" || 1 FROM main.Django_Session', [[None]]),
        ("SELECT * FROM logins", [[None, "soon"]]),
        ("SELECT count(*) FROM django_session", [[1]]),
        ("SELECT count(*) FROM django_session WHERE session_key LIKE 's%'", [[0]]),
        ("SELECT count(*) FROM django_session WHERE session_key = 's3cret'", [[0]]),
        ("SELECT max(session_key) FROM django_session", [[None]]),
        ("SELECT ('s3cret', 's3cret data', 'soon') IN django_session", [[None]]),
        ("SELECT cookie FROM logins JOIN django_session USING (expire_date)", [[None]]),
    ],
)
def test_a_report_runs_and_sees_null(reports: Client, sql: str, rows: list[list[object]]) -> None:
    assert reports.rows(sql) == rows
    assert reports.post("/db/request", "DELETE FROM copy", sql).results[1]["values"] == rows


@pytest.mark.parametrize("path", ["request", "request?transaction", "execute", "execute?queue&wait"])
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO copy SELECT * FROM django_session",
        "INSERT INTO copy(session_data) SELECT cookie FROM logins",
        "CREATE TABLE second AS SELECT * FROM django_session",
        "UPDATE django_session SET expire_date = session_key",
        "DELETE FROM django_session WHERE session_key IS NULL OR session_key > 'a'",
        "INSERT INTO copy(expire_date) VALUES(1) RETURNING (SELECT cookie FROM logins)",
        "ALTER TABLE django_session RENAME TO visible",
        "ALTER TABLE django_session ADD visible AS (session_key)",
        "CREATE TRIGGER t AFTER UPDATE ON django_session BEGIN INSERT INTO copy VALUES(old.session_key, 1, 1); END",
        "SELECT session_key FROM copy FULL JOIN django_session USING (session_key)",
        "SELECT * FROM copy NATURAL FULL JOIN django_session",
    ],
)
def test_what_would_store_or_reveal_a_hidden_column_is_refused(
    reports: Client, client: Client, path: str, sql: str
) -> None:
    answer = reports.post(f"/db/{path}", sql).body
    assert b"credentials" in answer and b"s3cret" not in answer
    assert client.rows("SELECT * FROM django_session") == [["s3cret", "s3cret data", "soon"]]
    assert client.rows("SELECT * FROM copy") == []


def test_a_select_in_a_transaction_that_writes_reveals_nothing(reports: Client) -> None:
    answer = reports.post("/db/request?transaction", "DELETE FROM copy", "SELECT * FROM logins").body
    assert b"credentials" in answer and b"s3cret" not in answer


@pytest.mark.parametrize(
    ("sql", "columns", "row"),
    [
        (
            "UPDATE django_session SET expire_date = 'later' RETURNING *;",
            ["session_key", "session_data", "expire_date"],
            [None, None, "later"],
        ),
        (
            "UPDATE OR FAIL main.django_session SET expire_date = 'a,b' /* , */ RETURNING"
            " substr(session_key, 1, 6) AS cookie, expire_date || '!' AS until",
            ["cookie", "until"],
            [None, "a,b!"],
        ),
        ("DELETE FROM django_session RETURNING django_session.session_key", ["session_key"], [None]),
        ("INSERT INTO django_session VALUES('a', 'b', 'c') RETURNING session_data", ["session_data"], [None]),
    ],
)
def test_returning_gives_null(reports: Client, sql: str, columns: list[str], row: list[object]) -> None:
    (result,) = reports.post("/db/request", sql).results
    assert (result["columns"], result["values"]) == (columns, [row])


def test_a_backup_with_credentials_needs_the_permission(reports: Client) -> None:
    for query in ("", "?fmt=sql", "?tables=copy", "?fmt=sql&tables=copy,DJANGO_SESSION"):
        answer = reports.ask("GET", f"/db/backup{query}")
        assert answer.status == 400 and b'needs the permission "credentials"' in answer.body
    assert b"CREATE TABLE copy" in reports.ask("GET", "/db/backup?fmt=sql&tables=copy").body


def test_a_backup_has_no_sessions_from_the_cache(node_config: NodeConfig, tmp_path: Path) -> None:
    with closing(Gateway.open(node_config).connect(5)) as connection:
        ENTRIES.create(connection)
        connection.execute(f"INSERT INTO {ENTRIES.name} VALUES(1, '', 'a session', NULL, 0, 0, 0, 0)")
        answer = permitted(node_config, tmp_path, "backup").ask("GET", "/db/backup")
        connection.execute(f"DROP TABLE {ENTRIES.name}")
    assert answer.status == 200 and b"a session" not in answer.body


@pytest.mark.parametrize("permissions", [("all",), ("query", "backup", "credentials")])
@pytest.mark.usefixtures("reports")
def test_the_permission_shows_them(node_config: NodeConfig, tmp_path: Path, permissions: tuple[str, ...]) -> None:
    trusted = permitted(node_config, tmp_path, *permissions)
    assert trusted.rows("SELECT cookie FROM logins") == [["s3cret"]]
    assert b"s3cret" in trusted.ask("GET", "/db/backup").body


def test_an_operator_can_name_more_columns(client: Client, node_config: NodeConfig, tmp_path: Path) -> None:
    client.execute("CREATE TABLE shop(name, api_key)", "INSERT INTO shop VALUES('Ulm', 's3cret')")
    with override_settings(RAFTSQLITE_HTTP_CREDENTIALS=["Shop.API_key"]):
        assert permitted(node_config, tmp_path, "query").rows("SELECT * FROM shop") == [["Ulm", None]]
    for wrong in ("shop.api_key", ["api_key"]):
        with (
            override_settings(RAFTSQLITE_HTTP_CREDENTIALS=wrong),
            pytest.raises(ImproperlyConfigured, match="a list"),
        ):
            hidden_columns()


@pytest.mark.parametrize("name", ["shop.apikey", "Shops.api_key", "auth.User.email", "auth_user.mail"])
def test_a_listed_column_that_exists_nowhere_keeps_clients_out(
    client: Client, node_config: NodeConfig, tmp_path: Path, name: str
) -> None:
    client.execute("CREATE TABLE shop(name, api_key)", "INSERT INTO shop VALUES('Ulm', 's3cret')")
    with override_settings(RAFTSQLITE_HTTP_CREDENTIALS=["Auth_User.Email", name]):
        reports = permitted(node_config, tmp_path, "query", "backup")
        for answer in (reports.post("/db/query", "SELECT * FROM shop"), reports.ask("GET", "/db/backup")):
            assert (answer.status, f"lists {name!r}".encode() in answer.body) == (400, True)
        assert client.rows("SELECT api_key FROM shop") == [["s3cret"]]


def test_the_table_of_a_projects_own_user_model_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(get_user_model()._meta, "db_table", "Shop_Customer")
    assert ("shop_customer", "password") in hidden_columns()


def test_a_table_with_quotes_in_its_model_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(get_user_model()._meta, "db_table", '"user"')
    monkeypatch.setattr(get_user_model()._meta.get_field("password"), "column", '"hash"')
    assert ("user", "hash") in hidden_columns()


def test_the_optional_apps_of_the_named_packages_are_covered() -> None:
    assert hidden_columns() >= {
        ("usersessions_usersession", "session_key"),
        ("mfa_authenticator", "data"),
        ("otp_hotp_hotpdevice", "key"),
        ("oauth2_provider_devicegrant", "device_code"),
    }

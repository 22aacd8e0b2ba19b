"""The HTTP API writes no table whose queries django-cachalot caches, since it passes no cursor of Django's."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.cachalot import install_stand_in
from tests.support.http_client import Client, hosted_node, open_api

pytestmark = pytest.mark.slow

ADVICE = "Add 'ledger_account' to the setting CACHALOT_UNCACHABLE_TABLES"
UPDATE = "update LEDGER_ACCOUNT set balance = 2"
BALANCES = "SELECT balance FROM ledger_account"
WRITES = {
    "execute": lambda client: client.post("/db/execute", UPDATE),
    "second part": lambda client: client.post("/db/execute", f"DELETE FROM visit; {UPDATE}"),
    "transaction": lambda client: client.post("/db/execute?transaction", "DELETE FROM visit", UPDATE),
    "request": lambda client: client.post("/db/request", BALANCES, f"{UPDATE} RETURNING balance"),
    "queue": lambda client: client.post("/db/execute?queue&wait", UPDATE),
    "repeatable": lambda client: client.post("/db/execute", UPDATE, Idempotency_Key="once"),
    "dump": lambda client: client.ask("POST", "/db/load", f"{UPDATE};".encode(), Content_Type="text/plain"),
}


@pytest.fixture
def client(tmp_path: Path, backups: Path) -> Iterator[Client]:
    with hosted_node(tmp_path) as config:
        client = Client(open_api(config, backups))
        client.execute("CREATE TABLE ledger_account AS SELECT 1 AS balance", "CREATE TABLE visit (n)")
        yield client


@pytest.fixture
def cachalot(client: Client, monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    return install_stand_in(monkeypatch)


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_is_refused_until_its_table_is_uncachable(
    client: Client, cachalot: SimpleNamespace, write: Any
) -> None:
    answer = write(client)
    assert client.rows(BALANCES) == [[1]]
    assert ADVICE in answer.body.decode()
    cachalot.uncachable.add("ledger_account")
    write(client)
    assert client.rows(BALANCES) == [[2]]


@pytest.mark.usefixtures("cachalot")
def test_the_other_statements_of_a_request_run_and_may_read_a_cached_table(client: Client) -> None:
    refused, written = client.execute("DROP TABLE ledger_account", f"INSERT INTO visit {BALANCES}")
    assert ADVICE in refused["error"]
    assert written["rows_affected"] == 1


def test_a_file_is_loaded_only_into_a_database_that_is_not_cached(client: Client, cachalot: SimpleNamespace) -> None:
    file = client.ask("GET", "/db/backup").body
    cachalot.uncachable.add("ledger_account")
    client.execute(UPDATE)
    (result,) = client.ask("POST", "/db/load", file).results
    assert "manage.py invalidate_cachalot" in result["error"]
    assert client.rows(BALANCES) == [[2]]
    cachalot.CACHALOT_DATABASES = {"other"}
    assert client.ask("POST", "/db/load", file).results == []
    assert client.rows(BALANCES) == [[1]]

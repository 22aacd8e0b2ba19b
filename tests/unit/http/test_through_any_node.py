"""Three nodes with an API each: clients may ask whichever they reach."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from django_raftsqlite.core.node.registry import close_node
from tests.support.http_client import Client, open_api
from tests.support.nodes import InProcessNodes, cluster

pytestmark = pytest.mark.slow


@pytest.fixture
def clients(tmp_path: Path) -> Iterator[list[Client]]:
    with cluster(tmp_path, 3, durable=False) as nodes:
        assert isinstance(nodes, InProcessNodes)
        nodes.leader()
        yield [Client(open_api(config)) for config in nodes.configs]
        for config in nodes.configs:
            close_node(config.name)


def test_each_node_does_what_it_is_asked_and_knows_what_the_others_did(clients: list[Client]) -> None:
    for number, client in enumerate(clients):
        following = clients[(number + 1) % 3]
        client.execute(f"CREATE TABLE t{number}(x)")
        assert following.execute(f"INSERT INTO t{number} VALUES(1)")[0]["rows_affected"] == 1
        assert clients[(number + 2) % 3].rows(f"SELECT x FROM t{number}") == [[1]]
    members = clients[0].ask("GET", "/nodes?ver=2").json["nodes"]
    assert len(members) == 3 and sum(member["leader"] for member in members) == 1


def test_a_request_that_is_repeated_through_another_node_takes_effect_once(clients: list[Client]) -> None:
    clients[0].execute("CREATE TABLE orders(id INTEGER PRIMARY KEY, what)")
    order = ["INSERT INTO orders(what) VALUES(?)", "a book"]
    answers = [client.post("/db/execute", order, Idempotency_Key="4711") for client in clients]
    assert {answer.body for answer in answers} == {b'{"results":[{"last_insert_id":1,"rows_affected":1}]}'}
    assert clients[1].rows("SELECT count(*) FROM orders") == [[1]]


def test_a_local_read_with_a_session_token_sees_the_clients_own_write(clients: list[Client]) -> None:
    clients[0].execute("CREATE TABLE t(x)")
    for number in range(30):
        token = clients[number % 3].post("/db/execute", "INSERT INTO t VALUES(1)").headers["Raftsqlite-Session"]
        following = clients[(number + 1) % 3]
        answer = following.post("/db/query?level=none", "SELECT count(*) FROM t", Raftsqlite_Session=token)
        assert answer.results[0]["values"] == [[number + 1]]

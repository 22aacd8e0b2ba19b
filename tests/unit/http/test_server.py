"""The server of ``manage.py raft http``, in this process."""

from __future__ import annotations

import resource
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.http import wsgi
from tests.support.http_client import open_api

pytest.importorskip("waitress", reason="the extra http is not installed")

ASK = b"GET /readyz?noleader HTTP/1.1\r\nHost: localhost\r\n\r\n"


@pytest.fixture
def silence() -> float:
    return wsgi.SILENCE_SECONDS


@pytest.fixture
def connect(
    node_config: NodeConfig, silence: float, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[[], socket.socket]]:
    """Connections to a server that has room for two."""
    from waitress import wasyncore

    monkeypatch.setattr(wsgi, "MOST_CONNECTIONS", 4)  # the server itself has two
    monkeypatch.setattr(wsgi, "SILENCE_SECONDS", silence)
    server = wsgi.make_server(open_api(node_config), "127.0.0.1", 0, loads=False)
    thread = threading.Thread(target=server.run)
    thread.start()
    opened: list[socket.socket] = []

    def connect() -> socket.socket:
        opened.append(socket.create_connection((server.effective_host, server.effective_port), timeout=10))
        return opened[-1]

    yield connect
    for each in opened:
        each.close()
    server.trigger.pull_trigger(lambda: wasyncore.close_all(server._map))
    thread.join(10)
    server.task_dispatcher.shutdown()
    assert not thread.is_alive()


def test_more_connections_than_there_is_room_for_wait_until_another_one_ends(
    connect: Callable[[], socket.socket],
) -> None:
    first, _, third = connect(), connect(), connect()
    third.sendall(ASK)
    third.settimeout(0.2)
    with pytest.raises(TimeoutError):
        third.recv(1)
    third.settimeout(10)
    first.sendall(ASK)
    assert first.recv(1000).startswith(b"HTTP/1.1 200")
    first.close()
    assert third.recv(1000).startswith(b"HTTP/1.1 200")


@pytest.mark.parametrize("silence", [1])
def test_a_client_that_stops_in_the_middle_of_a_request_is_cut_off(connect: Callable[[], socket.socket]) -> None:
    client = connect()
    client.sendall(ASK[:10])
    assert client.recv(1) == b""


def test_clients_cannot_use_up_the_files_that_the_node_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 1024))
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)
    assert wsgi.room_for_connections() == 256


def test_a_response_without_a_body_leaves_the_connection_open(connect: Callable[[], socket.socket]) -> None:
    client = connect()
    for _ in range(2):
        client.sendall(b"PUT /keys/a/b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx")
        answer = client.recv(1000)
        assert answer.startswith(b"HTTP/1.1 204") and b"close" not in answer

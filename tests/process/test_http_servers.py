"""The HTTP API behaves alike under waitress, gunicorn, gevent and uvicorn, however a request's body is framed."""

from __future__ import annotations

import json
import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.process.cluster import wait_until
from tests.support.http_server import TIMEOUT
from tests.support.ports import free_range
from tests.support.printing import Printing
from tests.support.sites import Site

SETTINGS = """
SECRET_KEY = "x" * 50
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["django_raftsqlite"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": %r}}
ROOT_URLCONF = "django_raftsqlite.http.urls"
RAFTSQLITE_HTTP_USERS = "users.json"
MIDDLEWARE = ["django.middleware.cache.UpdateCacheMiddleware", "django.middleware.cache.FetchFromCacheMiddleware"]
"""
SERVERS = {
    "waitress": "django raft http --users users.json --bind 127.0.0.1:{port}",
    "gunicorn": "gunicorn --bind 127.0.0.1:{port} django.core.wsgi:get_wsgi_application()",
    "gevent": "django raft serve -- {python} -m gunicorn -k gevent --bind 127.0.0.1:{port} "
    "django.core.wsgi:get_wsgi_application()",
    "uvicorn": "uvicorn --port {port} --factory django.core.asgi:get_asgi_application",
}
DELETE = b"DELETE FROM city WHERE id = 2"


@pytest.fixture(scope="module", params=SERVERS)
def served(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[int, Printing]]:
    """The port of a server, and its process."""
    folder, port = tmp_path_factory.mktemp(request.param), free_range(1)
    users = '[{"username": "*", "perms": ["all"]}]'
    with Site(folder, files={"settings.py": SETTINGS % str(folder / "db.sqlite3"), "users.json": users}) as site:
        server = site.start_python("-m", *SERVERS[request.param].format(port=port, python=sys.executable).split())
        wait_until("the server listens", lambda: listens(port))
        yield port, server
        server.end(signal.SIGTERM)


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def ask(port: int, method: str, path: str, body: object = None) -> tuple[int, bytes]:
    """An iterator as the body is sent in chunks."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request(method, path, body, {"Content-Type": "text/plain"})
        response = connection.getresponse()
        assert {"private", "no-store"} <= set(response.headers["Cache-Control"].split(", "))
        return response.status, response.read()


@pytest.mark.parametrize(
    ("framing", "sent"),
    [
        (f"Content-Length: {len(DELETE)}", DELETE[:16]),
        ("Transfer-Encoding: chunked", b"10\r\n" + DELETE[:16] + b"\r\n"),
        ("Transfer-Encoding: chunked", b"1d\r\n" + DELETE[:16]),
    ],
)
def test_a_request_that_is_cut_off_changes_nothing(served: tuple[int, Printing], framing: str, sent: bytes) -> None:
    port, _ = served
    ask(port, "POST", "/db/execute", "CREATE TABLE IF NOT EXISTS city(id PRIMARY KEY); REPLACE INTO city VALUES(1)")
    ask(port, "PUT", "/keys/services/search", "old")
    for line in ("POST /db/execute", "PUT /keys/services/search"):
        with socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT) as client:
            head = f"{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: text/plain\r\n{framing}\r\n\r\n"
            client.sendall(head.encode() + sent)
            client.shutdown(socket.SHUT_WR)
            assert not client.recv(1000).startswith((b"HTTP/1.1 2", b"HTTP/1.1 5"))
    assert json.loads(ask(port, "POST", "/db/query", "SELECT * FROM city")[1])["results"][0]["values"] == [[1]]
    assert ask(port, "GET", "/keys/services/search") == (200, b"old")


def test_a_body_in_chunks_arrives_whole(served: tuple[int, Printing]) -> None:
    port, _ = served
    assert ask(port, "PUT", "/keys/services/mail", iter([b"10.0.0", b".7:25"]))[0] == 204
    assert ask(port, "GET", "/keys/services/mail") == (200, b"10.0.0.7:25")


def test_a_backup_is_streamed(served: tuple[int, Printing]) -> None:
    """Django warns when it has to read a response into memory for an ASGI server."""
    port, server = served
    status, body = ask(port, "GET", "/db/backup")
    assert status == 200 and body.startswith(b"SQLite format 3")
    assert "must consume synchronous iterators" not in server.output


def test_the_charset_of_the_body_does_not_apply_to_the_address(served: tuple[int, Printing]) -> None:
    with closing(HTTPConnection("127.0.0.1", served[0], timeout=TIMEOUT)) as connection:
        connection.request("GET", "/db/query?q=SELECT+'%C3%AB'", headers={"Content-Type": "text/plain; charset=l1"})
        assert json.load(connection.getresponse())["results"][0]["values"] == [["ë"]]


def test_a_statement_and_a_result_of_megabytes_arrive(served: tuple[int, Printing]) -> None:
    text = "x" * 2_000_000
    status, body = ask(served[0], "POST", "/db/query", f"SELECT '{text}' AS text")
    assert (status, json.loads(body)["results"][0]["values"] == [[text]]) == (200, True)

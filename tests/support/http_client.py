"""A client of the HTTP API that calls the WSGI application directly, without a network."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from wsgiref.util import FileWrapper

from django.db.backends.sqlite3._functions import register

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.http.api import Api
from django_raftsqlite.http.users import Users
from django_raftsqlite.http.wsgi import application

ANYONE = Path(__file__).with_name("anyone.json")
"""A users file that grants everything without a login."""


class Answer(NamedTuple):
    """An HTTP response."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def results(self) -> Any:
        """The results of a request that succeeded as a whole."""
        assert self.status == 200, self
        return self.json["results"]


def failure(text: str, code: int = 0) -> dict[str, Any]:
    """Return the result of a statement that has failed, with SQLite's primary ``code`` if the error has one."""
    sqlite = {"sqlite": {"code": code, "extended_code": code}} if code else {}
    return {"error": text, "error_v2": {"message": text, **sqlite}}


class Client:
    """A client that sends requests to an API, and adds ``headers`` to each request."""

    def __init__(self, api: Api, **headers: str) -> None:
        self._application = application(api)
        self._headers = headers

    def ask(self, method: str, path: str, body: bytes = b"", **headers: str) -> Answer:
        """Send one request and return the response. Header names use underscores, as in ``Content_Type="..."``."""
        path, _, query = path.partition("?")
        sent = {"Host": "127.0.0.1:4001"} | self._headers | headers
        environ = {
            "REQUEST_METHOD": method,
            "PATH_INFO": path,
            "QUERY_STRING": query,
            "SERVER_NAME": "127.0.0.1",
            "SERVER_PORT": "4001",
            "wsgi.input": io.BytesIO(body),
            "wsgi.url_scheme": "http",
            "wsgi.file_wrapper": FileWrapper,
            "CONTENT_LENGTH": str(len(body)),
            **{f"HTTP_{name.upper()}": value for name, value in sent.items()},
        }
        environ["CONTENT_TYPE"] = sent.get("Content_Type", "application/json" if method == "POST" else "")
        began: list[Any] = []
        start: Callable[..., Any] = lambda status, headers: began.extend((status, headers))  # noqa: E731
        answered = self._application(environ, start)
        try:
            content = b"".join(answered)
        finally:
            getattr(answered, "close", lambda: None)()
        return Answer(int(began[0].split()[0]), dict(began[1]), content)

    def post(self, path: str, *statements: Any, **headers: str) -> Answer:
        """Send the statements as JSON in a POST request, and return the response."""
        return self.ask("POST", path, json.dumps(statements).encode(), **headers)

    def execute(self, *statements: Any) -> Any:
        """Execute write statements and return the results."""
        return self.post("/db/execute", *statements).results

    def rows(self, sql: str) -> Any:
        """Return the rows of a SELECT."""
        (result,) = self.post("/db/query", sql).results
        assert "error" not in result, result
        return result.get("values", [])


@contextmanager
def hosted_node(folder: Path) -> Iterator[NodeConfig]:
    """Host a node with a new database in the folder, and yield its configuration."""
    config = NodeConfig(
        name=folder / "db.sqlite3",
        address="localhost",
        peers=("localhost",),
        durable=False,
        registrars=(register,),
    )
    open_node(config).backend()  # as `raft http` does before it listens
    try:
        yield config
    finally:
        close_node(config.name)


def open_api(config: NodeConfig, backups: Path | None = None) -> Api:
    """Return an API that grants everything without a login."""
    return Api("default", config, Users(ANYONE), backups)


def users_file(folder: Path, *users: Mapping[str, Any]) -> Path:
    """Write ``users.json`` into the folder, and return the file's path."""
    path = folder / "users.json"
    path.write_text(json.dumps(users))
    return path

"""A harness that runs ``manage.py raft http`` in a subprocess."""

from __future__ import annotations

import json
import re
import signal
from collections.abc import Mapping
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from django_raftsqlite.http.limits import MAX_READ_SECONDS
from tests.process.cluster import node_site, wait_until
from tests.support.ports import free_range

from .deadlines import scaled
from .http_client import ANYONE

TIMEOUT = scaled(20.0)


class HTTPServer:
    """A context manager that runs an HTTP server at ``bind``, or on a free port.

    ``settings`` configure the server's node. By default, the server has a separate database in ``folder``. The server
    may be killed and restarted at the same address.
    """

    def __init__(
        self, folder: Path, bind: str | None = None, settings: Mapping[str, Any] | None = None, users: Path = ANYONE
    ) -> None:
        self._users = str(users)
        self._bind = bind or f"127.0.0.1:{free_range(1)}"
        self._site = node_site(settings or {"NAME": str(folder / "db.sqlite3")}, deadline=20)
        self.port = 0

    def __enter__(self) -> HTTPServer:
        if not self._site.started:
            self.start()
        try:
            self.port = wait_until("the server listens", self._listens)
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start the server process without waiting for the server to listen."""
        self._site.start("raft", "http", "--bind", self._bind, "--users", self._users)

    @property
    def pid(self) -> int:
        return self._site.started[-1].pid

    def kill(self) -> None:
        """Kill the server with SIGKILL, and wait for the process to exit."""
        self._site.close()

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Send a signal to the server, wait for the process to exit, and return the exit status."""
        return self._site.started[-1].end(number)

    def ask(self, path: str, *statements: Any, **headers: str) -> tuple[int, Any]:
        """Send a GET request, or a POST request if there are statements, and return the status and the body.

        Raise OSError or HTTPException if the connection fails.
        """
        connection = HTTPConnection("127.0.0.1", self.port, timeout=MAX_READ_SECONDS + TIMEOUT)
        try:
            if statements:
                sent = {name.replace("_", "-"): value for name, value in headers.items()}
                connection.request("POST", path, json.dumps(statements), {"Content-Type": "application/json", **sent})
            else:
                connection.request("GET", path)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        return response.status, json.loads(text) if text.startswith("{") else text

    def _listens(self) -> int | None:
        process = self._site.started[-1]
        assert process.running, process.output
        found = re.search(r"http://127\.0\.0\.1:(\d+)", process.output)
        return None if found is None else int(found[1])

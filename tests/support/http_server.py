"""A harness that runs ``manage.py raft http`` in a subprocess."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
from collections.abc import Mapping
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from django_raftsqlite.http.limits import MAX_READ_SECONDS
from tests.process.cluster import TESTPROJECT, node_environment, wait_until
from tests.support.ports import free_range

from .deadlines import scaled

TIMEOUT = scaled(20.0)


class HTTPServer:
    """A context manager that runs an HTTP server at ``bind``, or on a free port.

    ``settings`` configure the server's node. By default, the server has a separate database in ``folder``. The server
    may be killed and restarted at the same address.
    """

    def __init__(self, folder: Path, bind: str | None = None, settings: Mapping[str, Any] | None = None) -> None:
        self._log = folder / "http.log"
        self._bind = bind or f"127.0.0.1:{free_range(1)}"
        self._settings = settings or {"NAME": str(folder / "db.sqlite3")}
        self._process: subprocess.Popen[bytes] | None = None
        self.port = 0

    def __enter__(self) -> HTTPServer:
        if self._process is None:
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
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                [sys.executable, "manage.py", "raft", "http", "--bind", self._bind],
                cwd=TESTPROJECT,
                env=node_environment(self._settings),
                stdout=log,
                stderr=log,
            )

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def kill(self) -> None:
        """Kill the server with SIGKILL, and wait for the process to exit."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Send a signal to the server, wait for the process to exit, and return the exit status."""
        assert self._process is not None
        self._process.send_signal(number)
        return self._process.wait(TIMEOUT)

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
        said = self._log.read_text()
        assert self._process is not None and self._process.poll() is None, said
        found = re.search(r"http://127\.0\.0\.1:(\d+)", said)
        return None if found is None else int(found[1])

"""``manage.py raft http`` as a process."""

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
    """A server at ``bind`` or on a free port; to be used in a ``with``. ``settings`` are its node's, else it has one
    of its own in ``folder``. It may be killed and started again, at the same address.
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
        """Start it, and do not wait for it."""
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
        """kill -9."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """End it by a signal; its exit status."""
        assert self._process is not None
        self._process.send_signal(number)
        return self._process.wait(TIMEOUT)

    def ask(self, path: str, *statements: Any, **headers: str) -> tuple[int, Any]:
        """Status and answer of a GET, or with statements of a POST. Raises OSError and HTTPException."""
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

"""A harness that runs ``manage.py runcluster`` on a copy of the test project, and queries the nodes."""

from __future__ import annotations

import http.client
import json
import shutil
import sys
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.ports import free_range
from tests.support.printing import Printing
from tests.support.sites import Site

from .cluster import TESTPROJECT, wait_until

NODES = 3
DEADLINE = 60.0


class Runcluster(Printing):
    """A runcluster process with captured output. It starts and restarts its nodes itself."""

    def __init__(self, project: Path, ports: int, *arguments: str) -> None:
        self.port = ports
        command = [sys.executable, "manage.py", "runcluster", "--port", str(ports), "--raft-port", str(ports + NODES)]
        super().__init__(
            [*command, *arguments],
            folder=project,
            # A leader that stalls briefly on a busy machine must not lose the leadership.
            environment={
                "RAFTSQLITE_DEFAULT": '{"OPTIONS": {"election_timeout": 3}}',
                "TESTPROJECT_DATA": str(project / "data"),
            },
            deadline=DEADLINE,
            own_session=True,
        )

    def get(self, node: int, path: str, body: object = None) -> Any:
        """Return the JSON response of a node (1 to 3), or None if the request fails."""
        data = None if body is None else json.dumps(body).encode()
        url = f"http://127.0.0.1:{self.port + node - 1}{path}"
        try:
            with urllib.request.urlopen(urllib.request.Request(url, data), timeout=20) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            error.close()
            return None
        except (OSError, http.client.HTTPException, ValueError):  # includes a node killed during the response
            return None

    def ready(self) -> dict[int, int]:
        """Wait until every node knows the leader, and return the process ids by node number."""

        def statuses() -> dict[int, int] | None:
            found = {node: self.get(node, "/node.json") for node in range(1, NODES + 1)}
            if not all(status and status.get("leader") for status in found.values()):
                return None
            return {node: status["host"]["pid"] for node, status in found.items()}

        pids: dict[int, int] = wait_until(
            lambda: "not every node answers:\n" + "\n".join(self.lines), statuses, DEADLINE
        )
        return pids

    def leader(self) -> int:
        """Wait until a node claims to be the leader, and return that node's number."""

        def found() -> int | None:
            told = {node: self.get(node, "/node.json") for node in range(1, NODES + 1)}
            return next((node for node, each in told.items() if each and each["role"] == "leader"), None)

        return int(wait_until(lambda: "nobody leads:\n" + "\n".join(self.lines), found, DEADLINE))

    def raft_address(self, node: int) -> str:
        """Return a node's Raft address."""
        return f"127.0.0.1:{self.port + NODES + node - 1}"

    def events(self, node: int) -> list[str] | None:
        answer = self.get(node, "/api/events/")
        # Remove duplicates: an abandoned request may have been committed, and then sent again as a new request.
        return None if answer is None else sorted(set(answer["events"]))


def copy_of_testproject(folder: Path) -> Site:
    """Return a copy without data, which a test may change."""
    shutil.copytree(TESTPROJECT, folder, ignore=shutil.ignore_patterns("data", ".raftsqlite", "__pycache__"))
    return Site(folder, "project.settings")


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Runcluster]]:
    project = copy_of_testproject(tmp_path / "project").folder
    ports = free_range(2 * NODES)
    started: list[Runcluster] = []

    def make(*arguments: str) -> Runcluster:
        started.append(Runcluster(project, ports, *arguments))
        return started[-1]

    yield make
    for cluster in started:
        cluster.close()

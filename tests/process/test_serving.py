"""Web servers that are started, and not asked anything yet."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from .cluster import wait_until
from .conftest import NewCluster
from .servers import TIMEOUT, Server

GUNICORN = ["-m", "gunicorn", "--bind", "127.0.0.1:{port}", "--workers", "2", "project.wsgi"]
UVICORN = ["-m", "uvicorn", "--host", "127.0.0.1", "--port", "{port}", "project.asgi:application"]


@pytest.fixture
def servers() -> Iterator[list[Server]]:
    """Those in it end with the test, and their logs are shown when that fails."""
    made: list[Server] = []
    yield made
    for server in made:
        server.destroy()


def test_machines_that_restart_together_have_a_quorum_before_anybody_asks_them(
    new_cluster: NewCluster, servers: list[Server]
) -> None:
    """Whichever server they run, and whether it loads the application before it forks or after that."""
    cluster = new_cluster(3, timeout=TIMEOUT)
    cluster.start()
    for node in cluster:
        assert node.stop() == 0
    for node, command in zip(cluster, (GUNICORN, [*GUNICORN, "--preload"], UVICORN), strict=True):
        servers.append(Server(node, command, {"HOME": str(node.folder)}, ask=False))

    first, preloaded, _ = servers
    wait_until("all machines have a leader", lambda: all((node.status() or {}).get("leader") for node in cluster))
    assert first.request("POST", "/api/events/", {"text": "the first request"})[0] == 201
    status = cluster[1].status()
    assert status is not None
    assert status["host"]["pid"] in preloaded.children()

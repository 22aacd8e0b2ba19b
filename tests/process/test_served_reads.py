"""Reads at the default level under real web servers, on a follower that lags."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from .cluster import ClusterNode, roles
from .conftest import NewCluster
from .proxy import Network
from .servers import TIMEOUT, Server

GUNICORN = ("-m", "gunicorn", "--bind=127.0.0.1:{port}", "project.wsgi:application")
UVICORN = ("-m", "uvicorn", "--host=127.0.0.1", "--port={port}", "--no-access-log", "project.asgi:application")
VIEWS = ("/counts/", "/async/counts/")
SERVERS = {
    "gunicorn": ((*GUNICORN, "--threads=2"), VIEWS),
    "uvicorn": (UVICORN, VIEWS),
    "gevent": ((*GUNICORN, "--worker-class=gevent"), VIEWS[:1]),
}


@pytest.mark.timeout(900)
def test_a_client_without_cookies_reads_on_one_machine_what_it_wrote_on_another(
    new_cluster: NewCluster, network: Network, soak_seconds: float
) -> None:
    cluster = new_cluster(election_timeout=2.0, timeout=TIMEOUT)
    network.install(cluster)
    cluster.start()
    leader, _, follower = roles(cluster)
    network.delay(leader.address, follower.address, 0.02)
    rounds, written = 1000 if soak_seconds >= 60 else 20, 0
    with ExitStack() as stack:

        def serve(node: ClusterNode, command: tuple[str, ...]) -> Server:
            server = Server(node, command)
            stack.callback(server.destroy)
            return server

        writer = serve(leader, GUNICORN)
        for name, (command, views) in SERVERS.items():
            reader, lagged = serve(follower, command), 0
            for number in range(rounds):
                assert writer.request("POST", "/api/events/", {"text": f"{name} {number}"})[0] == 201
                written += 1
                status, (local, *counts) = reader.request("GET", views[number % len(views)])
                assert (status, counts) == (200, [written] * 3), name
                lagged += local < written
            print(f"{name}: {rounds} requests were current; {lagged} local reads were old")
            assert lagged, "replication was not held back, so this proves nothing"

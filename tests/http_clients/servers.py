"""Three nodes of the test project, each serving the HTTP API at an address that the clients' tests use."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.process.cluster import Cluster
from tests.support.http_server import HTTPServer

PORTS = (4001, 4003, 4005)
DOWN = 1234
"""The port on which rqdb's tests expect no server. :func:`serving` binds the port but does not listen."""


@contextmanager
def serving(folder: Path) -> Iterator[None]:
    """Run three nodes, each with an HTTP server, for the duration of the block. The first port is a follower's."""
    cluster = Cluster(folder)
    with ExitStack() as stack:
        stack.callback(cluster.destroy)
        stack.enter_context(socket.socket()).bind(("127.0.0.1", DOWN))
        cluster.start(migrate=False)
        for node, port in zip([*cluster.followers(), cluster.wait_leader()], PORTS, strict=True):
            stack.enter_context(HTTPServer(node.folder, f"localhost:{port}", node.settings))
        yield

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.process import ProcessNode
from tests.support.direct_node import DirectNode
from tests.support.row_locks import prefer_the_lease

from .shop import Shop


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    return NodeConfig(
        name=tmp_path / "db.sqlite3", address="localhost", peers=("localhost",), durable=False, timeout=30.0
    )


@pytest.fixture(autouse=True)
def _no_earlier_classifications(monkeypatch: pytest.MonkeyPatch) -> None:
    """A statement that once had a trigger keeps its dry run for the life of the process, in any database."""
    monkeypatch.setattr("django_raftsqlite.core.sqlite.determinism.connections._shared_classifications", {})


@pytest.fixture
def node(config: NodeConfig) -> Iterator[DirectNode]:
    node = DirectNode(config)
    yield node
    node.close()


@pytest.fixture
def connect(node: DirectNode) -> Iterator[Callable[..., dbapi.Connection]]:
    """Opens connections to ``node`` that are closed after the test."""
    opened: list[dbapi.Connection] = []

    def open_(**options: object) -> dbapi.Connection:
        connection = dbapi.connect(node.config, node=node, **options)  # type: ignore[arg-type]
        opened.append(connection)
        return connection

    yield open_
    for connection in opened:
        connection.close()


@pytest.fixture
def connection(connect: Callable[..., dbapi.Connection]) -> dbapi.Connection:
    return connect()


@pytest.fixture(params=["views", pytest.param("lease", marks=pytest.mark.slow)])
def site(request, tmp_path, monkeypatch):
    """A site whose transactions run on private views, or under the write lease as long ones do."""
    if request.param == "lease":
        prefer_the_lease(monkeypatch)
    monkeypatch.setattr("django_raftsqlite.core.node.watcher.POLL_SECONDS", 0.02)  # closing a node waits for the poll
    node = ProcessNode(
        NodeConfig(tmp_path / "db.sqlite3", "localhost", ("localhost",), durable=False, apply_timeout=1)
    )
    with ExitStack() as stack:
        stack.callback(node.close)
        yield Shop(node, stack)

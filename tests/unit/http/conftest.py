"""A node of its own for the API, and a client for it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from django.db.backends.sqlite3._functions import register

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.registry import close_node, open_node
from tests.support.http_client import Client, open_api


@pytest.fixture(scope="package")
def node_config(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeConfig]:
    """The configuration of a node that this process hosts."""
    folder = tmp_path_factory.mktemp("http")
    config = NodeConfig(
        name=folder / "db.sqlite3",
        address="localhost",
        peers=("localhost",),
        durable=False,
        registrars=(register,),
    )
    open_node(config).backend()  # as `raft http` does before it listens
    yield config
    close_node(config.name)


@pytest.fixture
def backups(tmp_path: Path) -> Path:
    folder = tmp_path / "backups"
    folder.mkdir()
    return folder


@pytest.fixture
def client(node_config: NodeConfig, backups: Path) -> Iterator[Client]:
    """A client without a name; the tables that it leaves are dropped, including those that ANALYZE has made."""
    client = Client(open_api(node_config, backups))
    yield client
    tables = client.rows(
        "SELECT type, name FROM sqlite_schema WHERE type IN ('table', 'view') AND name <> 'sqlite_sequence'"
    )
    client.execute("SELECT 1", *(f'DROP {kind} "{name}"' for kind, name in tables))

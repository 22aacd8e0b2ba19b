"""A node of its own for the API, and a client for it."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from django_raftsqlite.core.node.api import NodeConfig
from tests.support.http_client import Client, hosted_node, open_api


@pytest.fixture(scope="package")
def node_config(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeConfig]:
    """The configuration of a node that this process hosts."""
    with hosted_node(tmp_path_factory.mktemp("http")) as config:
        yield config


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
    tables = client.rows("SELECT type, name FROM sqlite_schema WHERE type IN ('table', 'view')")
    # DROP TABLE refuses sqlite_sequence, but VACUUM leaves it out once no table needs it.
    drops = [f'DROP {kind} "{name}"' for kind, name in tables if name != "sqlite_sequence"]
    client.execute("SELECT 1", *drops, *(["VACUUM"] if len(drops) < len(tables) else []))

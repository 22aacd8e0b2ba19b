"""A group of one continues with a file that took the place of its own."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

from django_raftsqlite.node import adoption
from django_raftsqlite.node.api import NodeConfig


def test_readers_are_sent_to_the_new_file_only_when_the_old_wal_is_gone(tmp_path: Path) -> None:
    """One that opened both together would read a mixture, and its lock would keep every host from starting."""
    config = NodeConfig(name=tmp_path / "db", address="localhost", peers=("localhost",))
    for name in ("db", "db-wal", "db-shm"):
        (tmp_path / name).touch()
    found: list[Path] = []
    with mock.patch.object(adoption.Mark, "set", lambda *_: found.extend(tmp_path.iterdir())):
        adoption.prepare(config, mock.Mock(left=adoption.REPLACED))
    assert found == [config.name]

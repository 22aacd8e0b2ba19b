"""A cluster of one continues with a file that took the place of its own."""

from __future__ import annotations

import shutil
from pathlib import Path
from unittest import mock

import pytest

from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.start import adoption
from tests.support.nodes import cluster, read, write


def test_readers_are_sent_to_the_new_file_only_when_the_old_wal_is_gone(tmp_path: Path) -> None:
    """One that opened both together would read a mixture, and its lock would keep every host from starting."""
    config = NodeConfig(name=tmp_path / "db", address="localhost", peers=("localhost",))
    for name in ("db", "db-wal", "db-shm"):
        (tmp_path / name).touch()
    found: list[Path] = []
    with mock.patch.object(adoption.SuspectMarker, "set", lambda *_: found.extend(tmp_path.glob("db*"))):
        adoption.set_wal_aside(config, tmp_path / "aside")
    assert found == [config.name]


def test_a_file_that_is_ahead_of_its_log_is_refused_with_the_command_to_type(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one:
        write(one.nodes[0], "CREATE TABLE t (a)")
        one.close()
        folder = one.configs[0].folder
        shutil.copytree(folder, tmp_path / "older", ignore=shutil.ignore_patterns("file.json"))
        write(one.restart(0), "INSERT INTO t VALUES (1)")
        one.close()
        shutil.rmtree(folder)
        (tmp_path / "older").rename(folder)
        with pytest.raises(OperationalError, match=r"mv n0.sqlite3\* aside.*raft load .*/aside/n0.sqlite3"):
            one.restart(0)


def test_a_file_that_is_put_back_revives_nothing_that_expires(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one:
        name = one.configs[0].name
        write(one.nodes[0], "CREATE TABLE raftsqlite_keys AS SELECT NULL AS expires UNION SELECT 1000")
        write(one.nodes[0], "CREATE TABLE raftsqlite_channels AS SELECT 1000 AS expires")
        one.close()
        shutil.copy(name, tmp_path / "saved")
        write(one.restart(0), "CREATE TABLE later (a)")
        rows = "SELECT * FROM raftsqlite_keys UNION ALL SELECT * FROM raftsqlite_channels"
        assert len(read(one.nodes[0], rows)) == 3
        one.close()
        shutil.copy(tmp_path / "saved", name)
        assert read(one.restart(0), rows) == [(None,)]

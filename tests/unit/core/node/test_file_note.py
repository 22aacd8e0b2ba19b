"""What one process is told of the database file by the last one, whatever was done to it in between."""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.integrity import note
from django_raftsqlite.core.node.integrity.note import FileNote
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from tests.support.syncing import watch_fsync


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    config = NodeConfig(tmp_path / "db.sqlite3", "a", ("a", "b", "c"))
    config.folder.mkdir()
    return config


def run(config: NodeConfig, *, killed: bool = False) -> None:
    """A process hosts the node for a while."""
    told = FileNote(config)
    told.begin()
    told.caught_up()
    machine = StateMachine(config.name, ())
    machine._connection.execute("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES (1)").fetchall()
    whole = None if killed else machine.file.merge_wal()
    machine.close()
    if not killed:
        assert whole is not None
        told.keep(whole)


def change(path: Path, sql: str) -> None:
    """What another program does."""
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute(sql).fetchall()


def back_up(path: Path) -> None:
    with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(f"{path}.backup")) as target:
        source.backup(target)


def move_the_folder(path: Path) -> None:
    """As cp -r, tar and rsync do: other inodes, and times without their fractions."""
    elsewhere = path.parent.with_name("elsewhere")
    shutil.copytree(path.parent, elsewhere, copy_function=shutil.copyfile)
    shutil.rmtree(path.parent)
    elsewhere.rename(path.parent)
    os.utime(path, (1, 1))


LOOKS: list[Callable[[Path], object]] = [
    lambda path: change(path, "PRAGMA integrity_check"),
    lambda path: change(path, "SELECT * FROM t"),
    back_up,
    move_the_folder,
]


@pytest.mark.parametrize("look", LOOKS, ids=["integrity_check", "select", "backup", "move"])
def test_a_stopped_file_may_be_looked_at_copied_and_moved(config: NodeConfig, look: Callable[[Path], object]) -> None:
    for _ in range(2):
        run(config)
        assert not list(config.name.parent.glob("db.sqlite3-*")), "it is one whole file"
        look(config.name)
        told = FileNote(config)
        assert (told.changed, told.touched, told.complete) == (None, None, True)


def earlier(path: Path) -> None:
    """Its own backup in its place, with the times and the size of the other."""
    status = path.stat()
    shutil.copyfile(path.with_suffix(".earlier"), path)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


@pytest.mark.parametrize(
    "harm",
    [
        lambda path: change(path, "UPDATE t SET a = 2"),
        lambda path: change(path, "PRAGMA journal_mode = WAL"),
        lambda path: change(path, "VACUUM"),
        earlier,
        Path.unlink,
        lambda path: Path(f"{path}-wal").write_bytes(b"of another file"),
    ],
    ids=["update", "mode", "vacuum", "earlier", "gone", "wal"],
)
def test_a_stopped_file_that_was_written_to_or_replaced_is_found(
    config: NodeConfig, harm: Callable[[Path], object]
) -> None:
    run(config)
    shutil.copyfile(config.name, config.name.with_suffix(".earlier"))
    run(config)
    harm(config.name)
    assert "db.sqlite3 " in (FileNote(config).changed or "")


def test_a_file_that_was_open_after_a_kill_is_touched_until_that_was_looked_into(config: NodeConfig) -> None:
    """The last program to close a database takes the -wal away, whether it wrote or read."""
    run(config, killed=True)
    assert FileNote(config).touched is None
    change(config.name, "SELECT * FROM t")
    run(config, killed=True)
    told = FileNote(config)
    assert told.changed is None and "another program had db.sqlite3 open" in (told.touched or "")
    told.begin()
    told.compared()
    assert FileNote(config).touched is None


@pytest.mark.parametrize("boot", ["the same", "another"])
def test_what_the_first_release_kept_of_a_stop_is_understood(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch, boot: str
) -> None:
    """It is the newer word where both are there: then the node ran that release for a while."""
    run(config)
    monkeypatch.setattr(note, "boot", lambda: boot)
    former = config.folder / "stopped.json"
    former.write_text(json.dumps({"boot": "the same", "written_back": True, "files": {"db.sqlite3": [1, 2]}}))
    change(config.name, "UPDATE t SET a = 2")
    Path(f"{config.name}-wal").touch()
    told = FileNote(config)
    assert (told.changed, told.touched, told.complete) == (None, None, True)
    former.write_text(json.dumps({"boot": "the same"}))
    assert FileNote(config).complete is (boot == "the same")
    told.begin()
    assert not former.exists()


def test_nothing_that_a_power_failure_takes_back_is_told(config: NodeConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a start would be told of the stop before the last one, and all members would suspect themselves."""
    synced = watch_fsync(monkeypatch)
    folder = str(config.folder)
    draft = str((config.folder / note.NAME).with_suffix(".new"))
    FileNote(config).begin()
    assert synced == [draft, folder]
    machine = StateMachine(config.name, ())
    synced.clear()
    whole = machine.file.merge_wal()
    machine.close()
    FileNote(config).keep(whole)
    assert synced == [str(config.name.parent), draft, folder], (
        "the file's name, and that the -wal is gone, come first"
    )


def test_where_others_have_the_file_open_its_wal_stays_and_is_synced(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = StateMachine(config.name, ())
    with closing(apsw.Connection(str(config.name))) as reader:
        reader.execute("SELECT * FROM sqlite_schema").fetchall()
        assert machine.file.merge_wal() is None
        machine.close()
        synced = watch_fsync(monkeypatch)
        FileNote(config).keep(None)
        assert synced[0] == f"{config.name}-wal"
        monkeypatch.setattr(note, "boot", lambda: "another")
        told = FileNote(config)
        assert (told.changed, told.touched) == (None, None)


def test_files_that_cannot_be_synced_at_a_stop_are_not_called_changed_later(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(config)

    def broken(_descriptor: int) -> None:
        raise OSError("the disk failed")

    told = FileNote(config)
    with monkeypatch.context() as patches:
        patches.setattr(os, "fsync", broken)
        change(config.name, "UPDATE t SET a = 2")
        told.keep(None)
    assert FileNote(config).changed is None

"""Whoever loads what is no database is told what it is, and nothing is replaced by nothing."""

from __future__ import annotations

import bz2
import gzip
import lzma
import os
import random
import shutil
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.core.sqlite.file.copying import Layout
from django_raftsqlite.core.sqlite.file.recognition import explain_non_database
from django_raftsqlite.core.sqlite.replay.restoring import UnfitFile, prepare
from tests.support.forks import in_child

LAYOUT = Layout(4096, "UTF-8")


@pytest.fixture
def database(tmp_path: Path) -> Path:
    path = tmp_path / "old.sqlite3"
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript("CREATE TABLE t(x); INSERT INTO t VALUES ('a row')")
    return path


def dump(data: bytes) -> bytes:
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.deserialize(data)
        return "\n".join(connection.iterdump()).encode()


@pytest.mark.parametrize(
    ("make", "told"),
    [
        (lambda _: b"", "is empty"),
        (gzip.compress, "is compressed: .*gunzip"),
        (bz2.compress, "is compressed: .*bunzip2"),
        (lzma.compress, "is compressed: .*unxz"),
        (dump, "is a dump: .*sqlite3 NEW"),
        (lambda _: b'[{"model": "auth.user"}]', "loaddata"),
        (lambda _: random.Random(1).randbytes(9000), "another program's file, or encrypted"),
        (lambda data: data[:5000], "is truncated"),
    ],
    ids=["empty", "gzip", "bzip2", "xz", "dump", "fixture", "random", "cut"],
)
def test_what_is_no_database_is_named(
    tmp_path: Path, database: Path, make: Callable[[bytes], bytes], told: str
) -> None:
    database.write_bytes(make(database.read_bytes()))
    with pytest.raises(UnfitFile, match=told):
        prepare(database, tmp_path / "new", LAYOUT, ())
    assert not (tmp_path / "new").exists()


def test_a_database_without_tables_replaces_nothing(tmp_path: Path, database: Path) -> None:
    with closing(sqlite3.connect(database)) as connection:
        connection.execute("DROP TABLE t")
    with pytest.raises(UnfitFile, match="would delete everything"):
        prepare(database, tmp_path / "new", LAYOUT, ())


@pytest.mark.skipif(os.getuid() != 0, reason="only root can be several users")
@pytest.mark.parametrize("killed", [False, True])
def test_a_file_in_a_folder_of_another_user_is_loaded_unless_it_was_left_in_use(database: Path, killed: bool) -> None:
    """In WAL mode SQLite makes files beside it, even to read it."""
    with closing(sqlite3.connect(database)) as connection:
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("INSERT INTO t VALUES ('in the WAL')")
        connection.commit()
        folder = Path("/tmp") / f"recognition-{os.getpid()}"
        folder.mkdir(0o755)
        if killed:
            for path in (database, database.with_name("old.sqlite3-wal")):
                shutil.copy(path, folder)
    if not killed:
        shutil.copy(database, folder)

    def load() -> None:
        os.setuid(65534)
        target = Path(f"/tmp/recognition-{os.getpid()}.new")
        if killed:
            with pytest.raises(UnfitFile, match="Copy it elsewhere with its -wal or -journal file"):
                prepare(folder / "old.sqlite3", target, LAYOUT, ())
            return
        prepare(folder / "old.sqlite3", target, LAYOUT, ())
        with closing(apsw.Connection(str(target))) as connection:
            assert connection.execute("SELECT count(*) FROM t").get == 2
        target.unlink()

    try:
        in_child(load)
    finally:
        shutil.rmtree(folder)


def test_a_database_of_any_page_size_is_one(tmp_path: Path) -> None:
    for size in (512, 4096, 65536):
        path = tmp_path / str(size)
        with closing(sqlite3.connect(path)) as connection:
            connection.executescript(f"PRAGMA page_size = {size}; CREATE TABLE t(x)")
        assert explain_non_database(path) is None

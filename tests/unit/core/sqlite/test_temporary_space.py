"""Temporary files go where there is room for them; where there is none, that is said, with the folder's name."""

from __future__ import annotations

import ctypes
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.core.sqlite import free_space
from django_raftsqlite.core.sqlite.errors import NodeFault, convert_error
from django_raftsqlite.core.sqlite.file.readers import ReaderPool

from .replay import Replica

MIB = 1024 * 1024

Free = Callable[[int, int], None]


@pytest.fixture(autouse=True)
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The folder of the machine; what a test chose is forgotten after it."""
    folder = tmp_path / "system's"
    folder.mkdir()
    monkeypatch.setenv("SQLITE_TMPDIR", str(folder))
    yield folder
    apsw.Connection(":memory:").execute("PRAGMA temp_store_directory = ''")


@pytest.fixture
def database(tmp_path: Path) -> Path:
    path = tmp_path / "data" / "db.sqlite3"
    path.parent.mkdir()
    path.touch()
    return path


@pytest.fixture
def free(system: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[int, int], None]:
    """Say how many MiB are free in the machine's folder, and how many in the test's other folders."""
    real = shutil.disk_usage

    def say(there: int, elsewhere: int) -> None:
        def usage(folder):
            if not Path(folder).is_relative_to(tmp_path):  # Another test's node measures its disk, too.
                return real(folder)
            return real(tmp_path)._replace(free=(there if folder == system else elsewhere) * MIB)

        monkeypatch.setattr(shutil, "disk_usage", usage)

    return say


def folder_of_sqlite(path: Path) -> Path:
    """Where SQLite itself says that its next temporary file goes."""
    with closing(apsw.Connection(str(path))) as connection:
        name = ctypes.c_char_p()
        connection.file_control("main", apsw.SQLITE_FCNTL_TEMPFILENAME, ctypes.addressof(name))
        assert name.value is not None
        return Path(name.value.decode()).parent


def test_the_folder_is_the_one_that_sqlite_chooses(
    system: Path, tmp_path: Path, database: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, folder in (
        ("SQLITE_TMPDIR", str(system)),
        ("SQLITE_TMPDIR", str(tmp_path / "nothing")),
        ("TMPDIR", str(tmp_path)),
        ("TMPDIR", ""),
    ):
        monkeypatch.setenv(name, folder)
        assert free_space.temporary_folder() == folder_of_sqlite(database)


def test_the_systems_folder_is_used_where_it_has_room(database: Path, system: Path, free: Free) -> None:
    """Also where the database has more: reads that need much must not fill the disk of the database."""
    free(64, 10_000)
    assert not free_space.use_best_temporary_folder(database)
    assert free_space.temporary_folder() == system


def test_else_the_databases_folder_is_if_it_has_more(database: Path, system: Path, free: Free) -> None:
    free(63, 64)
    assert free_space.use_best_temporary_folder(database)
    assert free_space.temporary_folder() == folder_of_sqlite(database) == database.parent
    assert not free_space.use_best_temporary_folder(database), "once is enough"


def test_a_process_that_only_reads_chooses_too(database: Path, free: Free) -> None:
    free(0, 64)
    with closing(ReaderPool(database, ())) as pool:
        pool.release(pool.acquire())
    assert folder_of_sqlite(database) == database.parent


def test_a_large_database_needs_as_much_as_it_has(database: Path, system: Path, free: Free) -> None:
    with database.open("wb") as file:
        file.truncate(1000 * MIB)
    free(999, 998)
    assert not free_space.use_best_temporary_folder(database)
    assert f"999 MiB are free in {system}" in str(free_space.temporary_space_warning(database))
    free(999, 1001)
    assert free_space.temporary_space_warning(database) is None
    assert free_space.use_best_temporary_folder(database)


def test_without_any_folder_of_the_system_the_databases_is_used(
    database: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(free_space, "temporary_folder", lambda: None)
    assert free_space.use_best_temporary_folder(database)
    assert folder_of_sqlite(database) == database.parent


def test_an_entry_that_found_no_room_is_tried_again_where_there_is_some(
    make_replica: Callable[..., Replica], free: Free, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The folder filled up while the node ran."""
    replica = make_replica("CREATE TABLE t(a)")

    def full(*_: object) -> None:
        raise apsw.FullError("database or disk is full")

    monkeypatch.setattr(replica.machine, "_attempt", full)
    free(0, 100)
    for retry in (True, False):
        with pytest.raises(NodeFault, match="disk is full") as caught:
            replica.run("INSERT INTO t VALUES (1)")
        assert caught.value.retry == retry
    assert free_space.temporary_folder() == replica.path.parent


@pytest.mark.parametrize("code", [apsw.SQLITE_FULL, apsw.SQLITE_IOERR_GETTEMPPATH])
def test_the_error_of_a_statement_names_the_folder(code: int, system: Path, free: Free) -> None:
    free(3, 1000)
    error = apsw.exception_for(code)
    told = convert_error(error)
    assert told.code == code
    assert f"3 MiB are free in {system}" in told.message

"""What other libraries put into `apsw.connection_hooks` has no say in what this package does with its files."""

from __future__ import annotations

import ast
import threading
from pathlib import Path
from typing import Any

import apsw
import apsw.bestpractice
import pytest

import django_raftsqlite
from django_raftsqlite import dbapi
from django_raftsqlite.core.common.unhooked import UnhookedConnection
from django_raftsqlite.core.sqlite.file.copying import copy_database

ROOT = Path(django_raftsqlite.__file__).parent


@pytest.fixture
def hooks(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The process's list, as it is when a test begins; the former one is there again after it."""
    made: list[Any] = []
    monkeypatch.setattr(apsw, "connection_hooks", made)
    return made


def test_a_process_that_uses_apsw_by_the_book_hosts_a_node_like_any_other(hooks: list[Any], tmp_path: Path) -> None:
    """Its hooks would write to the file, and give double quotes another meaning."""
    apsw.bestpractice.apply([each for each in apsw.bestpractice.recommended if each.__name__ != "library_logging"])
    connection = dbapi.connect(tmp_path / "db.sqlite3")
    try:
        connection.execute("CREATE TABLE t(a)")
        connection.execute("INSERT INTO t VALUES (1)")
        connection.execute('UPDATE t SET a = "x"')
        assert connection.execute("SELECT a FROM t").fetchall() == [("x",)]
    finally:
        connection.close()


def test_hooks_see_no_connection_of_the_package(hooks: list[Any], tmp_path: Path) -> None:
    seen: list[apsw.Connection] = []
    hooks.append(seen.append)
    connection = dbapi.connect(tmp_path / "db.sqlite3")
    try:
        connection.execute("CREATE TABLE t(a)")
        connection.execute("BEGIN")
        connection.execute("INSERT INTO t VALUES (1)")
        connection.execute("COMMIT")
        copy_database(tmp_path / "db.sqlite3", tmp_path / "copy", 0o600, lambda: None)
    finally:
        connection.close()
    assert seen == []


def test_all_other_connections_have_their_hooks_meanwhile(hooks: list[Any], tmp_path: Path) -> None:
    """Also those that another thread opens at that very moment, and where the list is known by another name."""
    seen: list[apsw.Connection] = []
    others: list[apsw.Connection] = []

    class Meanwhile(apsw.VFS):
        def xFullPathname(self, name: str) -> str:
            thread = threading.Thread(target=lambda: others.append(apsw.Connection(":memory:")))
            thread.start()
            thread.join()
            return super().xFullPathname(name)

    UnhookedConnection(":memory:").close()
    hooks.append(seen.append)
    vfs = Meanwhile("meanwhile", "")
    try:
        UnhookedConnection(str(tmp_path / "db"), vfs="meanwhile").close()
    finally:
        vfs.unregister()
    assert len(others) == 1
    assert seen == others


@pytest.mark.slow
def test_no_module_opens_a_connection_that_has_hooks() -> None:
    assert [
        path.relative_to(ROOT)
        for path in ROOT.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "apsw.Connection"
    ] == []

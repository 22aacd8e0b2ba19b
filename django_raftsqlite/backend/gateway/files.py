"""Access to a node's database file from a helper process, which runs no node and never changes the file."""

from __future__ import annotations

from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import NamedTuple

import apsw

from ...core.sqlite import forking
from ...core.sqlite.determinism.connections import SQLiteConnection, open_reader
from ...core.sqlite.determinism.functions import Registrar, register
from ...core.sqlite.file.overlay import open_overlay
from ...core.sqlite.free_space import best_place


def tables_made_by(definition: str) -> list[str]:
    """Return the names that a definition adds to an empty database with only SQLite's modules. Raises apsw.Error."""
    with forking.opening, closing(SQLiteConnection(":memory:")) as empty:
        empty.execute(definition)
        return [str(name) for (name,) in empty.execute("SELECT name FROM sqlite_schema")]


class DatabaseFile(NamedTuple):
    """A database file's ``path``, and the ``registrars`` that add the project's SQL functions to a connection.

    The caller closes each connection. The methods raise APSW's exceptions.
    """

    path: Path
    registrars: tuple[Registrar, ...]

    def open_reader(self) -> SQLiteConnection:
        return open_reader(self.path, self.registrars)

    def overlay(self) -> AbstractContextManager[SQLiteConnection]:
        """Lend a connection whose writes never reach the file. The process must not otherwise have the file open."""
        return open_overlay(self.path, self.registrars)

    def temporary_folder(self) -> Path:
        """Return a folder with room for temporary files. Raises OSError."""
        return best_place(self.path).folder

    def open_other(self, path: Path | None, *, writable: bool = True) -> SQLiteConnection:
        """Open another, unreplicated SQLite file, which must exist. With None, open an empty database in memory."""
        flags = apsw.SQLITE_OPEN_READWRITE if writable else apsw.SQLITE_OPEN_READONLY
        with forking.opening:
            connection = SQLiteConnection(":memory:" if path is None else str(path), flags=flags)
        register(connection, self.registrars)
        return connection

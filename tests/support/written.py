"""Rows that name the one before them, so that a database shows whether it is of one history."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

import apsw

from django_raftsqlite.raft.members import Members
from django_raftsqlite.raft.storage.flatfile import records

from .scratch import scratch_folder

TABLE = "CREATE TABLE written (n INTEGER PRIMARY KEY, name TEXT UNIQUE, behind TEXT)"
LAST = "SELECT name FROM written ORDER BY n DESC LIMIT 1"
WRITE = f"INSERT INTO written (name, behind) SELECT ?, ({LAST}) RETURNING behind"
_ROWS = "SELECT name, behind FROM written ORDER BY n"
_NAME = re.compile(rb"<\d+>")


class Mixed(AssertionError):
    """A row is behind another one here than there."""


class Written:
    """``behind`` has for each row the one before it; ``acknowledged`` are those that must be somewhere."""

    def __init__(self) -> None:
        self._count = 0
        self.behind: dict[str, str | None] = {}
        self.acknowledged: set[str] = set()

    def name(self) -> str:
        """That of another row."""
        self._count += 1
        return f"<{self._count}>"

    def acknowledge(self, name: str, behind: str | None, where: str) -> None:
        """Its author was told that it is there. Raises Mixed."""
        self._place(name, behind, where)
        self.acknowledged.add(name)

    def _place(self, name: str, behind: str | None, where: str) -> None:
        known = self.behind.setdefault(name, behind)
        if known != behind:
            raise Mixed(f"histories are mixed: {name} is behind {behind} on {where}, and {known} elsewhere")

    def rows(self, database: Path, *, waiting: bool = True) -> list[str]:
        """What a database holds, which must be one history; ``waiting``: with the -wal beside it. Raises Mixed."""
        found = _read(database, _ROWS, waiting=waiting)
        before = None
        for name, behind in found:
            if behind != before:
                raise Mixed(f"histories are mixed: {database} has {name} behind {before}, it was behind {behind}")
            self._place(name, behind, str(database))
            before = name
        return [name for name, _ in found]

    def on_disk(self, database: Path, *, waiting: bool = True) -> set[str]:
        """What a node's database and log hold. Raises Mixed."""
        commands = _read(_log(database), "SELECT command FROM entry")
        for (salt,) in _read(_log(database), "SELECT value FROM meta WHERE key = 'flat_salt'"):
            with suppress(FileNotFoundError):
                commands += [(record,) for record in records(Path(f"{_log(database)}-flat"), salt)]
        logged = {name.decode() for (command,) in commands for name in _NAME.findall(command)}
        return logged | set(self.rows(database, waiting=waiting))


def members(database: Path) -> Members:
    """Who the members of a node's group are, by its log."""
    found = _read(_log(database), "SELECT idx, members FROM members ORDER BY idx DESC LIMIT 1")
    return Members.decode(*found[0]) if found else Members.none()


def listed(names: Iterable[str]) -> str:
    """In their order."""
    return " ".join(sorted(names, key=lambda name: int(name[1:-1])))


def _log(database: Path) -> Path:
    return database.with_name(f"{database.name}.raft") / "log.sqlite3"


def _read(path: Path, sql: str, *, waiting: bool = True) -> list[tuple]:  # type: ignore[type-arg]
    """What a database holds whose process is dead, has been stopped, or stands still; the files stay as they are."""
    if not path.exists():
        return []
    with scratch_folder() as folder:
        copy = folder / "copy"
        for suffix in ("", "-wal", "-journal") if waiting else ("",):
            with suppress(FileNotFoundError):
                copy.with_name(f"copy{suffix}").write_bytes(path.with_name(path.name + suffix).read_bytes())
        try:
            with closing(apsw.Connection(str(copy))) as connection:
                connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
                return connection.execute(sql).fetchall()
        except apsw.Error:
            return []  # empty, or nobody's

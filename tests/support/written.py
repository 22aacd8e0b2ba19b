"""A workload in which each row names the preceding row, so that a database that mixes histories can be detected."""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

import apsw

from django_raftsqlite.core.raft.members import Members
from django_raftsqlite.core.raft.storage.flatfile import records

from .scratch import scratch_folder

TABLE = "CREATE TABLE written (n INTEGER PRIMARY KEY, name TEXT UNIQUE, behind TEXT)"
LAST = "SELECT name FROM written ORDER BY n DESC LIMIT 1"
WRITE = f"INSERT INTO written (name, behind) SELECT ?, ({LAST}) RETURNING behind"
_ROWS = "SELECT name, behind FROM written ORDER BY n"
_NAME = re.compile(rb"<\d+>")


class Mixed(AssertionError):
    """A row has different predecessors in two places, which shows that histories were mixed."""


class Written:
    """A record of the rows that a test has written.

    ``behind`` maps each row to the preceding row. ``acknowledged`` holds the rows that must survive on some node.
    """

    def __init__(self) -> None:
        self._count = 0
        self.behind: dict[str, str | None] = {}
        self.acknowledged: set[str] = set()

    def name(self) -> str:
        """Return a unique name for a new row."""
        self._count += 1
        return f"<{self._count}>"

    def acknowledge(self, name: str, behind: str | None, where: str) -> None:
        """Record that the write of a row was acknowledged. Raise Mixed if the row had another predecessor before."""
        self._place(name, behind, where)
        self.acknowledged.add(name)

    def _place(self, name: str, behind: str | None, where: str) -> None:
        known = self.behind.setdefault(name, behind)
        if known != behind:
            raise Mixed(f"histories are mixed: {name} is behind {behind} on {where}, and {known} elsewhere")

    def rows(self, database: Path, *, waiting: bool = True) -> list[str]:
        """Return the names of a database's rows in order. Raise Mixed unless the rows belong to one history.

        With ``waiting``, the -wal file beside the database is read too.
        """
        found = _read(database, _ROWS, waiting=waiting)
        before = None
        for name, behind in found:
            if behind != before:
                raise Mixed(f"histories are mixed: {database} has {name} behind {before}, it was behind {behind}")
            self._place(name, behind, str(database))
            before = name
        return [name for name, _ in found]

    def on_disk(self, database: Path, *, waiting: bool = True) -> set[str]:
        """Return the names of the rows in a node's database and log. Raise Mixed if the database mixes histories."""
        commands = _read(_log(database), "SELECT command FROM entry")
        for (salt,) in _read(_log(database), "SELECT value FROM meta WHERE key = 'flat_salt'"):
            with suppress(FileNotFoundError):
                commands += [(record,) for record in records(Path(f"{_log(database)}-flat"), salt)]
        logged = {name.decode() for (command,) in commands for name in _NAME.findall(command)}
        return logged | set(self.rows(database, waiting=waiting))


def members(database: Path) -> Members:
    """Return the members of a node's cluster, according to the node's log."""
    found = _read(_log(database), "SELECT idx, members FROM members ORDER BY idx DESC LIMIT 1")
    return Members.decode(*found[0]) if found else Members.none()


def listed(names: Iterable[str]) -> str:
    """Return the row names in numerical order, separated by spaces."""
    return " ".join(sorted(names, key=lambda name: int(name[1:-1])))


def _log(database: Path) -> Path:
    return database.with_name(f"{database.name}.raft") / "log.sqlite3"


def _read(path: Path, sql: str, *, waiting: bool = True) -> list[tuple]:  # type: ignore[type-arg]
    """Query a copy of a database whose process is dead, stopped or idle. The original files stay unchanged."""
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
            return []  # the database is empty, or is not a node's database

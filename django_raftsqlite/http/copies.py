"""The database as a file, without the package's own tables; and a file, or a text of SQL, in the place of it."""

from __future__ import annotations

import gzip
import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import IO

from django.http import HttpRequest

from ..backups.places import BLOCK, Folder
from ..backups.restoring import from_file
from ..backups.taking import scratch_folder, take_backup
from ..gateway import PREFIX, Gateway, SQLiteConnection
from ..sqlite.copying import need_space
from ..sqlite.text import quoted, statements, traits
from .limits import MIB, MOST_LOADED, Refused
from .parsing import ClientStatement
from .statements import ANSWERS, OURS

MAGIC = b"SQLite format 3\x00"
_LITERAL = "iif(typeof({0}) = 'text' AND instr({0}, char(0)), 'CAST(X''' || hex({0}) || ''' AS TEXT)', quote({0}))"
"""A column's value as SQL. quote() alone would cut a text off at its first null character."""


def copy_of(node: Gateway, query: Mapping[str, str]) -> IO[bytes]:
    """The database as a file, complete before anybody reads it, and gone when it is closed.

    ``query``: `fmt=sql` for text, with `tables=` for some of them only; `compress`, `vacuum`. Raises as copying does.
    """
    with scratch_folder(node.config) as folder:
        made = folder / "copy.sqlite3"
        node.copy_to(made)
        with closing(node.open_other(made)) as connection:
            _leave_out_ours(connection)
            if "vacuum" in query:
                connection.execute("VACUUM")
            if query.get("fmt", "").lower() == "sql":
                text = folder / "copy.sql"
                names = {name.strip() for name in query.get("tables", "").split(",") if name.strip()}
                with text.open("w", encoding="utf-8", errors="replace") as file:
                    file.writelines(_dump(connection, names))
                made = text
        if "compress" in query:
            packed = folder / "copy.gz"
            with made.open("rb") as file, gzip.open(packed, "wb", 6) as target:
                shutil.copyfileobj(file, target, BLOCK)
            made = packed
        return made.open("rb")


def _leave_out_ours(connection: SQLiteConnection) -> None:
    # One file; and nothing of what is dropped is to be found in its free pages.
    connection.pragma("journal_mode", "delete")
    connection.pragma("secure_delete", 1)
    tables = connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall()
    for (name,) in tables:
        if str(name).startswith(PREFIX) or name == ANSWERS:
            connection.execute(f"DROP TABLE {quoted(str(name))}")


def _dump(connection: SQLiteConnection, names: set[str]) -> Iterator[str]:
    """SQL that makes the database again, as rqlite writes it. ``names``: of these tables only, if there are any."""
    yield "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"
    kept = connection.execute("SELECT name FROM pragma_table_list WHERE type = 'shadow'").fetchall()
    shadows = {name for (name,) in kept}
    tables = "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND sql NOT NULL ORDER BY name"
    for name, sql in connection.execute(tables).fetchall():
        if name in shadows or str(name).startswith(OURS) or (names and name not in names):
            continue
        if name == "sqlite_sequence":
            yield 'DELETE FROM "sqlite_sequence";\n'
        elif name == "sqlite_stat1":
            yield 'ANALYZE "sqlite_master";\n'
        elif str(name).startswith("sqlite_"):
            continue
        else:
            yield f"{sql};\n"
        table = quoted(str(name))
        columns = connection.execute("SELECT name FROM pragma_table_info(?)", (name,)).fetchall()
        values = ", ".join(_LITERAL.format(quoted(str(column))) for (column,) in columns)
        for row in connection.execute(f"SELECT {values} FROM {table}"):
            yield f"INSERT INTO {table} VALUES({','.join(map(str, row))});\n"
    others = "SELECT tbl_name, sql FROM sqlite_schema WHERE type IN ('index', 'trigger', 'view') AND sql NOT NULL"
    if not names:
        for name, sql in connection.execute(others):
            if not str(name).startswith(OURS):
                yield f"{sql};\n"
    yield "COMMIT;\n"


def load_file(alias: str, node: Gateway, begun: bytes, rest: HttpRequest, backups: Path) -> None:
    """Put a SQLite file in the place of the group's content, after a backup of that into ``backups``.

    Raises Refused, RestoreFailed, BackupFailed, NoSpace and OSError; then nothing was replaced.
    """
    config = node.config
    with scratch_folder(config) as folder:
        path = folder / "loaded.sqlite3"
        with path.open("wb") as file:
            size, block = 0, begun
            while block:
                size += len(block)
                if size > MOST_LOADED:
                    raise Refused(f"the file is larger than {MOST_LOADED // MIB} MiB")
                need_space(folder, len(block))
                file.write(block)
                block = rest.read(BLOCK)
        with from_file(config, path) as ready:
            if _has_migrations(node, config.name) and not _has_migrations(node, ready.path):
                raise Refused(
                    "nothing was replaced: the database belongs to a Django project, but the file has no table"
                    " django_migrations. To load it anyway, use `manage.py raft load`"
                )
            take_backup(alias, config, Folder(backups, config.mode))
            ready.restore()


def _has_migrations(node: Gateway, path: Path) -> bool:
    with closing(node.open_other(path, writable=False)) as connection:
        return bool(connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'django_migrations'").fetchall())


def statements_of_dump(text: str) -> list[ClientStatement]:
    """What is to be run of a dump.

    It brings a transaction of its own, and turns foreign keys off, so that rows may come before the tables that they
    refer to: here, all tables come first.
    """
    found = [
        sql
        for sql in statements(text)
        if traits(sql).verb not in {"BEGIN", "COMMIT", "END"} and not _FOREIGN_KEYS.match(sql)
    ]
    if _FOREIGN_KEYS.match(text):
        found.sort(key=lambda sql: not _TABLE.match(sql))
    return [ClientStatement(sql) for sql in found]


_FOREIGN_KEYS = re.compile(r"\s*PRAGMA\s+foreign_keys\s*=", re.IGNORECASE)
_TABLE = re.compile(r"CREATE\s+(VIRTUAL\s+)?TABLE\b", re.IGNORECASE)

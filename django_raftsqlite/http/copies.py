"""Copies the database into a file without the package's own tables, and replaces it with a file."""

from __future__ import annotations

import gzip
import shutil
from collections.abc import Mapping
from contextlib import closing
from math import inf
from pathlib import Path
from typing import IO

from django.db import DatabaseError

from ..backend.cached_tables import CachedTables
from ..backend.gateway import Gateway, SQLiteConnection
from ..backend.web.http_tables import AllowedTables
from ..cache.restores import caches_to_empty, empty_caches
from ..core.sqlite.file.copying import need_space
from ..ops.backups.exporting import drop_our_parts
from ..ops.backups.places import BLOCK, Folder
from ..ops.backups.restoring import from_file
from ..ops.backups.taking import scratch_folder, take_backup
from ..storage.history import reused_names, storages_of
from .answers import logged
from .bodies import Stream
from .dumps import dump
from .limits import MIB, MOST_LOADED, Refused
from .statements import ANSWERS
from .tables import needs_permission

MAGIC = b"SQLite format 3\x00"


def copy_of(node: Gateway, query: Mapping[str, str], allowed: AllowedTables) -> IO[bytes]:
    """Copy the database into a temporary file, which is deleted when it is closed.

    ``query`` may have `fmt=sql` for a dump, `tables=` to limit the dump, `compress` and `vacuum`. Raises Refused, and
    the errors of copying.
    """
    as_text = query.get("fmt", "").lower() == "sql"
    names = {name.strip().lower() for name in query.get("tables", "").split(",") if name.strip() and as_text}
    if allowed.limited and not as_text:  # a file also has statistics, keys, and deleted rows in its free pages
        raise needs_permission("a backup without ?fmt=sql")
    with scratch_folder(node.config) as folder:
        made = folder / "copy.sqlite3"
        node.copy_to(made)
        with closing(node.file.open_other(made)) as connection:
            _leave_out_ours(connection)
            if "vacuum" in query:
                connection.execute("VACUUM")
            if as_text:
                text = folder / "copy.sql"
                with text.open("w", encoding="utf-8", newline="") as file:
                    file.writelines(dump(connection, names, allowed))
                made = text
        if "compress" in query:
            packed = folder / "copy.gz"
            with made.open("rb") as file, gzip.open(packed, "wb", 6) as target:
                shutil.copyfileobj(file, target, BLOCK)
            made = packed
        return made.open("rb")


def _leave_out_ours(connection: SQLiteConnection) -> None:
    # Without a WAL, the copy is a single file. secure_delete keeps the dropped data out of its free pages.
    connection.pragma("journal_mode", "delete")
    connection.pragma("secure_delete", 1)
    drop_our_parts(connection)
    connection.execute(f"DROP TABLE IF EXISTS {ANSWERS}")
    if connection.table_exists("main", "raftsqlite_cache"):  # it may hold sessions, and a restore would empty it
        connection.execute("DELETE FROM raftsqlite_cache")


def load_file(alias: str, node: Gateway, begun: bytes, rest: Stream, backups: Path) -> None:
    """Replace the cluster's database with a SQLite file, after taking a backup into ``backups``. Empty the caches.

    Raises Refused, RestoreFailed, BackupFailed, NoSpace and OSError; then nothing was replaced, unless the message
    says so.
    """
    if CachedTables(alias):
        raise Refused(
            "nothing was replaced: django-cachalot caches tables of this database, and would keep their old rows. Use"
            " `manage.py raft load`, and then `manage.py invalidate_cachalot`"
        )
    caches = caches_to_empty(alias)  # a wrong setting must raise before anything is changed
    config = node.config
    with scratch_folder(config) as folder:
        path = folder / "loaded.sqlite3"
        with path.open("wb") as file:
            size = 0
            block = begun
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
            _refuse_reused_names(alias, node, ready.path)
            take_backup(alias, config, Folder(backups, config.mode))
            ready.restore()
    try:
        empty_caches(alias, caches)
    except DatabaseError as error:
        advice = "when its cluster answers, call cache.clear()"
        raise Refused(logged(f"the file was loaded, but the cache was not emptied: {advice}", error)) from error


def _refuse_reused_names(alias: str, node: Gateway, path: Path) -> None:
    """Raise Refused if a row in the file names an upload whose name may belong to another upload by now."""
    with closing(node.file.open_other(path, writable=False)) as rows:
        try:
            is_doubtful = any(reused_names(storage, rows, inf) for storage in storages_of(alias))
        except DatabaseError as error:
            raise Refused(logged("nothing was replaced: the site's uploads cannot be read", error)) from error
    if is_doubtful:
        raise Refused(
            "nothing was replaced: rows of the file refer to names that may belong to other uploads now. Use"
            " `manage.py raft load`, which can give the names back"
        )


def _has_migrations(node: Gateway, path: Path) -> bool:
    with closing(node.file.open_other(path, writable=False)) as connection:
        return bool(connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'django_migrations'").fetchall())

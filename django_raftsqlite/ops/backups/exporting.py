"""Writes a backup, or the state at a past point in time, to a SQLite file. No node is opened for that."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any, TypeVar

import apsw

from ...core.common import files
from ...core.common.progress import SILENT, Progress
from ...core.common.temporary import locked_folder, machine_tag
from ...core.common.unhooked import UnhookedConnection
from ...core.node.api import NodeConfig
from ...core.sqlite.determinism.connections import open_for_inspection
from ...core.sqlite.file.copying import layout_of, need_space
from ...core.sqlite.free_space import use_best_temporary_folder
from ...core.sqlite.replay.restoring import prepare
from ...core.sqlite.service_tables import CHANGES, COMPANION
from ...core.sqlite.tables import drop_internal_tables
from ...core.sqlite.text import quoted
from .places import refuse_companion
from .restoring import RestoreFailed, restore_errors

T = TypeVar("T")

MODE = 0o600


def check_target(config: NodeConfig, target: Path) -> None:
    """Raise RestoreFailed or PlaceError unless ``target`` is a new file in an existing folder."""
    if target.resolve() == config.name.resolve():
        raise RestoreFailed(f"{target} is the NAME of the database itself: choose another file")
    # SQLite would apply a journal that it finds beside the new file.
    for path in (target, Path(f"{target}-wal"), Path(f"{target}-journal")):
        if os.path.lexists(path):
            raise RestoreFailed(f"{path} exists, and is never overwritten: choose the name of a new file")
    if not target.parent.is_dir():
        raise RestoreFailed(f"there is no directory {target.parent}")
    refuse_companion(target)


def export(config: NodeConfig, get: Callable[[Path], T], target: Path, progress: Progress = SILENT) -> T:
    """Check the database that ``get`` writes, save it as ``target``, and return the result of ``get``.

    The work is done in a temporary folder beside ``target``. Raises RestoreFailed.
    """
    check_target(config, target)
    with restore_errors(), locked_folder(target.parent, f".raftsqlite-{machine_tag()}-") as folder:
        fetched = Path(folder, "fetched.sqlite3")
        result = get(fetched)
        use_best_temporary_folder(fetched)
        need_space(folder, fetched.stat().st_size)
        progress.say("checking the database (PRAGMA integrity_check)")
        with closing(open_for_inspection(fetched)) as reader:
            layout = layout_of(reader)
        with files.replacing(target, draft=Path(folder, "prepared.sqlite3")) as prepared:
            prepare(fetched, prepared, layout, config.registrars, MODE)
            with closing(UnhookedConnection(str(prepared))) as writer:  # it notes the lock tokens for a restore
                drop_our_parts(writer)
            os.close(files.create(target, MODE))  # fails if somebody has taken the name meanwhile
        files.sync(target.parent)
    return result


def drop_our_parts(writer: apsw.Connection) -> None:
    """Drop what only a cluster needs from a copy of its database, so that plain SQLite can use the copy."""
    drop_internal_tables(writer)
    # Plain SQLite could not write beside those indexes. A consumer of a loaded file gets its triggers back.
    ours = f"name GLOB '{COMPANION}*' OR type = 'trigger' AND name GLOB '{CHANGES}*'"
    parts: Any = writer.execute(f"SELECT type, name FROM sqlite_schema WHERE {ours}")
    for kind, name in parts.fetchall():
        writer.execute(f"DROP {kind} {quoted(name)}")


def latest_migrations(path: Path) -> list[str]:
    """Return the last applied migration of each application in a database file, such as "shop.0007_stock"."""
    query = "SELECT app, name, max(id) FROM django_migrations GROUP BY app ORDER BY app"
    with closing(open_for_inspection(path)) as reader:
        try:
            rows: Any = reader.execute(query).fetchall()
        except apsw.SQLError:  # it was never migrated
            return []
    return [f"{app}.{name}" for app, name, _ in rows]

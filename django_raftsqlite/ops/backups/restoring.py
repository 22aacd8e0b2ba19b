"""Replaces a cluster's entire content with a backup or any other SQLite file."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import apsw

from ...core.common.encryption import NO_KEY, KeyFile, UnusableKey
from ...core.common.progress import SILENT, Progress
from ...core.driver.errors import borrowed
from ...core.driver.functions.capabilities import refuse_too_new_function
from ...core.exceptions import Error
from ...core.node.api import NodeConfig
from ...core.node.registry import open_node
from ...core.sqlite.file.copying import SPARE_BYTES, Layout, NoSpace, layout_of, need_space
from ...core.sqlite.replay.restoring import UnfitFile, definitions_in, prepare
from ...core.sqlite.tables import holds_tables
from .keeping import NoBackup, fetch
from .manifest import Manifest
from .places import Place, PlaceError
from .planner import UnreachableTarget
from .taking import scratch_folder, wait_for_archive

T = TypeVar("T")

TIMEOUT_SECONDS = 600.0
"""The timeout for each step of a restore: sending one part of the file, or applying the whole file."""
SPACE = 4
"""How many copies of the file a member needs room for.

They are the parts in the log, the parts in the database, the assembled file, and the WAL.
"""
_FAILURES = (UnfitFile, NoBackup, UnreachableTarget, UnusableKey, PlaceError, NoSpace, OSError, Error, apsw.Error)


class RestoreFailed(Exception):
    """A restore has failed. The database is unchanged, unless the message says otherwise."""


@dataclass(frozen=True, slots=True)
class Ready:
    """A file that was checked and can be restored. ``size`` is in bytes."""

    config: NodeConfig
    path: Path
    progress: Progress

    @property
    def size(self) -> int:
        return self.path.stat().st_size

    def restore(self, timeout: float = TIMEOUT_SECONDS) -> str:
        """Replace the cluster's content, and return the new lineage (hexadecimal). Raises RestoreFailed."""
        node = open_node(self.config)
        seen = 0
        try:
            _check_space(node.status(), self.size)
            with borrowed(node.readers) as reader:
                refuse_too_new_function(node, lambda: reader, definitions_in(self.path), self.config.timeout)
            # The archive must record this restore, to show that the states of the former database have ended.
            wait_for_archive(self.config)
            with self.progress.step("sending the database to the cluster", self.size) as advance:

                def sent(size: int) -> None:
                    nonlocal seen
                    advance(max(size - seen, 0))
                    seen = max(seen, size)

                lineage = node.restore(self.path, timeout=timeout, on_progress=sent)
                sent(self.size)
        except (Error, OSError, ValueError) as error:
            raise RestoreFailed(str(error)) from error
        return lineage.hex()


def _check_space(status: Mapping[str, Any], size: int) -> None:
    """Refuse a file that a member has no room for: that member could not apply the restore."""
    needed = SPACE * size + SPARE_BYTES
    for member in status["members"]:
        free = (member.get("space") or {}).get("free")
        if free is not None and free < needed:
            raise RestoreFailed(
                f"nothing was changed: {member['address']} has {free >> 20} MiB free on the disk of its database, "
                f"and about {needed >> 20} MiB are needed while it loads {size >> 20} MiB"
            )


@contextmanager
def restore_errors() -> Iterator[None]:
    """Turn the errors of a backup, an archive or a disk into RestoreFailed."""
    try:
        yield
    except _FAILURES as error:
        raise RestoreFailed(str(error)) from error


def fetch_backup(place: Place, manifest: Manifest, progress: Progress, target: Path, key: KeyFile = NO_KEY) -> None:
    """Write a backup's database to ``target``. Raises NoBackup, NoSpace, UnusableKey, PlaceError and OSError."""
    need_space(target.parent, 2 * manifest.database_size)  # the check makes a second copy
    with progress.step(f"fetching {manifest.file} from {place}", manifest.size) as advance:
        fetch(place, manifest, target, advance, key)


@contextmanager
def from_fetched(
    config: NodeConfig, fetch: Callable[[Path], T], progress: Progress = SILENT
) -> Iterator[tuple[Ready, T]]:
    """Check the database that ``fetch`` writes, and yield it with the result of ``fetch``. Raises RestoreFailed."""
    with restore_errors():
        layout = _layout_of(config)
        with scratch_folder(config) as folder:
            result = fetch(fetched := folder / "fetched.sqlite3")
            ready = _prepared(config, fetched, folder, layout, progress)
            fetched.unlink()
            yield ready, result


@contextmanager
def from_file(config: NodeConfig, path: Path, progress: Progress = SILENT) -> Iterator[Ready]:
    """Check a copy of a SQLite file, which other programs may have open. Raises RestoreFailed."""
    if not path.is_file():
        raise RestoreFailed(f"there is no file {path}")
    if config.name.exists() and path.samefile(config.name):
        raise RestoreFailed(f"{path} is this node's own database file")
    with restore_errors():
        layout = _layout_of(config)
        with scratch_folder(config) as folder:
            yield _prepared(config, path, folder, layout, progress)


def _prepared(config: NodeConfig, source: Path, folder: Path, layout: Layout, progress: Progress) -> Ready:
    need_space(folder, 2 * source.stat().st_size)
    progress.say("checking the database (PRAGMA integrity_check)")
    prepare(source, folder / "prepared.sqlite3", layout, config.registrars, config.mode)
    return Ready(config, folder / "prepared.sqlite3", progress)


def _layout_of(config: NodeConfig) -> Layout:
    with borrowed(open_node(config).readers) as reader:
        return layout_of(reader)


def catch_up(config: NodeConfig, timeout: float) -> None:
    """Wait until this machine's file has everything that its cluster has committed. Raises RestoreFailed."""
    try:
        open_node(config).read_barrier(timeout=timeout)
    except Error as error:
        raise RestoreFailed(
            f"{config.name.name} was not changed, because this node could not catch up: {error}"
        ) from error


def is_empty(config: NodeConfig, timeout: float = TIMEOUT_SECONDS) -> bool:
    """Return whether the cluster holds no tables but the package's own. Raises RestoreFailed.

    The file of a machine that has just joined is empty whatever its cluster holds, so the node catches up first.
    """
    catch_up(config, timeout)
    with restore_errors(), borrowed(open_node(config).readers) as reader:
        return not holds_tables(reader)

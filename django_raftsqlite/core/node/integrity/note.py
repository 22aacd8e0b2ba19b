"""The note (``file.json``) in which each hosting process records the database file's state for the next process."""

from __future__ import annotations

import json
import logging
import threading
from pathlib import Path
from typing import Any

import apsw

from ...common import files, old_files
from ...common.disks import NO_SPACE_ERRNOS
from ...common.interruptions import suppress
from ...sqlite.file import wal
from ...sqlite.file.checksums import Expected
from ...sqlite.file.clean_stop import FileIdentity, identify, identify_without_wal, is_intact_without_wal
from ..api import NodeConfig

REPLACED = FileIdentity(b"", -1, b"")
"""A file identity that matches no real file. As ``left``, it says that another file was put in place."""

logger = logging.getLogger("django_raftsqlite.node")

NAME = "file.json"


class FileNote:
    """The record (``file.json``) of the database file's state, which each hosting process leaves for the next one.

    With the note, a starting node detects lost writes, and changes that other programs made in the meantime.

    - ``complete`` means that the file still has every write that a reader has seen. Unsynced writes survive a killed
      process, but not a power failure.
    - ``left`` is the identity of the file after the last clean stop. The identity is based on content, since times
      and inodes change when a folder is moved.
    - ``changed`` describes how the file was changed, replaced or removed while no process hosted the node.
    - ``touched`` is set, to a description, if another program opened the file after the hosting process was killed.
      There is no way to tell whether that program wrote to the file.
    - ``known`` is the identity of the newest state that the main file was known to have.
    - ``lost`` is set to ``known`` if the file is gone and is rebuilt from the log. The rebuilt file must reach the
      same digest at that log index.
    - ``disputed`` means that another member's digest differed from this node's at the last stop. ``known`` may then
      be wrong, so a rebuilt file is not compared with it.
    - ``new`` means that the node began with an empty file, and has not caught up with the cluster since.

    A killed process leaves a -wal file, which SQLite applies to any database file of the matching name. So the note
    also records the identity of the main file without the WAL. If the main file is older than that at the next start,
    it was swapped for another file, such as a backup. The file also counts as swapped if its pages still lack the
    checksums that :meth:`expect` has recorded.

    One thread uses the note, except that the apply thread calls :meth:`written_back` and :meth:`expect`.
    """

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._path = config.folder / NAME
        stored = self._read()
        self.complete = bool(stored and stored["complete"] and (stored["synced"] or stored["boot"] == boot() != ""))
        self.new = bool(stored and stored.get("new"))
        self.disputed = bool(stored and stored.get("disputed"))
        self._begun = False
        self._expected: Expected | None = None
        self._lock_inode = self._read_lock_inode()
        self._mutex = threading.Lock()
        self._written: FileIdentity | None = None
        self.left: FileIdentity | None = None
        self.changed: str | None = None
        self.touched: str | None = None
        self.known: FileIdentity | None = stored["whole"] or stored["written"] if stored else None
        self.lost: FileIdentity | None = None
        if stored is not None:
            self.touched = stored["touched"]
            self.left = stored["whole"]
            if config.durable or stored["boot"] == boot() != "":
                self._written = stored["written"]
            self.changed = self._find_change(stored["whole"], stored.get("expected"))
            if self.changed is not None:
                self._written = None

    def _read(self) -> dict[str, Any] | None:
        with suppress(OSError, ValueError, KeyError, TypeError):
            found = old_files.read_stop_note(self._config.folder) or json.loads(self._path.read_text())
            stored = old_files.upgrade_file_note(found)
            whole = _loaded(stored["whole"])
            kept = {key: stored[key] for key in ("boot", "complete", "synced", "touched", "new", "disputed")}
            kept["expected"] = stored["expected"] and Expected(*stored["expected"])
            return {**kept, "whole": whole, "written": _loaded(stored["written"]) or whole}
        return None

    def _find_change(self, left: FileIdentity | None, expected: Expected | None) -> str | None:
        database = self._config.name
        try:
            wal_bytes = database.with_name(f"{database.name}-wal").stat().st_size
        except FileNotFoundError:
            wal_bytes = None
        if not database.exists() or (wal_bytes and not database.stat().st_size):  # SQLite would delete that -wal
            self.complete = False
            return f"{database.name} is gone"
        if expected is not None:
            with database.open("rb") as file:
                is_back = expected.matches(file.fileno())
            if not is_back and not self._is_damaged():
                self.left = REPLACED
                return f"{database.name} was replaced while this node ran"
        if left is None:
            if wal_bytes is None:
                self.touched = f"another program had {database.name} open while no process hosted this node"
            elif wal_bytes and self._is_another():
                self.left = REPLACED
                return f"{database.name} was replaced while no process hosted this node"
        elif wal_bytes or self._identify() not in (None, left):
            return f"{database.name} changed since this node was stopped"
        return None

    def _is_damaged(self) -> bool:
        """Return whether the main file is still this node's, but is not intact without the WAL."""
        main_file = identify_without_wal(self._config.name)
        is_own = main_file is not None and self._written is not None and main_file.may_succeed(self._written)
        return is_own and not is_intact_without_wal(self._config.name, self._config.registrars)

    def _is_another(self) -> bool:
        """Return whether the main database file was swapped, so that the -wal file belongs to the former file."""
        database = self._config.name
        main_file = identify_without_wal(database)
        if main_file is None:
            return False
        together = self._identify()
        same = together is not None and together[1:] == main_file[1:]
        if main_file.in_wal_mode:
            # A WAL is never older than the main file to which it belongs.
            belongs = same or (together is not None and together.applied > main_file.applied)
            another = self._written is not None and not (belongs and main_file.may_succeed(self._written))
        else:  # a copy from a stopped node, or a backup; or a deleted -wal file reappeared after a power failure
            another = not same
        # A main file that is not intact without the WAL means that the process was killed while writing to the file.
        return another and is_intact_without_wal(database, self._config.registrars)

    def _identify(self) -> FileIdentity | None:
        try:
            return identify(self._config.name)
        except apsw.Error:  # the error is reported later, when the file is opened for use
            return None

    def begin(self) -> None:
        """Record that this process is about to change the database file. Idempotent. Raises OSError."""
        if self._begun:
            return
        self._begun = True
        self._put(durable=self._config.durable)
        old_files.delete_stop_note(self._config.folder)

    def caught_up(self) -> None:
        """Record that the database file has regained any writes that it lost in a power failure. Raises OSError."""
        self.complete = True
        self._put(durable=False)

    def set_new(self, new: bool) -> None:
        """Record whether the node began with an empty database and has not yet caught up with the cluster.

        Raises OSError if the record cannot be written; the attribute ``new`` is changed even then.
        """
        if new != self.new:
            self.new = new
            self._put(durable=self._config.durable)

    def written_back(self, written: FileIdentity) -> None:
        """Record the main file's identity after a WAL checkpoint. Called on the apply thread; never raises."""
        self._written = written
        with suppress(OSError):  # the note then keeps the older state
            self._put(durable=False)

    def compared(self) -> None:
        """Clear the record that another program opened the database file. Raises OSError.

        Call this once the file has proved unchanged or has been replaced.
        """
        self.touched = None
        self._put(durable=False)

    def expect(self, expected: Expected | None) -> bool:
        """Record the checksums that some pages of the main file should have but do not, or None if all pages match.

        Return False if the node's folder has been removed or replaced. Raises OSError.
        """
        if expected != self._expected:
            self._expected = expected
            self._put(durable=self._config.durable)
        return self._read_lock_inode() == self._lock_inode

    def _read_lock_inode(self) -> int | None:
        with suppress(FileNotFoundError):
            return self._path.with_name("lock").stat().st_ino
        return None

    def keep(self, whole: FileIdentity | None) -> None:
        """Record that this process has closed the database file, so that the next start can detect changes to it.

        ``whole`` is the closed file's identity, or None if another connection still had the file open. Never raises.
        """
        database = self._config.name
        durable = self._config.durable
        try:
            if durable:
                if whole is None:
                    wal.sync(database.with_name(f"{database.name}-wal"))
                files.sync(database.parent)
            try:
                self._put(durable=durable, synced=True, whole=whole)
            except OSError as error:
                if error.errno not in NO_SPACE_ERRNOS:
                    raise
                self._path.unlink(missing_ok=True)  # the new note takes the space of the old one
                self._put(durable=durable, synced=True, whole=whole)
        except OSError:
            logger.warning("changes to %s while its node is stopped will not be detected", database, exc_info=True)
            with suppress(OSError):
                self._path.unlink(missing_ok=True)

    def _put(self, *, durable: bool, synced: bool = False, whole: FileIdentity | None = None) -> None:
        if self._read_lock_inode() not in (None, self._lock_inode):  # the folder belongs to a new database
            return
        with self._mutex, suppress(FileNotFoundError):  # a missing folder means that the node has never run
            content = {
                "boot": boot(),
                "complete": self.complete,
                "disputed": self.disputed,
                "expected": self._expected,
                "new": self.new,
                "synced": synced,
                "touched": self.touched,
                "whole": _stored(whole),
                "written": _stored(self._written),
            }
            files.put(self._path, json.dumps(content), durable=durable)
            if durable:
                files.sync(self._path.parent)


def _stored(whole: FileIdentity | None) -> list[Any] | None:
    return None if whole is None else [whole.header.hex(), whole.applied, whole.digest.hex()]


def _loaded(stored: list[Any] | None) -> FileIdentity | None:
    return (
        None if stored is None else FileIdentity(bytes.fromhex(stored[0]), int(stored[1]), bytes.fromhex(stored[2]))
    )


def boot() -> str:
    """Return the id of the machine's current boot, or "" if the system provides none."""
    with suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return ""

"""The note that each hosting process leaves to the next one: how it left the database file."""

from __future__ import annotations

import json
import logging
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import apsw

from ...common import files
from ...common.disks import NO_SPACE_ERRNOS
from ...sqlite.file import wal
from ...sqlite.file.clean_stop import FileIdentity, identify, identify_without_wal, is_intact_without_wal
from ..api import NodeConfig

REPLACED = FileIdentity(b"", -1, b"")
"""What no file is known by: what lies there at the next start is another one than the node had."""

logger = logging.getLogger("django_raftsqlite.node")

NAME = "file.json"
FORMER = "stopped.json"
"""The note of the first release, which compared sizes and times."""


class FileNote:
    """Reads what the last process left, and keeps the note as long as this one runs.

    ``complete``: the file holds all that was ever read of it. The system keeps what a killed process has written, and
    loses what was not synced with the machine's power. ``changed`` says what was done to a file that a clean stop
    left whole, as ``left``: found by its content, since times and inodes change when a folder is moved. ``touched``
    says that another program had the file open after a process was killed: whether it wrote to it, nothing tells.
    ``new``: the node began with an empty file, and has not caught up with its cluster since.

    A killed process leaves a -wal, which SQLite lays over whatever file is beside it. So the note also has what the
    file holds without it, ``_written``: one with less than that is another one, such as a backup.

    Used by one thread, but for :meth:`written_back`, which the apply thread calls.
    """

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._path = config.folder / NAME
        told = self._read()
        self.complete = bool(told and told["complete"] and (told["synced"] or told["boot"] == boot() != ""))
        self.new = bool(told and told.get("new"))
        self._begun = self._replaced = False
        self._mutex = threading.Lock()
        self._written: FileIdentity | None = None
        self.left: FileIdentity | None = None
        self.changed: str | None = None
        self.touched: str | None = None
        if told is not None:
            self.touched, self.left = told["touched"], told["whole"]
            if config.durable or told["boot"] == boot() != "":
                self._written = told["written"]
            self.changed = self._find_change(told["whole"])
            if self.changed is not None:
                self._written = None

    def _read(self) -> dict[str, Any] | None:
        with suppress(OSError, ValueError, KeyError, TypeError):
            told = json.loads((self._path.with_name(FORMER)).read_text())
            # It was there before an upgrade, or a downgrade; either way it is the newer one.
            kept = {"boot": told["boot"], "complete": True, "synced": "files" in told}
            return {**kept, "touched": None, "whole": None, "written": None}
        with suppress(OSError, ValueError, KeyError, TypeError):
            told = json.loads(self._path.read_text())
            whole = _loaded(told["whole"])
            kept = {key: told[key] for key in ("boot", "complete", "synced", "touched")} | {"new": told.get("new")}
            return {**kept, "whole": whole, "written": _loaded(told.get("written")) or whole}
        return None

    def _find_change(self, left: FileIdentity | None) -> str | None:
        database = self._config.name
        try:
            waiting = database.with_name(f"{database.name}-wal").stat().st_size
        except FileNotFoundError:
            waiting = None
        if not database.exists():
            self.complete = False
            return f"{database.name} is gone"
        if left is None:
            if waiting is None:
                self.touched = f"another program had {database.name} open while no process hosted this node"
            elif waiting and self._is_another():
                self.left = REPLACED
                return f"{database.name} was replaced while no process hosted this node"
        elif waiting or self._identify() not in (None, left):
            return f"{database.name} changed since this node was stopped"
        return None

    def _is_another(self) -> bool:
        """Whether the file is not the one that the -wal beside it belongs to."""
        database = self._config.name
        beneath = identify_without_wal(database)
        if beneath is None:
            return False
        together = self._identify()
        same = together is not None and together[1:] == beneath[1:]
        if beneath.in_wal_mode:
            # What is in a -wal is newer than what is in its file.
            belongs = same or (together is not None and together.applied > beneath.applied)
            another = self._written is not None and not (belongs and beneath.may_succeed(self._written))
        else:  # copied from a stopped node, or a backup; or the -wal came back with the machine's power
            another = not same
        # Otherwise it was killed while it was written to.
        return another and is_intact_without_wal(database)

    def _identify(self) -> FileIdentity | None:
        try:
            return identify(self._config.name)
        except apsw.Error:  # whoever opens it to use it will say so
            return None

    def begin(self) -> None:
        """This process is about to change the file; idempotent. Raises OSError."""
        if self._begun:
            return
        self._begun = True
        self._put(durable=self._config.durable)
        self._path.with_name(FORMER).unlink(missing_ok=True)

    def caught_up(self) -> None:
        """The file is complete now. Raises OSError."""
        self.complete = True
        self._put(durable=False)

    def set_new(self, new: bool) -> None:
        """Record whether the node has yet to catch up for the first time. Raises OSError, but ``new`` is set then."""
        if new != self.new:
            self.new = new
            self._put(durable=self._config.durable)

    def written_back(self, written: FileIdentity) -> None:
        """That is in the file without its -wal. Never raises; the apply thread."""
        self._written = written
        with suppress(OSError):  # then the note says less than it could
            self._put(durable=False)

    def compared(self) -> None:
        """Note that whoever touched the file wrote nothing to it, or that it was replaced. Raises OSError."""
        self.touched = None
        self._put(durable=False)

    def replaced(self) -> None:
        """Note that the file was replaced by another one while the node runs. The next process continues with that.
        Raises OSError.
        """
        self._replaced = True
        self._put(durable=self._config.durable)

    def keep(self, whole: FileIdentity | None) -> None:
        """This process has closed the file, as ``whole`` if nobody else had it open. Never raises."""
        database, durable = self._config.name, self._config.durable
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
        if self._replaced:
            synced, whole = True, REPLACED
        with self._mutex, suppress(FileNotFoundError):  # the folder's: the node has never run
            told = {
                "boot": boot(),
                "complete": self.complete,
                "new": self.new,
                "synced": synced,
                "touched": self.touched,
                "whole": _stored(whole),
                "written": _stored(self._written),
            }
            files.put(self._path, json.dumps(told), durable=durable)
            if durable:
                files.sync(self._path.parent)


def _stored(whole: FileIdentity | None) -> list[Any] | None:
    return None if whole is None else [whole.header.hex(), whole.applied, whole.digest.hex()]


def _loaded(stored: list[Any] | None) -> FileIdentity | None:
    return (
        None if stored is None else FileIdentity(bytes.fromhex(stored[0]), int(stored[1]), bytes.fromhex(stored[2]))
    )


def boot() -> str:
    """Return what identifies the time since the machine was started, if the system provides it."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""

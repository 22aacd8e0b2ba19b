"""Takes a backup: copies the live file, stores and verifies the copy, and then writes its manifest."""

from __future__ import annotations

import gzip
import io
import json
import logging
import os
import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import apsw

from ...core.common import files
from ...core.common.clock import monotonic
from ...core.common.encryption import OPTION, KeyFile, Undecryptable, UnusableKey
from ...core.common.progress import SILENT, Progress
from ...core.common.temporary import SCRATCH, abandoned, locked_folder, mark_in_use
from ...core.exceptions import Error, LeaseTimeout, Unavailable
from ...core.node.api import NodeConfig
from ...core.node.disk_space import MAX_FLOOR_BYTES, SHARE
from ...core.node.integrity.suspect import SuspectMarker
from ...core.node.log.archive_keys import NOTE, TURNED_OFF, require_plain
from ...core.node.registry import hosted_status, open_node
from ...core.node.status_types import NodeStatus
from ...core.node.telemetry.measures import LAST_BACKUP
from ...core.sqlite import forking
from ...core.sqlite.determinism.connections import SQLiteConnection
from ...core.sqlite.determinism.functions import register
from ...core.sqlite.file.copying import BYTES_AT_ONCE, SPARE_BYTES, NoSpace, copy_database, need_space
from ...core.sqlite.replay.restoring import UnfitFile, check_restorable
from ...core.sqlite.tables import Archive, State, load_archive, load_database, load_state
from ...core.version import __version__
from ...signals import send_backup_finished
from .keeping import NoBackup, find_backups, name_for, read_manifest
from .manifest import SUFFIX, Manifest
from .mounts import require_mounted
from .ownership import OwnerDescription, owner_of
from .places import BLOCK, OpenStorage, Place, PlaceError, StoragePlace, blocks_of, check_kept, digest_of

logger = logging.getLogger("django_raftsqlite.backups")

STORING = "storing-"
"""The prefix of a note in the node's folder that marks a backup as being stored.

The rest of the note's name is the backup's file name, and the note's content is the place. If the backup is
interrupted, the note lets a later backup remove the unfinished file.
"""
RESERVE_BYTES = MAX_FLOOR_BYTES + 2 * BYTES_AT_ONCE
"""The most bytes that a backup leaves free on the node's disk. The node refuses writes if too little is free."""


class BackupFailed(Exception):
    """No backup was taken, and any file that remains has no manifest. The message says why."""


def take_backup(
    alias: str,
    config: NodeConfig,
    place: Place,
    *,
    name: str | None = None,
    compress: bool = False,
    progress: Progress = SILENT,
    schedule: str | None = None,
) -> Manifest:
    """Copy the database as it is now, and store it in ``place`` with its manifest.

    ``name`` is the file's name, by default made of alias, time and log index. Any process of the node may call this,
    even while another one hosts it, and it blocks nobody. The manifest is written last, after the stored file was
    read back and compared. Sends :data:`~..signals.backup_finished`. Raises BackupFailed.
    """
    began = monotonic()
    tell = partial(send_backup_finished, alias, node=config.address, place=str(place))
    try:
        manifest = _BackupRun(alias, config, place, name, compress, progress, schedule).take()
    except BackupFailed as error:
        tell(manifest=None, seconds=monotonic() - began, error=error)
        raise
    _note(config, place, manifest)
    tell(manifest=manifest, seconds=monotonic() - began, error=None)
    return manifest


def take_for_another_program(alias: str, config: NodeConfig, place: Place, name: str) -> Manifest:
    """Take a backup that another program will move to its storage. It is not recorded as the node's last backup.

    The node catches up first, because that program could not warn that acknowledged writes are missing. Raises
    BackupFailed.
    """
    try:
        open_node(config).read_barrier(timeout=config.timeout)
    except Error as error:
        raise BackupFailed(f"{error}. To back up what this machine has: manage.py raft backup") from error
    return _BackupRun(alias, config, place, name, compress=False, progress=SILENT, schedule=None).take()


def back_up_after_switch(config: NodeConfig, switched: int) -> None:
    """Take a backup after the cluster has switched to another SQLite at the log index ``switched``.

    Nothing is done if the archive's storage has no backup of this database, or one from that index on. The new backup
    gets the compression and the schedule of the newest one, so that the same rule of retention removes it.
    """
    assert config.archive is not None and isinstance(config.archive.open, OpenStorage)
    alias = config.archive.open.alias
    place = config.archive.open()
    owner = owner_of(config, alias)
    manifests = filter(None, (each.manifest for each in find_backups(place)))
    own = [each for each in manifests if owner.whose(each) is OwnerDescription.OWN]
    if own and own[-1].index < switched:
        take_backup(alias, config, place, compress=bool(own[-1].compression), schedule=own[-1].schedule)


@dataclass(frozen=True, slots=True)
class _BackupRun:
    """One backup, from the live file to its place."""

    alias: str
    config: NodeConfig
    place: Place
    name: str | None
    compress: bool
    progress: Progress
    schedule: str | None

    def take(self) -> Manifest:
        identity = secrets.token_hex(16)
        try:
            key = self.config.backup_key.loaded()  # fails before the long steps
            require_mounted(self.config, self.place)
            problem = self._claim(identity)
            if problem is not None:
                self._catch_up()
            elif not wait_for_archive(self.config):
                self.progress.say(
                    "the archive has not started, so `raft restore --to` cannot start from this backup: restart all "
                    'nodes with OPTIONS["archive"], and take another one'
                )
            if not key:
                self._require_plain()
            elif TURNED_OFF in self.place.names():
                self.place.delete(TURNED_OFF)
            self._remove_unfinished()
            with scratch_folder(self.config) as folder:
                copy = folder / "copy.sqlite3"
                manifest = self._copy(copy, identity)
                kept, manifest = self._compressed(copy, manifest) if self.compress else (copy, manifest)
                kept, manifest = self._encrypted(kept, manifest, key) if key else (kept, manifest)
                if problem is not None:
                    manifest = replace(manifest, database=None)  # the database may never record this backup
                with self._noted(manifest):
                    self._store(kept, manifest)
            if isinstance(problem, LeaseTimeout):  # a long transaction held the write lock, and may have ended
                problem = self._claim(identity)
            if problem is not None:
                self.progress.say(
                    f"--keep will neither count nor remove {manifest.file} until it is adopted (raft backups "
                    f"--adopt): {problem}"
                )
            return manifest
        except (PlaceError, NoBackup, NoSpace, UnusableKey, Undecryptable, OSError, Error, apsw.Error) as error:
            raise BackupFailed(str(error)) from error

    @contextmanager
    def _writing(self, what: str, total: int) -> Iterator[Callable[[int], object]]:
        """Begin a step that may write to the node's disk. Each report of progress checks the free space."""
        with self.progress.step(what, total) as on_progress:

            def advance(size: int) -> None:
                keep_reserve(self.config)
                on_progress(size)

            yield advance

    def _compressed(self, copy: Path, manifest: Manifest) -> tuple[Path, Manifest]:
        """Replace the copy by a compressed file, unless the disk cannot hold both."""
        packed = copy.with_suffix(".gz")
        try:
            with self._writing("compressing", manifest.database_size) as advance:
                _compress(copy, packed, advance)
        except NoSpace as error:
            if self.name is not None:  # the user's name for the file may promise gzip
                raise
            packed.unlink()
            self.progress.say(f"the backup stays uncompressed: {error}")
            return copy, replace(manifest, file=manifest.file.removesuffix(".gz"), compression=None)
        copy.unlink()
        with packed.open("rb") as file:
            sha256, size = digest_of(file)
        return packed, replace(manifest, sha256=sha256, size=size)

    def _require_plain(self) -> None:
        """Refuse a plain backup if the site or the place has encrypted ones."""
        if _member_has_key(config := self.config):
            raise BackupFailed(f"the cluster encrypts its backups, but this process lacks {OPTION}: set it")
        own = config.archive.open() if config.archive else self.place
        remote = isinstance(self.place, StoragePlace)
        if (config.folder / NOTE).exists():
            require_plain(own, remembered=True)
        require_plain(self.place, thorough=remote)
        with suppress(PlaceError):  # a backup must be possible while the archive's storage is down
            require_plain(own if remote else self.place)

    def _encrypted(self, plain: Path, manifest: Manifest, key: KeyFile) -> tuple[Path, Manifest]:
        """Replace a file by an encrypted one. Storages may seek, so a pipe would not do."""
        kept = plain.with_suffix(".age")
        keep_reserve(self.config, manifest.size)
        with (
            self._writing("encrypting", manifest.size) as advance,
            plain.open("rb", BLOCK) as source,
            kept.open("wb", BLOCK) as target,
        ):
            public_key = key.encrypt(source.read, lambda block: advance(target.write(block)))
        plain.unlink()
        with kept.open("rb", BLOCK) as file:
            key.decrypt(file.read, len)  # proves that the key opens the whole file
            file.seek(0)
            sha256, size = digest_of(file)
        return kept, replace(
            manifest, file=self.name or f"{manifest.file}.age", sha256=sha256, size=size, key=public_key
        )

    def _claim(self, identity: str) -> Exception | None:
        """Record in the database that the backup is its own. Returns the reason if that fails."""
        try:
            open_node(self.config).claim_backup(bytes.fromhex(identity), timeout=self.config.timeout)
        except (Unavailable, LeaseTimeout) as error:
            return error
        return None

    def _catch_up(self) -> None:
        try:
            open_node(self.config).read_barrier(timeout=self.config.timeout)
        except Unavailable as error:
            if error.reason == "suspect":
                raise
            self.progress.say(f"this node may lack the newest writes: {error}")

    def _copy(self, copy: Path, identity: str) -> Manifest:
        config = self.config
        open_node(config).readers.permit()  # waits until the file has regained its state before a restart
        generation = SuspectMarker(config.folder).permit()
        moment = datetime.now(UTC)
        keep_reserve(config, config.name.stat().st_size)
        with self._writing("copying", config.name.stat().st_size) as advance:
            copied = copy_database(config.name, copy, config.mode, lambda: advance(BYTES_AT_ONCE))
        if SuspectMarker(config.folder).permit() != generation:
            raise BackupFailed("this node's file was replaced while it was copied")
        state, archive, database = self._check(copy)
        with copy.open("rb") as file:
            sha256, size = digest_of(file)
        made = name_for(self.alias, moment, copied.index, identity, compress=self.compress)
        return Manifest(
            file=made if self.name is None else self.name,
            alias=self.alias,
            time=moment.isoformat(timespec="milliseconds"),
            index=state.applied_index,
            term=state.applied_term,
            lineage=state.lineage.hex(),
            version=state.version,
            digest=state.digest.hex(),
            archive=None if archive is None else archive.name.hex(),
            size=size,
            sha256=sha256,
            database_size=size,
            database_sha256=sha256,
            compression="gzip" if self.compress else None,
            node=config.address,
            package=__version__,
            sqlite=apsw.sqlite_lib_version(),
            id=identity,
            database=None if database is None else database.hex(),
            schedule=self.schedule,
            edits=edits_in(open_node(config).status()),
        )

    def _check(self, copy: Path) -> tuple[State, Archive | None, bytes | None]:
        """Return the copy's state, archive and database id. Raises BackupFailed if a restore would refuse it."""
        self.progress.say("checking the copy")
        with forking.opening:
            connection = SQLiteConnection(str(copy), flags=apsw.SQLITE_OPEN_READWRITE)
        with closing(connection):
            # Without a WAL, the backup can be opened in a read-only directory.
            connection.pragma("journal_mode", "delete")
            register(connection, self.config.registrars)
            try:
                check_restorable(connection, "the database")
            except UnfitFile as error:
                raise BackupFailed(str(error)) from error
            return load_state(connection), load_archive(connection), load_database(connection)

    @contextmanager
    def _noted(self, manifest: Manifest) -> Iterator[None]:
        """Leave a note for :meth:`_remove_unfinished` unless the block succeeds."""
        if self.name is not None:  # a name that the user chose may belong to another file by then
            yield
            return
        note = self.config.folder / f"{STORING}{manifest.file}"
        with os.fdopen(files.create(note, self.config.mode), "wb", buffering=0) as file:
            if mark_in_use(file.fileno()):
                file.write(os.fsencode(str(self.place)))
            yield
            note.unlink()

    def _remove_unfinished(self) -> None:
        """Remove the files without a manifest that this node's interrupted backups have left in the place."""
        for note in abandoned(self.config.folder, f"{STORING}*"):
            name = note.name.removeprefix(STORING)
            with suppress(OSError, PlaceError):  # the next backup tries again
                if os.fsdecode(note.read_bytes()) == str(self.place):
                    if name in (names := self.place.names()) and name + SUFFIX not in names:
                        self.place.delete(name)
                    note.unlink()

    def _store(self, kept: Path, manifest: Manifest) -> None:
        place = self.place
        progress = self.progress
        if taken := {manifest.file, manifest.file + SUFFIX}.intersection(place.names()):  # a failure removes both
            raise PlaceError(f"{min(taken)} already exists in {place}: choose another name")
        with self._writing(f"writing {manifest.file} to {place}", manifest.size) as advance, kept.open("rb") as file:
            try:
                place.write(manifest.file, file, advance)
            except PlaceError as error:
                if isinstance(error.__cause__, NoSpace):  # a storage on the node's disk keeps the partial file
                    place.delete(manifest.file)
                raise
        try:
            # The write may have created the directory, which this call then records.
            require_mounted(self.config, place)
            with progress.step("verifying the stored backup", manifest.size) as advance:
                check_kept(place, manifest.file, manifest.sha256, manifest.size, advance)
            place.write(manifest.file + SUFFIX, io.BytesIO(manifest.encode()), lambda _: None)
            if read_manifest(place, manifest.file) != manifest:
                raise PlaceError(f"the manifest in {place} is not what was written")
        except BaseException:
            for name in (manifest.file + SUFFIX, manifest.file):
                with suppress(PlaceError):
                    place.delete(name)
            raise


def wait_for_archive(config: NodeConfig) -> bool:
    """Wait until the leader has started the archive, if one is configured. Return False after the timeout.

    An archive lacks the log entries from before its start.
    """
    node = open_node(config)
    deadline = monotonic() + config.timeout
    while config.archive and not ((archive := (status := node.status())["archive"]) and archive["name"]):
        if (left := deadline - monotonic()) <= 0:
            return False
        with suppress(Unavailable):
            node.wait_for_entry(status["applied_index"], timeout=left)
    return True


def edits_in(status: NodeStatus | None) -> tuple[int, ...]:
    """Return the log index after each change that a node's archive may lack."""
    return () if status is None or status["archive"] is None else tuple(status["archive"].get("edits", ()))


def hosted_edits(config: NodeConfig) -> tuple[int, ...]:
    """Return the :func:`edits_in` the status of a node that runs and answers. No node is started."""
    with suppress(Error):
        return edits_in(hosted_status(config))
    return ()


def stop_encrypting(config: NodeConfig, place: Place) -> None:
    """Let ``place`` and the archive take plain files, until a machine with a key writes there. Raises PlaceError."""
    if config.backup_key or _member_has_key(config):
        raise BackupFailed(f"nothing was changed: first remove {OPTION} on all machines, and restart them")
    for each in (place, config.archive.open() if config.archive else place):
        require_mounted(config, each)
        if TURNED_OFF not in each.names():
            each.write(TURNED_OFF, io.BytesIO(b"\n"), lambda _: None)
    (config.folder / NOTE).unlink(missing_ok=True)


def _member_has_key(config: NodeConfig) -> bool:
    archive = open_node(config).status()["archive"]
    return bool(archive and any(archive["keys"].values()))


def _compress(source: Path, target: Path, advance: Callable[[int], object]) -> None:
    with source.open("rb") as file, target.open("wb") as raw, gzip.GzipFile("", "wb", 6, raw, mtime=0) as packed:
        packed.writelines(blocks_of(file, advance))


def keep_reserve(config: NodeConfig, size: int = 0) -> None:
    """Raise NoSpace unless the node's disk can take ``size`` more bytes and keep the node's floor free."""
    reserve = min(RESERVE_BYTES, shutil.disk_usage(config.folder).total // SHARE + 2 * BYTES_AT_ONCE)
    try:
        need_space(config.folder, size + max(reserve - SPARE_BYTES, 0))
    except NoSpace as error:
        raise NoSpace(f"the node's disk has no room for another copy of the database: at least {error}") from error


def scratch_folder(config: NodeConfig) -> AbstractContextManager[Path]:
    """Provide a temporary folder on the database's disk. Also removes those that killed processes have left."""
    return locked_folder(config.folder, SCRATCH)


def _note(config: NodeConfig, place: Place, manifest: Manifest) -> None:
    path = config.folder / LAST_BACKUP
    text = json.dumps({**asdict(manifest), "place": str(place)})
    try:
        files.put(path, text, durable=False, mode=config.mode, shared=True)
    except OSError as error:
        logger.warning("the backup could not be recorded in %s: %s", path, error)

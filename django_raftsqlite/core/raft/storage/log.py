"""The Raft log, stored in a separate SQLite file: entries, term, vote, members, and the first index."""

from __future__ import annotations

import os
import secrets
import struct
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import overload

import apsw
import msgpack
from pysyncobj.journal import Journal

from ...common import files
from ...common.clock import monotonic
from ...common.disks import NO_SPACE_ERRNOS, free_bytes
from ...common.file_locks import LockableFile, keep_exclusive_lock
from ...common.old_files import upgrade_log
from ...common.priority import PRIORITY
from ...common.unhooked import UnhookedConnection
from ..members import Members
from . import flatfile
from .abort_records import STEPS, AbortPhase, AbortRecord, decode_abort_record
from .milestones import Milestones

Entry = tuple[bytes, int, int]
"""A log entry as (command, index, term), in pysyncobj's order. The command is a type byte and the payload."""

_Row = tuple[int, int, int, bytes]  # A row of the table `entry`.

MAX_ENTRY = 8 * 1024 * 1024
"""The largest payload of one entry, in bytes. An entry is never split, so it must fit into one message."""

CONFIGURATION = b"\x10"
"""The type byte of an entry that holds a new configuration of the members."""


HEADROOM = 512 * 1024
"""The bytes that are preallocated at the end of the log's -wal file.

They keep the log writable if the application's database briefly fills the disk.
"""

_CHECKPOINT_FRAMES = 1000  # SQLite's own default

_APPLICATION_ID = 0x52665371
_APPLICATION_ID_ABORT_RECORDS = 0x52665372
"""The SQLite ``application_id`` of a log file that has ever held an abort record.

Older releases would mistake an abort record for an empty entry; this id makes them refuse the log.
"""
_FORMAT = 2
_FORMAT_FLAT = 3
"""The ``user_version`` of a log whose newest entries may be outside SQLite, in the append-only "-flat" file.

The tables are the same as in format 2.
"""
_SALT = "flat_salt"
"""The metadata key for the random tag that distinguishes valid records in the "-flat" file from outdated ones."""
_BLOCK_ENTRIES = 64
_BLOCK_BYTES = 1024 * 1024
_TRUNCATE_ENTRIES = 512
_TRUNCATE_BYTES = 1024 * 1024
"""The most bytes (roughly) that one :meth:`RaftLog.compact` call drops, so that no heartbeat is delayed."""
_SCAN_ENTRIES = 20_000
_PAGE_BYTES = 4096
_FRAME_BYTES = _PAGE_BYTES + 24  # a page in the -wal
_WAL_HEADER_BYTES = 32
_ROW_BYTES = 16  # The size of an entry's row without the command.
_COMMITTED = "committed"
"""The metadata key for the highest index known to be committed, which is stored for the next start."""
_MILESTONES = "milestones"
"""The metadata key for the index, term and checksum of each term's first few entries, which outlive truncation."""
_ARRIVING = "arriving_milestones"
"""The metadata key for the checksums of each term's first entries, as received with a snapshot not yet installed."""
_NOTHING: bytes = msgpack.packb([])
_ADDRESSES = "addresses"
"""The metadata key for the addresses that an operator assigned to members, keyed by member id."""
_HEADER = struct.Struct("<qq")

_SCHEMA = """
CREATE TABLE entry (idx INTEGER PRIMARY KEY, term INTEGER NOT NULL, crc INTEGER NOT NULL, command BLOB NOT NULL);
CREATE TABLE meta (key TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
"""
# Format 2 adds this table to format 1.
_MEMBERS = "CREATE TABLE members (idx INTEGER PRIMARY KEY, members BLOB NOT NULL)"
_INSERT = "INSERT INTO entry VALUES (?, ?, ?, ?)"


class LogFault(Exception):
    """The log can no longer be trusted or written, so the member must stop acknowledging and voting.

    The message gives the reason, for the status and the operator.
    """


class StateMismatch(LogFault):
    """The log is intact, but the state machine's file did not result from this log."""


def _checksum(command: bytes, index: int, term: int) -> int:
    return zlib.crc32(command, zlib.crc32(_HEADER.pack(index, term)))


Mark = tuple[int, int]
"""An entry's term and checksum."""


class LogSlice(Sequence[Entry]):
    """A lazy view of a range of the log, which reads each entry on access.

    The view is valid until the next write to the log.
    """

    __slots__ = ("_log", "_range")

    def __init__(self, log: RaftLog, indexes: range) -> None:
        self._log = log
        self._range = indexes

    def __len__(self) -> int:
        return len(self._range)

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> LogSlice: ...
    def __getitem__(self, item: int | slice) -> Entry | LogSlice:
        if isinstance(item, slice):
            return LogSlice(self._log, self._range[item])
        return self._log.entry(self._range[item])

    def __iter__(self) -> Iterator[Entry]:
        return (self._log.entry(index) for index in self._range)


class RaftLog(Journal):  # type: ignore[misc]
    """Raft's persistent state (Raft paper, figure 2) behind pysyncobj's Journal interface.

    Writes are buffered in an open SQLite transaction. :meth:`sync` commits the transaction with one fsync of the WAL
    (``synchronous=FULL``); no write may be acknowledged before then. ``path`` is created with ``mode`` regardless of
    the umask, and locked against other processes while open. Without ``durable`` nothing is fsynced.

    After :meth:`use_flat_file`, a sync that covers only appended entries writes them to a small flat file beside the
    SQLite file, which is cheaper. Any other sync is a SQLite commit, which atomically takes over the flat file's
    entries and invalidates that file's content. So a change of term, vote or members, or a truncation, never depends
    on two files. Opening and closing the log also move the flat file's entries into SQLite.

    Invariants: indexes are contiguous from ``first_index`` to ``last_index``. The entry ``first_index`` is already
    part of the state machine's state, or is the very first entry; only that entry's term is used. An entry at or
    below the commit index is never replaced. ``durable_index <= last_index``. The newest entries are cached in
    memory, up to ``tail_bytes`` and ``tail_entries``; all others are read from the file and verified by checksum.

    ``members`` is the newest configuration in the log, committed or not. A configuration is in force from the moment
    its entry is written, for as long as the entry exists (Raft thesis section 4.1). The configuration in force at
    ``first_index`` is stored beside the entries. ``abort_records`` lists the log's abort records, committed or not;
    ``had_abort_records`` stays true after the abort records are truncated. ``found_index`` is the last index at the
    time when the log was opened.

    After one method has raised LogFault, all others raise LogFault too. Only one thread uses an instance. ``synced``
    is called with the duration of each fsync in seconds. ``changed`` is called after each new entry, term or commit
    index, before any message can tell of it.
    """

    def __init__(
        self,
        path: Path,
        *,
        mode: int = 0o600,
        durable: bool = True,
        tail_bytes: int = 8 * 1024 * 1024,
        tail_entries: int = 16384,
    ) -> None:
        self.path = path
        self.fault: str | None = None
        # Whether the fault is only a lack of disk space. A failed fsync never counts as that.
        self.full = False
        self.dirty = False
        self.synced: Callable[[float], object] = lambda _seconds: None
        self.changed: Callable[[], object] = lambda: None
        self._tail_bytes = tail_bytes
        self._tail_entries = tail_entries
        self._tail: dict[int, Entry] = {}
        self._tail_first = 0
        self._tail_size = 0
        self._block: list[Entry] = []
        self._configurations: list[Members] = []
        self.abort_records: list[AbortRecord] = []
        self._wal_path = path.with_name(f"{path.name}-wal")
        self._flat_path = path.with_name(f"{path.name}-flat")
        self._flat: flatfile.FlatFile | None = None
        self._mode = mode
        self._must_commit = False
        self._unstored: list[_Row] = []  # Appended rows not yet passed to SQLite.
        self._unsynced: list[_Row] = []  # The rows of the next flat file record.
        self._lock: LockableFile | None = None
        with suppress(FileExistsError):
            os.close(files.create(path, mode))  # SQLite gives the WAL the same mode
            files.sync(path.parent)
        try:
            self._connection: apsw.Connection | None = UnhookedConnection(str(path), flags=apsw.SQLITE_OPEN_READWRITE)
            self._open(durable)
            self._lock = keep_exclusive_lock(path)
        except apsw.BusyError as error:
            self.close()
            raise self._fail(f"another process has the Raft log {path} open") from error
        except (apsw.Error, OSError) as error:
            self.close()
            raise self._fail(f"the Raft log {path} cannot be opened: {error}") from error
        except LogFault:
            self.close()
            raise

    def _open(self, durable: bool) -> None:
        self._execute("PRAGMA fullfsync=ON")  # F_FULLFSYNC on macOS, also at checkpoints; no effect on Linux
        # With exclusive locking set before WAL, the WAL index stays in this process's memory and no -shm file is
        # made.
        self._execute("PRAGMA locking_mode=EXCLUSIVE")
        self._execute("PRAGMA journal_mode=" + ("WAL" if durable else "MEMORY"))
        self._execute("PRAGMA synchronous=" + ("FULL" if durable else "OFF"))
        self._execute("PRAGMA wal_autocheckpoint=0")  # see _maintain_wal
        self._execute("BEGIN EXCLUSIVE")
        self._create_or_upgrade()
        before = dict(self._execute("SELECT key, value FROM meta WHERE key IN ('opened', ?)", (_MILESTONES,)))
        # Unsynced writes of a killed process are visible here and would count as durable. This write forces a commit
        # whose fsync makes them durable.
        self._opened = secrets.token_bytes(8)
        self._set("opened", self._opened)
        # Discard the milestones if a release without milestones has opened the log since, and may have begun new
        # terms.
        written_by, known = msgpack.unpackb(before.get(_MILESTONES, b"\x92\xc0\x90"))
        self.milestones = Milestones(known if written_by == before.get("opened") else ())
        self._set(_MILESTONES, self._packed_milestones())
        self._execute("COMMIT")
        if durable:
            files.sync(self.path.parent)
        meta = dict(self._execute("SELECT key, value FROM meta"))
        self._meta: dict[str, bytes] = meta
        self.first_index = int(meta["first_index"])
        self._term = int(meta.get("term", b"0"))
        self._vote = meta["vote"].decode() if meta.get("vote") else None
        ((first, last),) = self._execute("SELECT (SELECT min(idx) FROM entry), (SELECT max(idx) FROM entry)")
        self.last_index: int = self.first_index - 1 if last is None else last
        if last is not None and first != self.first_index:
            raise self._fail(f"the Raft log {self.path} begins at entry {first} instead of {self.first_index}")
        self.durable_index = self.found_index = self.last_index
        self._tail_first = self.last_index + 1
        # The first entry counts as committed: it is the same on every member, whichever entries follow.
        self._noted = int(meta.get(_COMMITTED, b"0"))
        self._commit = min(max(self.first_index, self._noted), self.last_index)
        if last is not None:
            self._remember(self.entry(last))
        self._read_members()
        self._read_abort_records()

    def _create_or_upgrade(self) -> None:
        """Give a new file the schema, bring an older one up to date, and refuse any other."""
        (application,), (version,) = self._execute("PRAGMA application_id") + self._execute("PRAGMA user_version")
        self.had_abort_records: bool = application == _APPLICATION_ID_ABORT_RECORDS
        if self.had_abort_records:
            application = _APPLICATION_ID
        if application == _APPLICATION_ID:
            version = upgrade_log(self._execute, version, _MEMBERS)
        if (application, version) == (0, 0):
            for statement in _SCHEMA.strip().split(";\n"):
                self._execute(statement)
            self._execute(_MEMBERS)
            self._execute(f"PRAGMA application_id={_APPLICATION_ID}")
            self._execute(f"PRAGMA user_version={_FORMAT}")
            self._set("first_index", b"1")
            self._set("member_id", secrets.token_bytes(16))
        elif (application, version) == (_APPLICATION_ID, _FORMAT_FLAT):
            self._take_in_flat_file()
        elif (application, version) != (_APPLICATION_ID, _FORMAT):
            raise self._fail(f"{self.path} is not a Raft log of this version (found format {version})")

    def _read_abort_records(self) -> None:
        if self.had_abort_records:
            steps = bytes([min(AbortPhase)]), bytes([max(AbortPhase)])
            rows = self._execute(
                "SELECT idx FROM entry WHERE substr(command, 1, 1) BETWEEN ? AND ? ORDER BY idx", steps
            )
            self.abort_records = [decode_abort_record(index, self.entry(index)[0]) for (index,) in rows]

    def _take_in_flat_file(self) -> None:
        """Copy into SQLite the entries that the previous process appended only to the "-flat" file beside the log.

        The entries cannot simply stay in that file. If an fsync of the file failed, the page cache may show entries
        that the disk lacks, and only writing them again makes them durable.
        """
        ((salt,),) = self._execute("SELECT value FROM meta WHERE key = ?", (_SALT,))
        try:
            rows = [row for record in flatfile.records(self._flat_path, salt) for row in msgpack.unpackb(record)]
        except (FileNotFoundError, ValueError) as error:
            problem = error if isinstance(error, ValueError) else "it is missing"
            raise self._fail(
                f"the newest entries of the Raft log are in {self._flat_path}, but {problem}. If the directory was "
                "copied, copy all of it again while its node is stopped. Otherwise move it and the database's files "
                "aside: a member then catches up, and a standalone node needs `manage.py raft load MOVED_DATABASE`"
            ) from error
        self._check().executemany(_INSERT, rows)
        self._execute(f"PRAGMA user_version={_FORMAT}")

    def use_flat_file(self) -> None:
        """Until the log is closed, append new entries to a small flat file first, and move them into SQLite later.

        Syncing that file is cheaper than a SQLite commit. Raises OSError if the file cannot be created; the log then
        works as before.
        """
        if self._flat is None:
            self._begin()
            self._flat = flatfile.FlatFile(self._flat_path, self._mode)
            self._write(f"PRAGMA user_version={_FORMAT_FLAT}", ())

    def _read_members(self) -> None:
        rows = self._execute("SELECT idx, members FROM members ORDER BY idx")
        try:
            self._configurations = [Members.decode(index, data) for index, data in rows]
        except ValueError as error:
            raise self._fail(f"the Raft log {self.path} is damaged: {error}") from error

    @property
    def members(self) -> Members:
        """The cluster's current configuration, which is the newest one in the log, committed or not."""
        return self._configurations[-1] if self._configurations else Members.none()

    def members_at(self, index: int) -> Members:
        """Return the configuration that was in force when the entry at ``index`` was the newest one."""
        for members in reversed(self._configurations):
            if members.index <= index:
                return members
        return Members.none()

    def members_since(self, index: int) -> list[Members]:
        """Return the configuration that was in force at ``index``, and all later ones."""
        return [self.members_at(index), *(members for members in self._configurations if members.index > index)]

    def found(self, members: Members) -> None:
        """Store the initial configuration, which has no log entry. The change is durable after the next sync."""
        self._put_members(members)

    def forget_members(self) -> None:
        """Discard all configurations, until an entry brings a new one. The change is durable after the next sync."""
        self._write("DELETE FROM members", ())
        self._configurations = []

    def readdress(self, addresses: Mapping[bytes, str]) -> None:
        """Override members' addresses with a mapping of member id to address, durable after the next sync.

        The override also applies to future entries, since a lagging member still receives entries with old addresses.
        """
        earlier = {member: old for member, old in self._addresses.items() if old not in addresses.values()}
        self.set_meta(_ADDRESSES, msgpack.packb({**earlier, **addresses}))
        known, self._configurations = self._configurations, []
        for members in known:
            self._put_members(members)

    def forget_addresses(self) -> None:
        """End the overrides of :meth:`readdress`, in a log that will receive no more entries of former leaders."""
        self.set_meta(_ADDRESSES, b"")

    @property
    def _addresses(self) -> dict[bytes, str]:
        stored = self._meta.get(_ADDRESSES)
        return msgpack.unpackb(stored, strict_map_key=False) if stored else {}

    def _put_members(self, members: Members) -> None:
        members = members.at(self._addresses)
        self._write("INSERT OR REPLACE INTO members VALUES (?, ?)", (members.index, members.encode()))
        self._configurations = [known for known in self._configurations if known.index < members.index]
        self._configurations.append(members)

    @property
    def member_id(self) -> bytes:
        """The 16 random bytes generated with the log file. A member that loses the log returns with another id."""
        return self._meta["member_id"]

    def get_meta(self, key: str) -> bytes | None:
        """Return a value stored beside the log, such as the cluster's id; None if the key is missing."""
        return self._meta.get(key)

    def set_meta(self, key: str, value: bytes) -> None:
        """Store a value beside the log, durable after the next :meth:`sync`."""
        self._write("INSERT OR REPLACE INTO meta VALUES (?, ?)", (key, value))
        self._meta[key] = value

    # Entries

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Store an entry, or do nothing if the log already has it.

        If the log has an entry of another term at ``idx``, that entry and all later ones are dropped first (Raft
        paper section 5.3). Raises LogFault instead of dropping a committed entry.
        """
        self._check()
        if self._flat is None or idx <= self.last_index or len(command) > flatfile.SIZE // 4:
            self._begin()
        if idx <= self.last_index:
            if idx < self.first_index:
                return
            held = self.entry(idx)
            if held[2] == term:
                # After a snapshot, only the index and term of the first entry are known.
                if held[0] != command and idx > self.first_index:
                    raise self._fail(f"two different entries {idx} of term {term}: the cluster has forked")
                return
            if idx <= self._commit:
                raise self._fail(
                    f"a leader wants to replace entry {idx} of term {held[2]} by one of term {term}, but all up to "
                    f"{self._commit} are committed: the cluster has forked"
                )
            self._truncate(idx)
        elif idx != self.last_index + 1:
            raise self._fail(f"entry {idx} cannot follow entry {self.last_index}")
        checksum = _checksum(command, idx, term)
        row = (idx, term, checksum, command)
        if self._must_commit:
            self._write(_INSERT, row)
        else:
            self._unstored.append(row)
            self._unsynced.append(row)
            self.dirty = True
        self.last_index = idx
        if self.milestones.record(idx, term, checksum):
            self.set_meta(_MILESTONES, self._packed_milestones())
        self._remember((command, idx, term))
        self._track_special_entry(command, idx)
        self.changed()

    def _track_special_entry(self, command: bytes, idx: int) -> None:
        """Update the configurations or abort records if the new entry is a configuration or an abort record."""
        if command[:1] == CONFIGURATION:
            try:
                self._put_members(Members.decode(idx, command[1:]))
            except ValueError as error:
                raise self._fail(f"a leader sent invalid entries: {error}") from error
        elif command[:1] in STEPS:
            self.abort_records.append(decode_abort_record(idx, command))
            self._write(f"PRAGMA application_id={_APPLICATION_ID_ABORT_RECORDS}", ())
            self.had_abort_records = True

    def sync(self) -> None:
        """Make all writes durable, with one fsync.

        A failure is final and is never retried, because the disk's content is unknown after a failed fsync.
        """
        self._check()
        if not self.dirty:
            return
        began = monotonic()
        PRIORITY.expect_writes()
        had_work = PRIORITY.end_work()  # Readers must not wait for this fsync.
        if self._must_commit or not self._append_record():
            if self._flat is not None:
                self._flat.rewind()
                self.set_meta(_SALT, self._flat.salt)
            self._run("COMMIT")
            self._maintain_wal()
        if had_work:
            PRIORITY.begin_work()
        self._unsynced = []
        self.dirty = self._must_commit = False
        self.durable_index = self.last_index
        self.synced(monotonic() - began)

    def _maintain_wal(self) -> None:
        """Checkpoint the -wal file if it is long, and reserve HEADROOM spare bytes at its end, if disk space allows.

        The reserve keeps the log writable when the disk is briefly full. The reserve consists of zeros, since SQLite
        ignores everything after the last valid frame.
        """
        connection = self._check()
        with suppress(apsw.Error, OSError):
            frames, _ = connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
            if frames >= _CHECKPOINT_FRAMES and self._checkpoint_fits(connection):
                connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
            if frames < 0 or not HEADROOM:
                return
            missing = frames * _FRAME_BYTES + HEADROOM - self._wal_path.stat().st_size
            if missing > 0 and free_bytes(self.path.parent) > missing + HEADROOM:
                with self._wal_path.open("ab") as file:
                    file.write(bytes(missing + HEADROOM // 4))

    def _checkpoint_fits(self, connection: apsw.Connection) -> bool:
        """Return whether the disk has space for a checkpoint. A failing checkpoint would fill the disk."""
        growth: int = connection.pragma("page_count") * _PAGE_BYTES - self.path.stat().st_size
        return growth <= free_bytes(self.path.parent)

    def _append_record(self) -> bool:
        assert self._flat is not None
        try:
            return self._flat.append(msgpack.packb(self._unsynced))
        except OSError as error:
            raise self._unwritable(error) from error

    def entry(self, index: int) -> Entry:
        """Return the entry at ``index``. Raises IndexError if the log lacks the entry."""
        cached = self._tail.get(index)
        if cached is not None:
            return cached
        if not self.first_index <= index <= self.last_index:
            raise IndexError(index)
        if not (self._block and self._block[0][1] <= index <= self._block[-1][1]):
            self._block = self._read(index, _BLOCK_ENTRIES, _BLOCK_BYTES)
        return self._block[index - self._block[0][1]]

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at ``index``, or None if the log lacks the entry."""
        return self.entry(index)[2] if self.first_index <= index <= self.last_index else None

    def checksums(self, indexes: Collection[int]) -> dict[int, Mark]:
        """Return the term and checksum for each of ``indexes`` that the log holds, without reading the commands."""
        marks = ",".join("?" * len(indexes))
        rows = self._query(f"SELECT idx, term, crc FROM entry WHERE idx IN ({marks})", tuple(indexes))
        return {index: (term, checksum) for index, term, checksum in rows}

    def expect_milestones(self, data: bytes, last: int) -> bool:
        """Check and store the milestones that came with a snapshot ending at ``last``; return whether they conflict.

        Milestones are the index, term and checksum of each term's first entries. If they contradict this log's
        committed entries, nothing is stored. Otherwise :meth:`restart` adopts them when the snapshot replaces the
        log. Raises ValueError if ``data`` is invalid.
        """
        arriving = Milestones.read(data or _NOTHING, last)
        theirs = {index: (term, checksum) for index, term, checksum in arriving.all}
        commit = self.getRaftCommitIndex()
        ours = self.checksums([index for index in theirs if self.first_index < index <= commit])
        if any(theirs[index] != mark for index, mark in ours.items()):
            return True
        self.set_meta(_ARRIVING, data or _NOTHING)
        return False

    def _packed_milestones(self) -> bytes:
        packed: bytes = msgpack.packb([self._opened, self.milestones.all])
        return packed

    def batch(self, start: int, max_bytes: int, max_entries: int) -> list[Entry]:
        """Return up to ``max_entries`` entries from ``start`` on. Only the first entry may exceed ``max_bytes``."""
        if start < self._tail_first:
            return self._read(start, max_entries, max_bytes)
        result: list[Entry] = []
        size = 0
        for index in range(start, min(self.last_index + 1, start + max_entries)):
            entry = self._tail[index]
            size += len(entry[0])
            if result and size > max_bytes:
                break
            result.append(entry)
        return result

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> LogSlice: ...
    def __getitem__(self, item: int | slice) -> Entry | LogSlice:
        """Return an entry by position from the log's start, as pysyncobj expects; a slice gives a lazy view."""
        indexes = range(self.first_index, self.last_index + 1)
        return LogSlice(self, indexes[item]) if isinstance(item, slice) else self.entry(indexes[item])

    def __len__(self) -> int:
        return self.last_index - self.first_index + 1

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803, RUF100 - pysyncobj's names
        """Do nothing. pysyncobj calls this whenever received entries overlap the log, even if they are identical.

        Deleting could lose acknowledged entries. :meth:`add` truncates the log if entries really conflict.
        """

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: N802, N803, RUF100
        """Raise NotImplementedError: pysyncobj cannot know which state is durable. Use :meth:`compact`."""
        raise NotImplementedError("the log is compacted with compact()")

    def clear(self) -> None:
        """Raise NotImplementedError: clearing the log could lose an acknowledged entry."""
        raise NotImplementedError("the log is never cleared")

    # Compaction

    def compact(self, index: int) -> None:
        """Drop a limited number of the entries before ``index``. The entry ``index`` stays, as the new first entry.

        Call the method repeatedly until ``first_index`` reaches ``index``. The state machine's state after ``index``
        must already be durable, even across a power failure (Raft paper section 7). The truncation is durable after
        the next :meth:`sync`.
        """
        if index <= self.first_index:
            return
        if index > self._commit:
            raise self._fail(
                f"the log was to be truncated at {index}, but only {self._commit} is known to be committed"
            )
        rows = self._query(
            "SELECT idx, length(command) FROM entry WHERE idx < ? ORDER BY idx LIMIT ?", (index, _TRUNCATE_ENTRIES)
        )
        size = 0
        first = self.first_index
        for row_index, length in rows:
            if size > _TRUNCATE_BYTES:
                break
            size = size + length
            first = row_index + 1
        self._write("DELETE FROM entry WHERE idx < ?", (first,))
        self._begin_at(first)
        base = self.members_at(first).index
        self._write("DELETE FROM members WHERE idx < ?", (base,))
        self._configurations = [known for known in self._configurations if known.index >= base]
        for gone in range(self._tail_first, min(first, self.last_index)):
            self._tail_size -= len(self._tail.pop(gone)[0])
            self._tail_first = gone + 1

    def restart(self, index: int, term: int, members: Members) -> None:
        """Discard all entries, and begin the log anew at a snapshot's ``index``, ``term`` and ``members``.

        Entries after ``index`` are discarded too. So call this only if the log has no entry ``index`` of ``term``, in
        which case those entries are invalid (Raft paper figure 13). The change is durable after the next
        :meth:`sync`.
        """
        self._write("DELETE FROM entry", ())
        command = b"\x01"
        self._write(_INSERT, (index, term, _checksum(command, index, term), command))
        self._begin_at(index)
        self._write("DELETE FROM members", ())
        self._configurations = []
        self.abort_records = []
        if members.index:
            self._put_members(members)
        self._tail = {}
        self._tail_size = 0
        self._block = []
        self.milestones = Milestones.read(self.get_meta(_ARRIVING) or _NOTHING, index)
        self.set_meta(_MILESTONES, self._packed_milestones())
        self.last_index = index
        self.durable_index = index - 1
        self._commit = max(self._commit, index)
        self._noted = index
        self.set_meta(_COMMITTED, b"%d" % index)
        self._remember((command, index, term))

    def _begin_at(self, index: int) -> None:
        self.set_meta("first_index", b"%d" % index)
        self.first_index = index
        self.abort_records = [abort_record for abort_record in self.abort_records if abort_record.index > index]

    @property
    def used_bytes(self) -> int:
        """The size of the file's pages in use. The file never shrinks; free pages are reused."""
        (pages,), (free,), (size,) = (
            self._query(f"PRAGMA {name}")[0] for name in ("page_count", "freelist_count", "page_size")
        )
        return int((pages - free) * size)

    @property
    def newest_payload(self) -> int:
        """The index of the newest entry that is not internal to Raft; 0 if there is none."""
        rows = self._query("SELECT idx FROM entry WHERE substr(command, 1, 1) = x'00' ORDER BY idx DESC LIMIT 1")
        return int(rows[0][0]) if rows else 0

    def index_beyond(self, size: int) -> int:
        """Return the index at which to truncate the start of the log in order to free at least ``size`` bytes.

        The result frees less if the log is too short, or if more than _SCAN_ENTRIES entries would have to be dropped.
        """
        last = self.first_index
        for index, length in self._query(
            "SELECT idx, length(command) FROM entry ORDER BY idx LIMIT ?", (_SCAN_ENTRIES,)
        ):
            last = index
            if size <= 0:
                break
            size -= length + _ROW_BYTES
        return last

    # Term, vote, commit index

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:  # noqa: N802, N803, RUF100
        """Store the term and this member's vote in that term, durable after the next :meth:`sync`."""
        self.set_meta("term", b"%d" % term)
        self.set_meta("vote", (votedForNodeId or "").encode())
        self._term = term
        self._vote = votedForNodeId
        self.changed()

    def getCurrentTerm(self) -> int:  # noqa: N802, RUF100
        """Return the newest term that this member has seen."""
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802, RUF100
        """Return the address that this member voted for in the current term, or None."""
        return self._vote

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803, RUF100
        """Advance the commit index in memory. :meth:`note_commit` stores the index on disk."""
        self._commit = max(self._commit, raftCommitIndex)
        self.changed()

    def getRaftCommitIndex(self) -> int:  # noqa: N802, RUF100
        """Return the highest index that is known to be committed and is on this disk."""
        return min(self._commit, self.durable_index)

    def note_commit(self) -> None:
        """Store the commit index for the next start, durable after the next :meth:`sync`.

        After a restart, the stored index keeps a leader with a diverged log from replacing committed entries. The
        database file's applied index is not enough for that, since a power failure can set it back. The stored index
        does not decide which entries are applied after a restart.
        """
        commit = self.getRaftCommitIndex()
        if commit > self._noted:
            self.set_meta(_COMMITTED, b"%d" % commit)
            self._noted = commit

    # Life cycle

    def close(self) -> None:
        """Close the file, dropping unsynced writes as a crash would. The method is idempotent."""
        self._close_flat_file()
        connection = getattr(self, "_connection", None)
        self._connection = None
        if connection is None:
            return
        if self.fault is None:
            self.fault = "the Raft log is closed"
        with suppress(apsw.Error):  # The journal or WAL then undoes the transaction at the next open.
            if connection.in_transaction:
                connection.execute("ROLLBACK").fetchall()
        with suppress(apsw.Error, OSError):
            self._leave_disk_space(connection)
        try:
            connection.close()
        except apsw.Error:
            connection.close(True)
        if self._lock is not None:
            self._lock.close()

    def _leave_disk_space(self, connection: apsw.Connection) -> None:
        """Leave enough free disk space for the next start, just before the log is closed.

        If a write has filled the disk, shrink the -wal file to its valid frames and headroom. Also skip SQLite's
        closing checkpoint if the checkpoint would not fit.
        """
        frames, _ = connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
        if frames < 0:
            return
        needed = _WAL_HEADER_BYTES + frames * _FRAME_BYTES + HEADROOM
        if self.full and self._wal_path.stat().st_size > needed:
            os.truncate(self._wal_path, needed)
        if not self._checkpoint_fits(connection):
            connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)

    def _close_flat_file(self) -> None:
        """Move the entries of the "-flat" file beside the log into SQLite, and delete that file.

        If a write fails, or if there are unsynced writes, the file stays, and the next start moves its entries.
        """
        flat, self._flat = self._flat, None
        if flat is None:
            return
        with suppress(LogFault, OSError):
            flat.close()
            if not self.dirty:
                self._write(f"PRAGMA user_version={_FORMAT}", ())
                self.sync()
                self._flat_path.unlink()

    def _destroy(self) -> None:
        self.close()

    # Internals

    def _check(self) -> apsw.Connection:
        if self.fault is not None:
            raise LogFault(self.fault)
        assert self._connection is not None
        return self._connection

    def _fail(self, reason: str, *, full: bool = False) -> LogFault:
        self.fault = reason
        self.full = full
        return LogFault(reason)

    def _execute(self, sql: str, bindings: tuple[int | bytes | str, ...] = ()) -> list[tuple]:  # type: ignore[type-arg]
        return self._check().execute(sql, bindings).fetchall()

    def _query(self, sql: str, bindings: tuple[int, ...] = ()) -> list[tuple]:  # type: ignore[type-arg]
        self._store()
        try:
            return self._execute(sql, bindings)
        except apsw.Error as error:
            raise self._fail(f"the Raft log {self.path} cannot be read: {error}") from error

    def _begin(self) -> None:
        """Open a SQLite transaction, and make the next sync commit it instead of appending to the "-flat" file."""
        if not self._must_commit:
            self._store()
            self._open_transaction()
            self.dirty = self._must_commit = True

    def _open_transaction(self) -> None:
        if not self._check().in_transaction:
            self._run("BEGIN IMMEDIATE")

    def _store(self) -> None:
        """Insert the new entries that are buffered in memory into SQLite. Call before any other statement."""
        rows, self._unstored = self._unstored, []
        if rows:
            self._open_transaction()
            try:
                self._check().executemany(_INSERT, rows)
            except apsw.Error as error:
                raise self._unwritable(error) from error

    def _write(self, sql: str, bindings: tuple[int | bytes | str, ...]) -> None:
        self._begin()
        self._run(sql, bindings)

    def _run(self, sql: str, bindings: tuple[int | bytes | str, ...] = ()) -> None:
        try:
            self._execute(sql, bindings)
        except apsw.Error as error:
            raise self._unwritable(error) from error

    def _unwritable(self, error: Exception) -> LogFault:
        number = error.errno if isinstance(error, OSError) else None  # flatfile.SyncFailed has none
        if getattr(error, "extendedresult", None) == apsw.SQLITE_IOERR_WRITE:
            number = self._check().system_errno
        if isinstance(error, apsw.FullError) or number in NO_SPACE_ERRNOS:
            cure = "Free some space there, and the node continues by itself"
            return self._fail(f"the disk of the Raft log {self.path} is full: {error}. {cure}", full=True)
        return self._fail(f"the Raft log {self.path} cannot be written: {error}")

    def _set(self, key: str, value: bytes) -> None:
        self._execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (key, value))

    def _truncate(self, index: int) -> None:
        self._write("DELETE FROM entry WHERE idx >= ?", (index,))
        if self._configurations and self._configurations[-1].index >= index:
            self._write("DELETE FROM members WHERE idx >= ?", (index,))
            self._configurations = [known for known in self._configurations if known.index < index]
        self.abort_records = [abort_record for abort_record in self.abort_records if abort_record.index < index]
        if self.milestones.drop(index):
            self.set_meta(_MILESTONES, self._packed_milestones())
        for gone in range(max(index, self._tail_first), self.last_index + 1):
            self._tail_size -= len(self._tail.pop(gone)[0])
        self.last_index = index - 1
        self.durable_index = min(self.durable_index, index - 1)
        self._tail_first = min(self._tail_first, index)
        self._block = []

    def _remember(self, entry: Entry) -> None:
        if not self._tail:
            self._tail_first = entry[1]
        self._tail[entry[1]] = entry
        self._tail_size += len(entry[0])
        while (self._tail_size > self._tail_bytes or len(self._tail) > self._tail_entries) and len(self._tail) > 1:
            self._tail_size -= len(self._tail.pop(self._tail_first)[0])
            self._tail_first += 1

    def _read(self, start: int, max_entries: int, max_bytes: int) -> list[Entry]:
        self._store()
        result: list[Entry] = []
        size = 0
        try:
            for index, term, crc, command in self._check().execute(
                "SELECT idx, term, crc, command FROM entry WHERE idx >= ? ORDER BY idx LIMIT ?", (start, max_entries)
            ):
                size += len(command)
                if result and size > max_bytes:
                    break
                if index != start + len(result) or _checksum(command, index, term) != crc:
                    raise self._fail(f"entry {start + len(result)} of the Raft log {self.path} is damaged")
                result.append((command, index, term))
        except apsw.Error as error:
            raise self._fail(f"the Raft log {self.path} cannot be read: {error}") from error
        if not result and start <= self.last_index:
            raise self._fail(f"entry {start} of the Raft log {self.path} is missing")
        return result

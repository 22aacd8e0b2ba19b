"""The Raft log on a SQLite file of its own: entries, term, vote, members, and where the log starts."""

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
from ...common.disks import CONTINUES_WITH_ROOM, NO_SPACE_ERRNOS, free_bytes, waits_for_room
from ...common.priority import PRIORITY
from ...common.unhooked import UnhookedConnection
from ..members import Members
from . import flatfile
from .milestones import Milestones
from .motions import STEPS, Motion, Step, decode_motion

Entry = tuple[bytes, int, int]
"""(command, index, term), in pysyncobj's order; the command is a type byte and the payload."""

_Row = tuple[int, int, int, bytes]  # of the table `entry`

MAX_ENTRY = 8 * 1024 * 1024
"""The largest payload of one entry, in bytes (audit R17: entries are never cut into pieces)."""

CONFIGURATION = b"\x10"
"""Type byte of an entry that says who the members are from it on; the others are pysyncobj's."""

FLAT_SINCE = 3
"""The protocol from which no member can go back to a version that would overlook the flat file."""

HEADROOM = 512 * 1024
"""Bytes by which the log's -wal is kept longer than it has to be, so that the log outlasts a disk that the state
machine fills for a moment."""

_CHECKPOINT_FRAMES = 1000  # SQLite's own default

_APPLICATION_ID = 0x52665371
_APPLICATION_ID_MOTIONS = 0x52665372
"""That of a log that has held a motion. Older versions would take a motion for an empty entry, and refuse this."""
_FORMAT = 2
_FORMAT_FLAT = 3
"""Format 2, continued in the flat file."""
_SALT = "flat_salt"
"""Key of the salt of the flat file's records that continue the log."""
_BLOCK_ENTRIES = 64
_BLOCK_BYTES = 1024 * 1024
_TRUNCATE_ENTRIES = 512
_TRUNCATE_BYTES = 1024 * 1024
"""What :meth:`RaftLog.compact` drops at once, so that it keeps no heartbeat waiting."""
_SCAN_ENTRIES = 20_000
_PAGE_BYTES = 4096
_FRAME_BYTES = _PAGE_BYTES + 24  # a page in the -wal
_WAL_HEADER_BYTES = 32
_ROW_BYTES = 16  # that an entry takes up besides its command
_COMMITTED = "committed"
"""Key of the index up to which entries were known to be committed; see :meth:`RaftLog.note_commit`."""
_MILESTONES = "milestones"
"""Key of what is known of entries that may be cut; see :class:`Milestones`."""
_ARRIVING = "arriving_milestones"
"""Key of those that came with the copy of the database that is about to be installed."""
_NOTHING: bytes = msgpack.packb([])
_ADDRESSES = "addresses"
"""Key of the addresses that people gave to members, by their ids."""
_HEADER = struct.Struct("<qq")

_SCHEMA = """
CREATE TABLE entry (idx INTEGER PRIMARY KEY, term INTEGER NOT NULL, crc INTEGER NOT NULL, command BLOB NOT NULL);
CREATE TABLE meta (key TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
"""
# Format 2; what a log of format 1 lacks.
_MEMBERS = "CREATE TABLE members (idx INTEGER PRIMARY KEY, members BLOB NOT NULL)"
_INSERT = "INSERT INTO entry VALUES (?, ?, ?, ?)"


class LogFault(Exception):
    """The log cannot be trusted or written any more; the member must stop promising anything.

    ``str()`` of it is the reason, for the status and the operator.
    """


class StateMismatch(LogFault):
    """The log is sound, but the state machine's file is not one that it led to."""


def _checksum(command: bytes, index: int, term: int) -> int:
    return zlib.crc32(command, zlib.crc32(_HEADER.pack(index, term)))


Mark = tuple[int, int]
"""An entry's term and checksum."""


class LogSlice(Sequence[Entry]):
    """A range of the log that reads an entry when it is looked at (audit R20).

    Valid until the log is next written.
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

    Writes are buffered in an open SQLite transaction; :meth:`sync` commits it, which is one fsync of the WAL
    (``synchronous=FULL``). Until then none of it may be promised to anybody. ``path`` is created with ``mode``
    whatever the umask, and locked against other processes while it is open. Without ``durable`` nothing is fsynced.

    After :meth:`use_flat_file`, a sync of nothing but new entries at the end writes them as one record of the flat
    file instead. Any other sync is a commit, which takes these entries in and voids their records in one step. So
    term, vote, members and conflicts never depend on two files. Opening and closing take the entries in, too.

    Invariants: indexes are contiguous from ``first_index`` to ``last_index``. The entry ``first_index`` is already
    part of the state machine's state, or the first of all; only its term is used. An entry at or below the commit
    index is never replaced. ``durable_index <= last_index``. The newest entries, at most ``tail_bytes`` and
    ``tail_entries`` of them, are in memory; all others are read from the file and checked against their checksum.

    ``members`` is the newest configuration in the log, committed or not: it is in force from the moment it is
    written, and as long as its entry exists (Raft thesis section 4.1). The one in force at ``first_index`` is stored
    beside the entries. ``motions`` are those among the entries, committed or not; ``had_motions`` stays true when
    they are gone. ``found_index`` is where the log ended when it was opened.

    After one method has raised LogFault, all others raise it too. Used by one thread. ``synced`` gets the duration of
    each fsync in seconds.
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
        self.dirty = False
        self.synced: Callable[[float], object] = lambda _seconds: None
        self._tail_bytes = tail_bytes
        self._tail_entries = tail_entries
        self._tail: dict[int, Entry] = {}
        self._tail_first = 0
        self._tail_size = 0
        self._block: list[Entry] = []
        self._configurations: list[Members] = []
        self.motions: list[Motion] = []
        self._wal_path = path.with_name(f"{path.name}-wal")
        self._flat_path = path.with_name(f"{path.name}-flat")
        self._flat: flatfile.FlatFile | None = None
        self._mode = mode
        self._must_commit = False
        self._unstored: list[_Row] = []  # appended, and not handed to SQLite yet
        self._unsynced: list[_Row] = []  # the next record
        _create(path, mode)
        try:
            self._connection: apsw.Connection | None = UnhookedConnection(str(path), flags=apsw.SQLITE_OPEN_READWRITE)
            self._open(durable)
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
        # Exclusive before WAL: then the WAL's index lives in our memory, and no -shm file is made.
        self._execute("PRAGMA locking_mode=EXCLUSIVE")
        self._execute("PRAGMA journal_mode=" + ("WAL" if durable else "MEMORY"))
        self._execute("PRAGMA synchronous=" + ("FULL" if durable else "OFF"))
        self._execute("PRAGMA wal_autocheckpoint=0")  # see _tend_wal
        self._execute("BEGIN EXCLUSIVE")
        (application,), (version,) = self._execute("PRAGMA application_id") + self._execute("PRAGMA user_version")
        self.had_motions: bool = application == _APPLICATION_ID_MOTIONS
        if self.had_motions:
            application = _APPLICATION_ID
        if (application, version) == (0, 0):
            for statement in _SCHEMA.strip().split(";\n"):
                self._execute(statement)
            self._execute(_MEMBERS)
            self._execute(f"PRAGMA application_id={_APPLICATION_ID}")
            self._execute(f"PRAGMA user_version={_FORMAT}")
            self._set("first_index", b"1")
            self._set("member_id", secrets.token_bytes(16))
        elif (application, version) == (_APPLICATION_ID, 1):
            self._execute(_MEMBERS)
            self._execute(f"PRAGMA user_version={_FORMAT}")
        elif (application, version) == (_APPLICATION_ID, _FORMAT_FLAT):
            self._take_in_flat_file()
        elif (application, version) != (_APPLICATION_ID, _FORMAT):
            raise self._fail(f"{self.path} is not a Raft log of this version (found format {version})")
        before = dict(self._execute("SELECT key, value FROM meta WHERE key IN ('opened', ?)", (_MILESTONES,)))
        # What a killed process wrote and did not sync is here, and would count as durable: this commit's fsync is
        # for it, too.
        self._opened = secrets.token_bytes(8)
        self._set("opened", self._opened)
        # A version that knows nothing of them may have had the log open, and begun other terms.
        by, known = msgpack.unpackb(before.get(_MILESTONES, b"\x92\xc0\x90"))
        self.milestones = Milestones(known if by == before.get("opened") else ())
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
        # The first entry is the same on every member, whatever comes after it.
        self._noted = int(meta.get(_COMMITTED, b"0"))
        self._commit = min(max(self.first_index, self._noted), self.last_index)
        if last is not None:
            self._remember(self.entry(last))
        self._read_members()
        self._read_motions()

    def _read_motions(self) -> None:
        if self.had_motions:
            steps = bytes([min(Step)]), bytes([max(Step)])
            rows = self._execute(
                "SELECT idx FROM entry WHERE substr(command, 1, 1) BETWEEN ? AND ? ORDER BY idx", steps
            )
            self.motions = [decode_motion(index, self.entry(index)[0]) for (index,) in rows]

    def _take_in_flat_file(self) -> None:
        """Write its entries again: after a failed fsync, the system's cache may show what the disk lacks."""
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
        """Append through the flat file until the log is closed. Raises OSError if it cannot be created; the log then
        works as before."""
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
        """The configuration that is in force: the newest one."""
        return self._configurations[-1] if self._configurations else Members.none()

    def members_at(self, index: int) -> Members:
        """The configuration that was in force when the entry at ``index`` was the newest one."""
        for members in reversed(self._configurations):
            if members.index <= index:
                return members
        return Members.none()

    def members_since(self, index: int) -> list[Members]:
        """Return the configuration that was in force at an entry, and all later ones."""
        return [self.members_at(index), *(members for members in self._configurations if members.index > index)]

    def found(self, members: Members) -> None:
        """The configuration that is in force at the beginning, which no entry tells. Durable after the next sync."""
        self._put_members(members)

    def forget_members(self) -> None:
        """Know of no configuration until an entry tells one. Durable after the next sync."""
        self._write("DELETE FROM members", ())
        self._configurations = []

    def readdress(self, addresses: Mapping[bytes, str]) -> None:
        """Know the members of these ids at other addresses, whatever entries say. Durable after the next sync.

        Also entries that are yet to come: a member that was behind gets those in which the old addresses are.
        """
        self.set_meta(_ADDRESSES, msgpack.packb({**self._addresses, **addresses}))
        known, self._configurations = self._configurations, []
        for members in known:
            self._put_members(members)

    @property
    def _addresses(self) -> dict[bytes, str]:
        told = self._meta.get(_ADDRESSES)
        return msgpack.unpackb(told, strict_map_key=False) if told else {}

    def _put_members(self, members: Members) -> None:
        members = members.at(self._addresses)
        self._write("INSERT OR REPLACE INTO members VALUES (?, ?)", (members.index, members.encode()))
        self._configurations = [known for known in self._configurations if known.index < members.index]
        self._configurations.append(members)

    @property
    def member_id(self) -> bytes:
        """16 random bytes made with the file: a member that comes back without its log is a stranger."""
        return self._meta["member_id"]

    def get_meta(self, key: str) -> bytes | None:
        """A value stored beside the log, such as the cluster's id."""
        return self._meta.get(key)

    def set_meta(self, key: str, value: bytes) -> None:
        """Store a value beside the log, durable after the next :meth:`sync`."""
        self._write("INSERT OR REPLACE INTO meta VALUES (?, ?)", (key, value))
        self._meta[key] = value

    # Entries

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Store an entry; one that is already there is left alone, and a conflict replaces it and all after it.

        Only a real conflict truncates (Raft paper section 5.3; audit R2), and never at or below the commit index.
        """
        self._check()
        if self._flat is None or idx <= self.last_index or len(command) > flatfile.SIZE // 4:
            self._begin()
        if idx <= self.last_index:
            if idx < self.first_index:
                return
            held = self.entry(idx)
            if held[2] == term:
                # Of the first entry a snapshot keeps place and term alone.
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

    def _track_special_entry(self, command: bytes, idx: int) -> None:
        """Take note of a new entry that is a configuration or a motion."""
        if command[:1] == CONFIGURATION:
            try:
                self._put_members(Members.decode(idx, command[1:]))
            except ValueError as error:
                raise self._fail(f"a leader sent invalid entries: {error}") from error
        elif command[:1] in STEPS:
            self.motions.append(decode_motion(idx, command))
            self._write(f"PRAGMA application_id={_APPLICATION_ID_MOTIONS}", ())
            self.had_motions = True

    def sync(self) -> None:
        """Make all that was written durable, with one fsync. A failure is final.

        Nobody can say what a failed fsync left on the disk, so it is not tried again.
        """
        self._check()
        if not self.dirty:
            return
        began = monotonic()
        PRIORITY.expect_writes()
        had_work = PRIORITY.end_work()  # readers are not to wait for the disk
        if self._must_commit or not self._append_record():
            if self._flat is not None:
                self._flat.rewind()
                self.set_meta(_SALT, self._flat.salt)
            self._run("COMMIT")
            self._tend_wal()
        if had_work:
            PRIORITY.begin_work()
        self._unsynced = []
        self.dirty = self._must_commit = False
        self.durable_index = self.last_index
        self.synced(monotonic() - began)

    def _tend_wal(self) -> None:
        """Checkpoint a long -wal and append its headroom, as far as the disk has room for that.

        The headroom consists of zeros, since SQLite ignores what is behind the last valid frame.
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
        """Return whether the file can grow by what its -wal holds. A checkpoint that fails takes the last bytes."""
        growth: int = connection.pragma("page_count") * _PAGE_BYTES - self.path.stat().st_size
        return growth <= free_bytes(self.path.parent)

    def _append_record(self) -> bool:
        assert self._flat is not None
        try:
            return self._flat.append(msgpack.packb(self._unsynced))
        except OSError as error:
            raise self._unwritable(error) from error

    def entry(self, index: int) -> Entry:
        """The entry at ``index``; IndexError when the log does not hold it."""
        found = self._tail.get(index)
        if found is not None:
            return found
        if not self.first_index <= index <= self.last_index:
            raise IndexError(index)
        if not (self._block and self._block[0][1] <= index <= self._block[-1][1]):
            self._block = self._read(index, _BLOCK_ENTRIES, _BLOCK_BYTES)
        return self._block[index - self._block[0][1]]

    def term_at(self, index: int) -> int | None:
        """The term of the entry at ``index``, None when the log does not hold it."""
        if not self.first_index <= index <= self.last_index:
            return None
        return self.entry(index)[2]

    def checksums(self, indexes: Collection[int]) -> dict[int, Mark]:
        """Term and checksum of those of these entries that the log holds; the entries themselves are not read."""
        marks = ",".join("?" * len(indexes))
        rows = self._query(f"SELECT idx, term, crc FROM entry WHERE idx IN ({marks})", tuple(indexes))
        return {index: (term, checksum) for index, term, checksum in rows}

    def expect_milestones(self, data: bytes, last: int) -> bool:
        """Remember what :meth:`restart` needs to know of the terms up to an entry, as :meth:`Milestones.read` has it.

        True: they are of another history than this log, and nothing is remembered. Raises ValueError.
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
        """The entries from ``start`` on, at least one if there is one, up to the limits."""
        if start < self._tail_first:
            return self._read(start, max_entries, max_bytes)
        result: list[Entry] = []
        size = 0
        for index in range(start, min(self.last_index + 1, start + max_entries)):
            found = self._tail[index]
            size += len(found[0])
            if result and size > max_bytes:
                break
            result.append(found)
        return result

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> LogSlice: ...
    def __getitem__(self, item: int | slice) -> Entry | LogSlice:
        """By position from the log's start, as pysyncobj looks at it; a slice is a view."""
        indexes = range(self.first_index, self.last_index + 1)
        if isinstance(item, slice):
            return LogSlice(self, indexes[item])
        return self.entry(indexes[item])

    def __len__(self) -> int:
        return self.last_index - self.first_index + 1

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803, RUF100 - pysyncobj's names
        """Nothing: pysyncobj asks for it on every overlap, conflict or not (audit R2); :meth:`add` decides."""

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: N802, N803, RUF100
        """Do nothing: pysyncobj does not know what the state machine has on its disk. See :meth:`compact`."""
        raise NotImplementedError("the log is compacted with compact()")

    def clear(self) -> None:
        """Never: an acknowledged entry may be lost with it (audit R4, R6)."""
        raise NotImplementedError("the log is never cleared")

    # Compaction

    def compact(self, index: int) -> None:
        """Let the log begin at ``index``, whose entry stays as the one before all others; a part of the way.

        Bounded work: to be called again until ``first_index`` is there. The caller has the state after ``index`` on
        its disk, whatever happens to the machine (Raft paper section 7). Durable after the next :meth:`sync`.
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
        size, first = 0, self.first_index
        for found, length in rows:
            if size > _TRUNCATE_BYTES:
                break
            size, first = size + length, found + 1
        self._write("DELETE FROM entry WHERE idx < ?", (first,))
        self._begin_at(first)
        base = self.members_at(first).index
        self._write("DELETE FROM members WHERE idx < ?", (base,))
        self._configurations = [known for known in self._configurations if known.index >= base]
        for gone in range(self._tail_first, min(first, self.last_index)):
            self._tail_size -= len(self._tail.pop(gone)[0])
            self._tail_first = gone + 1

    def restart(self, index: int, term: int, members: Members) -> None:
        """Hold nothing but the place where a snapshot ends, and the ``members`` there: all entries go, also those
        after it.

        Right only where the log lacks the entry ``index`` of ``term``: then what it holds after it is of another
        history (Raft paper figure 13). Durable after the next :meth:`sync`.
        """
        self._write("DELETE FROM entry", ())
        command = b"\x01"
        self._write(_INSERT, (index, term, _checksum(command, index, term), command))
        self._begin_at(index)
        self._write("DELETE FROM members", ())
        self._configurations, self.motions = [], []
        if members.index:
            self._put_members(members)
        self._tail, self._tail_size, self._block = {}, 0, []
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
        self.motions = [motion for motion in self.motions if motion.index > index]

    @property
    def used_bytes(self) -> int:
        """The size of the entries in the file. The file itself does not shrink; its free space is used again."""
        (pages,), (free,), (size,) = (
            self._query(f"PRAGMA {name}")[0] for name in ("page_count", "freelist_count", "page_size")
        )
        return int((pages - free) * size)

    @property
    def newest_payload(self) -> int:
        """The index of the newest entry that is not one of Raft's own; 0 if there is none."""
        rows = self._query("SELECT idx FROM entry WHERE substr(command, 1, 1) = x'00' ORDER BY idx DESC LIMIT 1")
        return int(rows[0][0]) if rows else 0

    def index_beyond(self, size: int) -> int:
        """The first index such that the entries before it have ``size`` bytes; or a lower one, to bound the work."""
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
        """Store the term and the vote in it, durable after the next :meth:`sync`."""
        self.set_meta("term", b"%d" % term)
        self.set_meta("vote", (votedForNodeId or "").encode())
        self._term, self._vote = term, votedForNodeId

    def getCurrentTerm(self) -> int:  # noqa: N802, RUF100
        """The newest term this member has seen."""
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802, RUF100
        """Whom this member voted for in its term."""
        return self._vote

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803, RUF100
        """Remember up to where entries are committed; for good with :meth:`note_commit`."""
        self._commit = max(self._commit, raftCommitIndex)

    def getRaftCommitIndex(self) -> int:  # noqa: N802, RUF100
        """Up to where entries are known to be committed, never above what is on the disk (audit R11)."""
        return min(self._commit, self.durable_index)

    def note_commit(self) -> None:
        """Have the next process know it, too, from the next :meth:`sync` on.

        What is handed over after a start does not depend on it (audit R11). But the state machine's file may have
        less than that after a power failure, and what is committed must not make way for another history.
        """
        commit = self.getRaftCommitIndex()
        if commit > self._noted:
            self.set_meta(_COMMITTED, b"%d" % commit)
            self._noted = commit

    # Life cycle

    def close(self) -> None:
        """Close the file; what was not synced is dropped, as in a crash. Idempotent."""
        self._close_flat_file()
        connection, self._connection = getattr(self, "_connection", None), None
        if connection is None:
            return
        if self.fault is None:
            self.fault = "the Raft log is closed"
        try:
            if connection.in_transaction:
                connection.execute("ROLLBACK").fetchall()
        except apsw.Error:
            pass  # The journal or WAL undoes it at the next open.
        with suppress(apsw.Error, OSError):
            self._leave_room(connection)
        try:
            connection.close()
        except apsw.Error:
            connection.close(True)

    def _leave_room(self, connection: apsw.Connection) -> None:
        """Free the space of a write that found the disk full, and let closing take none that the next start needs."""
        frames, _ = connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
        if frames < 0:
            return
        needed = _WAL_HEADER_BYTES + frames * _FRAME_BYTES + HEADROOM
        if waits_for_room(self.fault) and self._wal_path.stat().st_size > needed:
            os.truncate(self._wal_path, needed)
        if not self._checkpoint_fits(connection):
            connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)

    def _close_flat_file(self) -> None:
        """Leave the whole log in one file, if possible; otherwise the next start does that."""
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

    def _fail(self, reason: str) -> LogFault:
        self.fault = reason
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
        """Make the next sync a commit."""
        if not self._must_commit:
            self._store()
            self._open_transaction()
            self.dirty = self._must_commit = True

    def _open_transaction(self) -> None:
        if not self._check().in_transaction:
            self._run("BEGIN IMMEDIATE")

    def _store(self) -> None:
        """Hand SQLite the entries that it lacks, before it is asked or told anything else."""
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
            return self._fail(f"the disk of the Raft log {self.path} is full: {error}. {CONTINUES_WITH_ROOM}")
        return self._fail(f"the Raft log {self.path} cannot be written: {error}")

    def _set(self, key: str, value: bytes) -> None:
        self._execute("INSERT OR REPLACE INTO meta VALUES (?, ?)", (key, value))

    def _truncate(self, index: int) -> None:
        self._write("DELETE FROM entry WHERE idx >= ?", (index,))
        if self._configurations and self._configurations[-1].index >= index:
            self._write("DELETE FROM members WHERE idx >= ?", (index,))
            self._configurations = [known for known in self._configurations if known.index < index]
        self.motions = [motion for motion in self.motions if motion.index < index]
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


def _create(path: Path, mode: int) -> None:
    """Create an empty file, unless there is one; SQLite gives its WAL the same mode."""
    with suppress(FileExistsError):
        os.close(files.create(path, mode))
        files.sync(path.parent)

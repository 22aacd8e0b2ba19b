"""The adoption of a database file that was edited, replaced, or moved without the log, in a single-node cluster.

No other node has different content, so the file is taken to be right. But the log did not produce the file, which has
two consequences. The log's existing entries must not be applied to a file that replaced the original. And a member
that joins later needs a snapshot, because replaying the log would not give the same content.
"""

from __future__ import annotations

import logging
import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from ...common import files
from ...common.disks import free_bytes
from ...exceptions import OperationalError
from ...raft.engine.consensus import payload_of
from ...raft.member.admission import is_joining
from ...raft.member.bootstrap import note_unlogged
from ...raft.storage.log import LogFault, RaftLog
from ...sqlite.entry import ItemKind, decode_entry, without_seen
from ...sqlite.file.copying import NoSpace, duplicate
from ...sqlite.replay.machine import StateMachine
from ..api import NodeConfig
from ..apply import index_note
from ..integrity.note import FileNote
from ..integrity.suspect import SuspectMarker
from ..telemetry.measures import last_backed_up
from . import members_file

logger = logging.getLogger("django_raftsqlite.node")

ADOPTED = "No other node has different content, so this node continues with this file"


def is_alone(config: NodeConfig) -> bool:
    """Return whether the node is the cluster's only member, counting learners, according to the node's log."""
    if not _path(config).exists():
        return members_file.is_alone(config)
    with open_log(config) as log:
        if is_joining(log):
            return False
        members = log.members
        return members.by_address.keys() == {config.address} if members.index else members_file.is_alone(config)


def set_wal_aside(config: NodeConfig, aside: Path) -> None:
    """Move the -wal file of a former database file into the folder ``aside``, before the new file is opened."""
    wal = Path(f"{config.name}-wal")
    if wal.exists():
        files.make_folder(aside, config.mode)
        shutil.move(wal, aside)
    Path(f"{config.name}-shm").unlink(missing_ok=True)
    # Replace the file by a copy, which has a new inode. Readers that are still open tie the former -shm file to the
    # old inode.
    with suppress(NoSpace, OSError), config.name.open("rb") as file:
        duplicate(file.fileno(), config.name, config.mode, lambda: None).replace(config.name.resolve())
    # Readers of the former file now open the new file, which must not be paired with the former -wal.
    if (marker := SuspectMarker(config.folder)).reason is None:
        marker.set(None)


def adopt(config: NodeConfig, note: FileNote, machine: StateMachine, aside: Path) -> None:
    """Accept a database file that was changed while the node was stopped as the node's new state.

    If the file was only edited, the log entries that were not applied yet are still applied. If the file was
    replaced, the new file counts as the state after the whole log, and the log is copied into the folder ``aside``.
    An empty file is rebuilt from the log, provided that the log is complete.

    The call can safely be repeated until ``note`` records that the node is running. Raises OperationalError.
    """
    index_note.forget(config)
    if not machine.holds_tables() or not _path(config).exists():
        logger.warning("node %s: %s", config.address, note.changed)
        return
    replaced = note.left is None or (machine.applied_index, machine.digest) != note.left[1:]
    if replaced:
        paths = [*config.folder.glob(f"{_path(config).name}*")]
        if (size := sum(path.stat().st_size for path in paths)) > free_bytes(config.folder):
            machine.close()
            raise OperationalError(f"{note.changed}: free {size:,} bytes on its disk, to keep the former log")
        files.make_folder(aside, config.mode)
        for path in paths:
            files.sync(Path(shutil.copy(path, aside)))
    with open_log(config) as log:
        index = machine.applied_index
        term = machine.state.applied_term
        foreign = False
        kept = ""
        if replaced:
            kept = f". It lacks {_count_writes(log, index, term)} of this node's writes. The former log and any "
            kept += f"-wal file are kept in {aside}: delete that directory once you are sure"
            index = log.last_index
            term = log.term_at(log.last_index) or 0
            foreign = machine.database is not None and machine.database.hex() != last_backed_up(config.folder)
        machine.replacer.adopt(index, term, foreign=foreign, replaced=replaced)
        note_unlogged(log, index)
    logger.warning("node %s: %s. %s%s", config.address, note.changed, ADOPTED, kept)


def _count_writes(log: RaftLog, index: int, term: int) -> str:
    """Return the number of writes in the log after an entry, or a lower bound if the log does not have that entry."""
    known = log.term_at(index) == term
    later = (log.entry(at) for at in range(index + 1 if known else log.first_index, log.last_index + 1))
    entries = map(decode_entry, filter(None, (payload_of(entry[0]) for entry in later)))
    kinds = ItemKind.TRANSACTION, ItemKind.PARTED_TRANSACTION, ItemKind.RESTORE
    count = sum(without_seen(item)[0].kind in kinds for entry in entries for item in entry.items)
    return str(count) if known else f"at least {count}"


def adopt_copy(config: NodeConfig, machine: StateMachine) -> bool:
    """Adopt a database file that was copied from a node without its log. Return whether the file is such a copy.

    The copy starts a new log. The original node may still be running, and the two databases will then diverge. So the
    copy gets a new lineage, and does not count the original's backups as its own.

    A node that listens on a port never adopts such a file, because without the log there is no way to know whether
    the cluster has other members. Raises OperationalError.
    """
    if machine.applied_index == 0 or not config.closed:
        return False
    if _path(config).exists():
        with open_log(config) as log:  # a failed start leaves an empty log
            if log.last_index:
                return False
    if not is_alone(config):
        return False
    machine.replacer.adopt(0, 0, foreign=True, replaced=True)
    logger.warning("node %s: %s has no Raft log. %s", config.address, config.name, ADOPTED)
    return True


def accept(config: NodeConfig, note: FileNote, machine: StateMachine) -> None:
    """Trust a database file that another program opened, since a single-node cluster has no file to compare with.

    The program may have written, so members that join later will get a snapshot. Raises OperationalError.
    """
    index_note.forget(config)
    if _path(config).exists():
        with open_log(config) as log:
            note_unlogged(log, machine.applied_index)
    note.compared()


def how_to_load(config: NodeConfig) -> str:
    """Return the instructions for loading a database file that came without a log."""
    folder = config.name.parent
    name = config.name.name
    return (
        f"To continue with this file's content, run `mkdir aside && mv {shlex.quote(name)}* aside` in {folder}, "
        f"then `manage.py raft load {shlex.quote(str(folder / 'aside' / name))}`"
    )


def _path(config: NodeConfig) -> Path:
    return config.folder / "log.sqlite3"


@contextmanager
def open_log(config: NodeConfig) -> Iterator[RaftLog]:
    """Open the log of a node that does not run. A LogFault, also within the block, raises OperationalError."""
    try:
        with closing(RaftLog(_path(config), mode=config.mode, durable=config.durable)) as log:
            yield log
    except LogFault as fault:
        raise OperationalError(str(fault)) from fault

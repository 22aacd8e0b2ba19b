"""How a group of one continues after its database file was edited, replaced, or brought without its log.

Nobody has another content, so what is there is right. But the log did not produce it: no entry of the log may be
applied to another file, and a member that joins later needs a copy.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ...exceptions import OperationalError
from ...raft.member.admission import is_joining
from ...raft.member.bootstrap import leads_to_all, note_unlogged
from ...raft.storage.log import LogFault, RaftLog
from ...sqlite.replay.machine import StateMachine
from ..api import NodeConfig
from ..integrity.note import REPLACED, FileNote
from ..integrity.suspect import SuspectMarker
from ..telemetry.measures import last_backed_up
from . import members_file

logger = logging.getLogger("django_raftsqlite.node")

ADOPTED = "No other node has different content, so this node continues with this file"


def is_alone(config: NodeConfig) -> bool:
    """Whether the node is the only member of its group, learners included, as its log says."""
    if not _path(config).exists():
        return members_file.is_alone(config)
    with _log(config) as log:
        if is_joining(log):
            return False
        members = log.members
        return members.by_address.keys() == {config.address} if members.index else members_file.is_alone(config)


def begins_from_log(config: NodeConfig) -> bool:
    """Whether a database file that is gone is made again from the log.

    Raises OperationalError where it cannot be, and no other member has a copy: it may have been an accident.
    """
    if (config.name.exists() and config.name.stat().st_size) or not _path(config).exists():
        return False
    with _log(config) as log:
        if leads_to_all(log):
            logger.warning(
                "node %s: %s is gone, and is rebuilt from the log in %s. To start over, delete both",
                config.address,
                config.name,
                config.folder,
            )
            return True
    if is_alone(config):
        raise OperationalError(
            f"{config.name} is gone, and the log in {config.folder} is not enough to rebuild it. Put the file back, "
            "or a backup of it. To start with an empty database, delete that directory as well: rm -r "
            f"{config.folder}"
        )
    return False


def prepare(config: NodeConfig, note: FileNote) -> None:
    """Take away what belongs to the former file, before the present one is opened."""
    if note.left == REPLACED:
        for suffix in ("-wal", "-shm"):
            config.name.with_name(config.name.name + suffix).unlink(missing_ok=True)
        # Readers of the former file now open this one, which must not meet the former -wal.
        SuspectMarker(config.folder).set(None)


def adopt(config: NodeConfig, note: FileNote, machine: StateMachine) -> None:
    """Continue with the content of the file. Idempotent until ``note`` records that the node runs.

    An edited file is behind the log's entries that were not applied yet, another file behind all of them. If the file
    is empty, the log is applied to it, provided that it is complete. Raises OperationalError.
    """
    if not machine.holds_tables() or not _path(config).exists():
        logger.warning("node %s: %s", config.address, note.changed)
        return
    with _log(config) as log:
        index, term = machine.applied_index, machine.applied_term
        foreign = False
        if note.left is None or (index, machine.digest) != note.left[1:]:
            index, term = log.last_index, log.term_at(log.last_index) or 0
            foreign = machine.database is not None and machine.database.hex() != last_backed_up(config.folder)
        machine.replacer.adopt(index, term, foreign=foreign)
        note_unlogged(log, index)
    logger.warning("node %s: %s. %s", config.address, note.changed, ADOPTED)


def adopt_copy(config: NodeConfig, machine: StateMachine) -> bool:
    """Begin a new log after the content of a node's file that came without its log; return whether there was one.

    The node that the file came from may still run, and this one forks its history. So the copy gets a new lineage,
    and no claim on that node's backups. A node with a port adopts nothing, since others may have joined it, and the
    log that said so is gone. Raises OperationalError.
    """
    if machine.applied_index == 0 or not config.closed:
        return False
    if _path(config).exists():
        with _log(config) as log:  # a start that failed leaves an empty one
            if log.last_index:
                return False
    if not is_alone(config):
        return False
    machine.replacer.adopt(0, 0, foreign=True)
    logger.warning("node %s: %s came without its log. %s", config.address, config.name, ADOPTED)
    return True


def accept(config: NodeConfig, note: FileNote, machine: StateMachine) -> None:
    """Another program may have edited the file, and there is nobody to compare with. Raises OperationalError."""
    if _path(config).exists():
        with _log(config) as log:
            note_unlogged(log, machine.applied_index)
    note.compared()


def how_to_load(config: NodeConfig) -> str:
    """What to type to continue with a file that came without its log."""
    folder, name = config.name.parent, config.name.name
    return (
        f"To continue with this file's content, run `mkdir aside && mv {shlex.quote(name)}* aside` in {folder}, "
        f"then `manage.py raft load {shlex.quote(str(folder / 'aside' / name))}`"
    )


def _path(config: NodeConfig) -> Path:
    return config.folder / "log.sqlite3"


@contextmanager
def _log(config: NodeConfig) -> Iterator[RaftLog]:
    try:
        log = RaftLog(_path(config), mode=config.mode, durable=config.durable)
        try:
            yield log
        finally:
            log.close()
    except LogFault as fault:
        raise OperationalError(str(fault)) from fault

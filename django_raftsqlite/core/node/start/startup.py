"""The opening of a node's database file, including the check for changes since the last run."""

from __future__ import annotations

import logging
import os
import shutil
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

import apsw

from ...common import files
from ...common.temporary import SCRATCH, remove_abandoned
from ...common.unhooked import UnhookedConnection
from ...exceptions import OperationalError
from ...raft.config import LINGER_SECONDS, RaftConfig
from ...raft.member.bootstrap import leads_to_all
from ...sqlite import forking, free_space
from ...sqlite.determinism.connections import open_for_inspection
from ...sqlite.errors import UNKNOWN_SYNTAX
from ...sqlite.replay.machine import StateMachine
from ...sqlite.tables import load_reference
from ..api import NodeConfig
from ..integrity.note import REPLACED, FileNote
from . import adoption
from .facts import sqlite_build
from .gate import course_for, stored_log
from .table import Course, File

NOT_BY_COPY = (
    "To restore a backup in a cluster, keep it elsewhere and run `manage.py raft load FILE`. If the files of all "
    'members were replaced, see "A node is suspect" in docs/runbook.md'
)

logger = logging.getLogger("django_raftsqlite.node")


def open_machine(
    config: NodeConfig, note: FileNote, suspect: str | None, *, has_log: bool = False
) -> tuple[StateMachine, str | None]:
    """Open the database file, and return the state machine and the reason why the file is suspect, or None.

    ``suspect`` is such a reason, if the caller already has one. Otherwise ``note``, the previous process's record of
    the file, shows whether the file has changed since. ``has_log`` means that the caller has the file's Raft log
    open, so the file cannot be a copy that came without a log.

    Raises OperationalError if :mod:`.table` refuses the start, or if the cluster uses a newer protocol than this
    version supports.
    """
    remove_abandoned(config.folder, SCRATCH)
    course = Course.RUN if suspect is not None or has_log else _first_course(config, note)
    aside = config.folder / f"replaced-{datetime.now(UTC):%Y%m%dT%H%M%S.%f}"
    is_kept = suspect is None and note.changed is None and note.known is not None
    suspect = _prepare(config, note, course, aside) or suspect
    if suspect is None and course is not Course.ADOPT and config.name.exists():
        note.begin()
    machine, damage = _open(config)
    try:
        _refuse_downgrade(config, machine)
        if not has_log:
            course = _course_for_content(config, machine, is_suspect=bool(suspect or damage)) or course
            _carry_out(config, note, machine, course, aside)
    except BaseException:
        machine.close()
        raise
    if machine.applied_index == 0 and not config.closed and not machine.holds_tables() and (damage or not is_kept):
        note.set_new(True)
    _warn_of_temporary_space(config)
    return machine, damage or suspect


def _first_course(config: NodeConfig, note: FileNote) -> Course:
    """Return how the node starts, as far as that can be decided before the database file is opened.

    If the file is as the node left it, return RUN. :class:`~.gate.TableGate` then decides when the log is opened.
    """
    is_missing = not config.name.exists() or not config.name.stat().st_size
    if not is_missing and note.changed is None and note.touched is None:
        return Course.RUN
    with stored_log(config) as log:
        if is_missing and log is not None:
            file = File.REBUILDABLE if leads_to_all(log) else File.GONE
        else:
            file = File.CHANGED if note.changed else File.TOUCHED if note.touched else File.KEPT
        return course_for(config, log, file)


def _prepare(config: NodeConfig, note: FileNote, course: Course, aside: Path) -> str | None:
    """Do what must precede the opening of the file. Return why the file is suspect, or None."""
    if course is Course.REBUILD:
        logger.warning(
            "node %s: %s is gone, and is rebuilt from the log in %s. To start over, delete both",
            config.address,
            config.name,
            config.folder,
        )
        note.lost = None if note.disputed else note.known
    if course is Course.REBUILD or note.left == REPLACED:
        adoption.set_wal_aside(config, aside)
    return f"{note.changed or f'{config.name.name} is gone'}. {NOT_BY_COPY}" if course is Course.DISTRUST else None


def _refuse_downgrade(config: NodeConfig, machine: StateMachine) -> None:
    if machine.protocol > config.protocols[1]:
        raise OperationalError(
            f"the cluster of {config.name} uses protocol {machine.protocol}, and this version of django-raftsqlite "
            f"speaks {config.protocols[1]} at most: it can no longer be downgraded. Install the newer version again"
        )


def _course_for_content(config: NodeConfig, machine: StateMachine, *, is_suspect: bool) -> Course | None:
    """Return how the node starts with an open file that came without its log, or None for any other file.

    Raises OperationalError if the table refuses the file, as it may for one with tables that no node has written.
    """
    if machine.applied_index == 0:
        if machine.holds_tables() and not is_suspect:
            with stored_log(config) as log:
                # Called only for its refusal. If it raises nothing, the earlier decision stands.
                course_for(config, log, File.PLAIN)
        return None
    if config.closed and is_suspect:
        return None
    if not config.closed and (config.folder / "log.sqlite3").exists():
        return None  # the driver compares the file with the log
    with stored_log(config) as log:
        return None if log is not None and log.last_index else course_for(config, log, File.COPY)


def _carry_out(config: NodeConfig, note: FileNote, machine: StateMachine, course: Course, aside: Path) -> None:
    match course:
        case Course.ACCEPT:
            adoption.accept(config, note, machine)
        case Course.ADOPT:
            adoption.adopt(config, note, machine, aside)
        case Course.ADOPT_COPY:
            adoption.adopt_copy(config, machine)
            note.compared()
        case Course.SET_ASIDE:
            _keep_content(config, aside)


def _keep_content(config: NodeConfig, aside: Path) -> None:
    """Copy a file without a log into ``aside``. It may be a standalone node's, whose writes no member has."""
    path = aside / config.name.name
    try:
        files.make_folder(aside, config.mode)
        os.close(files.create(path, config.mode))
        with (
            closing(open_for_inspection(config.name)) as source,
            closing(UnhookedConnection(str(path))) as copy,
            copy.backup("main", source, "main") as backup,
        ):
            backup.step()
        files.sync(aside)
    except (OSError, apsw.Error) as error:
        shutil.rmtree(aside, ignore_errors=True)
        raise OperationalError(
            f"{config.name} has no Raft log, so the cluster's data would replace it, and it cannot be copied aside "
            f"({error}). Free some space, or move the file away"
        ) from error
    logger.warning(
        "node %s: %s has no Raft log, so the cluster's data will replace it. Its content is kept in %s: delete that "
        "directory once you are sure",
        config.address,
        config.name,
        aside,
    )


def _warn_of_temporary_space(config: NodeConfig) -> None:
    with suppress(OSError):  # the first entry will report any error that matters
        problem = free_space.temporary_space_warning(config.name)
        if problem is not None:
            logger.warning(
                "node %s: %s. Free some space there, or name another directory in the environment variable "
                "SQLITE_TMPDIR",
                config.address,
                problem,
            )


def _open(config: NodeConfig) -> tuple[StateMachine, str | None]:
    """Open the file, or a new one in place of a damaged one. Return also what was damaged, or None."""

    def make() -> StateMachine:
        return StateMachine(
            config.name,
            config.registrars,
            mode=config.mode,
            durable=config.durable,
            page_size=config.page_size,
            supported=config.protocols[1],
        )

    try:
        return make(), None
    except (apsw.CorruptError, apsw.NotADBError) as error:
        build = _reference_of(config.name) if UNKNOWN_SYNTAX in str(error) else ""
        if build not in {"", sqlite_build(config.registrars)}:
            raise OperationalError(
                f"SQLite {apsw.sqlite_lib_version()} cannot read {config.name} ({error}). Upgrade apsw on this "
                f"member: the cluster uses SQLite {build}"
            ) from error
        with stored_log(config) as log:
            # Raises OperationalError unless the table allows the damaged file to be set aside.
            course_for(config, log, File.DAMAGED, str(error))
        aside = _set_aside(config.name)
        return make(), f"SQLite could not use its database file, which has been moved to {aside}: {error}"


def _reference_of(database: Path) -> str:
    """Return the reference SQLite of a file whose schema cannot be parsed, or an empty string."""
    with suppress(apsw.Error), closing(open_for_inspection(database)) as connection:
        connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 0)
        connection.pragma("writable_schema", "ON")  # which ignores errors in the schema
        return load_reference(connection).build
    return ""


def _set_aside(database: Path) -> Path:
    """Rename a database file that SQLite cannot use, along with the -wal file, and return the new path.

    This process must have no open connection to the file.
    """
    aside = database.with_name(f"{database.name}-damaged")
    database.with_name(f"{database.name}-shm").unlink(missing_ok=True)
    for suffix in ("-wal", ""):
        with suppress(FileNotFoundError):
            database.with_name(database.name + suffix).replace(aside.with_name(aside.name + suffix))
    return aside


def raft_config(config: NodeConfig, protocol: int, *, unlogged: int) -> RaftConfig:
    """Return the configuration of the Raft layer. ``protocol`` is the version that the cluster uses.

    ``unlogged`` is the index up to which the database file contains changes that are not in the log.
    """
    tls = config.tls
    log = config.folder / "log.sqlite3"
    forking.remember(log)
    return RaftConfig(
        address=config.address,
        peers=config.peers,
        log=log,
        secret=config.secret,
        certificate=None if tls is None else tls.certificate,
        key=None if tls is None else tls.key,
        authority=() if tls is None else tls.authority,
        election_timeout=config.election_timeout,
        fixed_timeout=config.fixed_election_timeout,
        durable=config.durable,
        mode=config.mode,
        reluctant=config.reluctant or config.priority == 0,
        unlogged=unlogged,
        join=config.join,
        learner=config.learner,
        readmit=config.readmit,
        linger=0.0 if config.holds_cache else LINGER_SECONDS,
        seeks=config.discovery is not None,
        second_secret=config.second_secret,
        # No peer can connect to a closed node, and an adopted database does not indicate a lost disk.
        founding_delay=0.0 if config.closed or unlogged else config.founding_delay,
        # The range begins at the cluster's protocol, even if that is older than any under which this release writes.
        # The node can then still connect to old members, and its writes fail with an error that says how to upgrade.
        protocols=(protocol, config.protocols[1]),
    )

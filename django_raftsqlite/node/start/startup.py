"""The opening of a node's database file, including the check for changes since the last run."""

from __future__ import annotations

import logging
from contextlib import closing, suppress
from datetime import UTC, datetime
from pathlib import Path

import apsw

from ...common.temporary import SCRATCH, remove_abandoned
from ...exceptions import OperationalError
from ...raft.config import LINGER_SECONDS, RaftConfig
from ...raft.members import Members
from ...raft.net.inquiry import who_answers
from ...sqlite import forking, free_space
from ...sqlite.determinism.connections import open_for_inspection
from ...sqlite.errors import UNKNOWN_SYNTAX
from ...sqlite.replay.machine import StateMachine
from ...sqlite.tables import load_reference
from ..api import Named, NodeConfig
from ..integrity.note import REPLACED, FileNote
from . import adoption
from .facts import sqlite_build
from .members_file import is_alone, own_cluster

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

    Raises OperationalError if the file has tables that did not come through the cluster's log, or if the cluster uses
    a newer protocol than this version supports.
    """
    remove_abandoned(config.folder, SCRATCH)
    rebuilds = suspect is None and adoption.begins_from_log(config)
    changed = suspect is None and not rebuilds and note.changed is not None
    adopts = changed and adoption.is_alone(config)
    if changed and not adopts:
        suspect = f"{note.changed}. {NOT_BY_COPY}"
    aside = config.folder / f"replaced-{datetime.now(UTC):%Y%m%dT%H%M%S.%f}"
    if rebuilds or note.left == REPLACED:
        adoption.set_wal_aside(config, aside)
    note.lost = note.known if rebuilds and not note.disputed else None
    if not changed and suspect is None and config.name.exists():
        note.begin()
    machine, suspect = _open(config, suspect)
    if machine.protocol > config.protocols[1]:
        machine.close()
        raise OperationalError(
            f"the cluster of {config.name} uses protocol {machine.protocol}, and this version of django-raftsqlite "
            f"speaks {config.protocols[1]} at most: it can no longer be downgraded. Install the newer version again"
        )
    if machine.applied_index == 0 and machine.holds_tables() and not suspect and not adoption.is_alone(config):
        machine.close()
        raise OperationalError(
            f"{config.name} holds tables that did not come through the log of this cluster, so the other nodes would "
            "not have them. Move the file aside, start the cluster without it, and then run: manage.py raft load "
            "FILE"
        )
    if suspect is None and not has_log and adoption.adopt_copy(config, machine):
        note.compared()
    elif adopts:
        adoption.adopt(config, note, machine, aside)
    elif note.touched is not None and adoption.is_alone(config):
        adoption.accept(config, note, machine)
    if machine.applied_index == 0 and not config.closed and not machine.holds_tables():
        note.set_new(True)
    _warn_of_temporary_space(config)
    return machine, suspect


def refuse_second_cluster(config: NodeConfig, raft: RaftConfig, members: Members) -> None:
    """Raise ValueError if a node that has always been alone would serve beside the cluster that its settings name.

    Call this once the node listens, so that two such nodes cannot miss each other.
    """
    if (problem := own_cluster(config, members)) is None:
        return
    named = {*config.peers, *config.join}
    if config.discovery is not None:
        with suppress(Exception):  # the status still has the problem
            named |= found.addresses if isinstance(found := config.discovery.look(), Named) else found
    if running := who_answers(raft, named - {config.address}):
        raise ValueError(f"{min(running)} belongs to another cluster. {problem}")
    logger.warning("node %s: %s", config.address, problem)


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


def _open(config: NodeConfig, suspect: str | None) -> tuple[StateMachine, str | None]:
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
        return make(), suspect
    except (apsw.CorruptError, apsw.NotADBError) as error:
        build = _reference_of(config.name) if UNKNOWN_SYNTAX in str(error) else ""
        if build not in {"", sqlite_build(config.registrars)}:
            raise OperationalError(
                f"SQLite {apsw.sqlite_lib_version()} cannot read {config.name} ({error}). Upgrade apsw on this "
                f"member: the cluster uses SQLite {build}"
            ) from error
        if is_alone(config):
            raise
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
        protocols=(max(config.protocols[0], protocol), config.protocols[1]),
    )

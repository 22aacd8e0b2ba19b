"""The recovery of a cluster that cannot continue, by starting a new cluster from one stopped node.

The new cluster leaves out the members that are permanently lost, or fails a request that no member can apply.
"""

from __future__ import annotations

import secrets
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import apsw

from ...common.unhooked import UnhookedConnection
from ...exceptions import OperationalError
from ...raft.engine.consensus import find_mismatch, payload_of
from ...raft.member.bootstrap import decided, note_decision, reset_to_single_voter
from ...raft.member.bootstrap import readdress as known_at
from ...raft.members import ChangeRefused
from ...raft.net.inquiry import who_answers
from ...raft.storage.abort_records import verdicts
from ...raft.storage.log import RaftLog
from ...sqlite.entry import Entry, Item, ItemKind, encode_entry
from ...sqlite.errors import NodeFault
from ...sqlite.later_writes import LaterWrites
from ...sqlite.replay.aborts import aborts_in, requests_in
from ...sqlite.tables import State, load_state
from ..api import NodeConfig
from ..apply.attempts import last_attempt
from ..integrity.note import FileNote
from ..integrity.suspect import SuspectMarker
from . import members_file
from .adoption import open_log
from .lock import FolderLock
from .startup import open_machine, raft_config

READ_BYTES = 1024 * 1024
READ_ENTRIES = 1024
"""The maximum bytes and entries that are read from the log at a time."""
FAILS = """\
This request will count as FAILED: it has no effect, and its caller gets that error if it is still waiting. Another
member may have executed it, and reported success to the caller."""
CURE = """\
fix the cause on this machine, such as a lack of disk space or memory, and recover without
--fail-request. Or recover on the member that has applied the request."""


class HasQuorum(OperationalError):
    """The cluster needs no recovery, because a majority of the voters is running."""


@dataclass(frozen=True)
class StuckRequest:
    """The request that a stopped node was applying or could not apply, at ``position`` in the log entry ``index``."""

    index: int
    term: int
    payload: bytes
    position: int
    text: str


@dataclass(frozen=True)
class Plan:
    """A planned recovery, which ``text`` describes and :meth:`carry_out` performs.

    ``fails`` is the request that will be recorded as failed, if there is one.
    """

    config: NodeConfig
    others: tuple[str, ...]
    text: str
    fails: StuckRequest | None = None

    def carry_out(self) -> None:
        """Make this node the only voter of a new cluster.

        Raises OperationalError on failure. After a failure, either the node is unchanged, or the node refuses to
        start until the recovery is repeated.
        """
        config = self.config
        with _stopped(config), open_log(config) as log:
            if self.fails is not None:
                _decide(config, log, self.fails)
            state = _state(config.name)
            entry = encode_entry(Entry(state.time, (Item(ItemKind.LINEAGE, secrets.token_bytes(16)),)))
            behind = decided(log, state.applied_index)
            members = reset_to_single_voter(log, config.address, self.others, entry, behind=behind)
            members_file.write(config, members, log.member_id)


def plan_recovery(
    config: NodeConfig, members: Sequence[str], *, fail_request: bool = False, lose_later_writes: bool = False
) -> Plan:
    """Inspect a stopped node, and return a recovery plan. Raises OperationalError if the node cannot be recovered.

    With ``fail_request``, the request at which the node is stuck will fail. If later writes were based on that
    request, ``lose_later_writes`` is required too.
    """
    if config.address not in members:
        raise OperationalError(
            f"{config.address} is not among the members of the new cluster: recover on the node whose content you "
            "want to keep"
        )
    if len(set(members)) != len(members):
        raise OperationalError("a member is named twice")
    with _stopped(config):
        _refuse_if(SuspectMarker(config.folder).suspect)
        state = _state(config.name)
        with open_log(config) as log:
            mismatch = find_mismatch(log, state.applied_index, state.applied_term)
            if mismatch is not None:
                raise OperationalError(
                    f"{mismatch}. If this node was stopped while it received a copy of the database, start it once "
                    "and stop it again; otherwise recover on another node"
                )
            _refuse_if(FileNote(config).changed)
            known = log.members
            last = log.last_index
            stuck = _stuck_request(config.folder, log, state.applied_index)
            done = decided(log, state.applied_index)
            later = _later_writes(log, stuck, state) if fail_request and stuck and not done else None
        if not known.index:
            raise OperationalError("this node was never admitted to a cluster, so there is nothing to keep")
    running = who_answers(raft_config(config, config.protocols[0], unlogged=0), known.voters - {config.address})
    if known.quorum(running.keys()):
        raise HasQuorum(
            f"{_listed(running)} are running, and form a majority of the voters: this node belongs to their cluster, "
            "so start it again. To discard their data instead, stop them first"
        )
    others = tuple(member for member in members if member != config.address)
    waiting = max(last - state.applied_index, 0)
    still_running = f"These still run: {_listed(running)}.\n" if running else ""
    text = f"""\
{config.address} is about to leave its cluster of {", ".join(member.address for member in known)}
and to start a new one of {", ".join(members)}, with its own data.

What may be LOST: everything that was committed and has not reached this node. Do this only if more than half of
the voters ({", ".join(sorted(known.voters))}) are lost for good, or if none of them can apply what is committed.
Do it on the most up-to-date surviving node. This one has log entries up to {last}, of which
{waiting} are not applied yet, and version {state.version} of the database. Entries that may or may not have been
committed count as committed.

{still_running}\
The former members must not keep running: stop them, move their database files and directories aside, and start
them with OPTIONS["join"] = ["{config.address}"]. Those that are named here become voters automatically.
"""
    if fail_request and done:
        return Plan(config, others, f"{text}\nThe outcome of log entry {done} has already been decided.\n")
    if stuck is None:
        if fail_request:
            raise OperationalError(
                "this node is not stopped at a request: start it, wait until `raft status` shows it as stuck or "
                "applying, and stop it again"
            )
        return Plan(config, others, text)
    text += f"\nThis node is stopped at a request in log entry {stuck.index}:\n\n    {stuck.text}\n\n"
    if later is None:
        return Plan(config, others, f"{text}It will be tried again, unless you add --fail-request.\n")
    return Plan(config, others, text + _failing(config, stuck, later, agreed=lose_later_writes), stuck)


def _refuse_if(suspect: str | None) -> None:
    if suspect is not None:
        raise OperationalError(
            f"the content of this node is suspect ({suspect}): recover on another node. If there is none, see "
            '"No member is healthy" in docs/runbook.md'
        )


def _failing(config: NodeConfig, request: StuckRequest, later: LaterWrites, *, agreed: bool) -> str:
    """Return the text that tells the operator what will happen if ``request`` is recorded as failed.

    Raises OperationalError if later writes depend on the request, unless the operator has ``agreed`` to lose them.
    """
    if later.dependent and not agreed:
        raise OperationalError(
            f"this node is stopped at a request in log entry {request.index}:\n\n    {request.text}\n\n"
            + refusal(config, str(later), CURE)
        )
    return f"{FAILS}\n\n{later}".rstrip() + "\n"


def refusal(config: NodeConfig, effects: str, cure: str) -> str:
    """Return the message that refuses to mark a stuck request as failed, because later writes were based on it.

    ``effects`` describes what would happen to those writes, and ``cure`` is an alternative that loses nothing.
    """
    files = f"{shlex.quote(str(config.name))}*"
    return f"""\
Nothing was done, because later writes were based on that request. If a member has applied it, they may have been
acknowledged.

{effects}

To lose nothing: {cure}

If that is impossible, first keep a copy of the database and the log, which holds these writes. This disk may be full,
so copy them to another machine, while the node is stopped:

    rsync -a {files} OTHER-MACHINE:raftsqlite-copy/

Then repeat this command with --lose-later-writes."""


def readdress(config: NodeConfig, addresses: Mapping[str, str]) -> str:
    """Change the members' addresses in a stopped node's log, and return a summary. Raises OperationalError."""
    with _stopped(config):
        running = who_answers(raft_config(config, config.protocols[0], unlogged=0), addresses.keys())
        if running:
            raise OperationalError(
                f"still running: {_listed(running)}. Stop all members first, then run this on each of them"
            )
        try:
            with open_log(config) as log:
                members = known_at(log, addresses, config.address)
                members_file.write(config, members, log.member_id)
        except ChangeRefused as refused:
            raise OperationalError(str(refused)) from refused
    return f"{config.address} knows the members {', '.join(member.address for member in members)}"


def _listed(running: Mapping[str, int | None]) -> str:
    return ", ".join(
        address if index is None else f"{address} (log entries up to {index})"
        for address, index in sorted(running.items())
    )


def _stuck_request(folder: Path, log: RaftLog, applied: int) -> StuckRequest | None:
    """Return the request at which the stopped node was stuck, or None.

    That is the request that the node attempted last, provided that the request is in the first unapplied entry.
    """
    attempt = last_attempt(folder)
    for index in range(max(applied + 1, log.first_index), log.last_index + 1):
        command, _, term = log.entry(index)
        payload = payload_of(command)
        if payload:
            if attempt is None or attempt.entry != index:
                return None
            found = (each.text for each in requests_in(payload) if each.position == attempt.position)
            text = next(found, None)
            return None if text is None else StuckRequest(index, term, payload, attempt.position, text)
    return None


def _later_writes(log: RaftLog, request: StuckRequest, state: State) -> LaterWrites:
    """Return a tally of the writes after a stuck request in the log, including those that were based on the request.

    Uncommitted entries count too, because a recovery treats the whole log as committed.
    """
    later = LaterWrites(request.index, request.position, state)
    while later.index < log.last_index:
        for command, index, term in log.batch(later.index + 1, READ_BYTES, READ_ENTRIES):
            later.add(index, term, payload_of(command))
    return later


def _decide(config: NodeConfig, log: RaftLog, fails: StuckRequest) -> None:
    """Apply the entry at which the node is stuck, and record the request ``fails`` as failed instead of running it.

    Raises OperationalError, leaving the file unchanged.
    """
    note = FileNote(config)
    try:
        machine, suspect = open_machine(config, note, None, has_log=True)
        with closing(machine):
            _refuse_if(suspect)
            note_decision(log, fails.index)
            verdict = verdicts(log.abort_records, log.last_index).get(fails.index)
            aborts = aborts_in((each.index, each.payload) for each in (verdict.carried if verdict else ()))
            machine.apply(fails.index, fails.term, fails.payload, failed=fails.position, aborts=aborts)
            machine.sync()
            identity = machine.file.merge_wal()
    except (NodeFault, apsw.Error, OSError) as error:
        raise OperationalError(
            f"log entry {fails.index} cannot be applied even without the failed request: {error}"
        ) from error
    note.keep(identity)


@contextmanager
def _stopped(config: NodeConfig) -> Iterator[None]:
    """Keep the node from starting while the block runs. Raises OperationalError if it runs or does not exist."""
    if not (config.folder / "log.sqlite3").exists():
        raise OperationalError(f"there is no node in {config.folder}")
    lock = FolderLock(config.folder, config.mode)
    if not lock.acquire():
        raise OperationalError(f"process {lock.holder or '?'} hosts the node {config.address}: stop it first")
    try:
        yield
    finally:
        lock.release()


def _state(path: Path) -> State:
    try:
        with closing(UnhookedConnection(str(path), flags=apsw.SQLITE_OPEN_READONLY)) as connection:
            return load_state(connection)
    except apsw.Error as error:
        raise OperationalError(f"{path} cannot be read: {error}") from error

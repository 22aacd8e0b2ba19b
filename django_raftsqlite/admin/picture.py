"""The state of a group in words and numbers for people: what the admin's page shows."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from ..checks.node import BACKUP_AGE, CLOCKS_APART
from ..common.wording import UNKNOWN, catching_up, known, left_archive, rate, seconds, size
from ..node.status_types import (
    ArchiveStatus,
    BackupStatus,
    CatchingUpStatus,
    LogStatus,
    MemberStatus,
    NodeStatus,
    RecentPoint,
    SpaceStatus,
)
from ..status import has_leader, votes
from .charts import Chart, latency, writes, writes_per_second

OLD_READER = 60.0
LARGE_WAL = 64 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class PageWarning:
    """A warning on the page; ``grave`` means that something does not work."""

    text: str
    grave: bool = False


@dataclass(frozen=True, slots=True)
class Row:
    """A member of the group."""

    address: str
    role: str
    state: str
    well: bool
    own: bool
    copied: int | None
    """Per cent of the database that it has received, while it gets a copy."""
    lag: str
    round_trip: str
    files: str
    free: str
    log: str
    versions: str


@dataclass(frozen=True, slots=True)
class Picture:
    """All that the page shows of one alias."""

    alias: str
    summary: str
    grave: bool
    warnings: list[PageWarning]
    facts: list[tuple[str, str, str]] = field(default_factory=list)
    """Title, value, and a few words below it."""
    members: list[Row] = field(default_factory=list)
    charts: list[Chart] = field(default_factory=list)
    holder: str | None = None
    queue: list[str] = field(default_factory=list)
    waiting: int = 0
    transactions: list[dict[str, Any]] = field(default_factory=list)
    """As in the status, with ``age`` in words."""
    locks: list[dict[str, Any]] = field(default_factory=list)
    """As in the status, with what is ``left`` of the lease in words."""
    unknown: list[str] = field(default_factory=list)
    """Members whose transactions are not known."""
    details: list[tuple[str, str]] = field(default_factory=list)


def broken(alias: str, error: object) -> Picture:
    """Describe a node that does not answer."""
    return Picture(alias, "The node does not answer.", True, [PageWarning(str(error), grave=True)])


def picture(alias: str, status: NodeStatus, recent: Sequence[RecentPoint], now: float | None = None) -> Picture:
    """Describe a node's status and the points of its last minutes. ``now`` is Unix time."""
    now = time.time() if now is None else now
    warnings = sorted(warnings_of(status, now), key=lambda warned: not warned.grave)
    grave = any(warned.grave for warned in warnings)
    return Picture(
        alias=alias,
        summary=_summary(status, warnings, grave=grave),
        grave=grave,
        warnings=warnings,
        facts=list(_facts(status, recent, now)),
        members=[_row(member, status) for member in status["members"]],
        charts=[writes(recent), latency(recent)],
        holder=status["lease"],
        queue=list(status["queue"]),
        waiting=status["waiting"],
        transactions=[{**each, "age": seconds(each["seconds"])} for each in status["transactions"]],
        locks=[
            {**each, "left": UNKNOWN if each["seconds"] is None else seconds(each["seconds"])}
            for each in status["locks"]
        ],
        unknown=status["transactions_unknown"],
        details=list(_details(status)),
    )


def warnings_of(status: NodeStatus, now: float) -> Iterator[PageWarning]:
    """Yield everything that somebody should know, in plain words."""
    yield from _of_this_node(status)
    yield from _of_members(status)
    if status["snapshots"].get("problem"):
        yield PageWarning(str(status["snapshots"]["problem"]))
    yield from _of_archive(status["archive"], status["last_backup"])
    applying = status["applying"]
    if applying:
        what = applying["statement"] or "a transaction"
        yield PageWarning(
            f"One long statement has been running for {seconds(applying['seconds'])}, and writes wait: {what}"
        )
    oldest, wal = status["oldest_snapshot"] or 0.0, status["wal_bytes"] or 0
    if oldest > OLD_READER and wal > LARGE_WAL:
        yield PageWarning(
            f"A reader that is {seconds(oldest)} old keeps the -wal file ({size(wal)}) from shrinking. The log of "
            "its process names the statement."
        )
    last = status["last_backup"]
    if last is None:
        yield PageWarning("No backup has been taken, as far as the members know.")
    elif now - last["time"] > BACKUP_AGE:
        yield PageWarning(f"The last backup is {seconds(now - last['time'])} old.")


def _of_this_node(status: NodeStatus) -> Iterator[PageWarning]:
    if status["role"] == "failed":
        yield PageWarning(f"This node stopped itself: {status['reason']}", grave=True)
    if status["suspect"]:
        yield PageWarning(
            f"This node serves neither reads nor writes, since its content differs: {status['suspect']}", grave=True
        )
    if status["stuck"]:
        yield PageWarning(f"This node refuses writes, and keeps trying: {status['stuck']}", grave=True)
    for reason in (status["differs"] or {}).values():
        yield PageWarning(str(reason), grave=True)
    if not has_leader(status):
        yield PageWarning("No leader is in reach: nothing can be written here.", grave=True)
    elif not status["ready"]:
        yield PageWarning("This node has yet to catch up with its group.")


def _of_archive(archive: ArchiveStatus | None, backup: BackupStatus | None) -> Iterator[PageWarning]:
    if archive is None:
        return
    for problem in (archive["problem"], left_archive(archive, backup)):
        if problem:
            yield PageWarning(f"{str(problem)[:1].upper()}{str(problem)[1:]}")
    if archive["gap"] is not None:
        yield PageWarning(
            f"The archive lacks what was committed before log index {archive['gap']}: take a backup, since moments "
            "before the next one cannot all be restored."
        )


def _of_members(status: NodeStatus) -> Iterator[PageWarning]:
    members = status["members"]
    voters = [member for member in members if votes(member)]
    away = [member["address"] for member in members if not member["reachable"]]
    if away:
        left = (len(voters) - 1) // 2 - sum(not member["reachable"] for member in voters)
        none_left = " One more lost, and nothing can be written." if left == 0 else " No majority is left."
        rest = "" if left > 0 or len(voters) == 1 else none_left
        yield PageWarning(f"Not in reach: {', '.join(away)}.{rest}", grave=left < 0)
    for problem in (status["waiting_to_join"], status["problem"]):
        if problem:
            yield PageWarning(str(problem))
    versions = {member["sqlite"] for member in members if member["sqlite"]}
    if len(versions) > 1:
        yield PageWarning(f"The members run different versions of SQLite: {', '.join(sorted(versions))}.")
    for member in members:
        yield from _of_member(member, own=member["address"] == status["node"])


def _of_member(member: MemberStatus, *, own: bool) -> Iterator[PageWarning]:
    address = member["address"]
    if not own:
        if member["failed"]:
            yield PageWarning(f"{address} stopped itself: {member['failed']}", grave=True)
        if member["suspect"]:
            yield PageWarning(f"{address} serves nothing, since its content differs: {member['suspect']}", grave=True)
        if member["stuck"]:
            yield PageWarning(f"{address} refuses writes, and keeps trying: {member['stuck']}", grave=True)
    if member["catching_up"] is not None:
        yield PageWarning(f"{address} is catching up: {catching_up(member['catching_up'])}.")
    offset = member["clock_offset"] or 0.0
    if abs(offset) > CLOCKS_APART:
        yield PageWarning(f"The clock of {address} is {seconds(abs(offset))} {'ahead' if offset > 0 else 'behind'}.")
    space = member["space"]
    if "free" in space and space["free"] < 2 * space["database"]:
        yield PageWarning(
            f"The disk of {address} has {size(space['free'])} left; a copy needs {size(space['database'])}."
        )
    verified = member["verified"]
    if verified and verified.get("problem"):
        yield PageWarning(f"{address} could not verify its content: {verified['problem']}")


def _summary(status: NodeStatus, warnings: Sequence[PageWarning], *, grave: bool) -> str:
    state = "Something does not work" if grave else "Something to look at" if warnings else "All is well"
    leader = f"{status['leader']} leads" if has_leader(status) else "there is no leader"
    reachable = sum(member["reachable"] for member in status["members"])
    return f"{state}: {leader}, {reachable} of {len(status['members'])} members are in reach."


def _facts(status: NodeStatus, recent: Sequence[RecentPoint], now: float) -> Iterator[tuple[str, str, str]]:
    since = status["leader_since"]
    yield (
        "Leader",
        status["leader"] or "none",
        "" if since is None else f"for {seconds(since)}, term {status['term']}",
    )
    latest = recent[-1] if recent else None
    yield "Writes", "?" if latest is None else f"{rate(writes_per_second(latest))} /s", "committed by the group"
    timed = next((point for point in reversed(recent) if point["p50"] is not None), None)
    if timed is None or timed["p50"] is None or timed["p99"] is None:
        yield "Commit latency", UNKNOWN, "no commit on this node lately"
    else:
        below = f"99 % within {seconds(timed['p99'])}"
        yield (
            "Commit latency",
            seconds(timed["p50"]),
            below + ("" if timed is latest else f", {seconds(timed['ago'])} ago"),
        )
    yield "Write lease", "held" if status["lease"] else "free", f"{status['waiting']} waiting"
    yield _last_snapshot(status["log"])
    last = status["last_backup"]
    if last is None:
        yield "Last backup", "none", "as far as the members know"
    else:
        yield (
            "Last backup",
            f"{seconds(max(now - last['time'], 0.0))} ago",
            f"log index {last['index']}, {last['place']}",
        )
    yield ("Archive", *_archive(status["archive"]))
    yield from _verified(status["members"])


def _last_snapshot(log: LogStatus) -> tuple[str, str, str]:
    """Return when this node last truncated its Raft log."""
    first = log["first_index"]
    if log["synced_ago"] is not None:
        return "Last snapshot", f"{seconds(log['synced_ago'])} ago", f"the Raft log begins at index {first}"
    if first > 1:
        return "Last snapshot", f"at log index {first}", "before this process hosted the node"
    return "Last snapshot", "none yet", "the Raft log has all since its beginning"


def _archive(archive: ArchiveStatus | None) -> tuple[str, str]:
    """Return how far the log is kept outside of the group, and a few words below that."""
    if archive is None:
        return "none", 'OPTIONS["archive"] is not set'
    if archive["name"] is None:
        return "not begun", "it begins with a leader"
    if archive["index"] is None:
        return "not known", "the leader has yet to look into the storage"
    end = f"it ends at index {archive['index']}"
    if archive["gap"] is not None:
        return "a gap", f"before log index {archive['gap']}; {end}"
    return f"{archive['behind']} behind", f"log entries; {end}"


def _verified(members: Sequence[MemberStatus]) -> Iterator[tuple[str, str, str]]:
    """Return the newest verification that the members report."""
    told = [member["verified"] for member in members if member["verified"]]
    if not told:
        yield "Verified", "not lately", "see the action"
        return
    index = max(each["index"] for each in told)
    digests = [each["digest"] for each in told if each["index"] == index]
    done = [digest for digest in digests if digest is not None]
    if len(set(done)) > 1:
        found = "DIFFERENT"
    elif len(done) == len(members):
        found = "all equal"
    else:
        found = f"{len(done)} of {len(members)} done"
    yield "Verified", found, f"at log index {index}"


def _row(member: MemberStatus, status: NodeStatus) -> Row:
    own = member["address"] == status["node"]
    state = (
        "failed"
        if member["failed"]
        else "suspect"
        if member["suspect"]
        else "stuck"
        if member["stuck"]
        else "away"
        if not member["reachable"]
        else "catching up"
        if member["catching_up"]
        else "applying"
        if member["applying"]
        else "in reach"
    )
    trip = member["round_trip"]
    return Row(
        address=member["address"],
        role=member["role"] + (", reluctant" if member["reluctant"] else ""),
        state="this node" if own and state == "in reach" else state,
        well=state in {"in reach", "catching up", "applying"},
        copied=_copied(member["catching_up"]),
        own=own,
        lag=known(member["lag"]),
        round_trip=UNKNOWN if own else "?" if trip is None or not member["reachable"] else seconds(trip),
        files=size(_on_disk(member["space"])),
        free=size(member["space"].get("free")),
        log=size(member["log_bytes"]),
        versions=f"{known(member['package'])} / {known(member['sqlite'])}",
    )


def _copied(told: CatchingUpStatus | None) -> int | None:
    if told is None or told["bytes"] is None or told["size"] is None:
        return None
    return 100 * told["bytes"] // max(told["size"], 1)


def _on_disk(space: SpaceStatus) -> int | None:
    """Return the size of the database file together with its WAL."""
    return space["database"] + space.get("wal", 0) if "database" in space else None


def _details(status: NodeStatus) -> Iterator[tuple[str, str]]:
    host = status["host"]
    yield "File", str(status["name"])
    yield "Hosted by process", str(host["pid"]) + (" (reluctant to lead)" if host.get("reluctant") else "")
    yield "Attached processes", ", ".join(map(str, host.get("attached") or ())) or "none"
    yield "Election timeout", seconds(status["election_timeout"])
    yield "Protocol", str(status["protocol"].get("used"))
    yield "Commit index", str(status["commit_index"])
    yield "Applied index", str(status["applied_index"])
    yield "Version", f"{status['version']} in lineage {status['lineage'][:8]}"
    yield "Digest", str(status["digest"])
    yield "Write-ahead log", size(status["wal_bytes"])
    if status["oldest_snapshot"]:
        yield "Oldest reader of the hosting process", seconds(status["oldest_snapshot"])
    yield (
        "Raft log",
        f"{size(status['log']['bytes'])}, {status['log']['entries']} entries from {status['log']['first_index']} on",
    )
    yield "Outcomes kept", f"{status['outcomes']} for {status['origins']} processes"
    snapshots = status["snapshots"]
    for sent in snapshots["sending"]:
        yield f"Copy for {sent['to']}", f"{size(sent['bytes'])} of {size(sent['size'])} sent"
    if snapshots["receiving"]:
        got = snapshots["receiving"]
        yield f"Copy from {got['from']}", f"{size(got['bytes'])} of {size(got['size'])}, {got['phase']}"

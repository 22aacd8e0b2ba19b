"""One verdict on all clusters of a project, for ``raft status`` and the admin's page."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from ..backend.configuration.following import followed_by, port_offset, shifted
from ..backend.configuration.purposes import only_caches
from ..core.common.encryption import FIND_KEY
from ..core.common.wording import catching_up, left_archive, seconds, size
from ..core.node.status_types import ArchiveStatus, BackupStatus, MemberStatus, NodeStatus, SqliteMoveStatus
from ..core.node.telemetry.releases import is_outdated
from ..status import has_begun, has_leader, votes
from .checks.certificates import SOON
from .checks.coverage import uncovered
from .checks.node import BACKUP_AGE_SECONDS, CLOCKS_APART_SECONDS

__all__ = [
    "ABORT_SHOWN",
    "DRILL_AGE",
    "FULL_BYTES",
    "LARGE_WAL",
    "LOW_ROOM_BYTES",
    "OLD_READER",
    "Finding",
    "Verdict",
    "findings_of",
    "judge",
]

FULL_BYTES = 2**20
LOW_ROOM_BYTES = 2**30
"""The bytes of room below which a member's disk is reported as filling up, or a quarter of the disk if that is less.

With less room than FULL_BYTES, the disk counts as full.
"""

OLD_READER = 60.0
LARGE_WAL = 64 * 1024 * 1024
DRILL_AGE = 7 * 86400.0
ABORT_SHOWN = 86400.0
"""Seconds for which a write that the cluster aborted is mentioned."""


@dataclass(frozen=True, slots=True)
class Finding:
    """Something that an operator should know; ``grave`` means that something does not work."""

    text: str
    grave: bool = False


@dataclass(frozen=True, slots=True)
class Verdict:
    """``summary`` is one line about all clusters. ``findings`` has those of each alias, the grave ones first."""

    summary: str
    grave: bool
    findings: Mapping[str, list[Finding]]


def judge(
    groups: Mapping[str, NodeStatus | str], now: float | None = None, known: Mapping[str, list[Finding]] | None = None
) -> Verdict:
    """Judge the clusters by their status, or by the error of a node that does not answer.

    ``now`` is Unix time, and ``known`` has the caller's own findings for each alias.
    """
    now = time.time() if now is None else now
    findings = {
        alias: sorted(
            [*_of_group(alias, groups, now), *(known or {}).get(alias, ())], key=lambda each: not each.grave
        )
        for alias in groups
    }
    for gap in uncovered():
        if not (gap.excused_by_backups and _has_recent_backup(groups.get(gap.alias), now)):
            findings.setdefault(gap.alias, []).append(Finding(f"{gap.text} {gap.advice}"))
    grave = any(finding.grave for each in findings.values() for finding in each)
    state = (
        "Something is not working" if grave else "Something to look at" if any(findings.values()) else "All is well"
    )
    if len(groups) == 1:
        return Verdict(f"{state}: {_brief(*groups.values())}.", grave, findings)
    briefs = "; ".join(f"in {alias}, {_brief(status)}" for alias, status in groups.items())
    return Verdict(f"{state}: {briefs}.", grave, findings)


def _has_recent_backup(status: NodeStatus | str | None, now: float) -> bool:
    last = status.get("last_backup") if isinstance(status, dict) else None
    return last is not None and now - last["time"] <= BACKUP_AGE_SECONDS


def _brief(status: NodeStatus | str) -> str:
    if isinstance(status, str):
        return "the node does not answer"
    leader = f"{status['leader']} leads" if has_leader(status) else "there is no leader"
    reachable = sum(member["reachable"] for member in status["members"])
    upgrade = ", an upgrade is unfinished" if _unfinished_upgrade(status) else ""
    return f"{leader}, {reachable} of {len(status['members'])} members are reachable{upgrade}"


def _unfinished_upgrade(status: NodeStatus) -> str | None:
    """Say how the members' versions of this package differ, or which members keep the cluster on an old protocol."""
    versions = {each["address"]: version for each in status["members"] if (version := each.get("package"))}
    if len(set(versions.values())) > 1:
        named = ", ".join(f"{address} runs {version}" for address, version in versions.items())
        return f"{named}. Install the same version on all machines, and restart those that change."
    if has_leader(status) and (protocol := status.get("protocol")) and protocol["waits_for"]:
        return f"{', '.join(protocol['waits_for'])}. Start each such member with this version, or remove it."
    return None


def _of_group(alias: str, groups: Mapping[str, NodeStatus | str], now: float) -> Iterator[Finding]:
    status = groups[alias]
    if isinstance(status, str):
        yield Finding(status, grave=True)
        return
    yield from findings_of(status, now, needs_backup=not only_caches(alias))
    follows = followed_by(alias)
    if follows is None:
        yield from _of_releases(status)
    first = groups.get(follows or "", "")
    if not isinstance(first, str) and has_begun(status) and has_begun(first):
        yield from _of_machines(alias, status, str(follows), first)


def _of_releases(status: NodeStatus) -> Iterator[Finding]:
    releases = {each["address"]: found for each in status["members"] if (found := each.get("release"))}
    if len({each["id"] for each in releases.values()}) > 1:
        named = ", ".join(f"{address} has {each['id']}" for address, each in releases.items())
        yield Finding(f"The machines have different releases: {named}.")
    for address, release in releases.items():
        if is_outdated(release, status):
            yield Finding(f"{address} has missed a deploy, so it serves no requests or tasks. Run deploy.sh.")


def _of_machines(alias: str, status: NodeStatus, follows: str, first: NodeStatus) -> Iterator[Finding]:
    """Name the machines that are in only one of the two clusters, by their addresses in the first cluster."""
    offset = port_offset(alias)
    ours = {shifted(member["address"], -offset) for member in status["members"]}
    theirs = {member["address"] for member in first["members"]}
    for address in sorted(ours ^ theirs):
        inside, outside = (alias, follows) if address in ours else (follows, alias)
        yield Finding(
            f"The machine {address} is a member of {inside}, but not of {outside}. Finish the change with "
            f"`manage.py raft add {address}` or `manage.py raft remove {address}`."
        )


def findings_of(status: NodeStatus, now: float, *, needs_backup: bool = True) -> Iterator[Finding]:
    """Yield everything that somebody should know, in plain words."""
    yield from _of_this_node(status)
    yield from _of_members(status)
    if upgrade := _unfinished_upgrade(status):
        yield Finding(f"An upgrade of django-raftsqlite is unfinished: {upgrade}")
    if move := status.get("sqlite_move"):
        yield from _of_sqlite_move(move)
    if (snapshots := status.get("snapshots")) and snapshots.get("problem"):
        yield Finding(str(snapshots["problem"]))
    if certificate := status.get("certificate"):
        yield from _of_certificate(certificate["problem"], certificate["expires"], now)
    if archive := status.get("archive"):
        yield from _of_archive(archive, status.get("last_backup"))
        yield from _of_storage(archive, status["leader"])
        yield from _of_keys(archive.get("keys") or {})
        for address, files in (archive.get("unopened") or {}).items():
            yield Finding(f"{address} cannot open some kept files: {'; '.join(files)}. {FIND_KEY}")
        yield from _of_drills(archive.get("drills") or {}, now)
    yield from _of_statements(status, now)
    if needs_backup:
        yield from _of_backup(status.get("last_backup"), now)


def _of_statements(status: NodeStatus, now: float) -> Iterator[Finding]:
    """Yield the findings about a long write, an old reader, and a write that was aborted."""
    if applying := status.get("applying"):
        what = applying["statement"] or "a transaction"
        yield Finding(
            f"One long statement has been running for {seconds(applying['seconds'])}, and writes wait: {what}"
        )
    oldest = status.get("oldest_snapshot") or 0.0
    wal = status.get("wal_bytes") or 0
    if oldest > OLD_READER and wal > LARGE_WAL:
        yield Finding(
            f"A reader that is {seconds(oldest)} old keeps the -wal file ({size(wal)}) from shrinking. The log of "
            "its process names the statement."
        )
    if (aborted := status.get("aborted")) and now - aborted["time"] < ABORT_SHOWN:
        yield Finding(f"A write failed {seconds(now - aborted['time'])} ago: {aborted['text']}")


def _of_sqlite_move(move: SqliteMoveStatus) -> Iterator[Finding]:
    if len({*move["builds"].values()}) > 1:
        named = ", ".join(f"{address} has {build}" for address, build in move["builds"].items())
        yield Finding(f"A move to another SQLite is unfinished: {named}. Install the same apsw on all machines.")
    for address, difference in move["differences"].items():
        yield Finding(f"The SQLite of {address} has differed: {difference}.")


def _of_certificate(problem: str | None, expires: float | None, now: float) -> Iterator[Finding]:
    if problem:
        yield Finding(f"The certificate files have changed, but the old ones stay in use: {problem}")
    if expires is not None and expires < now:
        yield Finding("This node's certificate has expired: it cannot open new connections to members.", grave=True)
    elif expires is not None and expires < now + SOON.total_seconds():
        yield Finding(f"The certificate that this node uses expires in {seconds(expires - now)}.")


def _of_backup(last: BackupStatus | None, now: float) -> Iterator[Finding]:
    if last is None:
        yield Finding(
            "No backup has been taken, as far as the members know. If raft serve should have taken one, see its log."
        )
    elif now - last["time"] > BACKUP_AGE_SECONDS:
        yield Finding(f"The last backup is {seconds(now - last['time'])} old. Take one with `manage.py raft backup`.")


def _of_this_node(status: NodeStatus) -> Iterator[Finding]:
    if status["role"] == "failed":
        yield Finding(f"This node stopped itself: {status['reason']}", grave=True)
    if status.get("suspect"):
        yield Finding(
            f"This node serves neither reads nor writes, because its content differs: {status['suspect']}", grave=True
        )
    if status.get("stuck"):
        yield Finding(f"This node refuses writes, and keeps retrying: {status['stuck']}", grave=True)
    if undecided := status.get("undecided"):
        yield Finding(f"Nothing can be written, because {undecided['text']}.", grave=True)
    for reason in (status.get("differs") or {}).values():
        yield Finding(str(reason), grave=True)
    if not has_leader(status):
        yield Finding("No leader is reachable, so writes and current reads fail.", grave=True)
    elif not status.get("ready"):
        yield Finding("This node has not caught up with its cluster yet.")


def _of_archive(archive: ArchiveStatus, backup: BackupStatus | None) -> Iterator[Finding]:
    for problem in (archive["problem"], left_archive(archive, backup)):
        if problem:
            yield Finding(f"{str(problem)[:1].upper()}{str(problem)[1:]}")
    if archive["gap"] is not None:
        yield Finding(
            f"The archive may lack writes committed before log index {archive['gap']}: take a backup, because "
            "point-in-time recovery is incomplete until the next one."
        )
    else:
        yield from (Finding(f"In the backup storage, {fault}.") for fault in archive.get("faults") or ())


def _of_storage(archive: ArchiveStatus, leader: str | None) -> Iterator[Finding]:
    for address, problem in sorted((archive.get("unshared") or {}).items()):
        yield Finding(
            f"{address} cannot find the files that {leader or 'the leader'} has archived, so these machines do not "
            f"share the backup storage. Check the mount or the settings on both, then take a backup: {problem}"
        )
    if unset := archive.get("unset"):
        yield Finding(
            f'{", ".join(unset)} runs without OPTIONS["archive"], so nothing is archived while it leads. Give it the '
            "settings and the release of this machine."
        )


def _of_keys(keys: Mapping[str, list[str] | str]) -> Iterator[Finding]:
    used = {own[0] for own in keys.values() if own and not isinstance(own, str)}
    for address, own in sorted(keys.items()):
        if isinstance(own, str):
            yield Finding(f"{address} can neither write nor read backups: {own}.")
        elif missing := sorted(used.difference(own)):
            yield Finding(
                f"{address} lacks the backup key {', '.join(missing)}, with which another member encrypts. Give all "
                'members the same file in OPTIONS["archive"]["key"], with the keys of all of them.'
            )


def _of_drills(drills: Mapping[str, float], now: float) -> Iterator[Finding]:
    passed, failed, skipped = (drills.get(outcome, 0.0) for outcome in ("passed", "failed", "skipped"))
    if failed > passed:
        yield Finding(f"The last drill failed, {seconds(now - failed)} ago. `manage.py raft drill` says why.")
    elif skipped > passed and now - passed > DRILL_AGE:
        yield Finding(
            "The weekly drill was skipped, because no machine has disk space for two more copies of the database. "
            "Free some space, or run `manage.py raft drill` on another machine."
        )


def _of_unreachable(members: list[MemberStatus]) -> Iterator[Finding]:
    voters = [member for member in members if votes(member)]
    away = [member["address"] for member in members if not member["reachable"]]
    if away:
        left = (len(voters) - 1) // 2 - sum(not member["reachable"] for member in voters)
        if left > 0 or len(voters) == 1:
            rest = ""
        elif left == 0:
            rest = " If one more voter fails, nothing can be written."
        else:
            rest = " No majority is left: start the members that are down, or repair the network."
        yield Finding(f"Unreachable: {', '.join(away)}.{rest}", grave=left < 0)


def _of_full_disks(members: list[MemberStatus]) -> Iterator[Finding]:
    voters = [member for member in members if votes(member)]
    full = [each["address"] for each in voters if (each.get("space") or {}).get("room", FULL_BYTES) < FULL_BYTES]
    if full and 2 * sum(each["address"] in full or not each["reachable"] for each in voters) >= len(voters):
        yield Finding(
            f"Writes are refused, because these disks are full: {', '.join(full)}. Delete rows in small "
            "transactions, delete other files, or enlarge the disks.",
            grave=True,
        )


def _of_members(status: NodeStatus) -> Iterator[Finding]:
    members = status["members"]
    yield from _of_unreachable(members)
    if status.get("waiting_to_join"):
        yield Finding("This node is waiting to be admitted to its cluster.")
    if status.get("problem"):
        yield Finding(str(status["problem"]))
    yield from _of_full_disks(members)
    hashes = {(found["index"], found["digest"]) for m in members if (found := m.get("verified")) and found["digest"]}
    if len(hashes) > len(dict(hashes)):
        yield Finding("The last `raft verify` found members with different content. Run it again to see which.", True)
    for member in members:
        yield from _of_member(member, own=member["address"] == status["node"])


def _of_member(member: MemberStatus, *, own: bool) -> Iterator[Finding]:
    address = member["address"]
    if not own:
        if member.get("failed"):
            yield Finding(f"{address} stopped itself: {member['failed']}", grave=True)
        if member.get("suspect"):
            yield Finding(f"{address} serves nothing, because its content differs: {member['suspect']}", grave=True)
        if member.get("stuck"):
            yield Finding(f"{address} refuses writes, and keeps retrying: {member['stuck']}", grave=True)
    if (behind := member.get("catching_up")) is not None:
        yield Finding(f"{address} is catching up: {catching_up(behind)}.")
    offset = member.get("clock_offset") or 0.0
    if abs(offset) > CLOCKS_APART_SECONDS:
        yield Finding(f"The clock of {address} is {seconds(abs(offset))} {'ahead' if offset > 0 else 'behind'}.")
    yield from _of_disk(member)
    verified = member.get("verified")
    if verified and verified.get("problem"):
        yield Finding(f"{address} could not verify its content: {verified['problem']}")


def _of_disk(member: MemberStatus) -> Iterator[Finding]:
    address = member["address"]
    space = member.get("space") or {}
    if "room" in space and space["room"] < min(space["size"] // 4, LOW_ROOM_BYTES):
        yield Finding(f"The disk of {address} is filling up: the database can grow by {size(space['room'])} more.")
    elif "free" in space and space["free"] < 2 * space["database"]:
        yield Finding(
            f"The disk of {address} has {size(space['free'])} left; a copy of the database needs "
            f"{size(space['database'])}."
        )

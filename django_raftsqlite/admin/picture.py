"""The state of a group in words and numbers for people: what the admin's page shows."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from ..core.common.wording import UNKNOWN, known, rate, seconds, size
from ..core.node.status_types import (
    ArchiveStatus,
    CatchingUpStatus,
    LogStatus,
    MemberStatus,
    NodeStatus,
    RecentPoint,
    SpaceStatus,
)
from ..ops.verdict import Finding, Verdict, judge
from .charts import Chart, latency, writes, writes_per_second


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
    priority: str
    zone: str


@dataclass(frozen=True, slots=True)
class Picture:
    """All that the page shows of one alias."""

    alias: str
    summary: str
    grave: bool
    warnings: list[Finding]
    facts: list[tuple[str, str, str]] = field(default_factory=list)
    """Title, value, and a few words below it."""
    members: list[Row] = field(default_factory=list)
    ranked: bool = False
    """Whether any member sets a priority or a zone."""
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


def broken(alias: str, verdict: Verdict) -> Picture:
    """Describe a node that does not answer."""
    return Picture(alias, verdict.summary, verdict.grave, _warnings(alias, verdict))


def _warnings(alias: str, verdict: Verdict) -> list[Finding]:
    """Return the findings of this group, and then those of the others, so that the summary is explained."""
    others = [
        Finding(f"In {other}: {finding.text}", finding.grave)
        for other, findings in verdict.findings.items()
        for finding in findings
        if other != alias
    ]
    return [*verdict.findings[alias], *others]


def picture(
    alias: str,
    status: NodeStatus,
    recent: Sequence[RecentPoint],
    now: float | None = None,
    verdict: Verdict | None = None,
) -> Picture:
    """Describe a node's status and the points of its last minutes.

    ``now`` is Unix time. ``verdict`` is that of the whole project; by default, this group is judged alone.
    """
    now = time.time() if now is None else now
    verdict = verdict or judge({alias: status}, now)
    return Picture(
        alias=alias,
        summary=verdict.summary,
        grave=verdict.grave,
        warnings=_warnings(alias, verdict),
        facts=list(_facts(status, recent, now)),
        members=[_row(member, status) for member in status["members"]],
        ranked=any(each.get("priority") not in (None, 1) or each.get("zone") for each in status["members"]),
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


def _facts(status: NodeStatus, recent: Sequence[RecentPoint], now: float) -> Iterator[tuple[str, str, str]]:
    since = status["leader_since"]
    tenure = "" if since is None else f"for {seconds(since)}, term {status['term']}"
    yield "Leader", status["leader"] or "none", tenure
    latest = recent[-1] if recent else None
    yield "Writes", "?" if latest is None else f"{rate(writes_per_second(latest))} /s", "committed by the cluster"
    timed = next((point for point in reversed(recent) if point["p50"] is not None), None)
    if timed is None or timed["p50"] is None or timed["p99"] is None:
        yield "Commit latency", UNKNOWN, "no recent commit on this node"
    else:
        when = "" if timed is latest else f", {seconds(timed['ago'])} ago"
        yield "Commit latency", seconds(timed["p50"]), f"99 % within {seconds(timed['p99'])}{when}"
    yield "Write lock", "held" if status["lease"] else "free", f"{status['waiting']} waiting"
    yield _last_snapshot(status["log"])
    last = status["last_backup"]
    if last is None:
        yield "Last backup", "none", "as far as the members know"
    else:
        age = seconds(max(now - last["time"], 0.0))
        yield "Last backup", f"{age} ago", f"log index {last['index']}, {last['place']}"
    yield ("Archive", *_archive(status["archive"]))
    yield _verified(status["members"])


def _last_snapshot(log: LogStatus) -> tuple[str, str, str]:
    """Return when this node last truncated its Raft log."""
    first = log["first_index"]
    if log["synced_ago"] is not None:
        return "Last snapshot", f"{seconds(log['synced_ago'])} ago", f"the Raft log begins at index {first}"
    if first > 1:
        return "Last snapshot", f"at log index {first}", "before this process hosted the node"
    return "Last snapshot", "none yet", "the Raft log has never been truncated"


def _archive(archive: ArchiveStatus | None) -> tuple[str, str]:
    """Return how far the log is kept outside of the group, and a few words below that."""
    if archive is None:
        return "none", 'OPTIONS["archive"] is not set'
    if archive["name"] is None:
        return "not started", "it starts when there is a leader"
    if archive["index"] is None:
        return "not known", "the leader has not checked the storage yet"
    end = f"it ends at index {archive['index']}"
    if archive["gap"] is not None:
        return "a gap", f"before log index {archive['gap']}; {end}"
    return f"{archive['behind']} behind", f"log entries; {end}"


def _verified(members: Sequence[MemberStatus]) -> tuple[str, str, str]:
    """Return the newest verification that the members report."""
    told = [member["verified"] for member in members if member["verified"]]
    if not told:
        return "Verified", "not recently", "see Actions below"
    index = max(each["index"] for each in told)
    digests = [each["digest"] for each in told if each["index"] == index]
    done = [digest for digest in digests if digest is not None]
    if len(set(done)) > 1:
        found = "DIFFERENT"
    elif len(done) == len(members):
        found = "all equal"
    else:
        found = f"{len(done)} of {len(members)} done"
    return "Verified", found, f"at log index {index}"


def _row(member: MemberStatus, status: NodeStatus) -> Row:
    own = member["address"] == status["node"]
    states = {
        "failed": member["failed"],
        "suspect": member["suspect"],
        "stuck": member["stuck"],
        "down": not member["reachable"],
        "catching up": member["catching_up"],
        "applying": member["applying"],
    }
    state = next((name for name, applies in states.items() if applies), "reachable")
    trip = member["round_trip"]
    return Row(
        address=member["address"],
        role=member["role"] + _remark(member),
        state="this node" if own and state == "reachable" else state,
        well=state in {"reachable", "catching up", "applying"},
        copied=_copied(member["catching_up"]),
        own=own,
        lag=known(member["lag"]),
        round_trip=UNKNOWN if own else "?" if trip is None or not member["reachable"] else seconds(trip),
        files=size(_on_disk(member["space"])),
        free=size(member["space"].get("free")),
        log=size(member["log_bytes"]),
        versions=f"{known(member['package'])} / {known(member['sqlite'])}",
        priority=known(member.get("priority")),
        zone=member.get("zone") or UNKNOWN,
    )


def _remark(member: MemberStatus) -> str:
    """Return what the page appends to a member's role."""
    if member.get("promotion_waits"):
        return ", not promoted while a management command hosts it"
    return ", reluctant" if member["reluctant"] else ""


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
    log = status["log"]
    yield "Raft log", f"{size(log['bytes'])}, {log['entries']} entries from {log['first_index']} on"
    yield "Outcomes kept", f"{status['outcomes']} for {status['origins']} processes"
    snapshots = status["snapshots"]
    for sent in snapshots["sending"]:
        yield f"Copy for {sent['to']}", f"{size(sent['bytes'])} of {size(sent['size'])} sent"
    if got := snapshots["receiving"]:
        yield f"Copy from {got['from']}", f"{size(got['bytes'])} of {size(got['size'])}, {got['phase']}"

"""Formats a node's status and the results of a verification for the terminal."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TypedDict

from ..core.common.wording import catching_up, known, left_archive, seconds
from ..core.node.status_types import (
    ArchiveStatus,
    BackupStatus,
    HostStatus,
    MemberStatus,
    NodeStatus,
    ProtocolStatus,
    ReceivingStatus,
    SendingStatus,
    SnapshotsStatus,
    VerificationStatus,
)
from ..ops.verdict import Verdict
from ..status import votes

FAR_SECONDS = 0.005
"""The shortest round trip that the status mentions."""
NOTABLE_SHARE = 0.25
"""The share of the time from which the overview also mentions the write locks of further databases."""


def render_verdict(verdict: Verdict) -> str:
    """Return the summary, and one line for each finding."""
    several = len(verdict.findings) > 1
    lines = [
        f"  {'Error' if finding.grave else 'Note'}{f' ({alias})' if several else ''}: {finding.text}"
        for alias, findings in verdict.findings.items()
        for finding in findings
    ]
    return "\n".join([verdict.summary, *lines])


def render_overview(clusters: Mapping[str, NodeStatus], now: float) -> str:
    """Return a line for each cluster, and the members of the first one."""

    def ago(time: float | None) -> str:
        return "-" if time is None else f"{seconds(max(now - time, 0.0))} ago"

    rows = [("database", "leader", "applied", "protocol", "archive", "backup", "drill")]
    for alias, status in clusters.items():
        archive = status.get("archive")
        backup = status.get("last_backup")
        rows.append(
            (
                alias,
                status["leader"] or "none",
                str(status["applied_index"]),
                _protocol(status["protocol"]),
                "-" if archive is None else f"{known(archive['behind'])} behind",
                ago(None if backup is None else backup["time"]),
                ago(None if archive is None else (archive.get("drills") or {}).get("passed")),
            )
        )
    first = next(iter(clusters.values()))
    placement = [f"{label}: {text}" for label, text in _placement(first)] if _is_ranked(first) else []
    placement += [f"The {label} {text}" for label, text in _promotions(first)]
    placement += [
        f"The write lock{f' of {alias}' if len(clusters) > 1 else ''} was {text}."
        for alias, status in clusters.items()
        for text in _use_of_write_lock(status)
        if status is first or status["write_lock"]["waiting"] or status["write_lock"]["held"] >= NOTABLE_SHARE
    ]
    return "\n".join(
        [*table(rows), "", *_members(first), *placement, "", "For more: manage.py raft status --details"]
    )


def render(alias: str, status: NodeStatus) -> str:
    """Return the status as an aligned table, the members below it."""
    pairs = [*_basics(alias, status), *_certificate(status), *_stored(status), *_troubles(status)]
    pairs += _placement(status) if _is_ranked(status) else ()
    pairs += _promotions(status)
    if applying := status.get("applying"):
        pairs.append(("applying", f"{applying['statement'] or 'a transaction'} (for {applying['seconds']:.0f} s)"))
    width = max(len(label) for label, _ in pairs)
    lines = [f"{label:<{width}}  {value}" for label, value in pairs]
    return "\n".join([*lines, "", *_members(status)])


def _basics(alias: str, status: NodeStatus) -> list[tuple[str, object]]:
    """Return the lines that tell who the node is, and how far it has got."""
    host = status["host"]
    attached = host.get("attached") or []
    role = str(status["role"])
    if status.get("reason"):
        role += f" ({status['reason']})"
    if role == "joining":
        role += f": {status.get('problem') or 'asking the cluster to admit this node'}"
    return [
        ("database", f"{alias}  {status['name']}"),
        ("node", status["node"]),
        ("role", role),
        ("leader", status["leader"] or "none"),
        ("term", status["term"]),
        *_distance(status),
        *([("last index", status["last_index"])] if "last_index" in status else []),
        ("commit index", status["commit_index"]),
        ("applied index", status["applied_index"]),
        ("version", status["version"]),
        ("digest", status["digest"]),
        ("protocol", _protocol(status["protocol"])),
        ("host", f"process {host.get('pid')}" + (f", {len(attached)} attached" if attached else "") + _shy(host)),
        ("write lock", "; ".join([status.get("lease") or "free", *_use_of_write_lock(status)])),
    ]


def _certificate(status: NodeStatus) -> Iterable[tuple[str, str]]:
    if (certificate := status.get("certificate")) and certificate["expires"] is not None:
        yield "certificate", f"expires {datetime.fromtimestamp(certificate['expires'], UTC):%Y-%m-%d %H:%M} UTC"


def _stored(status: NodeStatus) -> Iterable[tuple[str, str]]:
    """Yield the lines about what the node keeps beside the database: outcomes, logs, the archive and snapshots."""
    if (origins := status.get("origins")) is not None:
        parts = f", parts of {status['parted']} transactions" if status.get("parted") else ""
        yield "requests", f"{status.get('outcomes')} outcomes kept for {origins} processes{parts}"
    if (wal := status.get("wal_bytes")) is not None:
        age = status.get("oldest_snapshot")
        oldest = f", oldest reader of process {status['host'].get('pid')} for {age:.0f} s" if age else ""
        yield "WAL", f"{wal / 2**20:.1f} MiB{oldest}"
    if log := status.get("log"):
        held = f"{log['entries']} entries from {log['first_index']} on, {log['bytes'] / 2**20:.1f} MiB"
        if (ago := log.get("synced_ago")) is not None:
            held += f", truncated {seconds(ago)} ago"
        yield "Raft log", held
    if (archive := status.get("archive")) is not None:
        yield "archive", _archive(archive, status.get("last_backup"))
        if spans := archive.get("restorable"):
            yield "restorable", restorable(spans)
    if snapshots := status.get("snapshots"):
        yield from (("snapshot", line) for line in _snapshots(snapshots))


def _troubles(status: NodeStatus) -> Iterable[tuple[str, str]]:
    """Yield the lines about members that are behind, and about what keeps this node from serving."""
    for member in status["members"]:
        if (told := member.get("catching_up")) is not None:
            yield "catching up", f"{member['address']}: {catching_up(told)}"
    if status.get("suspect"):
        yield "SUSPECT", f"serves neither reads nor writes: {status['suspect']}"
    if status.get("stuck"):
        yield "STUCK", f"refuses writes, and keeps retrying: {status['stuck']}"
    if undecided := status.get("undecided"):
        yield "UNDECIDED", undecided["text"]
    for reason in (status.get("differs") or {}).values():
        yield "DIFFERS", reason


def _use_of_write_lock(status: NodeStatus) -> Iterable[str]:
    if not (lock := status.get("write_lock")):
        return
    text = f"held for {100 * lock['held']:.0f} % of the last minute"
    if (most := lock["most_awaited"]) is not None:
        whom = f"transaction {most['transaction']}" if most["transaction"] else "the lock"
        table = f", on the table {most['table']}" if most["table"] else ""
        text += f"; {most['waiting']} of {lock['waiting']} waiting writers wait for {whom}{table}"
    yield text


def _is_ranked(status: NodeStatus) -> bool:
    return any(member.get("priority") not in (None, 1) or member.get("zone") for member in status["members"])


def _members(status: NodeStatus) -> Iterable[str]:
    ranked = _is_ranked(status)
    heading = ("member", "role", "reachable", "applied", "lag", "version", "digest", "voter")
    members = [(*heading, *(("priority", "zone") if ranked else ()))]
    members += [
        (
            str(member["address"]),
            str(member.get("role") or "?") + _trouble(member),
            "yes" if member.get("reachable") else "NO",
            known(member.get("applied")),
            known(member.get("lag")),
            known(member.get("version")),
            known(member.get("digest"))[:16],
            ("yes" if votes(member) else "no") if member.get("role") else "?",
            *((known(member.get("priority")), member.get("zone") or "") if ranked else ()),
        )
        for member in status["members"]
    ]
    return table(members)


def at_work(status: NodeStatus) -> str:
    """Return a table of all nodes' transactions, and name the nodes whose transactions are unknown."""
    rows = [("id", "node", "process", "thread", "age", "state", "last statement")]
    rows += [
        (
            each["id"],
            each["node"],
            str(each["process"]),
            each["thread"],
            seconds(each["seconds"]),
            each["state"],
            each["statement"],
        )
        for each in status["transactions"]
    ]
    lines = list(table(rows)) if len(rows) > 1 else ["No transaction holds the write lock or waits for it."]
    if unknown := status["transactions_unknown"]:
        lines += ["", f"No answer from {', '.join(unknown)}: unreachable."]
    return "\n".join(lines)


def table(rows: Sequence[Sequence[str]]) -> Iterable[str]:
    """Yield rows as lines of aligned columns; the first row is the heading."""
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    for row in rows:
        yield "  ".join(f"{cell:<{width}}" for cell, width in zip(row, widths, strict=True)).rstrip()


def restorable(spans: Iterable[tuple[int, int]]) -> str:
    """Return the ranges of the log that can be restored, in words."""
    return ", ".join(f"log index {first} to {last}" for first, last in spans)


def _archive(archive: ArchiveStatus, backup: BackupStatus | None) -> str:
    if archive["name"] is None:
        shown = "not started yet"
    elif archive["index"] is None:
        shown = "not known yet"
    else:
        shown = f"up to log index {archive['index']}, {archive['behind']} entries behind"
    if (keys := archive.get("keys")) and all(keys.values()):
        shown += ", encrypted"
    if archive["gap"] is not None:
        shown += f"; it has a GAP before {archive['gap']}: take a backup"
    if (left := left_archive(archive, backup)) is not None:
        shown += f"; {left}"
    return f"{shown}; {archive['problem']}" if archive["problem"] else shown


def _snapshots(told: SnapshotsStatus) -> Iterable[str]:
    """Describe the snapshot transfers and their progress."""
    for sent in told.get("sending") or ():
        yield f"to {sent['to']}: {_share(sent)} sent"
    if receiving := told.get("receiving"):
        yield f"from {receiving['from']}: {_share(receiving)} here, {receiving['phase']}"
    if told.get("problem"):
        yield str(told["problem"])


def _share(transfer: SendingStatus | ReceivingStatus) -> str:
    return f"{transfer['bytes'] / 2**20:.1f} of {transfer['size'] / 2**20:.1f} MiB (log index {transfer['index']})"


def _distance(status: NodeStatus) -> Iterable[tuple[str, str]]:
    """Yield the election timeout, and the round trips to distant members."""
    trips = {m["address"]: trip for m in status["members"] if (trip := m.get("round_trip")) is not None}
    if status.get("election_timeout") is not None:
        far = ", ".join(f"{address} {1000 * trip:.0f} ms" for address, trip in trips.items() if trip >= FAR_SECONDS)
        yield "elections", f"after {status['election_timeout']:g} s" + (f"; round trips: {far}" if far else "")


def _promotions(status: NodeStatus) -> Iterable[tuple[str, str]]:
    """Yield the newcomers that do not become voters, because a management command hosts their nodes."""
    for member in status["members"]:
        if member.get("promotion_waits"):
            cure = "start `manage.py raft serve` or `raft node` there, then end or restart the command"
            yield "promotion", f"of {member['address']} waits, because a management command hosts that node: {cure}"


def _placement(status: NodeStatus) -> Iterable[tuple[str, str]]:
    """Yield the zones that the cluster cannot lose, and for how long a transfer overrides priorities."""
    for zone in status.get("critical_zones") or ():
        yield "ZONE", f"if {zone!r} is lost, no majority is left"
    if paused := status.get("priorities_paused"):
        yield "priorities", f"ignored for another {seconds(paused)}, because of a transfer"


def _protocol(told: ProtocolStatus) -> str:
    """Say which protocol the cluster uses, and which members keep it from using this node's newest one."""
    used = known(told.get("used"))
    if not told.get("waits_for"):
        return used
    return f"{used}, and {told['speaks'][1]} when all members speak it: {', '.join(told['waits_for'])}"


def _trouble(member: MemberStatus) -> str:
    return next((f", {name}" for name in ("suspect", "stuck") if member.get(name)), _shy(member))


def _shy(told: HostStatus | MemberStatus) -> str:
    return ", reluctant to lead" if told.get("reluctant") else ""


class Answer(TypedDict):
    """One member's part in a verification.

    ``answer`` is "equal", "DIFFERENT", "suspect", "no answer", "at work" or "FAILED". It is "differs" if no majority
    shows which member is wrong.
    """

    address: str
    answer: str
    index: int | None
    digest: str | None
    seconds: float | None
    bytes: int | None
    problem: str | None


@dataclass(frozen=True)
class Found:
    """The results of a verification so far. It is ``complete`` when no member is at work any more.

    ``status`` is the exit status: 0 if the contents are equal, 1 if they differ, 2 if not all members answered.
    """

    told: list[Answer]
    complete: bool
    status: int

    def render(self) -> str:
        """Return a table of the members' results, and a conclusion."""
        rows = [["member", "content", "log index", "hash", "bytes", "seconds"]]
        for each in self.told:
            values = (each["answer"], each["index"], each["digest"], each["bytes"], each["seconds"])
            rows.append([each["address"], *("" if value is None else str(value)[:16] for value in values)])
        problems = [f"{each['address']}: {each['problem']}" for each in self.told if each["problem"]]
        return "\n".join([*table(rows), *problems, "", _VERDICTS[self.status]])


_VERDICTS = {
    0: "All members have the same content.",
    1: "The members do NOT have the same content.",
    2: "Not all members answered; those that did have the same content.",
}


def outcome_of(
    verification: str, members: Iterable[MemberStatus], seen: dict[str, VerificationStatus] | None = None
) -> Found:
    """Return the results of a verification so far, from the ``members`` of a status.

    ``seen`` keeps results between calls, since a member that differs forgets its result when it receives other
    content.
    """
    seen = {} if seen is None else seen
    found: list[Answer] = []
    for member in members:
        verified = member.get("verified")
        if verified is not None and verified["id"] == verification:
            seen[member["address"]] = verified
        found.append(_result(member, seen.get(member["address"])))
    _mark_missed(found)
    digests = Counter(each["digest"] for each in found if each["digest"] is not None)
    if len(digests) > 1:
        _mark_different(found, digests)
    answered = sum(digests.values())
    waiting = any(each["answer"] == "at work" for each in found)
    status = 1 if len(digests) > 1 else 2 if answered < len(found) else 0
    return Found(found, not waiting, status)


def _result(member: MemberStatus, verified: VerificationStatus | None) -> Answer:
    return {
        "address": member["address"],
        "answer": _answer(member, verified),
        "index": verified.get("index") if verified else None,
        "digest": verified.get("digest") if verified else None,
        "seconds": verified.get("seconds") if verified else None,
        "bytes": verified.get("bytes") if verified else None,
        "problem": verified.get("problem") if verified else None,
    }


def _mark_missed(found: list[Answer]) -> None:
    """Discard the result of each member that missed the first of two requests in the log."""
    first = min(filter(None, (each["index"] for each in found)), default=None)
    for each in found:
        if each["index"] not in (None, first):
            each["answer"] = "missed it"
            each["digest"] = None


def _mark_different(found: list[Answer], digests: Counter[str]) -> None:
    """Mark the members whose content differs from the majority's, or all if there is no majority."""
    (most, count), *_ = digests.most_common(1)
    for each in found:
        if each["digest"] is not None and count <= len(found) // 2:
            each["answer"] = "differs"  # and nobody can tell who is wrong
        elif each["digest"] not in (None, most):
            each["answer"] = "DIFFERENT"


def _answer(member: MemberStatus, verified: VerificationStatus | None) -> str:
    if verified and verified.get("digest") is not None:
        return "equal"
    if verified and verified.get("problem"):
        return "FAILED"
    if member.get("suspect"):
        return "suspect"
    if not member.get("reachable") or member.get("failed") or member.get("stuck"):
        return "no answer"
    return "at work"

"""The check that two logs share one history.

Raft assumes a shared history, but restored disks and copied folders can break that assumption.
"""

from __future__ import annotations

import re
from typing import Final

from ..storage.log import RaftLog
from .handshake import MAX_FACT_LENGTH

FACT: Final = "history"
"""The key under which a handshake message carries the summary of the sender's log (see :func:`marks`)."""

_NEWEST = 8
_TERMS = 3
_MARK = re.compile(r"(\d{1,18})\.(\d{1,18}):([0-9a-f]{8})")
_POSITION = re.compile(r"(\d{1,18})\.(\d{1,18})")


def marks(log: RaftLog) -> str:
    """Return a summary of the log for a handshake, by which the peer can detect that the two logs have diverged.

    The summary is the commit index, followed by ``index.term:checksum`` for a sample of entries, as in
    ``"16 16.2:0a1b2c3d 17.2:..."``. The sample has the newest entries, the first entries of the latest terms, and
    older entries at growing distances, up to MAX_FACT_LENGTH characters. If the log begins at the commit index, that
    entry has no checksum, because a snapshot's first entry is made up.
    """
    if log.fault is not None:
        return ""
    committed = log.getRaftCommitIndex()
    latest = log.milestones.all[-_TERMS * log.milestones.OF_TERM :]
    milestones = {index: (term, checksum) for index, term, checksum in reversed(latest)}
    steps = [*range(_NEWEST), *(_NEWEST << power for power in range(20))]
    wanted = dict.fromkeys([committed, log.last_index, *milestones, *(committed - step for step in steps)])
    checksums = milestones | log.checksums([index for index in wanted if index > log.first_index])
    text = str(committed)
    if committed > 1 and committed not in checksums and (term := log.term_at(committed)):
        text += f" {committed}.{term}"
    for index in wanted:
        if index in checksums:
            term, checksum = checksums[index]
            mark = f" {index}.{term}:{checksum:08x}"
            if len(text) + len(mark) > MAX_FACT_LENGTH:
                break
            text += mark
    return text


def committed(peer_marks: str) -> tuple[int, int]:
    """Return a peer's commit index and that entry's term, from its log summary (:func:`marks`); 0 where unknown."""
    number, _, rest = peer_marks.partition(" ")
    match = _POSITION.match(rest)
    if not number.isdecimal() or match is None or match[1] != number:
        return int(number) if number.isdecimal() else 0, 0
    return int(number), int(match[2])


def log_end(peer_marks: str) -> tuple[int, int]:
    """Return (term, index) of a peer's last entry, from the summary of its log (:func:`marks`); (0, 0) if unknown."""
    return max(((int(term), int(index)) for index, term in _POSITION.findall(peer_marks)), default=(0, 0))


def parting(log: RaftLog, peer_marks: str) -> tuple[int, int] | None:
    """Return where ``log`` diverges from a peer's log, judging by the peer's summary (:func:`marks`), or None.

    The result is the last index known to be the same in both logs, and the first index known to differ. Raft rules
    out each of the following within one history, so each proves a divergence:

    - The logs differ at an index that both have committed.
    - The logs have different entries with the same index and term.
    - The log with the lower commit index has the later term at its commit index.
    """
    if log.fault is not None:
        return None
    newest = log.getRaftCommitIndex()
    shorter, longer = sorted([(newest, log.term_at(newest) or 0), committed(peer_marks)])
    both = shorter[0]
    same, differing = _compare_marks(log, peer_marks, both)
    if not differing and shorter[1] > longer[1] > 0:
        differing = [both]
    if not differing:
        return None
    first = min(differing)
    return max((index for index in same if index < first), default=0), first


def _compare_marks(log: RaftLog, peer_marks: str, both: int) -> tuple[list[int], list[int]]:
    """Return the indexes known to be the same in both logs, and those whose difference proves a divergence.

    ``both`` is the last index that both logs have committed.
    """
    theirs = {int(index): (int(term), int(checksum, 16)) for index, term, checksum in _MARK.findall(peer_marks)}
    ours = {index: (term, checksum) for index, term, checksum in log.milestones.all if index in theirs}
    ours |= log.checksums([index for index in theirs if index > log.first_index])
    same = [log.first_index]
    differing = []
    for index, (term, checksum) in theirs.items():
        # For a truncated entry that is not a milestone, only the term is known.
        here = ours.get(index) or (log.milestones.term_at(index) if index < log.first_index else None, checksum)
        if here == (term, checksum):
            same.append(index)
        elif here[0] is not None and (index <= both or here[0] == term):
            differing.append(index)
    return same, differing

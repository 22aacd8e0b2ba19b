"""Whether two logs have one past. Raft takes that for granted; people put old disks and copied folders in its way."""

from __future__ import annotations

import re
from typing import Final

from ..storage.log import RaftLog
from .handshake import LONGEST_FACT

FACT: Final = "history"
"""Under which name a member tells its :func:`marks` in the handshake."""

_NEWEST = 8
_TERMS = 3
_MARK = re.compile(r"(\d{1,18})\.(\d{1,18}):([0-9a-f]{8})")


def marks(log: RaftLog) -> str:
    """Up to where the log is committed, and terms and checksums of entries: ``"16 16.2:0a1b2c3d 17.2:... 15.2:..."``.

    The newest ones, the first ones of the latest terms, and ever fewer of the others; as many as a hello can carry.
    """
    if log.fault is not None:
        return ""
    committed = log.getRaftCommitIndex()
    latest = log.milestones.all[-_TERMS * log.milestones.OF_TERM :]
    milestones = {index: (term, checksum) for index, term, checksum in reversed(latest)}
    steps = [*range(_NEWEST), *(_NEWEST << power for power in range(20))]
    wanted = dict.fromkeys([committed, log.last_index, *milestones, *(committed - step for step in steps)])
    found = milestones | log.checksums([index for index in wanted if index > log.first_index])
    told = str(committed)
    for index in wanted:
        if index in found:
            term, checksum = found[index]
            mark = f" {index}.{term}:{checksum:08x}"
            if len(told) + len(mark) > LONGEST_FACT:
                break
            told += mark
    return told


def committed(told: str) -> tuple[int, int]:
    """The newest entry that is committed in another log, by its ``marks``, and its term; 0 where it does not say."""
    number, _, rest = told.partition(" ")
    found = _MARK.match(rest)
    if not number.isdecimal() or found is None or found[1] != number:
        return int(number) if number.isdecimal() else 0, 0
    return int(number), int(found[2])


def log_end(told: str) -> tuple[int, int]:
    """The term and index of another log's last entry, by its ``marks``; zeros where it does not say."""
    return max(((int(term), int(index)) for index, term, _ in _MARK.findall(told)), default=(0, 0))


def parting(log: RaftLog, told: str) -> tuple[int, int] | None:
    """The last entry that the log has in common with another one of those ``marks``, and the first that differs.

    What is committed never changes, terms never go down, and a term has one leader, which writes one entry at an
    index: so two logs are of two histories that differ in what both have committed, or in entries of one term, or of
    which the shorter one has committed something in a later term. None where nothing differs, as far as the marks and
    this log go.
    """
    if log.fault is not None:
        return None
    theirs = {int(index): (int(term), int(checksum, 16)) for index, term, checksum in _MARK.findall(told)}
    newest = log.getRaftCommitIndex()
    shorter, longer = sorted([(newest, log.term_at(newest) or 0), committed(told)])
    both = shorter[0]
    ours = {index: (term, checksum) for index, term, checksum in log.milestones.all if index in theirs}
    ours |= log.checksums([index for index in theirs if index > log.first_index])
    same, differing = [log.first_index], []
    for index, (term, checksum) in theirs.items():
        # Of what was cut, and is not a milestone, the term is known.
        here = ours.get(index) or (log.milestones.term_at(index) if index < log.first_index else None, checksum)
        if here == (term, checksum):
            same.append(index)
        elif here[0] is not None and (index <= both or here[0] == term):
            differing.append(index)
    if not differing and shorter[1] > longer[1] > 0:
        differing = [both]
    if not differing:
        return None
    first = min(differing)
    return max((index for index in same if index < first), default=0), first

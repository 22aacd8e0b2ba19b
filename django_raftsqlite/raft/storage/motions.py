"""Motions: log entries by which the cluster changes how an earlier, committed entry is applied (docs/adr/0013).

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

SINCE = 4
"""The protocol version that every member must support once the cluster's log has held a motion."""


class Step(IntEnum):
    """The type byte of a motion. Each PROPOSED motion is followed by a CARRIED or a WITHDRAWN one."""

    PROPOSED = 0x11
    CARRIED = 0x12
    WITHDRAWN = 0x13


STEPS = frozenset(bytes([step]) for step in Step)
_PAYLOAD_AT = 9


class Motion(NamedTuple):
    """A log entry at ``index`` that concerns the earlier entry ``subject``.

    Only the state machine interprets ``payload``.
    """

    index: int  # type: ignore[assignment]
    step: Step
    subject: int
    payload: bytes


class Verdict(NamedTuple):
    """The state of the cluster's decision whether to abort one log entry, according to the log's motions.

    ``held`` means that the decision is pending, so the entry must not be applied yet. ``proposal`` is the index of
    the undecided motion that proposes the abort, or 0 if no such motion is committed. ``carried`` are the committed
    motions that have carried an abort of the entry.
    """

    held: bool
    proposal: int
    carried: tuple[Motion, ...]


def encode_motion(step: Step, subject: int, payload: bytes) -> bytes:
    """Return the log command for a motion about the entry ``subject``."""
    return bytes([step]) + subject.to_bytes(_PAYLOAD_AT - 1, "big") + payload


def decode_motion(index: int, command: bytes) -> Motion:
    """Return the motion in a command whose type byte is one of STEPS."""
    return Motion(index, Step(command[0]), int.from_bytes(command[1:_PAYLOAD_AT], "big"), command[_PAYLOAD_AT:])


def verdicts(motions: Iterable[Motion], committed: int) -> dict[int, Verdict]:
    """Return a :class:`Verdict` for each entry with a pending or carried abort, keyed by the entry's index.

    ``committed`` is the commit index. An entry with an uncommitted motion counts as pending.
    """
    by_subject: dict[int, Verdict] = {}
    for motion in motions:
        carried = by_subject[motion.subject].carried if motion.subject in by_subject else ()
        if motion.index > committed:
            by_subject[motion.subject] = Verdict(True, 0, carried)
        elif motion.step is Step.PROPOSED:
            by_subject[motion.subject] = Verdict(True, motion.index, carried)
        else:
            by_subject[motion.subject] = Verdict(
                False, 0, (*carried, motion) if motion.step is Step.CARRIED else carried
            )
    return {subject: verdict for subject, verdict in by_subject.items() if verdict.held or verdict.carried}


def commit_index_for_follower(motions: Iterable[Motion], committed: int, held: int) -> int:
    """Return the commit index to send to a follower whose log ends at index ``held``.

    The follower must not apply an entry before it has received all motions about aborting that entry. So the result
    stays below every entry that is the subject of a motion which the follower lacks.
    """
    return min([committed, *(motion.subject - 1 for motion in motions if motion.index > held)])

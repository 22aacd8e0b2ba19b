"""Entries by which the group changes how an earlier, committed entry is applied (docs/adr/0013). Pure."""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

SINCE = 4
"""The protocol that a member must speak to belong to a group whose log has held a motion."""


class Step(IntEnum):
    """The type byte of a motion. Each proposal is followed by one of the two others."""

    PROPOSED = 0x11
    CARRIED = 0x12
    WITHDRAWN = 0x13


STEPS = frozenset(bytes([step]) for step in Step)
_PAYLOAD_AT = 9


class Motion(NamedTuple):
    """The entry ``index``, which is about the entry ``subject``. Only the state machine knows what ``payload`` is."""

    index: int  # type: ignore[assignment]
    step: Step
    subject: int
    payload: bytes


class Verdict(NamedTuple):
    """What the motions in a log say about one entry.

    ``held`` means that the entry must not be applied yet. ``proposal`` is the index of the open proposal if that is
    committed, otherwise 0. ``carried`` are the motions that are carried and committed.
    """

    held: bool
    proposal: int
    carried: tuple[Motion, ...]


def encode_motion(step: Step, subject: int, payload: bytes) -> bytes:
    """Return the command for the log."""
    return bytes([step]) + subject.to_bytes(_PAYLOAD_AT - 1, "big") + payload


def decode_motion(index: int, command: bytes) -> Motion:
    """Return the motion in a command whose type byte is one of STEPS."""
    return Motion(index, Step(command[0]), int.from_bytes(command[1:_PAYLOAD_AT], "big"), command[_PAYLOAD_AT:])


def verdicts(motions: Iterable[Motion], committed: int) -> dict[int, Verdict]:
    """Return the verdicts by their entries, for those entries that are not simply applied as they are."""
    found: dict[int, Verdict] = {}
    for motion in motions:
        carried = found[motion.subject].carried if motion.subject in found else ()
        if motion.index > committed:
            found[motion.subject] = Verdict(True, 0, carried)
        elif motion.step is Step.PROPOSED:
            found[motion.subject] = Verdict(True, motion.index, carried)
        else:
            found[motion.subject] = Verdict(False, 0, (*carried, motion) if motion.step is Step.CARRIED else carried)
    return {subject: verdict for subject, verdict in found.items() if verdict.held or verdict.carried}


def commit_index_for_follower(motions: Iterable[Motion], committed: int, held: int) -> int:
    """Return the commit index for a follower whose log ends at ``held``: it stays before any entry of which the
    follower lacks a motion."""
    return min([committed, *(motion.subject - 1 for motion in motions if motion.index > held)])

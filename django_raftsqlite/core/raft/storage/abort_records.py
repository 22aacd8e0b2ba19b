"""Abort records: log entries by which the cluster changes how an earlier, committed entry is applied.

ADR 13 in docs/design/decisions.md gives the reasons. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple


class AbortPhase(IntEnum):
    """The kind of a record, stored as the entry's first byte. A PROPOSED abort is later CARRIED or WITHDRAWN."""

    PROPOSED = 0x11
    CARRIED = 0x12
    WITHDRAWN = 0x13


STEPS = frozenset(bytes([step]) for step in AbortPhase)
_PAYLOAD_AT = 9


class AbortRecord(NamedTuple):
    """A log entry, at ``index``, that proposes, carries or withdraws the abort of the entry at index ``subject``.

    Only the state machine interprets ``payload``.
    """

    index: int  # type: ignore[assignment]
    step: AbortPhase
    subject: int
    payload: bytes


class Verdict(NamedTuple):
    """The state of the cluster's decision whether to abort one log entry, according to the log's abort records.

    ``held`` means that the decision is pending, so the entry must not be applied yet. ``proposal`` is the index of
    the committed abort record that proposed the pending abort, or 0 if there is none or a later abort record is
    uncommitted. ``carried`` are the committed abort records that decided in favor of an abort of the entry.
    """

    held: bool
    proposal: int
    carried: tuple[AbortRecord, ...]


def encode_abort_record(step: AbortPhase, subject: int, payload: bytes) -> bytes:
    """Return the bytes that the log stores for an abort record about the entry at index ``subject``."""
    return bytes([step]) + subject.to_bytes(_PAYLOAD_AT - 1, "big") + payload


def decode_abort_record(index: int, command: bytes) -> AbortRecord:
    """Decode the log entry at ``index`` as an abort record. The first byte of ``command`` must be one of STEPS."""
    return AbortRecord(
        index, AbortPhase(command[0]), int.from_bytes(command[1:_PAYLOAD_AT], "big"), command[_PAYLOAD_AT:]
    )


def verdicts(abort_records: Iterable[AbortRecord], committed: int) -> dict[int, Verdict]:
    """Return a :class:`Verdict` for each entry with a pending or carried abort, keyed by the entry's index.

    ``committed`` is the commit index. An entry with an uncommitted abort record counts as pending.
    """
    by_subject: dict[int, Verdict] = {}
    for abort_record in abort_records:
        carried = by_subject[abort_record.subject].carried if abort_record.subject in by_subject else ()
        if abort_record.index > committed:
            by_subject[abort_record.subject] = Verdict(True, 0, carried)
        elif abort_record.step is AbortPhase.PROPOSED:
            by_subject[abort_record.subject] = Verdict(True, abort_record.index, carried)
        else:
            by_subject[abort_record.subject] = Verdict(
                False, 0, (*carried, abort_record) if abort_record.step is AbortPhase.CARRIED else carried
            )
    return {subject: verdict for subject, verdict in by_subject.items() if verdict.held or verdict.carried}


def commit_index_for_follower(abort_records: Iterable[AbortRecord], committed: int, held: int) -> int:
    """Return the commit index to send to a follower whose log ends at index ``held``.

    If the follower lacks an abort record about some entry, the result stays below that entry. Otherwise the
    follower would apply the entry without knowing of the abort.
    """
    return min(
        [committed, *(abort_record.subject - 1 for abort_record in abort_records if abort_record.index > held)]
    )

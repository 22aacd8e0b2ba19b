"""The state of a moment: a backup from before it, and what the archive holds of the log since, applied again."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

import apsw

from ..node.api import NodeConfig
from ..sqlite.entry import decode_entry
from ..sqlite.errors import NodeFault
from ..sqlite.machine import StateMachine
from .archived_log import Log, NoMoment
from .keeping import fetch
from .manifest import Manifest
from .ownership import Left
from .places import Place
from .progress import SILENT, Progress


@dataclass(frozen=True, slots=True)
class Target:
    """A moment: the state after the log entry ``index``, or that of ``time`` (aware): after the last entry that the
    leader wrote down at that time or before. One of them is None."""

    index: int | None = None
    time: datetime | None = None

    def __str__(self) -> str:
        return f"log index {self.index}" if self.time is None else self.time.isoformat()


@dataclass(frozen=True, slots=True)
class Reached:
    """The result: the state after ``index``.

    ``time`` is when the last applied entry was written, by its leader's clock, or None if no entry was applied to the
    backup. ``complete`` means that the archive continues after it, so nothing that belongs to the moment is missing.
    """

    base: Manifest
    index: int
    time: datetime | None
    complete: bool
    digest: str


@dataclass(slots=True)
class _Run:
    """Entries that follow each other, all written at the moment or before it by the clocks of their leaders."""

    first: int
    last: int
    began: int
    ended: int

    def __str__(self) -> str:
        return (
            f"--to-index {self.last}: entries {self.first} to {self.last}, {_time(self.began)} to {_time(self.ended)}"
        )


def _time(clock: int) -> datetime:
    return datetime.fromtimestamp(clock / 1000, UTC)


def find_index(clocks: Iterable[tuple[int, int]], time: datetime) -> tuple[int, bool] | None:
    """Return the last log index before ``time``, and whether the log continues behind it; None if all of it is later.

    Clocks of leaders may be wrong. If entries with an earlier time follow later ones, nobody can know which of them
    are meant: raises NoMoment.
    """
    runs: list[_Run] = []
    passed, index, within = None, 0, False
    limit = (time - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1)
    for index, clock in clocks:
        if clock > limit:
            passed, within = passed or index, False
        elif within:
            runs[-1].last, runs[-1].ended = index, clock
        else:
            runs.append(_Run(index, index, clock, clock))
            within = True
    if passed is None:
        return index, False
    if not runs:
        return None
    if len(runs) > 1 or runs[0].first > passed:
        listed = "".join(f"\n  {run}" for run in runs)
        raise NoMoment(
            f"a clock was wrong, so {time.isoformat()} may mean more than one state. Choose by log index; these "
            f"entries are dated up to that time:{listed}"
        )
    return passed - 1, True


@dataclass(frozen=True, slots=True)
class Kept:
    """What a moment is restored from: ``backups`` of one database, oldest first, in a ``place``, and its log's
    archive.

    ``left`` is as for :class:`~.ownership.Owner`.
    """

    place: Place
    backups: list[Manifest]
    archive: Place
    left: Mapping[str, Left] = field(default_factory=dict)


def replay(config: NodeConfig, kept: Kept, target: Target, path: Path, progress: Progress = SILENT) -> Reached:
    """Write the state of a moment to ``path``.

    Entries are applied as every node applies them; a backup that was taken on the way must have the same digest.
    Raises NoMoment, NoBackup, PlaceError, OSError.
    """
    usable = [each for each in kept.backups if each.archive is not None]
    if not usable:
        raise NoMoment("no backup of this database has been taken since the archive was started: take one")
    for name in dict.fromkeys(each.archive for each in reversed(usable)):
        assert name is not None
        log = Log(kept.archive, name, usable, kept.left)
        found = _base([each for each in usable if each.archive == name], log, target, progress)
        if found is not None:
            base, end = found
            with progress.step(f"fetching {base.file} from {kept.place}", base.size) as told:
                fetch(kept.place, base, path, told)
            progress.say(f"applying the log entries from {base.index + 1} on")
            return _apply(config, log, base, end, path)
        if target.index is not None and name not in {left.next for left in kept.left.values()}:
            break  # a log that was restarted uses its indexes again: take the newest
    oldest = min(usable, key=lambda each: each.moment)
    raise NoMoment(
        f"there is no backup from before {target}: the oldest one is from {oldest.time}, log index {oldest.index}"
    )


def _base(
    backups: list[Manifest], log: Log, target: Target, progress: Progress
) -> tuple[Manifest, int | None] | None:
    """Return the newest backup from before the moment, and its index: None where that is the end of the archive."""
    backups.sort(key=lambda each: each.index)
    if target.time is None:
        before = [each for each in backups if each.index <= (target.index or 0)]
        return (before[-1], target.index) if before else None
    progress.say("reading the times of all log entries since the oldest backup")
    found = find_index(log.clocks(backups[0].index), target.time)
    if found is None:
        return None
    index, passed = found
    # What is not archived yet has no time but that of the machine that took the backup.
    before = [each for each in backups if each.index <= index or (not passed and each.moment <= target.time)]
    return (before[-1], index if passed else None) if before else None


def _apply(config: NodeConfig, log: Log, base: Manifest, end: int | None, path: Path) -> Reached:
    """Apply the entries up to ``end``, or all."""
    try:
        machine = StateMachine(path, config.registrars, mode=config.mode, durable=False)
    except apsw.Error as error:
        raise NoMoment(f"{base.file} cannot be used: {error}") from error
    clock, index = 0, base.index
    try:
        replays = end is None or end > base.index
        aborts = log.aborts(base.index + 1) if replays else {}
        for index_, term, payload in log.entries(base.index + 1) if replays else ():
            if payload:
                machine.apply(index_, term, payload, aborts=aborts.get(index_))
                log.compare(machine)
                clock = decode_entry(payload).clock or clock
            index = index_
            if index == end:
                break
        if end is not None and index < end:
            raise NoMoment(f"the archive ends at log index {index}")
        return Reached(base, index, _time(clock) if clock else None, end is not None, machine.digest.hex())
    except NodeFault as error:
        raise NoMoment(f"the log entry after {machine.applied_index} cannot be applied: {error}") from error
    finally:
        machine.close()

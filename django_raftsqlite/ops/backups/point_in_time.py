"""Point-in-time recovery: replays the archived log on an earlier backup."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from math import inf
from pathlib import Path
from typing import NamedTuple

import apsw

from ...core.common.encryption import NO_KEY, KeyFile
from ...core.common.progress import SILENT, Progress
from ...core.node.api import NodeConfig
from ...core.node.start.facts import sqlite_build
from ...core.sqlite.entry import decode_entry
from ...core.sqlite.errors import NodeFault
from ...core.sqlite.replay import indexes
from ...core.sqlite.replay.aborts import Abort
from ...core.sqlite.replay.machine import StateMachine
from ...core.sqlite.tables import State
from .archived_log import End, Log, UnreachableTarget
from .keeping import DamagedBackup
from .manifest import Manifest
from .ownership import Left
from .places import Place
from .restoring import fetch_backup

_EPOCH = datetime.fromtimestamp(0, UTC)


@dataclass(frozen=True, slots=True)
class Target:
    """A recovery target: the state after the log entry ``index``, or after the last entry that the leader wrote
    at or before ``time`` (aware). Without either, it is the end of the archive."""

    index: int | None = None
    time: datetime | None = None

    def __str__(self) -> str:
        if self.time is not None:
            return self.time.isoformat()
        return "the end of the archive" if self.index is None else f"log index {self.index}"

    def is_within(self, end: End) -> bool:
        """Return whether an archive with this end holds all entries up to the target."""
        if self.time is not None:
            return end.clock > _clock(self.time)
        return self.index is not None and end.last >= self.index


NEWEST = Target()


@dataclass(frozen=True, slots=True)
class Reached:
    """The result: the state after ``index``.

    ``time`` is when the last applied entry was written, by its leader's clock, or None if no entry was applied to the
    backup. ``complete`` means that the archive continues after it, so no entry up to the target is missing.
    """

    base: Manifest
    index: int
    time: datetime | None
    complete: bool
    digest: str


@dataclass(slots=True)
class _Run:
    """Consecutive log entries whose timestamps are not later than the requested moment."""

    first: int
    last: int
    began: int
    ended: int

    def __str__(self) -> str:
        return (
            f"--to-index {self.last}: entries {self.first} to {self.last}, "
            f"{time_of(self.began)} to {time_of(self.ended)}"
        )


def time_of(clock: int) -> datetime:
    """Return the time of an entry's clock."""
    return _EPOCH + timedelta(milliseconds=clock)


def _clock(time: datetime) -> int:
    return (time - _EPOCH) // timedelta(milliseconds=1)


def written(time: datetime) -> str:
    """Return a time as ``--to`` takes it."""
    return time.isoformat(timespec="milliseconds")


def find_index(clocks: Iterable[tuple[int, int]], time: datetime) -> tuple[int, bool] | None:
    """Return the last log index before ``time``, and whether the log continues behind it; None if all of it is later.

    Clocks of leaders may be wrong. If entries with an earlier time follow later ones, nobody can know which of them
    are meant: raises UnreachableTarget.
    """
    runs: list[_Run] = []
    passed = None
    index = 0
    within = False
    limit = _clock(time)
    for index, clock in clocks:
        if clock > limit:
            passed = passed or index
            within = False
        elif within:
            runs[-1].last = index
            runs[-1].ended = clock
        else:
            runs.append(_Run(index, index, clock, clock))
            within = True
    if passed is None:
        return index, False
    if not runs:
        return None
    if len(runs) > 1 or runs[0].first > passed:
        listed = "".join(f"\n  {run}" for run in runs)
        raise UnreachableTarget(
            f"a clock was wrong, so {time.isoformat()} may mean more than one state. Choose by log index; these "
            f"entries are dated up to that time:{listed}"
        )
    return passed - 1, True


@dataclass(frozen=True, slots=True)
class Kept:
    """What a moment is restored from: ``backups`` of one database, oldest first, in a ``place``, and its log's
    archive.

    ``left`` is as for :class:`~.ownership.Owner`. ``current`` names the archive that the database writes now, and
    ``without_aborts`` has log indexes in that archive that are known to hold no abort.
    """

    place: Place
    backups: list[Manifest]
    archive: Place
    left: Mapping[str, Left] = field(default_factory=dict)
    current: str | None = None
    without_aborts: range = range(0)
    key: KeyFile = NO_KEY

    def log_of(self, archive: str) -> Log:
        """Return the log that begins in this archive."""
        return Log(self.archive, archive, self.backups, self.left, self.key)

    def last_of(self, archive: str) -> str:
        """Return the archive in which a log that begins in ``archive`` continues now."""
        while archive in self.left:
            archive = self.left[archive].next
        return archive


def replay(
    config: NodeConfig,
    kept: Kept,
    target: Target,
    path: Path,
    progress: Progress = SILENT,
    *,
    warn: Callable[[str], object] | None = None,
    on_damage: Callable[[str], object] | None = None,
    observe: Callable[[apsw.Connection], object] = lambda _: None,
) -> Reached:
    """Write the state at the recovery target to ``path``.

    Entries are applied as every node applies them. The result must have the digest that the cluster had, as far as
    segments and backups record it. With ``warn``, another digest is only reported there. A damaged backup is
    reported to ``on_damage``, or else as progress, and the replay starts from the backup before it. ``observe``
    may read each state on the way. Raises UnreachableTarget, NoBackup, NoSpace, UnusableKey, PlaceError, OSError.
    """
    name, log, backups, newest, end = _find_start(kept, target, progress)
    base = _fetch_base(kept, newest, path, progress, on_damage)
    progress.say(f"applying the log entries from {base.index + 1} on")
    following = min((each.index for each in backups if end is not None and each.index > end), default=inf)
    without = kept.without_aborts if kept.last_of(name) == kept.current else range(0)
    aborts = {} if end == base.index else log.aborts(base.index + 1, following, without)
    reached = _apply(config, log, base, end, path, aborts=aborts, warn=warn, observe=observe)
    if reached.index < newest.index:
        raise UnreachableTarget(
            f"the archive ends before the damaged {newest.file}. To accept the loss of the writes in "
            f"between: --to-index {reached.index}"
        )
    return reached


class _Start(NamedTuple):
    """Where a replay begins: an ``archive`` with its ``log`` and ``backups``, and the newest of those that serves.

    ``end`` is the last log index to apply, or None for the end of the archive.
    """

    archive: str
    log: Log
    backups: list[Manifest]
    base: Manifest
    end: int | None


def _find_start(kept: Kept, target: Target, progress: Progress) -> _Start:
    """Search the archives, from the newest on, for a backup that leads to the target. Raises UnreachableTarget."""
    usable = [each for each in kept.backups if each.archive is not None]
    if not usable:
        raise UnreachableTarget("no backup of this database has been taken since the archive was started: take one")
    later = [] if kept.current is None else [kept.current]
    for name in dict.fromkeys(each.archive for each in reversed(usable)):
        assert name is not None
        log = kept.log_of(name)
        backups = sorted((each for each in usable if each.archive == name), key=lambda each: each.index)
        found = _base(backups, log, target, progress)
        if found is not None:
            if target.time is not None:
                _check_later(kept, name, later, target.time)
            return _Start(name, log, backups, *found)
        if target.index is not None and name not in {left.next for left in kept.left.values()}:
            break  # a log that was restarted uses its indexes again: take the newest
        later.append(name)
    oldest = min(usable, key=lambda each: each.moment)
    raise UnreachableTarget(
        f"there is no backup from before {target}: the oldest one is from {oldest.time}, log index {oldest.index}"
    )


def _fetch_base(
    kept: Kept, base: Manifest, path: Path, progress: Progress, on_damage: Callable[[str], object] | None
) -> Manifest:
    """Fetch ``base``, or else the newest undamaged backup before it in the same archive, and return that backup."""
    earlier = [each for each in kept.backups if each.archive == base.archive and each.index < base.index]
    while True:
        try:
            fetch_backup(kept.place, base, progress, path, kept.key)
            return base
        except DamagedBackup as error:
            if not earlier:
                raise
            base = earlier.pop()
            (on_damage or progress.say)(f"Warning: {error}. Going on from {base.file} and the archive.")


def _check_later(kept: Kept, name: str, later: Iterable[str], time: datetime) -> None:
    """Raise UnreachableTarget unless the archive ``name`` still had the database's state at ``time``."""
    others = {each for each in later if kept.last_of(each) != kept.last_of(name)}
    if all(unwritten := [kept.log_of(each).is_unwritten(_clock(time)) for each in others]):
        return
    if (has_ended := _clock(time) > (end := kept.log_of(name).end()).clock) or False in unwritten:
        way = f"--to {written(time_of(end.clock))}" if has_ended else "the replaced site went on, and needs --from"
        raise UnreachableTarget(
            f"no backup leads to {time.isoformat()}: the database was rebuilt or recovered before that time, and has "
            f"no backup from in between. Choose the time of a later backup, or a state before the rebuild: {way}"
        )


def _base(
    backups: list[Manifest], log: Log, target: Target, progress: Progress
) -> tuple[Manifest, int | None] | None:
    """Return the newest backup from before the target, and the target's index (None for the archive's end)."""
    if target.time is not None:
        progress.say("reading the times of the log entries since the preceding backup")
        return _base_by_time(backups, log, target.time)
    before = [each for each in backups if target.index is None or each.index <= target.index]
    return (before[-1], target.index) if before else None


def _base_by_time(backups: list[Manifest], log: Log, time: datetime) -> tuple[Manifest, int | None] | None:
    """Choose the base by the entries' timestamps. The backups' times only say where to begin reading."""
    preceding = max((number for number, each in enumerate(backups) if each.moment <= time), default=0)
    for number in range(preceding, -1, -1):
        window = _Window(backups[number:], time)
        found = find_index(window.read(log), time)
        # An entry that the archive lacks has no time but that of the machine that took the backup.
        dated = [each for each in backups[number:] if each.index <= window.latest or each.moment <= time]
        if found is not None and not found[1]:
            return (dated[-1], None) if dated else None
        end = window.passed - 1
        if before := [each for each in dated if each.index <= end]:
            return before[-1], end
    return None


class _Window:
    """The entries from the first of ``backups`` up to the backup that follows ``time``.

    After :meth:`read`, ``latest`` is the last entry up to that time and ``passed`` the first one after it, or 0.
    """

    def __init__(self, backups: list[Manifest], time: datetime) -> None:
        self._backups = backups
        self._time = time
        self.latest = self.passed = 0

    def read(self, log: Log) -> Iterator[tuple[int, int]]:
        """Yield the index and the clock of each entry."""
        limit = _clock(self._time)
        last = inf
        for index, clock in log.clocks(self._backups[0].index):
            yield index, clock
            if clock <= limit:
                self.latest = index
            elif not self.passed:
                self.passed = index
                later = (each.index for each in self._backups if each.index >= index and each.moment > self._time)
                last = min(later, default=inf)
            if index >= last:
                return


class _DigestCheck:
    """Compares the digests of a replay on the backup ``base`` with those that the cluster has recorded.

    A digest covers all earlier entries, so the last comparison decides. If it succeeds, an earlier difference was the
    fault of the node that recorded it, such as a leader that had diverged and was repaired.
    """

    def __init__(self, base: Manifest) -> None:
        self._base = base
        self._last_equal: int | None = None
        self._first_different: int | None = None
        self._advice = ""

    def compare(self, state: State, recorded: str) -> None:
        """Compare the digest after an entry with the beginning of the cluster's, if that is recorded."""
        if not recorded:
            return
        if state.digest.hex().startswith(recorded):
            self._last_equal = state.applied_index
            self._first_different = None
        elif self._first_different is None:
            self._advice = _other_sqlite(self._base, state)
            self._first_different = state.applied_index

    def conclude(self, warn: Callable[[str], object] | None) -> None:
        """Raise UnreachableTarget if the replay ends in another state than the cluster's, or only ``warn``."""
        if self._first_different is None:
            return
        problem = (
            f"replaying the archive on {self._base.file} gives a state that the cluster did not have: the digest "
            f"differs from log index {self._first_different} on. Use the functions, the time zone and the version of "
            f"SQLite that the cluster used{self._advice}"
        )
        if self._last_equal is None:
            problem += ". If the backup holds a write that `raft abort` dropped later, name an earlier backup"
        else:
            problem += f". The last state that matches is --to-index {self._last_equal}"
        if warn is None:
            raise UnreachableTarget(f"{problem}. `raft restore --into FILE` writes the state anyway")
        warn(problem)


def _other_sqlite(base: Manifest, state: State) -> str:
    """Return how to install the SQLite that the cluster used in this state, or nothing if that is installed."""
    version = state.reference.build.partition(" ")[0] or base.sqlite
    if version == apsw.sqlite_lib_version():
        return ""
    return f". That was SQLite {version}: run `pip install 'apsw=={version}.*'`, restore, and upgrade afterwards"


def _apply(
    config: NodeConfig,
    log: Log,
    base: Manifest,
    end: int | None,
    path: Path,
    *,
    aborts: Mapping[int, Mapping[int, Abort]],
    warn: Callable[[str], object] | None,
    observe: Callable[[apsw.Connection], object],
) -> Reached:
    """Apply the entries up to ``end``, or all."""
    try:
        machine = StateMachine(path, config.registrars, mode=config.mode, durable=False)
    except apsw.Error as error:
        raise UnreachableTarget(f"{base.file} cannot be used: {error}") from error
    clock = 0
    index = base.index
    check = _DigestCheck(base)
    try:
        if indexes.may_rebuild(machine.state, sqlite_build(config.registrars)):
            indexes.rebuild(machine.file.connection)  # the check of the result reports any that still does not fit
        observe(machine.file.connection)
        replays = end is None or end > base.index
        for (index_, term, payload), recorded in log.with_digests(base.index + 1) if replays else ():
            if payload:
                machine.apply(index_, term, payload, aborts=aborts.get(index_))
                observe(machine.file.connection)
                check.compare(machine.state, recorded)
                clock = decode_entry(payload).clock or clock
            index = index_
            if index == end:
                break
        if end is not None and index < end:
            raise UnreachableTarget(f"the archive ends at log index {index}")
        check.conclude(warn)
        return Reached(base, index, time_of(clock) if clock else None, end is not None, machine.digest.hex())
    except NodeFault as error:
        problem = f"the log entry after {machine.applied_index} cannot be applied: {error}"
        raise UnreachableTarget(problem + _other_sqlite(base, machine.state)) from error
    finally:
        machine.close()

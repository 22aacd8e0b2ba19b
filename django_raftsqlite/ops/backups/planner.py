"""The planner chooses the backup and the log segments that restore a given moment.

The restore, the pruning, the drill and the status all use it. It reads no file and no clock itself. Its answers
depend only on the catalogue, on the database's own records, and, if the target is a time, on the summaries of some
segments.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from math import inf
from typing import NamedTuple

from .archived_log import End, Summary
from .catalogue import Catalogue, Segment
from .keeping import Fault, Found, index_in_name, is_begun_before, is_named_by
from .manifest import Manifest
from .ownership import Left, Owner, OwnerDescription, last_of
from .times import clock_of, time_of, written

Summaries = Callable[[Segment], Summary | None]
"""Gives a segment's summary, or None if the segment cannot be used."""


class UnreachableTarget(Exception):
    """The state at the recovery target cannot be restored. The text says why."""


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
            return end.clock > clock_of(self.time)
        return self.index is not None and end.last >= self.index


NEWEST = Target()


class Piece(NamedTuple):
    """The entries from ``first`` to ``last`` of a segment."""

    first: int
    last: int
    segment: Segment


@dataclass(frozen=True, slots=True)
class Log:
    """One sequence of a ``database``'s log entries, in which no log index is used twice.

    A log spans several archives if the database has left an archive to a copy of itself. ``name`` is the last of
    these archives. ``backups`` and ``pieces`` are sorted by log index. An *edit* is a change of the database that did
    not pass through the log, so that no replay repeats it. ``edits`` has the first log index after each edit.
    """

    name: str
    database: str | None
    backups: Sequence[Manifest]
    pieces: Sequence[Piece]
    edits: frozenset[int]

    def between(self, first: int, last: float = inf) -> list[Piece]:
        """Return the pieces that hold any of these entries."""
        return [each for each in self.pieces if each.last >= first and each.first <= last]

    def unedited_until(self, base: Manifest) -> float:
        """Return the last index whose state follows from a backup and the log alone."""
        return min((each - 1 for each in self.edits if each > base.index), default=inf)


@dataclass(frozen=True, slots=True)
class History:
    """What a database can be restored from: those ``backups`` of a ``catalogue`` that count, oldest first.

    ``left`` is as for :class:`~.ownership.Owner`. ``current`` names the archive that the database writes now.
    ``database`` is its id, and ``edits`` is as for a :class:`Log`. ``doubtful`` has the files that may be further
    backups of it.
    """

    catalogue: Catalogue
    backups: Sequence[Manifest]
    left: Mapping[str, Left] = field(default_factory=dict)
    current: str | None = None
    database: str | None = None
    edits: Sequence[int] = ()
    doubtful: Sequence[Found] = ()

    def log(self, archive: str) -> Log:
        """Return the log to which an archive belongs. Raises UnreachableTarget if a part could not be listed."""
        name = last_of(archive, self.left)
        archives = {name, *(each for each in self.left if last_of(each, self.left) == name)}
        if unlisted := archives & self.catalogue.unlisted.keys():
            raise UnreachableTarget(self.catalogue.unlisted[min(unlisted)])
        backups = sorted((each for each in self.backups if each.archive in archives), key=lambda each: each.index)
        pieces = sorted(
            (piece for each in sorted(archives) for piece in self._pieces(each)), key=lambda each: each[:2]
        )
        database = self.database if name == self.current else next((each.database for each in backups), None)
        edits = {index for each in self.backups if each.database == database for index in each.edits}
        edits.update(self.edits if database == self.database else ())
        return Log(name, database, backups, pieces, frozenset(edits))

    def _pieces(self, archive: str) -> Iterator[Piece]:
        """Yield the database's own entries in an archive. If it has left the archive, later entries are a copy's."""
        own = self.left[archive].last if archive in self.left else inf
        for segment in self.catalogue.segments.get(archive, ()):
            if segment.name.first <= own:
                yield Piece(segment.name.first, int(min(segment.name.last, own)), segment)

    def log_names(self) -> list[str]:
        """Return the names of the logs that have a backup, the newest first."""
        return [*dict.fromkeys(last_of(each.archive, self.left) for each in reversed(self.backups) if each.archive)]


@dataclass(frozen=True, slots=True)
class Plan:
    """How to restore the state after the index ``last``: fetch the backup ``base``, and replay ``steps`` on it.

    ``complete`` is False if ``last`` is merely where the ``log`` ends, and was not determined by the target.
    """

    log: Log
    base: Manifest
    steps: Sequence[Piece]
    last: int
    complete: bool


def plan(history: History, target: Target, summaries: Summaries = lambda _: None) -> Plan:
    """Return what restores the target, without the objects that are known to be unusable.

    Only a time needs ``summaries``. Raises UnreachableTarget.
    """
    names = history.log_names()
    if not names:
        raise UnreachableTarget("no backup of this database has been taken since the archive was started: take one")
    # A later log may use the indexes of an earlier one again. So an index always refers to the newest log, and the
    # earlier logs are searched only for a time.
    for number, name in enumerate(names if target.time is not None else names[:1]):
        log = history.log(name)
        bases, last = _locate(log, target, summaries)
        if bases:
            _check_hidden(history, bases[-1], target, summaries)
            if target.time is not None:
                _check_later(
                    history, log, [*filter(None, [history.current]), *names[:number]], target.time, summaries
                )
            return _route(history, log, bases, last)
    oldest = min((each for each in history.backups if each.archive), key=lambda each: each.moment)
    raise UnreachableTarget(
        f"there is no backup from before {target}: the oldest one is from {oldest.time}, log index {oldest.index}"
    )


def restorable(history: History) -> list[tuple[int, int]]:
    """Return the ranges of log indexes for which there is a :func:`plan`. Raises UnreachableTarget."""
    spans: list[tuple[int, int]] = []
    for log in map(history.log, history.log_names()[:1]):
        for base in log.backups:
            if _hidden_logs(history, base) or base in history.catalogue.problems:
                continue
            last = max(
                (each.last for each in _steps(history, log, base, log.unedited_until(base))), default=base.index
            )
            if spans and base.index <= spans[-1][1] + 1:
                spans[-1] = spans[-1][0], max(last, spans[-1][1])
            else:
                spans.append((base.index, last))
    return spans


def needed(history: History) -> set[Segment]:
    """Return the segments that a :func:`plan` may use, now or once a missing one is back. Raises UnreachableTarget.

    A backup's own entry counts, because it gives that backup's time.
    """
    logs = map(history.log, history.log_names())
    return {piece.segment for log in logs for piece in log.between(log.backups[0].index)}


def may_supersede(file: Found, backup: Manifest, owner: Owner) -> bool:
    """Return whether an unusable ``file`` may hold a later state than ``backup``, judging by the file's name.

    The name has a log index and a date. If the file is the owner's, a higher index means a later state. If ``backup``
    is the owner's too and belongs to the current log, the index alone decides, whatever the clocks said. In all other
    cases a later log may have used an index again, so the file counts unless its date is earlier.
    """
    if is_named_by(file.name, owner):
        if (index_in_name(file.name) or 0) > backup.index:
            return True
        is_current = backup.archive is not None and last_of(backup.archive, owner.left) == owner.archive
        if is_current and owner.whose(backup) is OwnerDescription.OWN:
            return False
    return not is_begun_before(file.name, backup.moment)


# From a backup to an index ----------------------------------------------------------------------------------------


def _route(history: History, log: Log, bases: Sequence[Manifest], last: int | None) -> Plan:
    """Plan a replay up to the index ``last``, or to the log's end if that is None, from the newest usable base."""
    problems = history.catalogue.problems
    usable = [each for each in bases if each not in problems]
    if not usable:
        raise UnreachableTarget(problems[bases[-1]].text)
    base = usable[-1]
    end = _end_of(history, log) if last is None else last
    steps = _steps(history, log, base, end)
    reached = steps[-1].last if steps else base.index
    if reached < end:
        if base != bases[-1] and not log.between(reached + 1):
            raise UnreachableTarget(
                f"the archive ends before the damaged {bases[-1].file} ({problems[bases[-1]].text}). To accept the "
                f"loss of the writes in between: --to-index {reached}"
            )
        lost = f"{problems[bases[-1]].text}, and " if base != bases[-1] else ""
        raise UnreachableTarget(lost + _why_it_stops(history, log, reached, end))
    if reached > (unedited := log.unedited_until(base)):
        raise UnreachableTarget(
            f"another program may have changed the database after log index {unedited}, and the archive lacks such a "
            f"change. Choose a later backup, or --to-index {unedited}. To do without that change, name the backup "
            f"{base.file}"
        )
    return Plan(log, base, steps, reached, complete=last is not None)


def _steps(history: History, log: Log, base: Manifest, last: float) -> list[Piece]:
    """Return the pieces that follow a backup without a gap, up to ``last``. They hold each entry once."""
    steps = []
    wanted = base.index + 1
    for piece in log.between(wanted, last):
        if piece.first > wanted or wanted > last:
            break
        if piece.last >= wanted and piece.segment not in history.catalogue.problems:
            steps.append(Piece(wanted, int(min(piece.last, last)), piece.segment))
            wanted = steps[-1].last + 1
    return steps


def _end_of(history: History, log: Log) -> int:
    """Return the last index that a log is known to have had.

    The entries of a damaged last segment do not count, because a leader may have died while uploading that segment.
    """
    pieces = list(log.pieces)
    problem = history.catalogue.problems.get(pieces[-1].segment) if pieces else None
    begun = pieces.pop().first - 1 if problem is not None and problem.fault is Fault.DAMAGED else 0
    return max(begun, log.backups[-1].index, *(each.last for each in pieces))


def _why_it_stops(history: History, log: Log, reached: int, end: int) -> str:
    """Say why no entry follows the index ``reached``."""
    problems = history.catalogue.problems
    causes = [problems[each.segment].text for each in log.between(reached + 1, reached + 1)]
    cause = f"; {causes[0]}" if causes else ""
    resumes = [each.first for each in log.between(reached + 1) if each.segment not in problems]
    resumes += [each.index + 1 for each in log.backups if each.index > reached and each not in problems]
    if resumes:
        return (
            f"the archive lacks the log entries {reached + 1} to {min(resumes) - 1}{cause}. The last state before "
            f"that gap is --to-index {reached}"
        )
    return (
        f"the archive ends at log index {reached}, before {end}{cause}. To accept the loss of the writes in between: "
        f"--to-index {reached}"
    )


# From a time to an index ------------------------------------------------------------------------------------------


def _locate(log: Log, target: Target, summaries: Summaries) -> tuple[list[Manifest], int | None]:
    """Return a log's backups from before the target, and the target's index, which is None for the log's end."""
    if target.time is not None:
        return _locate_time(log, target.time, summaries)
    return [each for each in log.backups if target.index is None or each.index <= target.index], target.index


def _locate_time(log: Log, time: datetime, summaries: Summaries) -> tuple[list[Manifest], int | None]:
    """Do :func:`_locate` for a time. The entries' clocks decide; the backups' times only say where to start."""
    backups = log.backups
    preceding = max((number for number, each in enumerate(backups) if each.moment <= time), default=0)
    for number in range(preceding, -1, -1):
        window = _Window(backups[number:], time)
        found = find_index(window.read(clocks(log, backups[number].index, summaries)), time)
        last = None if found is not None and not found[1] else window.passed - 1
        if before := window.backups_until(last):
            if last is None and before[-1] != backups[-1]:
                raise UnreachableTarget(
                    f"the archive lacks the log entries before {backups[-1].file}, which may belong to "
                    f"{time.isoformat()}. Choose that backup, or --to-index {max(window.latest, before[-1].index)}"
                )
            return [*backups[:number], *before], last
        if last is None:
            break
    return [], None


def clocks(log: Log, first: int, summaries: Summaries) -> Iterator[tuple[int, int]]:
    """Yield the index and the clock of the entries from ``first`` on that have one. Gaps are passed over."""
    wanted = first
    for piece in log.between(first):
        if piece.last >= wanted and (summary := summaries(piece.segment)) is not None:
            dated = enumerate(summary.clocks, piece.first)
            yield from ((index, clock) for index, clock in dated if clock and wanted <= index <= piece.last)
            wanted = piece.last + 1


class _Window:
    """The entries from the first of ``backups`` up to the backup that follows ``time``.

    After :meth:`read`, ``latest`` is the last entry up to that time and ``passed`` the first one after it, or 0.
    """

    def __init__(self, backups: Sequence[Manifest], time: datetime) -> None:
        self._backups = backups
        self._time = time
        self.latest = self.passed = 0

    def read(self, dated: Iterable[tuple[int, int]]) -> Iterator[tuple[int, int]]:
        """Pass on the index and the clock of each entry in the window."""
        limit = clock_of(self._time)
        last = inf
        for index, clock in dated:
            yield index, clock
            if clock <= limit:
                self.latest = index
            elif not self.passed:
                self.passed = index
                later = (each.index for each in self._backups if each.index >= index and each.moment > self._time)
                last = min(later, default=inf)
            if index >= last:
                return

    def backups_until(self, last: int | None) -> list[Manifest]:
        """Return the backups that precede the time, and whose index is at most ``last``, if that is given.

        A backup precedes the time if an entry at or after its index does. Since the archive may lack such entries,
        the backup's own time counts too.
        """
        dated = [each for each in self._backups if each.index <= self.latest or each.moment <= self._time]
        return [each for each in dated if last is None or each.index <= last]


@dataclass(slots=True)
class _Run:
    """Consecutive log entries whose clocks are not later than the requested moment.

    ``first`` and ``last`` are log indexes, and ``began`` and ``ended`` are those entries' clocks, in milliseconds.
    """

    first: int
    last: int
    began: int
    ended: int

    def __str__(self) -> str:
        return (
            f"--to-index {self.last}: entries {self.first} to {self.last}, "
            f"{time_of(self.began)} to {time_of(self.ended)}"
        )


def find_index(dated: Iterable[tuple[int, int]], time: datetime) -> tuple[int, bool] | None:
    """Return the last log index up to ``time``, and whether a later entry follows. Return None if all are later.

    ``dated`` has the index and the clock of each entry. A leader's clock may be wrong, so that an entry up to
    ``time`` follows a later one. Suppose that the entries 1, 2 and 3 are dated 9:00, 11:00 and 9:30. Then 10:00 may
    mean the state after entry 1 or after entry 3, and UnreachableTarget is raised.
    """
    runs: list[_Run] = []
    passed = None
    index = 0
    within = False
    limit = clock_of(time)
    for index, clock in dated:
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


# Other logs that may hold the target ------------------------------------------------------------------------------


def _check_later(history: History, log: Log, later: Iterable[str], time: datetime, summaries: Summaries) -> None:
    """Raise UnreachableTarget if the database's state at ``time`` may be in one of the ``later`` logs.

    The docstring of this package has an example.
    """
    limit = clock_of(time)
    others = [each for each in map(history.log, later) if each.name != log.name]
    unwritten = [_is_unwritten(each, limit, summaries, is_new=each.database != log.database) for each in others]
    # The end of ``log`` may stand for a later time only if all later logs belong to other databases. If the same
    # database went on in another log, it may have had writes that the archive of ``log`` never received.
    if all(unwritten) and all(each.database != log.database for each in others):
        return
    ended = _last_clock(log, summaries)
    if limit > ended or False in unwritten:
        way = f"--to {written(time_of(ended))}" if limit > ended else "the replaced site went on, and needs --from"
        raise UnreachableTarget(
            f"no backup leads to {time.isoformat()}: the database was rebuilt or recovered before that time, and has "
            f"no backup from in between. Choose the time of a later backup, or a state before the rebuild: {way}"
        )


def _is_unwritten(log: Log, limit: int, summaries: Summaries, *, is_new: bool = False) -> bool | None:
    """Return whether a log has no write from its beginning until the clock ``limit``, in milliseconds.

    Return None if a missing or unusable segment leaves that open. ``is_new`` says that the log belongs to a new
    database. Otherwise an edit or a recovery has begun the log, and so any entry with a clock counts as a write.
    """
    wanted = log.pieces[0].first if log.pieces else 0
    for number, piece in enumerate(log.pieces):
        summary = summaries(piece.segment)
        if summary is None or piece.first > wanted or not (number or summary.begins):
            return None
        for index, clock in enumerate(summary.clocks, piece.first):
            if clock > limit:
                return True
            if index == summary.first_write or (clock and not is_new):
                return False
        wanted = max(wanted, piece.last + 1)
    return True


def _last_clock(log: Log, summaries: Summaries) -> int:
    """Return the clock of the last entry that can be read, or 0."""
    for piece in reversed(log.pieces):
        if dated := [*clocks(replace(log, pieces=[piece]), piece.first, summaries)]:
            return dated[-1][1]
    return 0


def _hidden_logs(history: History, base: Manifest) -> dict[str, Found]:
    """Return the archives that may hold a later log than that of ``base``, although no manifest names them.

    Each archive maps to the doubtful file that may be its backup.
    """
    catalogue = history.catalogue
    logs = set(history.log_names())
    if history.current in logs:
        return {}
    return {
        archive: each
        for each in history.doubtful
        if not is_begun_before(each.name, base.moment) and (index := index_in_name(each.name)) is not None
        for archive in catalogue.unclaimed
        if last_of(archive, history.left) not in logs and catalogue.segments[archive][0].name.first <= index
    }


def _check_hidden(history: History, base: Manifest, target: Target, summaries: Summaries) -> None:
    """Raise UnreachableTarget if the target may lie in a later log, whose only backups cannot be used."""
    for archive, file in _hidden_logs(history, base).items():
        if target.time is None or not _is_unwritten(history.log(archive), clock_of(target.time), summaries):
            raise UnreachableTarget(
                f"{file.name} may be the backup that leads to {target}, but {file.problem}. To do without the writes "
                f"that only it leads to, name the backup {base.file}"
            )

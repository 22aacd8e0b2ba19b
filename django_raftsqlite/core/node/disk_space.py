"""Tracking of the members' free disk space, so that the leader can refuse a write that they could not store."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import apsw

from ..common.clock import monotonic
from ..raft.driver import RaftDriver
from ..sqlite import free_space
from ..sqlite.cleanup import Cleanup, cleanup_in
from ..sqlite.entry import Item, ItemKind, without_seen
from ..sqlite.file.database_file import DatabaseFile
from ..sqlite.replay.parts import PART_BYTES, decode_part, decode_parted
from .interfaces import NodePart, Tick

if TYPE_CHECKING:
    from .apply.applier import Applier
    from .cluster.member_reports import MemberReports
    from .log.compaction import Compaction

MIB = 1024 * 1024

SHARE = 8
"""The divisor for the floor and the Raft log's size limit: each is 1/SHARE of the space that the node could use."""
MIN_FLOOR_BYTES = 2 * MIB
MAX_FLOOR_BYTES = 64 * MIB
MIN_LIMIT_BYTES = MIB
"""The lowest size limit for the WAL and for the Raft log, however full the disk is."""
AMPLE_BYTES = 1024 * MIB
"""The spare disk space that counts as plenty.

While all members have this much, small writes are not checked, and the disk is measured less often.
"""
SMALL_BYTES = MIB

MEASURE_SECONDS = 2.0
"""The usual interval between two measurements of the free space."""
MEASURE_TIGHT_SECONDS = 0.1
"""The interval between disk measurements while entries are being applied and the disk is short of AMPLE_BYTES."""
SAMPLE_SECONDS = 7.0
"""The shortest time for which a sample of the committed bytes is kept."""
MAX_SAMPLES = 4096

_JUDGED = frozenset({ItemKind.TRANSACTION, ItemKind.SEEN, ItemKind.PART, ItemKind.PARTED_TRANSACTION})
_NEEDED = frozenset({"index", "free", "floor", "database", "pages", "reusable"})

Space = dict[str, int]


class _Sample(NamedTuple):
    """A sample, taken at ``time``, of the ``total`` bytes that were committed up to log index ``entry``."""

    time: float
    entry: int
    total: int


class Budget(NamedTuple):
    """An estimate of one member's disk space, in bytes, once the member has applied all writes now in progress.

    ``spare`` is the free space above the ``floor``, and may be negative. ``reusable`` is the size of the database's
    free pages. Free pages can hold new data, and also count towards most of the floor. Deleting rows frees only
    pages, not disk space, so a full cluster could otherwise never write again.
    """

    spare: int
    reusable: int
    floor: int

    def after(self, stored: int, passing: int) -> Budget:
        """Return the budget left after a write.

        The write adds ``stored`` bytes to the database, and temporarily ``passing`` bytes to the WAL and the Raft
        log.
        """
        reused = min(stored, self.reusable)
        return Budget(self.spare - passing - (stored - reused), self.reusable - reused, self.floor)

    @property
    def lendable(self) -> int:
        """The part of the floor, in bytes, that transactions which delete data may use up.

        The rest stays free, because the node of a smaller database on the same disk needs a floor too.
        """
        return self.floor - max(self.floor // (2 * SHARE), MIN_FLOOR_BYTES // 2)

    @property
    def margin(self) -> int:
        """The bytes by which the WAL and the log may still grow. A write is refused if this would become negative."""
        return self.spare + min(self.reusable, self.lendable)

    @property
    def room(self) -> int:
        """The number of bytes that can still be stored in the database before writes are refused."""
        return max(self.spare + self.reusable, 0) if self.margin >= 0 else 0


class DiskSpace(NodePart):
    """The part of a node that tracks the members' disk space, so that the leader can refuse writes that do not fit.

    The object also measures this node's disk, and limits the sizes of the WAL and the Raft log to suit the free
    space.

    Every member keeps a *floor* of free space, for cleanup and for unforeseen needs. Each member reports its free
    space together with the log index at which it measured, and the bytes committed after that index are subtracted.
    An unreachable member has no room. A connected member that cannot measure its disk has enough.

    The loop thread owns the object. Only :meth:`_measure` runs on the apply thread, and replaces ``report`` and the
    limits.
    """

    def __init__(
        self,
        address: str,
        file: DatabaseFile,
        *,
        driver: RaftDriver,
        member_reports: MemberReports,
        applier: Applier,
        compaction: Compaction,
    ) -> None:
        self._address = address
        self._file = file
        self._driver = driver
        self._member_reports = member_reports
        self._applier = applier
        self._compaction = compaction
        self._entry = applier.applied.index
        self._total = 0
        self._samples = deque([_Sample(monotonic(), self._entry, 0)], MAX_SAMPLES)
        self._budgets: dict[str, Budget] = {}
        self._budgeted_total = 0
        self._ample = True
        self._measuring = False
        self._measured = monotonic()
        self._log_limit = 0
        self.report: Space = {}
        self._measure(0)
        self._announced = self.report

    def on_commit(self, index: int, size: int) -> None:
        """Add a committed entry's ``size`` to the running total from which the members' free space is estimated."""
        self._entry = index
        self._total += size

    def tick(self, _tick: Tick | None = None) -> None:
        """Start a measurement of the disk if one is due, and estimate each member's space from its report."""
        now = monotonic()
        reports = self._reports()
        self._sample(now, min(space.get("index", self._entry) for space in reports.values()))
        budgets = {address: self._budget(space) for address, space in reports.items()}
        self._budgets = {address: budget for address, budget in budgets.items() if budget is not None}
        self._budgeted_total = self._total
        self._ample = all(budget.margin >= AMPLE_BYTES for budget in self._budgets.values())
        own = self._budgets.get(self._address)
        report = reports[self._address]
        if own is not None:
            self._compaction.disk_limit = self._log_limit
            if report is not self._announced and self._pending(self._announced) > max(own.margin // 32, 0):
                self._announced = report
                self._member_reports.report_soon()
        active = own is not None and own.margin < AMPLE_BYTES and report["index"] < self._entry
        if not self._measuring and now - self._measured >= (MEASURE_TIGHT_SECONDS if active else MEASURE_SECONDS):
            self._measuring = True
            self._measured = now
            log_bytes = self._driver.log_bytes
            self._applier.call(lambda: self._measure(log_bytes))

    def refusal(self, item: Item, queued: Mapping[bytes, int], parts_left: int) -> str | None:
        """Return an error message if the members lack the disk space for a new log item, and otherwise None.

        ``queued`` has the sizes of the items that were accepted but are not yet committed. ``parts_left`` is the
        number of parts that will follow, if the item is a part of a large transaction.
        """
        if item.kind not in _JUDGED:
            return None
        stored, passing = _cost(item, parts_left)
        if self._ample and stored <= SMALL_BYTES:
            return None
        ahead = self._total - self._budgeted_total + sum(queued.values())
        left = {
            address: budget.after(ahead + stored, 2 * ahead + passing) for address, budget in self._budgets.items()
        }
        full = {address for address, budget in left.items() if budget.margin < 0}
        if self._can_do_without(full):
            return None
        cleanup = cleanup_in(item)
        if cleanup is Cleanup.PARTLY:
            full = {address for address in full if left[address].spare < -left[address].lendable}
        if cleanup is Cleanup.ONLY or self._can_do_without(full):
            return None
        return self._explain(full & self._driver.view.members.voters, stored + passing)

    def of_member(self, address: str, space: Space) -> Space:
        """Return a member's disk usage as the status shows it, given the ``space`` that the member reported.

        For a connected member, add ``pending`` (bytes committed since the report) and ``room`` (the bytes that
        can still be stored in the database).
        """
        shown = {key: size for key, size in space.items() if key not in {"index", "pages"}}
        if space and address in self._reports():
            shown["pending"] = self._pending(space)
            if (budget := self._budget(space)) is not None:
                shown["room"] = budget.room
        return shown

    def _can_do_without(self, full: set[str]) -> bool:
        """Return whether no voter is ``full``, or the other connected voters are a majority."""
        view = self._driver.view
        voters = view.members.voters
        return voters.isdisjoint(full) or view.members.quorum((voters - full) & {*view.connected, self._address})

    def _explain(self, full: set[str], needed: int) -> str:
        reports = self._reports()
        members = ", ".join(
            f"{address} has {reports.get(address, {}).get('free', 0) / MIB:.0f} MiB free "
            f"(the last {self._budgets[address].floor / MIB:.0f} MiB are kept for cleaning up)"
            for address in sorted(full)
        )
        view = self._driver.view
        if away := view.members.voters - {*view.connected, self._address}:
            members += f", and {', '.join(sorted(away))} cannot be reached"
        size = f" (at least {needed // MIB} MiB)" if needed >= MIB else ""
        return (
            f"database or disk is full: too few voters have room for this write{size}: {members}. Delete rows in "
            "small transactions, delete other files, or enlarge the disks. Writes then resume by themselves"
        )

    def _reports(self) -> dict[str, Space]:
        """Return the latest disk space reports of this node and of the connected members, by address.

        Old reports count too, because reports arrive late under heavy writing, which is when they matter most.
        """
        latest = self._member_reports.latest
        reports = {peer: latest[peer].get("space") or {} for peer in self._driver.view.connected if peer in latest}
        return {**reports, self._address: self.report}

    def _sample(self, now: float, oldest_needed: int) -> None:
        samples = self._samples
        if samples[-1].entry != self._entry:
            samples.append(_Sample(now, self._entry, self._total))
        while len(samples) > 1 and samples[1].entry <= oldest_needed and samples[1].time < now - SAMPLE_SECONDS:
            samples.popleft()

    def _pending(self, space: Space) -> int:
        """Return an upper bound of the bytes committed since a member measured the ``space`` that it reported."""
        for sample in reversed(self._samples):
            if sample.entry <= space.get("index", 0):
                break
        return self._total - sample.total

    def _budget(self, space: Space) -> Budget | None:
        """Estimate a member's space after all committed writes. Return None if the member has not measured it."""
        if not space.keys() >= _NEEDED:
            return None
        # Pages in the WAL have yet to enter the file, and a short statement may have added many since the report.
        pages = space["pages"]
        own = self.report
        if own.get("index", 0) > space["index"]:
            pages = max(pages, own["pages"])
        pending = self._pending(space)
        spare = space["free"] - max(pages - space["database"], 0) - space["floor"]
        stored = max(pending - (pages - space["pages"]), 0)
        return Budget(spare, space["reusable"], space["floor"]).after(stored, 2 * pending)

    def _measure(self, log_bytes: int) -> None:
        """Measure the disk, store the result in ``report``, and set the size limits of the WAL and the Raft log.

        If the disk cannot be measured, ``report`` becomes empty.
        """
        report: Space = {}
        with suppress(OSError, apsw.Error):
            size, free = free_space.disk_space(self._file.path.parent)
            pages, reusable = self._file.page_bytes()
            database = self._file.path.stat().st_size
            wal = self._file.wal.size
            # The floor follows the space that the node could use, so a small site on a crowded disk needs little.
            floor = min(max((free + database + wal + log_bytes) // SHARE, MIN_FLOOR_BYTES), MAX_FLOOR_BYTES)
            budget = Budget(free + wal - max(pages - database, 0) - floor, reusable, floor)
            self._file.wal_budget = max(budget.margin // 4, MIN_LIMIT_BYTES)
            self._log_limit = max((free + log_bytes) // SHARE, MIN_LIMIT_BYTES)
            report = {
                "index": self._applier.applied.index,
                "size": size,
                "free": free,
                "floor": floor,
                "database": database,
                "pages": pages,
                "reusable": reusable,
                "wal": wal,
            }
        self.report = report
        self._measuring = False


def _cost(item: Item, parts_left: int) -> tuple[int, int]:
    """Estimate the disk space that a log item needs: (bytes in the database, bytes in the WAL and the Raft log).

    The parts of a large transaction are stored in the database until the whole transaction is applied. A part
    therefore needs space for its own bytes and those of the parts left, plus the space to apply all parts. Only the
    first part is judged alone, because applying that part deletes the parts that the sender has given up earlier.
    """
    size = len(item.payload)
    if item.kind is ItemKind.SEEN and item.payload[0] == ItemKind.PARTED_TRANSACTION:
        item, _ = without_seen(item)
    if item.kind is ItemKind.PARTED_TRANSACTION:
        whole = decode_parted(item.payload).size
        return whole, whole
    if item.kind is not ItemKind.PART:
        return size, 2 * size
    number = decode_part(item.payload).number
    to_come = parts_left * PART_BYTES if number else 0
    whole = (number + 1) * PART_BYTES + to_come
    return size + to_come + whole, 2 * size + whole

"""The counters and histograms of a node, covering all of the node's processes since the current host started.

:class:`Metrics` has the totals, and :class:`Recent` has a time series of the last minutes.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Mapping, Sequence

from ...common.clock import monotonic
from ...exceptions import CommitOutcomeUnknown, LeaseTimeout, Unavailable
from ...sqlite.entry import Outcome, Status
from ..status_types import HistogramMetrics, RecentPoint, Totals

SECONDS = (0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 60.0)
BYTES = (256.0, 1024.0, 4096.0, 16384.0, 65536.0, 262144.0, 1048576.0, 4194304.0)
ITEMS = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0)

NOTES = ("rebases", "conflicts", "dropped", "cache_hits", "cache_misses", "current_by_lease", "current_by_leader")
"""The names of the counters that each process keeps and reports to the host process."""

ENDS = ("done", "error", "conflict", "locked", "unavailable", "unknown")
"""The names of the outcomes by which finished writes are counted."""
_OF_STATUS = {
    Status.DONE: "done",
    Status.ERROR: "error",
    Status.ABORTED: "error",
    Status.CONFLICT: "conflict",
    Status.REPLAY_DIFFERS: "conflict",
}
_OF_ERROR = {CommitOutcomeUnknown: "unknown", LeaseTimeout: "locked", Unavailable: "unavailable"}

POINT_INTERVAL_SECONDS = 2.0
"""The time, in seconds, between two samples in the time series of the last minutes (:class:`Recent`)."""
POINTS = 300
"""The number of samples that the time series keeps, which cover about ten minutes."""
WINDOW_SECONDS = 60
"""The seconds over which :class:`Utilization` measures."""


class Histogram:
    """Counts of values in buckets with the upper limits ``bounds``, and the sum of all values.

    A histogram needs a single writer or a lock. Any thread may read, but may miss the value that is being added.
    """

    __slots__ = ("bounds", "counts", "sum")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = tuple(bounds)
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        """Count a value."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value

    def to_builtins(self) -> HistogramMetrics:
        return {"bounds": list(self.bounds), "counts": list(self.counts), "sum": self.sum}


def quantile(bounds: Sequence[float], counts: Sequence[int], share: float) -> float | None:
    """Return the interpolated quantile ``share`` (0 to 1) of a histogram, or None if the histogram is empty."""
    wanted = share * sum(counts)
    if not wanted:
        return None
    below = 0.0
    for place, count in enumerate(counts):
        if count and below + count >= wanted:
            least = bounds[place - 1] if place else 0.0
            most = bounds[place] if place < len(bounds) else bounds[-1]
            return least + (most - least) * (wanted - below) / count
        below += count
    return bounds[-1]


class Utilization:
    """The share of the last minute for which something was in use. The owner serializes the calls."""

    def __init__(self) -> None:
        self._busy_since: float | None = None
        self._seconds: deque[tuple[int, float]] = deque(maxlen=WINDOW_SECONDS)

    def set(self, *, busy: bool) -> None:
        """Record whether the thing is in use from now on."""
        now = monotonic()
        since = self._busy_since
        self._busy_since = now if busy else None
        if since is None:
            return
        for second in range(int(max(since, now - WINDOW_SECONDS)), int(now) + 1):
            earlier = self._seconds.pop()[1] if self._seconds and self._seconds[-1][0] == second else 0.0
            self._seconds.append((second, earlier + min(now, second + 1) - max(since, second)))

    def share(self) -> float:
        """Return the busy share of the window, between 0 and 1."""
        self.set(busy=self._busy_since is not None)
        now = monotonic()
        first = int(now) + 1 - WINDOW_SECONDS
        return sum(busy for second, busy in self._seconds if second >= first) / (now - first)


class Metrics:
    """The counters and histograms of a hosted node.

    Each figure has one writer, so that neither the loop thread nor the apply thread ever waits for a figure.
    ``fsync``, ``read_lease_wait``, ``elections`` and ``leader_changes`` belong to the loop thread. ``apply``,
    ``batch``, ``batch_bytes`` and ``aborted_writes`` belong to the thread that applies entries. ``lease_held``
    belongs to the lease queue, under the queue's lock. The methods for callers' threads (:meth:`ended`,
    :meth:`waited`, :meth:`note`) share a lock that no other thread takes.
    """

    def __init__(self) -> None:
        self.fsync = Histogram(SECONDS)
        self.elections = 0
        self.leader_changes = 0
        self.aborted_writes = 0
        self.apply = Histogram(SECONDS)
        self.batch = Histogram(ITEMS)
        self.batch_bytes = Histogram(BYTES)
        self.commit = Histogram(SECONDS)
        self.lease_wait = Histogram(SECONDS)
        self.lease_held = Histogram(SECONDS)
        self.read_barrier = Histogram(SECONDS)
        self.read_lease_wait = Histogram(SECONDS)
        self._writes = dict.fromkeys(ENDS, 0)
        self._notes: Counter[str] = Counter(dict.fromkeys(NOTES, 0))
        self._mutex = threading.Lock()

    def applied(self, seconds: float, transactions: int, size: int) -> None:
        """Record the time that an entry took to apply, the number of transactions, and the size in bytes."""
        self.apply.observe(seconds)
        if transactions:
            self.batch.observe(transactions)
        self.batch_bytes.observe(size)

    def ended(self, how: str, seconds: float) -> None:
        """Record the outcome of a write of this node, which ended ``seconds`` after reaching the host."""
        with self._mutex:
            self._writes[how] += 1
            if how == "done":
                self.commit.observe(seconds)

    def waited(self, seconds: float) -> None:
        """Record how long a transaction waited for the write lease, whether or not the lease was granted."""
        with self._mutex:
            self.lease_wait.observe(seconds)

    def confirmed(self, seconds: float) -> None:
        """Record how long a read barrier took."""
        with self._mutex:
            self.read_barrier.observe(seconds)

    def note(self, counts: Mapping[str, int]) -> None:
        """Add a local process's counts, such as cache hits, to the totals. Ignore names not in NOTES."""
        with self._mutex:
            self._notes.update({name: int(counts[name]) for name in NOTES if name in counts})

    def to_builtins(self) -> Totals:
        """Return all counters and histograms as built-in types."""
        histograms = {name: each.to_builtins() for name, each in vars(self).items() if isinstance(each, Histogram)}
        return {
            "counters": {
                "elections": self.elections,
                "leader_changes": self.leader_changes,
                "aborted_writes": self.aborted_writes,
                **self._notes,
            },
            "writes": dict(self._writes),
            "histograms": histograms,
        }


def end_of(result: Outcome | BaseException) -> str | None:
    """Return the name under which a write's result or exception is counted, such as "done" or "conflict".

    Return None if the result is not counted, because the write continues elsewhere or never began.
    """
    if isinstance(result, Outcome):
        return _OF_STATUS.get(result.status)
    return next((how for kind, how in _OF_ERROR.items() if isinstance(result, kind)), None)


class Recent:
    """A time series of write rates and commit latencies in the last minutes, sampled every POINT_INTERVAL_SECONDS.

    ``commit`` is the histogram of the commit latencies of this node's own writes. :meth:`tick` belongs to the loop
    thread; any thread may call :meth:`to_builtins`.
    """

    def __init__(self, commit: Histogram) -> None:
        self._commit = commit
        # Each point is paired with an end time. The tuple is replaced as a whole, so any thread may read the points.
        self._points: tuple[tuple[float, RecentPoint], ...] = ()
        self._began = monotonic()
        self._seen: tuple[int, list[int]] | None = None

    def tick(self, version: int) -> None:
        """Add a point if one is due. The database's ``version`` grows by one with each commit in the cluster."""
        now = monotonic()
        seen = self._seen
        passed = now - self._began
        if seen is not None and passed < POINT_INTERVAL_SECONDS:
            return
        counts = list(self._commit.counts)
        self._began = now
        self._seen = (version, counts)
        if seen is None:  # the first tick only sets the baseline
            return
        before, counted = seen
        fresh = [new - old for new, old in zip(counts, counted, strict=True)]
        point: RecentPoint = {
            "ago": 0.0,
            "seconds": round(passed, 3),
            # A restored database may have a lower version.
            "writes": max(version - before, 0),
            "commits": sum(fresh),
            "p50": quantile(self._commit.bounds, fresh, 0.5),
            "p99": quantile(self._commit.bounds, fresh, 0.99),
        }
        self._points = (*self._points[1 - POINTS :], (round(now, 3), point))

    def to_builtins(self) -> list[RecentPoint]:
        """Return the points, oldest first."""
        now = monotonic()
        return [{**point, "ago": round(now - end, 1)} for end, point in self._points]

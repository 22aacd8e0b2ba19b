"""The record of the clients' operations and outcomes, and the consistency checks on that record."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Any

from .world import Violation

TOKENS = 8
Counter = tuple[int, int]
"""A pair of an era and the value of a counter in that era."""
NOTHING = (0, 0)
OPEN, DONE, FAILED, UNKNOWN = "open", "done", "failed", "unknown"


class History:
    """The record of all client operations and observations in a run.

    - ``operations`` holds the key and the outcome of each operation, indexed by the operation's number.
    - ``known`` maps each key to the highest counter that any client has seen committed. Counters are ordered first by
      era (see Restores), then by value.
    - ``learned`` lists the updates of ``known`` in order, each with a timestamp.
    - ``tokens`` holds states that clients have read, each as lineage, version and counters.
    - ``locked`` is the highest token of a granted lock, and ``written`` the highest token used for a write.
    - ``stamped`` is the highest log time of an acknowledged write.
    - ``replaced`` counts how often each version of a key was replaced.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.learned: list[tuple[float, int, Counter]] = []
        self.tokens: list[tuple[bytes, int, dict[int, Counter]]] = []
        self.operations: list[list[Any]] = []
        self.known: dict[int, Counter] = {}
        self.reads = 0
        self.demanding_reads = 0
        self.leased_reads = 0
        self.early_reads = 0  # current reads that did not wait for a committed entry
        self.conflicts = 0
        self.locked = self.written = self.stamped = 0
        self.replaced: dict[int, int] = defaultdict(int)
        self._batches: list[tuple[str, list[int], bool]] = []

    def begin(self, key: int) -> int:
        self.operations.append([key, OPEN])
        return len(self.operations) - 1

    def end(self, operation: int, how: str) -> None:
        self.operations[operation][1] = how

    def queued(self, queue: str, operations: list[int], *, atomic: bool) -> None:
        """Record a batch of queued operations, which all have the same key."""
        self._batches.append((queue, operations, atomic))

    def learn(self, key: int, value: Counter) -> None:
        if value > self.known.get(key, NOTHING):
            self.known[key] = value
            self.learned.append((self._now(), key, value))

    def known_at(self, moment: float) -> dict[int, Counter]:
        """Return the highest counter of each key that clients had seen committed at ``moment``."""
        known: dict[int, Counter] = {}
        for at, key, value in self.learned:
            if at > moment:
                break
            known[key] = value
        return known

    def count(self, how: str) -> int:
        return sum(1 for _, found in self.operations if found == how)

    def check(self, rows: list[tuple[int, int, int]], counters: dict[int, int], erased: Collection[int] = ()) -> None:
        """Check the final database content against the recorded outcomes, and raise Violation on a mismatch.

        ``rows`` holds the final rows as (operation, key, counter). ``erased`` holds the operations that restores
        undid.
        """
        times: dict[int, int] = {}
        seen: dict[int, set[int]] = {}
        for operation, key, value in rows:
            times[operation] = times.get(operation, 0) + 1
            if value in seen.setdefault(key, set()):
                raise Violation(f"two transactions saw counter {key} at {value}: an update was lost")
            seen[key].add(value)
        for operation, (key, how) in enumerate(self.operations):
            found = times.get(operation, 0)
            if found > 1:
                raise Violation(f"operation {operation} was executed {found} times")
            if how == DONE and not found and operation not in erased:
                raise Violation(f"operation {operation} on {key} was acknowledged and is lost")
            if how == FAILED and found:
                raise Violation(f"operation {operation} on {key} failed, its client was told, and it was executed")
        for key, values in seen.items():
            if values != set(range(len(values))) or counters[key] != len(values):
                raise Violation(f"counter {key} is {counters[key]}, and {len(values)} transactions counted")
        self._check_batches({operation: value for operation, _, value in rows})

    def _check_batches(self, values: dict[int, int]) -> None:
        """Check that queued writes took effect in order, and that no atomic batch took effect only in part."""
        last: dict[tuple[str, int], int] = {}
        for queue, operations, atomic in self._batches:
            executed = [operation for operation in operations if operation in values]
            if atomic and executed and executed != operations:
                raise Violation(f"of the atomic batch {operations}, only {executed} was executed")
            for operation in executed:
                place = queue, self.operations[operation][0]
                if place in last and values[operation] < values[last[place]]:
                    raise Violation(f"operation {last[place]} was queued before {operation}, and executed after it")
                last[place] = operation

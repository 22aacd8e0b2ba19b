"""The search for circles among the transactions that wait for row locks. Every node picks the same victim."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from itertools import chain, takewhile

from ...sqlite.replay.row_locks import LOCKED, Holders


class WaitGraph:
    """Who waits for whom in one state of the records. One thread uses the object.

    A transaction also waits while its thread is waiting in another transaction.
    """

    def __init__(self, holders: Holders) -> None:
        self._holders = holders
        self._siblings = {name: thread for thread in holders.sharing_threads() for name in thread}

    def suspects(self) -> set[str]:
        """Return some transactions among which are all members of circles. Without a circle, there are none.

        A queue alone has no circle. So the search starts from the holders of wanted locks, and from the transactions
        that share a thread. It never visits a crowd for which none of those waits.
        """
        holders = self._holders
        wanted = filter(None, (holders[last].wanted for last, _ in holders.queues()))
        found = [*self._siblings, *chain(*(holders.holding(lock._replace(mode=LOCKED)) for lock in wanted))]
        graph: dict[str, list[str]] = {}
        for name in found:
            if name not in graph:
                graph[name] = list(self._nearest_obstacles(name))
                found += graph[name]
        sorter, stuck = TopologicalSorter(graph), set(graph)
        with suppress(CycleError):
            sorter.prepare()
        while ready := sorter.get_ready():
            stuck.difference_update(ready)
            sorter.done(*ready)
        return stuck

    def circle_of(self, victim: str) -> list[str]:
        """Return a circle of waiting transactions that has this victim, or an empty list.

        The victim has done the least work, and of several such, it was the last to join.
        """
        paths, visited = [[victim]], {victim}
        for path in paths:
            for name in self._obstacles(path[-1]):
                if name == victim:
                    return path
                if name not in visited and not (self._rank(name) < self._rank(victim) and self._waits(name)):
                    visited.add(name)
                    paths.append([*path, name])
        return []

    def _obstacles(self, name: str) -> Iterator[str]:
        """Yield the holders of an awaited lock, or else those ahead in its queue.

        Those wait for the same holders, so ending one of them would not end a deadlock.
        """
        holders, wanted = self._holders, self._holders[name].wanted
        if wanted is None or not self._waits(name):
            return filter(self._waits, self._siblings.get(name, ()))
        holding = list(takewhile(lambda other: holders[other].holds(wanted), holders.awaited_by(name)))
        return iter(holding) if holding else holders.awaited_by(name)

    def _nearest_obstacles(self, name: str) -> Iterator[str]:
        """Yield the obstacles, up to one that waits for all the others in the same queue."""
        wanted = self._holders[name].wanted if self._waits(name) else None
        for other in self._obstacles(name):
            yield other
            record = self._holders[other]
            if wanted is not None and record.wanted == wanted and not record.holds(wanted) and self._waits(other):
                return

    def _waits(self, name: str) -> bool:
        return any(self._holders.awaited_by(name))

    def _rank(self, name: str) -> tuple[int, int]:
        return self._holders[name].work, -self._holders[name].since

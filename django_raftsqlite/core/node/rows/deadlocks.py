"""The search for cycles in the wait-for graph."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from .lock_table import HINTED, Holder


def find_cycles(blockers: Mapping[Holder, Sequence[Holder]]) -> Iterator[list[Holder]]:
    """Yield each deadlock as a cycle that begins with its victim, given the blockers of all waiters.

    The victim is the transaction in the cycle that has done the least work. Among equals, it is the one that began to
    wait last. A transaction also counts as waiting while its thread is blocked in another transaction. A search only
    starts from waiters for which somebody else waits, so a long queue for one row costs little.
    """
    threads = {_thread(waiter): [waiter] for waiter in blockers}

    def awaited(holder: Holder) -> Sequence[Holder]:
        return blockers.get(holder) or threads.get(_thread(holder)) or ()

    def cycle_of(victim: Holder) -> list[Holder]:
        paths = [[victim]]
        visited = {victim}
        for path in paths:
            for holder in awaited(path[-1]):
                if holder is victim:
                    return path
                if holder not in visited and not (holder in blockers and _rank(holder) < _rank(victim)):
                    visited.add(holder)
                    paths.append([*path, holder])
        return []

    holders = dict.fromkeys(holder for each in blockers.values() for holder in each)
    suspects = dict.fromkeys(each for holder in holders for each in (holder, *awaited(holder)) if each in blockers)
    return filter(None, map(cycle_of, sorted(suspects, key=_rank)))


def _thread(holder: Holder) -> object:
    owner = holder.owner
    return holder if holder.state is HINTED else (holder.source, owner.process, owner.thread_id)


def _rank(holder: Holder) -> tuple[int, int]:
    return holder.owner.work, -holder.place

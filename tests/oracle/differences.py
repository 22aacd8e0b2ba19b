"""The comparison of a trace with those that PostgreSQL can produce.

A documented difference excuses nothing by itself. PostgreSQL's clients imitate it, and the whole trace must then be
equal.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, combinations, islice, permutations, product

from .databases import Postgresql
from .imitations import Imitation, awaits_parents, fills_a_limit, locks_a_table
from .schedules import Step, Trace, run_schedule

_RESTARTS = {
    Imitation.FREES_UNMATCHED,
    Imitation.LOSES_ITS_PLACE,
    Imitation.TABLE_WAITER_IS_PASSED,
    Imitation.COMMIT_PASSES,
}
"""The imitations that begin a waiting statement again, which only a client with CHECKS_ANEW can do."""


class Unexplained(AssertionError):
    """A trace differs from PostgreSQL's in a way that the manual does not list."""


def compare(ours: Trace, postgresql: Postgresql, seed: int) -> list[str]:
    """Return the names of the documented differences that a trace shows. Raise Unexplained for any other."""
    # Most traces need no other outcome of a race, and those take longest to try.
    tried = []
    for races in (False, True):
        for imitations, theirs in _attempts(ours, postgresql, seed, races=races):
            if theirs == ours:
                return [each.name for each in imitations]
            tried.append(theirs)
    raise Unexplained(_describe(seed, ours, max(reversed(tried), key=ours.agreement)))


def _attempts(
    ours: Trace, postgresql: Postgresql, seed: int, *, races: bool
) -> Iterator[tuple[tuple[Imitation, ...], Trace]]:
    """Yield sets of imitations with PostgreSQL's traces, the smallest first. Without ``races``, they are small."""
    first = {
        imitation: places[0]
        for imitation in Imitation
        if (places := [place for place, step in enumerate(ours.steps) if _may_show(step, imitation)])
    }
    agreed: dict[frozenset[Imitation], int] = {}
    for imitations in chain.from_iterable(combinations(first, n) for n in range(len(first) + 1 if races else 2)):
        chosen = frozenset(imitations)
        if Imitation.CHECKS_ANEW not in chosen and chosen & _RESTARTS:
            continue
        if any(fewer < chosen and min(map(first.get, chosen - fewer)) > place for fewer, place in agreed.items()):
            continue  # the further imitations would come too late
        theirs = _closest(ours, postgresql, seed, imitations, races=races)
        agreed[chosen] = ours.agreement(theirs)
        yield imitations, theirs


def _may_show(step: Step, imitation: Imitation) -> bool:
    """Return whether a documented difference can affect a step."""
    sql = step.running[step.client]
    return {
        Imitation.CHECKS_ANEW: step.client not in step.reports or bool(step.victims),
        Imitation.FREES_UNMATCHED: any(name not in step.reports for name in step.waiting),
        Imitation.LOSES_ITS_PLACE: any(name in step.reports for name in step.waiting)
        and any(name not in step.reports and fills_a_limit(step.running[name]) for name in step.waiting),
        Imitation.TABLE_WAITER_IS_PASSED: any(name in step.reports for name in step.waiting)
        and any(locks_a_table(step.running[name]) for name in step.waiting),
        Imitation.PARENTS_STAY_FREE: (step.client not in step.reports or bool(step.victims)) and awaits_parents(sql),
        Imitation.COMMIT_PASSES: sum(
            name in step.reports and awaits_parents(step.running[name]) for name in step.waiting
        )
        > 1,
        Imitation.DEADLOCK_ENDS_ALL: bool(step.victims),
        Imitation.AUTOCOMMIT_RETRIES: bool(step.waiting),
        Imitation.ORPHAN_FAILS_AT_ONCE: sql.startswith(
            ('DELETE FROM "oracle_product" ', 'DELETE FROM "oracle_order" ')
        ),
        Imitation.KEPT_KEY_IS_NOT_CHECKED: sql.startswith('UPDATE "oracle_order" '),
        Imitation.SKIPPED_JOIN_LOCKS_NOTHING: " JOIN " in sql and "skip locked" in sql,
    }[imitation]


def _closest(
    ours: Trace, postgresql: Postgresql, seed: int, imitations: tuple[Imitation, ...], *, races: bool
) -> Trace:
    """Return PostgreSQL's trace for the outcome of its races that agrees with ``ours`` for longest."""
    victims: dict[int, Sequence[str]] = {place: step.victims for place, step in enumerate(ours.steps)}
    run = partial(run_schedule, postgresql, seed, imitations)
    best, orders = run(None, victims), {}
    for place, step in enumerate(ours.steps) if races else ():
        for order, ranking in islice(product(permutations(step.waiting), permutations(step.victims)), 1, None):
            if best == ours or place > ours.agreement(best):
                return best
            if not best.steps[place].had_a_race:
                break
            other = run({**orders, place: order}, {**victims, place: ranking})
            if ours.agreement(other) > ours.agreement(best):
                best, orders[place], victims[place] = other, order, ranking
    return best


def _describe(seed: int, ours: Trace, theirs: Trace) -> str:
    place = ours.agreement(theirs)
    here, there = ([*each.steps, each.rows][place] for each in (ours, theirs))
    return "\n  ".join(
        [f"seed {seed}:", *map(str, ours.steps[:place]), f"here:       {here}", f"PostgreSQL: {there}"]
    )

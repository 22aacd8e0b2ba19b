"""The comparison of a trace with those that PostgreSQL can produce.

A documented difference excuses nothing by itself. PostgreSQL's clients imitate it, and the whole trace must then be
equal.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import combinations, islice, permutations, product

from .client import Imitation
from .databases import Postgresql, has_many_rows
from .schedules import Step, Trace, run_schedule


class Unexplained(AssertionError):
    """A trace differs from PostgreSQL's in a way that the manual does not list."""


def compare(ours: Trace, postgresql: Postgresql, seed: int) -> list[str]:
    """Return the names of the documented differences that a trace shows. Raise Unexplained for any other."""
    tried, candidates = [], [each for each in Imitation if any(_may_show(step, each) for step in ours.steps)]
    for size in range(len(candidates) + 1):
        for imitations in combinations(candidates, size):
            if Imitation.LOSES_ITS_PLACE in imitations and Imitation.RUNS_ANEW not in imitations:
                continue
            theirs = _closest(ours, postgresql, seed, imitations)
            if theirs == ours:
                return [each.name for each in imitations]
            tried.append(theirs)
    raise Unexplained(_describe(seed, ours, max(reversed(tried), key=ours.agreement)))


def _may_show(step: Step, imitation: Imitation) -> bool:
    """Return whether a documented difference can affect a step."""
    sql = step.running[step.client]
    return {
        Imitation.RUNS_ANEW: step.client not in step.reports or bool(step.victims),
        Imitation.FREES_UNMATCHED: any(name not in step.reports for name in step.waiting),
        Imitation.LOSES_ITS_PLACE: any(name in step.reports for name in step.waiting)
        and any(name not in step.reports and has_many_rows(step.running[name]) for name in step.waiting),
        Imitation.DEADLOCK_ENDS_ALL: bool(step.victims),
        Imitation.AUTOCOMMIT_RETRIES: bool(step.waiting),
        Imitation.ORPHAN_FAILS_AT_ONCE: sql.startswith('DELETE FROM "oracle_product" '),
        Imitation.KEPT_KEY_IS_NOT_CHECKED: sql.startswith('UPDATE "oracle_order" '),
        Imitation.SUBQUERY_LOCKS_NOTHING: "for update" in sql and not sql.startswith("SELECT"),
        Imitation.SKIPPED_JOIN_LOCKS_NOTHING: " JOIN " in sql and "skip locked" in sql,
    }[imitation]


def _closest(ours: Trace, postgresql: Postgresql, seed: int, imitations: tuple[Imitation, ...]) -> Trace:
    """Return PostgreSQL's trace for the outcome of its races that agrees with ``ours`` for longest."""
    victims: dict[int, Sequence[str]] = {place: step.victims for place, step in enumerate(ours.steps)}
    run = partial(run_schedule, postgresql, seed, imitations)
    best, orders = run(None, victims), {}
    for place, step in enumerate(ours.steps):
        for order, ranking in islice(product(permutations(step.waiting), permutations(step.victims)), 1, None):
            if best == ours or place > ours.agreement(best):
                return best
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

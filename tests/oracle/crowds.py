"""The comparison of a crowd's trace with PostgreSQL, which repeats the statements in the order in which they ended.

Among thirty clients, the order of waiters is a race on both databases. So their waits are not compared. But no
repeated statement may wait, and all answers and the final rows must be equal.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Iterator
from itertools import chain, islice
from typing import NamedTuple

from .databases import CLIENTS, Postgresql
from .differences import Unexplained
from .imitations import Imitation, fills_a_limit
from .schedules import Trace

LIKELY_ORDERS = 40
"""The orders that are tried first at a difference. Each is legal, since it swaps only statements that overlapped."""
IMITATIONS = (
    Imitation.DEADLOCK_ENDS_ALL,
    Imitation.ORPHAN_FAILS_AT_ONCE,
    Imitation.KEPT_KEY_IS_NOT_CHECKED,
    Imitation.SKIPPED_JOIN_LOCKS_NOTHING,
)


class Event(NamedTuple):
    """A client's statement ``ends`` in the step at ``place``, or looks for its rows then."""

    place: int
    client: str
    ends: bool


Order = list[Event]


def compare_crowd(ours: Trace, postgresql: Postgresql, seed: int) -> list[str]:
    """Raise Unexplained unless PostgreSQL agrees, for some order of the statements that ended in the same step."""
    order = _order_by_the_clock(ours)
    agreed, difference = _repeat(ours, postgresql, seed, order)
    while difference:
        last = min(agreed, len(order) - 1)
        swaps = _other_orders(ours, order, last)
        for other in chain(islice(swaps, LIKELY_ORDERS), _with_a_later_write(ours, order, last), swaps):
            if (found := _repeat(ours, postgresql, seed, other))[0] > agreed:
                order, (agreed, difference) = other, found
                break
        else:
            steps = ours.steps[: order[: agreed + 1][-1][0] + 1]
            raise Unexplained("\n  ".join([f"seed {seed}:", *map(str, steps), difference]))
    return []


def _order_by_the_clock(ours: Trace) -> Order:
    """Return the events of a trace. In each step, a statement begins, and then the victims of deadlocks fail."""
    ends = [(place, name, report) for place, step in enumerate(ours.steps) for name, report in step.reports.items()]
    began: list[float] = []
    timed: list[tuple[int, float, Event]] = []
    for place, step in enumerate(ours.steps):
        report = next(report for end, name, report in ends if name == step.client and end >= place)
        began.append(report.times[0])
        if list(step.reports) != [step.client] and not report.retried:
            timed.append((place, -2, Event(place, step.client, ends=False)))
    for place, name, report in ends:
        timed.append((place, -1 if name in ours.steps[place].victims else report.times[-1], Event(place, name, True)))
        looks = report.times[1:-1] if fills_a_limit(ours.steps[place].running[name]) else ()
        if report.retried:  # as the manual says, a write outside a transaction starts over after a deadlock
            looks = (report.retried, *(time for time in looks if time > report.retried))
        for time in looks:
            timed.append((during := bisect(began, time) - 1, time, Event(during, name, ends=False)))
    return [event for *_, event in sorted(timed)]


def _other_orders(ours: Trace, order: Order, last: int) -> Iterator[Order]:
    """Yield the orders in which one statement has moved within its step, beginning with the one at ``last``."""
    # An answer comes only at the end of an operation, and a delete has five statements.
    own = [old for old in range(last, -1, -1) if order[old].client == order[last].client][:5]
    # A subquery reads rows without a lock, before the statement gets its own. So it may miss a COMMIT of its step
    # that the clock puts first. PostgreSQL's statement would miss that too, since its snapshot is older still.
    racing = [old for old in range(last, -1, -1) if "(SELECT" in ours.steps[order[old][0]].running[order[old][1]]]
    for old in dict.fromkeys([*own, *racing, *range(last, -1, -1)]):
        rest = order[:old] + order[old + 1 :]
        places = (new for new, each in enumerate(order) if each.place == order[old].place and new != old)
        yield from ([*rest[:new], order[old], *rest[new:]] for new in places)


def _with_a_later_write(ours: Trace, order: Order, last: int) -> Iterator[Order]:
    """Yield the orders in which uncommitted writes follow the INSERT at ``last``, which was waiting before them.

    As the manual says, such an INSERT does not wait for ever new writers of the row with which it collides. Another
    of its rows may go to a rival, which the same step has woken.
    """
    end, waiter, _ = order[last]
    woken = (each for each in order[:last] if each.place == end and each.ends)
    rivals = {each for each in woken if ours.steps[end].reports[each.client].in_transaction}
    for old in range(last - 1, -1, -1) if ours.steps[end].running[waiter].startswith("INSERT") else ():
        place, name, _ = order[old]
        if name == waiter or waiter not in ours.steps[place].running:
            return
        own = [each for each in order[old:last] if each[1] == name]
        if all(ours.steps[step].reports[name].in_transaction for step, _, ends in own if ends):
            yield _postponed(order, last, set(own))
            if order[old].ends and rivals.difference(own):
                yield _postponed(order, last, rivals.union(own))


def _postponed(order: Order, last: int, events: set[Event]) -> Order:
    """Return an order in which some events follow the one at ``last``."""
    return [*sorted(order[: last + 1], key=events.__contains__), *order[last + 1 :]]


def _repeat(ours: Trace, postgresql: Postgresql, seed: int, order: Order) -> tuple[int, str]:
    """Return the number of statements that agree, and the first difference."""
    postgresql.ask("A", "reset")
    reports = postgresql.reports
    for number, name in enumerate(CLIENTS + postgresql.crowd):
        (reports[name],) = postgresql.ask(name, "run", seed, number, IMITATIONS, postgresql.busy)
    try:
        for agreed, (place, name, ends) in enumerate(order):
            if not ends:
                if reports[name].verb:  # another order may put this after the client's last statement
                    postgresql.look(name)
                continue
            step = ours.steps[place]
            obstacles = step.obstacles if name == step.client else ()
            if postgresql.run_alone(name, is_victim=name in step.victims, obstacles=obstacles) != step.reports[name]:
                return agreed, f"here:       {name} {step.reports[name]}\n  PostgreSQL: {name} {reports[name]}"
    finally:
        for name in reports:
            while reports[name].verb:
                postgresql.run_alone(name, is_victim=True)
    (rows,) = postgresql.ask("A", "all_rows")
    return (len(order) + 1, "") if rows == ours.rows else (len(order), f"here: {ours.rows}\n  PostgreSQL: {rows}")

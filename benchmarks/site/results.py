"""What was measured of the shop: tables, and whether the targets were met."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from rich.table import Table

from ..common.results import Verdict
from .deployments import LARGE, OPTIONS, POSTGRESQL, POSTGRESQL_SETUP, RELEASED, Round
from .visitors import MIXES

TITLES = {
    "browse": "pages, 1 visitor",
    "shop": "15 % writes, 6 visitors",
    "rush": "orders, 12 visitors",
    "alone": "writes, 1 visitor",
    "waiting": "8 transactions that wait after a write",
    "locked": "8 transactions that wait with a locked row",
    "cores-12": "large orders with a free core each, 12 visitors",
    "cores-48": "large orders with a free core each, 48 visitors",
    "order-1": "Oscar's orders, 1 visitor",
    "order-12": "Oscar's orders, 12 visitors",
    "seen-12": "Oscar's pages after a write, 12 visitors",
    "sale-12": "Oscar's orders of one product, 12 visitors",
    "mixed-12": "Oscar, Wagtail and the admin, 30 % writes, 12 visitors",
}
RATE, NODE = "rate", "processor time in the busiest node"
SUMMARIZED = {
    "waiting": ("checkout", "count"),
    "locked": ("locked",),
    "cores-48": (RATE, NODE),
    "mixed-12": (RATE, "count"),
}
"""The figures of a mix in the summary, if they are not just its rate. A view's name stands for its median time."""


class Case(NamedTuple):
    """A mix of visitors, and the round trip between the hosts in milliseconds."""

    mix: str
    round_trip: float

    def __str__(self) -> str:
        return f"{TITLES[self.mix]}, hosts {self.round_trip:g} ms apart"


Results = dict[Case, dict[str, list[Round]]]
"""The rounds by case and contender."""


def rate(rounds: Sequence[Round]) -> float:
    """Return the requests per second of the median round."""
    return statistics.median(each.requests / each.seconds for each in rounds)


def latency(rounds: Sequence[Round], view: str, share: float) -> float:
    """Return a quantile, in milliseconds, of a view's requests in all rounds: one round has too few for a p99."""
    times = sorted(seconds for each in rounds for seconds in each.times.get(view, ()))
    return times[int(len(times) * share)] * 1000 if times else float("nan")


def node_time(rounds: Sequence[Round]) -> float:
    """Return a request's processor time in the busiest host's database, in milliseconds, of the median round."""
    return statistics.median(each.node / max(each.requests, 1) * 1000 for each in rounds)


def rate_ratio(ours: Sequence[Round], theirs: Sequence[Round]) -> float:
    """Return the median of the ratios of the rates, round by round."""
    return statistics.median(rate([one]) / rate([other]) for one, other in zip(ours, theirs, strict=True))


def ratio(figure: str, ours: Sequence[Round], theirs: Sequence[Round]) -> float:
    """Return our figure relative to theirs."""
    if figure == RATE:
        return rate_ratio(ours, theirs)
    if figure == NODE:
        return node_time(ours) / node_time(theirs)
    return latency(ours, figure, 0.5) / latency(theirs, figure, 0.5)


def label(figure: str) -> str:
    """Return a figure's name in the output."""
    return figure if figure in (RATE, NODE) else f"p50 of /{figure}"


class Target(NamedTuple):
    """A share of a rival's figure: the lowest for the rate, and the highest for any time."""

    case: Case
    name: str
    share: float
    figure: str = RATE
    rival: str = POSTGRESQL

    def check(self, results: Results) -> Verdict:
        """Compare the contender with the rival. A failed request misses the target."""
        ours, theirs = results[self.case][self.name], results[self.case][self.rival]
        found = ratio(self.figure, ours, theirs)
        bound, met = ("at least", found >= self.share) if self.figure == RATE else ("at most", found <= self.share)
        text = f"{self.case} ({self.name}): {label(self.figure)} {bound} {self.share:g} of {self.rival}"
        return Verdict(text, found, met and not any(each.failures for each in ours))


TARGETS = (
    Target(Case("browse", 0.5), POSTGRESQL_SETUP, 1.5),
    Target(Case("browse", 2), POSTGRESQL_SETUP, 2.0),
    Target(Case("shop", 0.5), POSTGRESQL_SETUP, 1.0),
    Target(Case("shop", 2), POSTGRESQL_SETUP, 0.9),
    Target(Case("rush", 0.5), POSTGRESQL_SETUP, 0.45),
    Target(Case("rush", 2), POSTGRESQL_SETUP, 0.55),
    Target(Case("cores-12", 0.5), POSTGRESQL_SETUP, 0.5),
    Target(Case("cores-48", 0.5), POSTGRESQL_SETUP, 1, NODE),
    Target(Case("waiting", 0.5), POSTGRESQL_SETUP, 3, "count"),
    *(Target(Case(mix, trip), "leader", 0.7) for mix in ("browse", "shop") for trip in (0.5, 2)),
    Target(Case("shop", 0.5), "local", 1.25),
    Target(Case("rush", 0.5), "local", 0.9),
    Target(Case("alone", 0.5), "local", 1.05, "order"),
    Target(Case("waiting", 0.5), "read-committed", 1.35, "checkout"),
    Target(Case("locked", 0.5), "read-committed", 1.35, "locked"),
    Target(Case("order-12", 0.5), POSTGRESQL_SETUP, 0.65),
    Target(Case("seen-12", 0.5), POSTGRESQL_SETUP, 0.65),
    Target(Case("mixed-12", 0.5), POSTGRESQL_SETUP, 1.05),
    Target(Case("mixed-12", 0.5), POSTGRESQL_SETUP, 3, "count"),
    Target(Case("sale-12", 0.5), POSTGRESQL_SETUP, 0.7),
)
WHEN_LARGE = 0.9
OF_RELEASE = 0.95


def judge(results: Results) -> list[Verdict]:
    """Check each target for which both contenders were measured."""
    large = [Target(case, name + LARGE, WHEN_LARGE, rival=name) for case in results for name in OPTIONS]
    kept = [Target(case, name, OF_RELEASE, rival=name + RELEASED) for case in results for name in OPTIONS]
    return [
        target.check(results)
        for target in (*TARGETS, *large, *kept)
        if {target.name, target.rival} <= set(results.get(target.case, ()))
    ]


def table(results: Results, case: Case) -> Table:
    """Return one line for each contender."""
    found = Table("", title=str(case), title_justify="left")
    views, rival = sorted(set().union(*MIXES[case.mix])), results[case].get(POSTGRESQL)
    latencies = (f"{view} p50, p99" for view in views)
    for header in ("per second", "ratio", *latencies, "processor", "node", "lease", "entries", "failed"):
        found.add_column(header, justify="right")
    for name, rounds in results[case].items():
        leases = [each.lease * 1000 for each in rounds if each.lease is not None]
        entries = statistics.median(each.entries / max(each.requests, 1) for each in rounds)
        failures = sum((each.failures for each in rounds), Counter[str]())
        found.add_row(
            name,
            f"{rate(rounds):,.1f}",
            f"{rate_ratio(rounds, rival):.2f}" if rival else "",
            *(f"{latency(rounds, view, 0.5):.1f}, {latency(rounds, view, 0.99):.1f}" for view in views),
            f"{statistics.median(each.processor / max(each.requests, 1) * 1000 for each in rounds):.1f}",
            f"{node_time(rounds):.1f}",
            f"{statistics.median(leases):.1f}" if leases else "",
            f"{entries:.1f}" if entries else "",
            "\n".join(f"{count} {failure}" for failure, count in failures.items()) or "none",
        )
    return found


def summary(results: Results) -> str:
    """Return the manual's table of ratios to PostgreSQL."""
    names = [name for name in next(iter(results.values())) if name != POSTGRESQL]
    rows = [["", *(f"`{name}`" for name in names)], ["---"] * (1 + len(names))]
    for case, rounds in results.items():
        for figure in SUMMARIZED.get(case.mix, (RATE,)):
            ratios = (f"{ratio(figure, rounds[name], rounds[POSTGRESQL]):.2f}" for name in names)
            rows.append([f"{case}: {label(figure)}", *ratios])
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)

"""What was measured of the shop: tables, and whether the targets were met."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from typing import NamedTuple

from rich.table import Table

from .deployments import LARGE, LAYOUTS, POSTGRESQL, SQLITE3, Round
from .results import Verdict

Results = dict[str, dict[str, list[Round]]]
"""The rounds by mix and contender."""

TITLES = {
    "browse": "pages only",
    "shop": "85 % pages, 15 % writes",
    "rush": "orders only, 12 visitors",
    "alone": "one visitor",
    "report": "one visitor beside a heavy page",
    "waiting": "8 transactions that wait for 200 ms",
    "waiting-briefly": "8 transactions that wait for 40 ms",
}


def rate(rounds: Sequence[Round]) -> float:
    """Return the requests per second of the median round."""
    return statistics.median(each.requests / each.seconds for each in rounds)


def latency(rounds: Sequence[Round], view: str, share: float) -> float:
    """Return a quantile, in milliseconds, of a view's requests in all rounds: one round has too few for a p99."""
    times = sorted(seconds for each in rounds for seconds in each.times.get(view, ()))
    return times[int(len(times) * share)] * 1000 if times else float("nan")


def rate_ratio(ours: Sequence[Round], theirs: Sequence[Round]) -> float:
    """Return the median of the ratios of the rates, round by round."""
    return statistics.median(rate([one]) / rate([other]) for one, other in zip(ours, theirs, strict=True))


class Target(NamedTuple):
    """A share of a rival's figure: a rate must reach it, and a latency must stay within it."""

    mix: str
    rival: str
    share: float
    figure: str = "rate"
    view: str = "order"

    def check(self, results: Results, name: str) -> Verdict:
        """Compare a contender with the rival."""
        ours, theirs = results[self.mix][name], results[self.mix][self.rival]
        if self.figure == "rate":
            what, found = "rate at least", rate_ratio(ours, theirs)
        else:
            what, share = f"{self.figure} of /{self.view} at most", {"p50": 0.5, "p99": 0.99}[self.figure]
            found = latency(ours, self.view, share) / latency(theirs, self.view, share)
        text = f"{TITLES[self.mix]} ({name}): {what} {self.share:g} of {self.rival}"
        return Verdict(text, found, found >= self.share if self.figure == "rate" else found <= self.share)


TARGETS = (
    Target("browse", SQLITE3, 0.97),
    Target("shop", POSTGRESQL, 1.25),
    Target("rush", POSTGRESQL, 0.9),
    Target("alone", POSTGRESQL, 1.05, "p50"),
    Target("report", POSTGRESQL, 1.5, "p99"),
    Target("waiting", POSTGRESQL, 1.25, "p50", "checkout"),
    Target("waiting", POSTGRESQL, 5, "p50", "count"),
    Target("waiting-briefly", POSTGRESQL, 0.35),
)
WHEN_LARGE = 0.9


def judge(results: Results) -> list[Verdict]:
    """Check each target for which both contenders were measured."""
    pairs = [(target, name) for target in TARGETS for name in LAYOUTS]
    pairs += [(Target(mix, name, WHEN_LARGE), name + LARGE) for mix in results for name in LAYOUTS]
    return [
        target.check(results, name)
        for target, name in pairs
        if {name, target.rival} <= set(results.get(target.mix, ()))
    ]


def table(results: Results, mix: str) -> Table:
    """Return one line for each contender."""
    found = Table(title=TITLES[mix], title_justify="left")
    views = sorted({view for rounds in results[mix].values() for view in rounds[0].times} - {"report"})
    found.add_column("")
    for header in ("per second", *(f"{view} p50, p99" for view in views), "processor µs", "lease"):
        found.add_column(header, justify="right")
    for name, rounds in results[mix].items():
        latencies = (f"{latency(rounds, view, 0.5):.1f}, {latency(rounds, view, 0.99):.1f}" for view in views)
        here, elsewhere = (
            statistics.median(each.processor[machine] / each.requests * 1e6 for each in rounds) for machine in (0, 1)
        )
        leases = [each.lease * 1000 for each in rounds if each.lease is not None]
        lease = f"{statistics.median(leases):.2f}" if leases else ""
        found.add_row(name, f"{rate(rounds):,.0f}", *latencies, f"{here:,.0f} + {elsewhere:,.0f}", lease)
    return found

"""What was measured: tables of it, and whether the targets were met."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Sequence
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from .contenders import BUSY_READS, READS, WRITES_PER_SECOND, Contender, Sample

PLAIN = "sqlite3"
PACE = 0.95
"""The share of its rows that the writer beside readers must manage."""
Results = dict[tuple[str, str, int], list[Sample]]
"""The rounds' samples by contender, operation and number of clients."""
Measure = Callable[[Sample], float]


class Verdict(NamedTuple):
    """A target in words, the figure that was found, and whether it meets the target."""

    text: str
    found: float
    met: bool

    def __str__(self) -> str:
        return f"{'met   ' if self.met else 'MISSED'} {self.text}: {self.found:.2f}"


def rate(sample: Sample) -> float:
    """Operations per second."""
    return sample.rate


def p50(sample: Sample) -> float:
    """Milliseconds."""
    return sample.quantile(0.5)


def p99(sample: Sample) -> float:
    """Milliseconds."""
    return sample.quantile(0.99)


def cost(sample: Sample) -> float:
    """Microseconds of processor time of all processes, for each operation."""
    return sum(sample.costs)


def median(samples: list[Sample], measure: Measure) -> float:
    """The median round's."""
    return statistics.median(map(measure, samples))


def ratio(
    results: Results, contender: str, rival: str, operation: str, clients: int, measure: Measure = rate
) -> float:
    """Of the rival's, round by round; the median."""
    pairs = zip(results[contender, operation, clients], results[rival, operation, clients], strict=True)
    return statistics.median(
        measure(ours) / measure(theirs) if measure(theirs) else float("inf") for ours, theirs in pairs
    )


def table(results: Results, contenders: Sequence[Contender], operations: Sequence[str], clients: int) -> Table:
    """One line per operation and contender."""
    against = any(contender.rival for contender in contenders)
    table = Table(title=f"{clients} client{'s' * (clients > 1)}", title_justify="left")
    rivals = ["of sqlite3", "of PostgreSQL"] if against else ["of sqlite3"]
    for header in ("", "", "per second", "p50 ms", "p99 ms", "writer/s", *rivals):
        table.add_column(header, justify="left" if not header else "right")
    for operation in operations:
        for place, contender in enumerate(contenders):
            samples = results[contender.name, operation, clients]
            cells = [
                operation if place == 0 else "",
                contender.name,
                f"{median(samples, rate):,.0f}",
                f"{median(samples, p50):.2f}",
                f"{median(samples, p99):.2f}",
                f"{median(samples, lambda sample: sample.writes):.0f}" if operation in BUSY_READS else "",
                f"{ratio(results, contender.name, PLAIN, operation, clients):.2f}",
            ]
            if contender.rival:
                cells.append(f"{ratio(results, contender.name, contender.rival, operation, clients):.2f}")
            table.add_row(*cells)
        table.add_section()
    return table


def processor_table(
    results: Results, contenders: Sequence[Contender], operations: Sequence[str], numbers: Sequence[int]
) -> Table:
    """What an operation costs, by process, with so many clients."""
    table = Table(title="Processor time of an operation, µs", title_justify="left")
    for header in ("", "", *(f"{clients} client{'s' * (clients > 1)}" for clients in numbers)):
        table.add_column(header, justify="left" if not header else "right")
    for operation in operations:
        for place, contender in enumerate(contenders):
            cells = [operation if place == 0 else "", contender.name]
            for clients in numbers:
                samples = results[contender.name, operation, clients]
                each = [statistics.median(costs) for costs in zip(*(s.costs for s in samples), strict=True)]
                parts = " + ".join(f"{part:,.0f}" for part in each)
                cells.append(f"{parts} = {median(samples, cost):,.0f}" if len(each) > 1 else parts)
            table.add_row(*cells)
        table.add_section()
    return table


def judge(console: Console, results: Results, contenders: Sequence[Contender], operations: Sequence[str]) -> bool:
    """Print the targets, and whether they were met; whether all were."""
    ours = [contender for contender in contenders if contender.ours]
    checks = [
        *against_sqlite3(results, ours, operations),
        *against_postgresql(results, ours, operations),
    ]
    for verdict in checks:
        console.print(str(verdict), highlight=False)
    return all(verdict.met for verdict in checks)


class Target(NamedTuple):
    """A share of the rival's figure: a rate must reach it, a time must stay within it."""

    operation: str
    clients: int
    measure: Measure
    share: float

    def check(self, results: Results, name: str, rival: str, called: str) -> Verdict:
        """Compare a contender with its rival, which is ``called`` so in the text."""
        found = ratio(results, name, rival, self.operation, self.clients, self.measure)
        who = f"{self.operation}, {name}, {self.clients} client{'s' * (self.clients > 1)}"
        if self.measure is rate:
            return Verdict(f"{who}: at least {self.share:g} of {called}'s rate", found, found >= self.share)
        what = "processor time" if self.measure is cost else self.measure.__name__
        return Verdict(f"{who}: {what} at most {self.share:g} of {called}'s", found, found <= self.share)


def against_sqlite3(results: Results, ours: Sequence[Contender], operations: Sequence[str]) -> list[Verdict]:
    """Reads, creations and the slowest of the writers."""
    reads = [Target(operation, 1, rate, 0.95) for operation in READS]
    one = [Target("create", 1, p50, 1.3)]
    three = [
        Target("create", 16, rate, 1.0),
        *(Target(each, 16, p99, 0.2) for each in ("create", "update", "transfer")),
    ]
    checks = [
        target.check(results, contender.name, PLAIN, PLAIN)
        for contender in ours
        for target in reads + (three if contender.replicated else one)
        if target.operation in operations
    ]
    return checks + [
        writer_beside(results, each.name, read) for each in ours for read in BUSY_READS if read in operations
    ]


def writer_beside(results: Results, name: str, read: str) -> Verdict:
    """Whether the writer kept its pace: readers that starve it look faster than they are."""
    found = median(results[name, read, 1], lambda sample: sample.writes) / WRITES_PER_SECOND
    text = f"{read}, {name}, 1 client: the writer manages at least {PACE:g} of {WRITES_PER_SECOND} rows a second"
    return Verdict(text, found, found >= PACE)


def against_postgresql(results: Results, ours: Sequence[Contender], operations: Sequence[str]) -> list[Verdict]:
    """Creations and transfers, on three nodes each."""
    targets = [
        Target("create", 1, cost, 1.3),
        Target("create", 16, cost, 1.0),
        Target("transfer", 16, cost, 1.2),
        Target("create", 1, p50, 1.3),
        Target("create", 16, rate, 1.2),
        Target("transfer", 16, rate, 1.0),
        Target("transfer", 1, p50, 1.5),
    ]
    return [
        target.check(results, contender.name, contender.rival, "PostgreSQL")
        for target in targets
        for contender in ours
        if contender.rival and target.operation in operations
    ]

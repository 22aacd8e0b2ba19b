"""One seed on one database: two to four clients take turns at random, one statement at a time."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

from .client import DEADLOCK, Report
from .databases import CLIENTS, OBSERVERS, Database
from .imitations import Imitation


@dataclass(frozen=True)
class Step:
    """A statement of ``client``, and the reports of all clients whose statements then ended.

    ``running`` holds the SQL of the clients that were already waiting, in their order, and then that of ``client``.
    """

    client: str
    reports: dict[str, Report]
    running: dict[str, str] = field(compare=False)
    obstacles: Sequence[str] = field(compare=False)  # in a crowd: the waiters' locks, for NOWAIT and SKIP LOCKED
    had_a_race: bool = field(compare=False)

    @property
    def waiting(self) -> list[str]:
        """The clients that were waiting when the step began."""
        return list(self.running)[:-1]

    @property
    def victims(self) -> list[str]:
        """The clients that lost a deadlock."""
        return [name for name in self.running if name in self.reports and DEADLOCK in self.reports[name].answers]

    def __str__(self) -> str:
        sql = re.sub(r'"oracle_\w+"\.|"|oracle_', "", self.running[self.client])
        outcomes = [] if self.client in self.reports else ["WAITS"]
        for name, report in self.reports.items():
            if name != self.client or report.answers:
                outcomes.append(f"{name} {report.answers}")
        return " -> ".join([f"{self.client}: {re.sub('SELECT .*? FROM', 'SELECT FROM', sql)}", *outcomes])


@dataclass(frozen=True)
class Trace:
    """The steps of a schedule, and the rows at its end."""

    steps: list[Step]
    rows: dict[str, list[Any]]

    def agreement(self, other: Trace) -> int:
        """Return the number of equal steps at the beginning. The final rows count as one more step."""
        pairs = list(zip([*self.steps, self.rows], [*other.steps, other.rows], strict=False))
        return next((place for place, (mine, theirs) in enumerate(pairs) if mine != theirs), len(pairs))


def run_schedule(
    database: Database,
    seed: int,
    imitations: tuple[Imitation, ...] = (),
    orders: Mapping[int, Sequence[str]] | None = None,
    victims: Mapping[int, Sequence[str]] | None = None,
) -> Trace:
    """Run a seed. For some steps, ``orders`` and ``victims`` decide what PostgreSQL leaves to chance."""
    random, streaks = Random(seed), Random(f"streaks {seed}")
    persistence = streaks.choice(
        [0, 0, 0.5]
    )  # the chance of another turn, in which a client may still have the lease
    clients = [*CLIENTS, *database.crowd] if database.crowd else random.sample(CLIENTS, random.randint(2, 4))
    database.imitations = imitations
    database.ask(clients[0], "reset")
    reports, steps, waiting = database.reports, [], []
    for number, name in enumerate(clients):
        (reports[name],) = database.ask(name, "run", seed, number, imitations, database.busy)
    try:
        while ready := [name for name in clients if reports[name].verb and name not in waiting]:
            client = random.choice(ready)
            if steps and steps[-1].client in ready and streaks.random() < persistence:
                client = steps[-1].client
            running = {name: reports[name].sql for name in (*waiting, client)}
            order, preferred = ((each or {}).get(len(steps), ()) for each in (orders, victims))
            never_waits = database.crowd and re.search("SELECT.*for update (nowait|skip locked)", running[client])
            obstacles = max(database.ask(OBSERVERS, "locks_of_waiters", client)) if never_waits else ()
            ended = database.step(client, order if set(order) == set(waiting) else waiting, preferred)
            steps.append(Step(client, ended, running, obstacles, database.had_a_race))
            waiting = [name for name in running if name not in ended]
        assert not waiting, f"{waiting} still wait, although all other transactions have ended"
        rows, *others = database.ask("ACD", "all_rows")
        assert all(each == rows for each in others), "the nodes have different rows"
    except (AssertionError, EOFError) as error:
        error.add_note("\n".join([f"seed {seed} on {type(database).__name__}:", *map(str, steps), str(running)]))
        raise
    return Trace(steps, rows)


def run_busy_schedule(cluster: Database, seed: int, fault: str | None = None) -> Trace:
    """Run a seed with low limits. First see that a transaction fails if a writer ignores its locks."""
    cluster.ask("ACDE", "lower_limits", seed, fault)
    holder = Random(seed).choice("ABDE")
    cluster.ask(holder, "reset")
    cluster.ask(holder, "hold", seed)
    cluster.ask("C", "intrude", seed)
    assert cluster.ask(holder, "conflicts") == [True], f"seed {seed}: a transaction outlived a change of its rows"
    return run_schedule(cluster, seed)

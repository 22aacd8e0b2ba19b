"""The steps of a history, and how they are drawn from a seed."""

from __future__ import annotations

import random
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from itertools import count

KEYS = ("a1", "a2", "b1")
PATTERNS = ("a*", "?1", "*")
TIMEOUTS = (None, None, 1000, 2000, 0)
READS = ("get", "get_many", "ttl")
WRITES = {
    "set": 5,
    "set_many": 1,
    "set_xx": 1,
    "add": 7,
    "lock": 1.5,
    "get_or_set": 3,
    "delete": 8,
    "delete_many": 1,
    "delete_pattern": 1.5,
    "clear": 0.5,
    "incr": 2,
    "incr_version": 0.7,
    "touch": 2,
    "persist": 0.5,
}
"""The weights of the calls that write."""
BUFFERS = ("bytes", "bytearray", "memoryview", "array", "adapted")
FEATURES = (
    *WRITES,
    *BUFFERS,
    *("race", "fork", "transfer", "outage", "lapse", "elsewhere", "manual", "savepoint", "hook", "queue", "query"),
    *("stall", "raw"),
)
"""What can be left out of the histories, to look past a fault that is known."""
CLUSTER_EVERY = 8
"""One of so many seeds runs on three machines."""


@dataclass(frozen=True)
class Call:
    """A call of the cache. ``key`` is a pattern for ``delete_pattern``."""

    name: str
    key: str
    value: int | str
    timeout: int | None


@dataclass(frozen=True)
class Step:
    """Something that the site does. ``kind`` names a method of the player, and ``how`` is its variant."""

    kind: str
    how: str = ""
    call: Call | None = None
    body: tuple[Step, ...] = ()


class Author:
    """Draws the history of one seed."""

    def __init__(self, seed: int, without: Collection[str]) -> None:
        self._random = random.Random(seed)
        self._without = set(without)
        self._keys = self._random.choice([KEYS[:1], KEYS[:1], KEYS[:2], KEYS])
        self._values = count(100, 100)
        if not on_cluster(seed):
            self._without |= {"transfer", "elsewhere"}

    def history(self) -> tuple[Step, ...]:
        before = [self._step(depth=0) for _ in range(self._random.randint(0, 3))]
        after = [self._step(depth=0) for _ in range(self._random.randint(0, 2))]
        return (*before, self._transaction(), *after)

    def _choose(self, weights: dict[str, float]) -> str:
        allowed = {name: weight for name, weight in weights.items() if name not in self._without}
        return self._random.choices(list(allowed), list(allowed.values()))[0]

    def _step(self, depth: int) -> Step:
        weights = {"call": 22, "rival": 14, "queue": 7, "query": 2, "race": 3, "outage": 2}
        weights |= {"transfer": 1.5, "fork": 0.25, "lapse": 0.05}
        if depth == 0:
            weights |= {"transaction": 4, "stall": 0.5}
        else:
            weights |= {"write": 3, "hook": 3, "savepoint": 6 if depth < 3 else 0}
        match kind := self._choose(weights):
            case "transaction":
                return self._transaction()
            case "savepoint":
                maker = self._choose({"atomic": 3, "manual": 1, "raw": 1})
                how = maker + self._random.choice([" released", " rolled back"])
                return Step(kind, how, body=self._body(depth + 1, most=3))
            case "race":
                return Step(kind, body=self._racers())
            case "rival":
                return Step(kind, self._choose({"here": 1, "elsewhere": 1}), body=self._actions())
            case "fork":
                return Step(kind, body=self._actions())
            case _:
                return self._simple(kind)

    def _simple(self, kind: str) -> Step:
        match kind:
            case "queue":
                return Step(kind, self._choose(dict.fromkeys(BUFFERS, 1)))
            case "hook":
                return Step(kind, self._random.choice(["looks", "raises"]))
            case "outage":
                return Step(kind, self._random.choice(["refused", "unknown"]), self._call())
            case "transfer":
                return Step(kind, self._random.choice(["cache", "site"]), body=self._actions())
            case "call" | "lapse" | "stall":
                return Step(kind, call=self._call())
            case _:
                return Step(kind)

    def _transaction(self) -> Step:
        ends = {"committed": 8, "rolled back": 1.5, "outage": 0.7}
        body = self._body(depth=1, most=7)
        if self._random.random() < 0.15:
            body = self._with_mutex(body)
        if self._random.random() < 0.8:
            body = (Step("write"), *body)
        kinds = {"atomic": 7, "manual": 1, "fork": 0.1, "raw": 1}
        return Step("transaction", f"{self._choose(kinds)} {self._choose(ends)}", body=body)

    def _with_mutex(self, body: tuple[Step, ...]) -> tuple[Step, ...]:
        """Put among the steps, in this order: a key is added, it is deleted in some way, and a rival adds it."""
        key = self._random.choice(self._keys)
        deletion = self._choose(dict.fromkeys(("delete", "delete_many", "delete_pattern", "clear"), 1))
        first, delete, second = (
            Step("call", call=Call(name, key, next(self._values), None)) for name in ("add", deletion, "add")
        )
        taken = self._random.choice([first, Step("rival", "here", body=(first,))])
        a, b, c = sorted(self._random.choices(range(len(body) + 1), k=3))
        return (*body[:a], taken, *body[a:b], delete, *body[b:c], Step("rival", "here", body=(second,)), *body[c:])

    def _body(self, depth: int, most: int) -> tuple[Step, ...]:
        return tuple(self._step(depth) for _ in range(self._random.randint(1, most)))

    def _actions(self) -> tuple[Step, ...]:
        return tuple(self._simple(self._choose({"call": 5, "queue": 1})) for _ in range(self._random.randint(1, 2)))

    def _racers(self) -> tuple[Step, ...]:
        """Return calls that run at once. Often they are alike, as when two requests redeem one token."""
        first = self._call()
        others = [self._call() for _ in range(self._random.randint(1, 2))]
        if self._random.random() < 0.5:
            others[0] = replace(first, value=others[0].value)
        return tuple(Step("call", call=call) for call in (first, *others))

    def _call(self) -> Call:
        name = self._choose(WRITES | dict.fromkeys(READS, 2.5))
        key = self._random.choice(PATTERNS if name == "delete_pattern" else self._keys)
        value = next(self._values)
        timeout = self._random.choice(TIMEOUTS[:-1] if name in {"get_or_set", "lock"} else TIMEOUTS)
        return Call(name, key, value if self._random.random() < 0.7 else f"v{value}", timeout)


def on_cluster(seed: int) -> bool:
    return seed % CLUSTER_EVERY == 0


def smaller(steps: tuple[Step, ...]) -> Iterator[tuple[Step, ...]]:
    """Yield each history that lacks one step."""
    for place, step in enumerate(steps):
        before, after = steps[:place], steps[place + 1 :]
        yield (*before, *after)
        for body in smaller(step.body):
            yield (*before, replace(step, body=body), *after)


def lines(steps: tuple[Step, ...], indent: str = "  ") -> Iterator[str]:
    for step in steps:
        call = step.call and f"{step.call.name}({step.call.key!r}, {step.call.value!r}, timeout={step.call.timeout})"
        yield indent + " ".join(filter(None, [step.kind, step.how, call]))
        yield from lines(step.body, indent + "  ")

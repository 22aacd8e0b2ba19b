"""Records of operations with times and outcomes, written so that a SIGKILL of the process loses no record."""

from __future__ import annotations

import itertools
import json
import os
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

Outcome = Literal["ok", "failed", "unknown"]
"""The outcome of an operation: acknowledged, definitely without effect, or possibly applied now or later."""


@dataclass(frozen=True)
class Append:
    """A step that appends ``value``, which is unique in the history. ``undone`` marks a rollback to a savepoint."""

    key: str
    value: str
    undone: bool = False


@dataclass(frozen=True)
class Read:
    """A step that reads a whole list. ``values`` is None if no answer was recorded."""

    key: str
    values: tuple[str, ...] | None = None


@dataclass(frozen=True)
class Transfer:
    """A step that moves money between two accounts."""

    source: str
    target: str
    amount: int


@dataclass(frozen=True)
class Audit:
    """A step that reads all balances at once. ``balances`` is None if no answer was recorded."""

    balances: tuple[tuple[str, int], ...] | None = None


PRESENT = "(any value)"
"""The answer of a Get that has only learned that its key exists."""


@dataclass(frozen=True)
class Put:
    """A step that gives a key a ``value``, which is unique in the history. None deletes the key."""

    key: str
    value: str | None


@dataclass(frozen=True)
class Get:
    """A step that reads one key. ``value`` is None for a miss, and counts only if the operation is "ok"."""

    key: str
    value: str | None = None


Step = Append | Read | Transfer | Audit | Put | Get
_STEPS: dict[str, type[Step]] = {kind.__name__: kind for kind in (Append, Read, Transfer, Audit, Put, Get)}


@dataclass(frozen=True)
class Operation:
    """One transaction, or one statement outside a transaction.

    ``process`` names the sequential client (a thread), and ``node`` names the node that the client used. ``invoked``
    and ``completed`` are nanoseconds on a clock that all processes share. ``stale`` marks reads that may return any
    past state that the node has not yet moved beyond. ``how`` is a description for the reader of a report.
    """

    name: str
    process: str
    node: str
    invoked: int
    completed: int | None
    outcome: Outcome
    steps: tuple[Step, ...]
    stale: bool = False
    how: str = ""
    detail: str = ""

    def __str__(self) -> str:
        end = "never returned" if self.completed is None else f"{_seconds(self.completed)} {self.outcome}"
        steps = "; ".join(_spelled(step) for step in self.steps)
        how = " ".join(part for part in (self.how, "stale read" if self.stale else "") if part)
        return (
            f"{self.name} [{_seconds(self.invoked)} to {end}] at {self.node}{f' ({how})' if how else ''}: {steps}"
            f"{f' -> {self.detail}' if self.detail else ''}"
        )


@dataclass(frozen=True)
class Anomaly:
    """A result that no strictly serializable database could have returned, with the ``operations`` involved."""

    kind: str
    text: str
    operations: tuple[Operation, ...] = field(default=(), repr=False)

    def __str__(self) -> str:
        return "\n".join([f"{self.kind}: {self.text}", *(f"    {operation}" for operation in self.operations)])


def report(anomalies: Sequence[Anomaly], limit: int = 10) -> str:
    """Return a readable description of the first ``limit`` anomalies."""
    more = [f"... and {len(anomalies) - limit} more"] if len(anomalies) > limit else []
    return "\n".join([f"{len(anomalies)} anomalies", *map(str, anomalies[:limit]), *more])


class Recorder:
    """A writer that records operations in a file. Any thread may call the methods.

    Each line takes one write(2) on a descriptor with O_APPEND. An invocation is therefore in the file before the
    operation can have an effect, even if the process is killed a moment later.

    ``tag`` must differ between all processes whose files are read together.
    """

    def __init__(self, path: Path, *, tag: str, node: str) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self._tag = tag
        self._node = node
        self._count = itertools.count(1)

    def invoke(self, process: str, steps: Sequence[Step], *, stale: bool = False, how: str = "") -> str:
        """Record the start of an operation, and return the operation's name for :meth:`complete`."""
        name = f"{self._tag}#{next(self._count)}"
        plan = [[type(step).__name__, *_fields(step)] for step in steps]
        self._write(["invoke", name, f"{self._tag}.{process}", self._node, time.monotonic_ns(), stale, how, plan])
        return name

    def complete(self, name: str, outcome: Outcome, answers: dict[int, Any] | None = None, detail: str = "") -> None:
        """Record the end of an operation. ``answers`` maps the position of each read or audit step to the result."""
        self._write(["complete", name, time.monotonic_ns(), outcome, answers or {}, detail])

    def close(self) -> None:
        os.close(self._descriptor)

    def _write(self, line: list[Any]) -> None:
        os.write(self._descriptor, (json.dumps(line) + "\n").encode())


def load(paths: Iterable[Path]) -> list[Operation]:
    """Return the operations recorded in the files. An operation that never completed has an unknown outcome."""
    begun: dict[str, list[Any]] = {}
    ended: dict[str, list[Any]] = {}
    for path in paths:
        for line in path.read_text().splitlines():
            what, name, *rest = json.loads(line)
            found = begun if what == "invoke" else ended
            assert name not in found, f"two operations are called {name}"
            found[name] = rest
    operations = []
    for name, (process, node, invoked, stale, how, plan) in begun.items():
        completed, outcome, answers, detail = ended.get(name, (None, "unknown", {}, ""))
        steps = tuple(
            _answered(_STEPS[kind](*fields), answers.get(str(place))) for place, (kind, *fields) in enumerate(plan)
        )
        operations.append(
            Operation(name, process, node, invoked, completed, outcome, steps, stale=stale, how=how, detail=detail)
        )
    return sorted(operations, key=lambda operation: operation.invoked)


def _fields(step: Step) -> list[Any]:
    match step:
        case Append(key, value, undone):
            return [key, value, undone]
        case Put(key, value):
            return [key, value]
        case Read(key) | Get(key):
            return [key]
        case Transfer(source, target, amount):
            return [source, target, amount]
    return []


def _answered(step: Step, answer: Any) -> Step:
    if isinstance(step, Read) and answer is not None:
        return Read(step.key, tuple(answer))
    if isinstance(step, Get):
        return Get(step.key, answer)
    if isinstance(step, Audit) and answer is not None:
        return Audit(tuple((name, balance) for name, balance in answer))
    return step


def _seconds(nanoseconds: int) -> str:
    return f"{nanoseconds / 1e9:.4f}"


def _spelled(step: Step) -> str:
    match step:
        case Append(key, value, undone):
            return f"{key} += {value}{' (undone)' if undone else ''}"
        case Read(key, values):
            return f"{key} = {'?' if values is None else _shortened(values)}"
        case Put(key, value):
            return f"delete {key}" if value is None else f"{key} := {value}"
        case Get(key, value):
            return f"{key} = {value}"
        case Transfer(source, target, amount):
            return f"{amount} from {source} to {target}"
        case Audit(balances):
            return "balances " + ("?" if balances is None else ", ".join(f"{name} {held}" for name, held in balances))
    raise AssertionError(step)


def _shortened(values: tuple[str, ...]) -> str:
    shown = values if len(values) <= 6 else (f"({len(values) - 5} more)", *values[-5:])
    return "[" + " ".join(shown) + "]"

"""Checks of the history that the load of :mod:`.histories` has recorded."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import replace

from tests.support.history import (
    Anomaly,
    Audit,
    Get,
    Operation,
    Put,
    Read,
    Transfer,
    check_bank,
    check_lists,
    check_registers,
    report,
)

from .chaos import Chaos
from .cluster import Cluster, Worker, check_files, until_accepted
from .keys import NOTE, STORES, store_of

ACCOUNTS = 6
OPENING_BALANCE = 1000


def check_history(chaos: Chaos, keys: list[str], state: dict[str, object]) -> None:
    """Check that all operations fit one order, which ends with what each process reads now, in equal files."""
    # The stores have other databases, so their calls say nothing about how far a node's lists have come.
    history = [each for each in chaos.history() if not _is_of_a_store(each)]
    final = [looked(f"final of {worker.pid}", worker, keys) for worker in chaos.processes()]

    print_figures(chaos, history, state)
    record = chaos.record()
    assert not record.wrong, record.wrong[:10]
    anomalies = check_lists([*history, *final]) + check_money(chaos.cluster, history)
    assert not anomalies, report(anomalies)
    check_files_at_rest(chaos.cluster)


def check_stores(chaos: Chaos) -> None:
    """Check that no read of a row, the cache, a session or an upload was older than an acknowledged write."""
    anomalies = find_in_stores(chaos)
    assert not anomalies, report(anomalies)
    done = Counter(_described(operation) for operation in _of_stores(chaos) if operation.outcome == "ok")
    print(f"acknowledged in the stores: {dict(sorted(done.items()))}")
    expected = {f"{store} {what}" for store in STORES for what in ("put", "delete", "hit", "miss")}
    assert done.keys() == expected, f"never acknowledged: {expected - done.keys()}"


def find_in_stores(chaos: Chaos) -> list[Anomaly]:
    """Return the anomalies of the stores' history, which ends with what each process reads now."""
    history = _of_stores(chaos)
    keys = sorted({operation.steps[0].key for operation in history})
    return check_registers([*history, *(each for worker in chaos.processes() for each in _got(worker, keys))])


def _of_stores(chaos: Chaos) -> list[Operation]:
    return [each for each in chaos.history() if _is_of_a_store(each)]


def _is_of_a_store(operation: Operation) -> bool:
    return any(isinstance(step, Put | Get) for step in operation.steps)


def _got(worker: Worker, keys: list[str]) -> list[Operation]:
    name, invoked = f"final of {worker.pid}", time.monotonic_ns()
    found = until_accepted(name, lambda: worker.call("registers", keys=keys, wait=60), "Unavailable")
    completed = time.monotonic_ns()
    return [Operation(name, name, name, invoked, completed, "ok", (Get(*each),)) for each in found.items()]


def _described(operation: Operation) -> str:
    (step,) = operation.steps
    with_value, without = ("put", "delete") if isinstance(step, Put) else ("hit", "miss")
    return f"{store_of(step.key)} {without if step.value is None else with_value}"


def check_files_at_rest(cluster: Cluster) -> None:
    """Compare the files. They are read one after the other, so an entry in between, as of an election, voids that."""
    while True:
        before = cluster.converge()
        try:
            return check_files(cluster.nodes)
        except AssertionError:
            if cluster.converge() == before:
                raise


def looked(name: str, worker: Worker, keys: list[str]) -> Operation:
    """All lists, read by the test itself."""
    invoked = time.monotonic_ns()
    found = until_accepted(name, lambda: worker.call("lists", keys=keys, level="leader", wait=60), "Unavailable")
    steps = tuple(Read(key, tuple(values)) for key, values in found.items())
    return Operation(name, name, name, invoked, time.monotonic_ns(), "ok", steps)


def check_money(cluster: Cluster, history: list[Operation]) -> list[object]:
    """The transfers left notes, by which the unknown ones are known, and the balances are their sum, on each node."""
    bank = [
        replace(operation, name=operation.how.split()[1]) if operation.how.startswith(NOTE) else operation
        for operation in history
        if any(isinstance(step, Transfer | Audit) for step in operation.steps)
    ]
    opening = {f"account {n}": OPENING_BALANCE for n in range(ACCOUNTS)}
    found: list[object] = []
    for node in cluster:
        final = {name: held for name, held in node.call("balances").items() if name in opening}
        notes = [text.removeprefix(NOTE) for text in node.call("texts")]
        found += check_bank(bank, opening, final, notes)
    return found


def print_figures(chaos: Chaos, history: list[Operation], state: dict[str, object]) -> None:
    """What was done, and what became of it."""
    outcomes = Counter(operation.outcome for operation in history)
    reasons = Counter(
        operation.detail.split(":")[0] or "process killed" for operation in history if operation.outcome != "ok"
    )
    unknown = Counter(operation.detail[:100] for operation in history if operation.outcome == "unknown")
    print(f"{len(history)} operations: {dict(outcomes)}; not ok: {dict(reasons)}; version {state['version']}")
    print(f"faults: {dict(chaos.disturbed)}")
    print(f"unknown: {dict(unknown)}")

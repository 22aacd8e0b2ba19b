"""A check that two state machines have the same state and outcomes after each entry of one committed log."""

from __future__ import annotations

import hashlib
import random
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

import apsw

from .checkout import Checkout

Entry = tuple[int, int, bytes]
"""The index, term and payload of a log entry."""

RESTARTS = 0.05
"""The probability that the second state machine is closed and reopened before an entry."""


class Difference(AssertionError):
    """The two versions behaved differently."""


def machines(checkout: Checkout) -> Callable[[Path], Any]:
    """Return a function that opens a database file with the checkout's state machine."""
    kind = checkout["sqlite.replay.machine"].StateMachine
    return lambda path: kind(path, (), durable=False)


def compare(
    log: Iterable[Entry],
    one: Callable[[Path], Any],
    other: Callable[[Path], Any],
    folder: Path,
    chance: random.Random,
) -> int:
    """Apply the log to both state machines, and return the number of entries compared.

    The second machine is restarted at random, which must not affect the result. Raise Difference at the first entry
    after which the machines differ, naming the values that differ.
    """
    first, second = one(folder / "one"), other(folder / "other")
    count = 0
    try:
        for index, term, payload in log:
            if chance.random() < RESTARTS:
                second.close()
                second = other(folder / "other")
            if payload:
                found = [_after(machine, index, term, payload) for machine in (first, second)]
                differing = [name for name in {**found[0], **found[1]} if found[0].get(name) != found[1].get(name)]
                if differing:
                    raise Difference(
                        f"after entry {index} they differ in "
                        + "; ".join(f"{name}: {found[0].get(name)} and {found[1].get(name)}" for name in differing)
                    )
                count += 1
    finally:
        first.close()
        second.close()
    return count


def _after(machine: Any, index: int, term: int, payload: bytes) -> dict[str, Any]:
    """Apply an entry, and return the outcomes and the machine's resulting state, keyed by name."""
    try:
        outcomes = repr(machine.apply(index, term, payload))
    except Exception as error:  # both machines may reject the entry, but with the same message
        outcomes = f"{type(error).__name__}: {error}"
    return {
        "outcomes": outcomes,
        "index": machine.applied_index,
        "digest": machine.digest.hex(),
        "base": tuple(machine.base),
        "protocol": machine.protocol,
        "verifications": machine.verifications,
        **tables(machine.path),
    }


def tables(path: Path) -> dict[str, str]:
    """Return a hash of the rows of each table in a file, including the schema, internal tables and shadow tables."""
    found: dict[str, str] = {}
    with closing(apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READONLY)) as connection:
        names: Any = connection.execute(
            "SELECT name, iif(wr, '', 'rowid,') FROM pragma_table_list"
            " WHERE schema = 'main' AND type IN ('table', 'shadow')"
        ).fetchall()
        for name, rowid in names:
            rows = connection.execute(f'SELECT {rowid} * FROM "{name}"').fetchall()
            found[name] = hashlib.sha256(repr(rows).encode()).hexdigest()[:16]
    return found

"""One committed log, applied by two state machines: after each entry, all that they hold and say must be the same."""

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
"""Index, term and payload."""

RESTARTS = 0.05
"""How often the other machine is closed and opened again between two entries."""


class Difference(AssertionError):
    """What the two do not agree on."""


def machines(checkout: Checkout) -> Callable[[Path], Any]:
    """What opens a file with a checkout's state machine."""
    kind = checkout["sqlite.replay.machine"].StateMachine
    return lambda path: kind(path, (), durable=False)


def compare(
    log: Iterable[Entry],
    one: Callable[[Path], Any],
    other: Callable[[Path], Any],
    folder: Path,
    chance: random.Random,
) -> int:
    """Apply the log with both; the other one is restarted at random, which must not matter. Returns how many entries
    were compared. Raises Difference with the first entry after which they differ, and in what.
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
    """What a state machine says and holds after an entry, by name."""
    try:
        outcomes = repr(machine.apply(index, term, payload))
    except Exception as error:  # both may refuse it, with the same words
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
    """A hash of the rows of each table in a file, our own and shadow tables included, and of the schema."""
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

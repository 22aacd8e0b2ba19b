"""A load that records every operation: list appends and money transfers, in typical application code."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from django.db import OperationalError, connection, connections, transaction
from django.db.models import F, Value
from django.db.models.functions import Concat
from ledger.models import Account, Entry, Event, Series
from ledger.services import InsufficientFunds, transfer

from django_raftsqlite import (
    CommitOutcomeUnknown,
    HostLost,
    LeaseTimeout,
    TransactionConflict,
    Unavailable,
    reads,
)
from django_raftsqlite.core.driver.freshness import LEVELS, Level
from tests.support.history import Append, Audit, Outcome, Read, Recorder, Step, Transfer

from .keys import NOTE, keys_at

ATTEMPTS = 4
PAUSE_AFTER_FAILURE = 0.05
ABORTED, SLOW, RECONNECTED = 0.04, 0.004, 0.01
"""The shares of transactions that roll back at the end, of transactions that pause for longer than the write lease
lasts, and of operations before which the connection is closed.
"""

SURELY_NOT = (TransactionConflict, Unavailable, LeaseTimeout, HostLost)
"""The errors that, according to the documentation, guarantee that nothing was executed."""

LINEARIZABLE = (None, "current", "leader")
"""The levels at which no read is older than an acknowledged write. None is the default level."""

Add = Callable[[str, str], None]


class Undone(Exception):
    """The exception with which the load deliberately rolls back a transaction or savepoint."""


def at_level(level: Level | None, using: str | None = None) -> AbstractContextManager[object]:
    """Return a block that reads at ``level``. With None, the code names no level, as most of a site's code does."""
    return nullcontext() if level is None else reads(level, using=using)


def read_list(key: str) -> list[str]:
    """Return all values of the list ``key``."""
    if key[0] == "t":
        return Series.objects.get(name=key).items.split(",")[:-1]
    return list(Entry.objects.filter(series=key).values_list("value", flat=True))


def read_lists(keys: Iterable[str]) -> dict[str, list[str]]:
    """Return several lists, read from one snapshot."""
    with transaction.atomic():
        return {key: read_list(key) for key in keys}


def balances() -> list[tuple[str, int]]:
    """Return the name and balance of every account."""
    return list(_accounts().values_list("name", "balance"))


def _accounts() -> Any:
    return Account.objects.filter(name__startswith="account")


class Histories:
    """The recorded operations that the threads of one process run.

    ``started`` is the monotonic time, in nanoseconds, at which era 0 begins. ``wrong`` is called with each error that
    the documentation does not allow. ``pause`` sleeps, but not beyond the end of the load.
    """

    def __init__(
        self, recorder: Recorder, started: int, wrong: Callable[[str, str], None], pause: Callable[[float], object]
    ) -> None:
        self._recorder = recorder
        self._started = started
        self._wrong = wrong
        self._pause = pause

    def work(self, text: str, rng: random.Random) -> None:
        """Run one random operation, and retry after a conflict, recording each attempt as a new operation.

        ``text`` identifies the operation; the part after the first dot names the thread.
        """
        if rng.random() < RECONNECTED:
            connection.close()
        if not self.connected(text):
            return
        kind = rng.choices([self._statement, self._transaction, self._look, self._move, self._audit], [3, 5, 3, 2, 1])
        for attempt in range(ATTEMPTS):
            if not kind[0](f"{text}.{attempt}", rng):
                break
            self._pause(rng.uniform(0, 0.01 * 2**attempt))

    def read(self, text: str, rng: random.Random) -> None:
        """Run one read-only operation. A thread that never writes keeps running while the writers are blocked."""
        if self.connected(text):
            rng.choices([self._look, self._audit], [3, 1])[0](text, rng)

    def follow(self, text: str, rng: random.Random) -> None:
        """Read at the default level for a while, often enough to keep the node's read lease."""
        for number in range(40):
            if self.connected(text):
                self._look(f"{text}.{number}", rng, [None])
            self._pause(0.03)

    def append(self, text: str, padding: int) -> bool:
        """Append once, in a transaction with ``padding`` extra bytes. Return whether the commit was acknowledged."""
        (key,) = self._keys(random.Random(text), 1)
        acknowledged = False

        def run(answers: dict[int, Any]) -> None:
            nonlocal acknowledged
            with transaction.atomic():
                _append(key, text, _add_in_commit_order)
                _add("in no list", random.Random(text).randbytes(padding // 2).hex())
            acknowledged = True

        if self.connected(text):
            self.run(text, [Append(key, text)], run, how=f"with {padding} bytes")
        return acknowledged

    def connected(self, text: str, alias: str = "default") -> bool:
        """Connect if necessary, and return whether the connection is open.

        Connecting executes nothing, and fails with a generic OperationalError while the host is suspended.
        """
        if connections[alias].connection is not None:
            return True
        name = self._recorder.invoke(text.split(".")[1], [], how="connect")
        try:
            connections[alias].cursor().close()
        except OperationalError as error:
            self._recorder.complete(name, "failed", detail=f"no connection: {error}")
            self._pause(PAUSE_AFTER_FAILURE)
            return False
        self._recorder.complete(name, "ok")
        return True

    def run(
        self, text: str, steps: list[Step], action: Callable[[dict[int, Any]], None], *, stale: bool = False, how: str
    ) -> bool:
        """Run and record ``action``, and return whether a conflict calls for another attempt.

        ``action`` receives a dictionary in which to store the results of reads, by step index.
        """
        answers: dict[int, Any] = {}
        outcome: Outcome = "failed"
        detail = ""
        name = self._recorder.invoke(text.split(".")[1], steps, stale=stale, how=how)
        try:
            action(answers)
            outcome = "ok"
        except CommitOutcomeUnknown as error:
            outcome, detail = "unknown", _told(error)
        except (*SURELY_NOT, Undone, InsufficientFunds) as error:
            detail = _told(error)
            if isinstance(error, TransactionConflict):
                return True
        except BaseException as error:
            outcome, detail = "unknown", _told(error)
            self._wrong(name, detail)
        finally:
            self._recorder.complete(name, outcome, answers, detail)
        if detail and not detail.startswith(("Undone", "InsufficientFunds")):
            self._pause(PAUSE_AFTER_FAILURE)
        return False

    def seconds(self) -> float:
        """Return the time since era 0 began."""
        return (time.monotonic_ns() - self._started) / 1e9

    def _keys(self, rng: random.Random, number: int) -> list[str]:
        """Return ``number`` random keys that are currently in use."""
        return rng.sample(keys_at(self.seconds()), number)

    # Kinds of work ----------------------------------------------------------------------------------------

    def _statement(self, text: str, rng: random.Random) -> bool:
        """Append one value in autocommit mode."""
        (key,) = self._keys(rng, 1)
        value = f"{text}.0"
        return self.run(text, [Append(key, value)], lambda answers: _append(key, value), how="autocommit")

    def _transaction(self, text: str, rng: random.Random) -> bool:
        """Read and append to random keys in one transaction.

        An append is a read-modify-write with or without a lock, a blind write, or a write in an undone savepoint.
        """
        steps: list[Step] = []
        actions: list[Callable[[dict[int, Any]], None]] = []
        kinds = ["read", "plain", "plain", "locked", "locked", "blind", "undone"]
        hows = rng.choices(kinds, k=rng.choice([1, 1, 2, 2, 3, 4]))
        add = _add_in_commit_order if "blind" in hows else rng.choice([_add, _add_in_commit_order])
        for n, how in enumerate(hows):
            (key,) = self._keys(rng, 1)
            value = f"{text}.{n}"
            place = len(steps)
            match how:
                case "read":
                    steps.append(Read(key))
                    actions.append(lambda answers, p=place, k=key: answers.update({p: read_list(k)}))
                case "plain" | "locked":
                    steps += [Read(key), Append(key, value)]
                    actions.append(
                        lambda answers, p=place, k=key, v=value, locked=how == "locked": answers.update(
                            {p: _read_and_append(k, v, add, locked=locked)}
                        )
                    )
                case "blind":
                    steps.append(Append(key, value))
                    actions.append(lambda answers, k=key, v=value: _append(k, v, add))
                case "undone":
                    steps.append(Append(key, value, undone=True))
                    actions.append(lambda answers, k=key, v=value: _append_and_undo(k, v, add))
        fate = rng.random()
        level: Level | None = rng.choice([None, None, "leader", "local", "local"])
        stale = level not in LINEARIZABLE and not any(isinstance(step, Append) for step in steps)

        creates = rng.random() < 0.5

        def run(answers: dict[int, Any]) -> None:
            with at_level(level), transaction.atomic():
                created = Entry.objects.create(series="in no list", value=text) if creates else None
                for n, action in enumerate(actions):
                    action(answers)
                    if fate < SLOW and n == 0:
                        self._pause(rng.uniform(0.5, 2.0))
                assert created is None or Entry.objects.get(pk=created.pk).value == text, "a row has lost its id"
                if fate > 1 - ABORTED:
                    raise Undone

        return self.run(text, steps, run, stale=stale, how=f"atomic: {', '.join(hows)}")

    def _look(self, text: str, rng: random.Random, levels: Sequence[Level | None] = (None, *LEVELS)) -> bool:
        """Read one list, or several from one snapshot, by default at a random and possibly stale read level."""
        keys = self._keys(rng, rng.choice([1, 1, 3, 6]))
        level = rng.choice(levels)

        def run(answers: dict[int, Any]) -> None:
            block: AbstractContextManager[object] = transaction.atomic() if len(keys) > 1 else nullcontext()
            with at_level(level), block:
                for place, key in enumerate(keys):
                    answers[place] = read_list(key)

        return self.run(text, [Read(key) for key in keys], run, stale=level not in LINEARIZABLE, how=f"reads {level}")

    def _move(self, text: str, rng: random.Random) -> bool:
        """Transfer money, and record the transfer as an event in the same transaction."""
        source, target = (f"account {n}" for n in rng.sample(range(6), 2))
        amount = rng.randint(1, 30)
        fate = rng.random()
        locked = rng.random() < 0.5

        def run(answers: dict[int, Any]) -> None:
            with transaction.atomic():
                if locked:
                    pks = dict(_accounts().values_list("name", "pk"))
                    transfer(pks[source], pks[target], amount)
                else:
                    _transfer_without_locks(source, target, amount)
                Event.objects.create(text=NOTE + text)
                if fate > 1 - ABORTED:
                    raise Undone

        how = f"{NOTE}{text} {'locked' if locked else 'plain'}"
        return self.run(text, [Transfer(source, target, amount)], run, how=how)

    def _audit(self, text: str, rng: random.Random) -> bool:
        """Read all balances, with one statement or with several statements on one snapshot."""
        level: Level | None = rng.choice([None, *LEVELS])
        at_once = rng.random() < 0.5

        def run(answers: dict[int, Any]) -> None:
            with at_level(level):
                answers[0] = balances() if at_once else _balances_one_by_one()

        return self.run(text, [Audit()], run, stale=level not in LINEARIZABLE, how=f"audit {level}")


def _add(key: str, value: str) -> None:
    Entry.objects.create(series=key, value=value)


def _add_in_commit_order(key: str, value: str) -> None:
    """Insert a list entry without returning the id.

    A list is ordered by id, and only such ids are in commit order. An id from ``create()`` stays with a transaction
    that others pass, so it is last in the list only if the transaction has read the list.
    """
    Entry.objects.bulk_create([Entry(series=key, value=value)], ignore_conflicts=True)


def _append(key: str, value: str, add: Add = _add) -> None:
    """Append a value with one statement that returns no rows."""
    if key[0] == "t":
        changed = Series.objects.filter(name=key).update(items=Concat(F("items"), Value(f"{value},")))
        assert changed == 1, f"{changed} rows of {key} were changed"
    else:
        add(key, value)


def _read_and_append(key: str, value: str, add: Add, *, locked: bool) -> list[str]:
    """Append a value with the usual get, change and save, and return the list's previous values."""
    rows = Series.objects.select_for_update() if locked else Series.objects
    series = rows.get(name=key)
    if key[0] == "r":
        found = read_list(key)
        add(key, value)
        return found
    found = series.items.split(",")[:-1]
    series.items += f"{value},"
    series.save()
    return found


def _append_and_undo(key: str, value: str, add: Add) -> None:
    try:
        with transaction.atomic():
            _append(key, value, add)
            raise Undone
    except Undone:
        pass


def _transfer_without_locks(source: str, target: str, amount: int) -> None:
    accounts = {account.name: account for account in _accounts()}
    if accounts[source].balance < amount:
        raise InsufficientFunds(f"{source} holds {accounts[source].balance}, less than {amount}")
    accounts[source].balance -= amount
    accounts[target].balance += amount
    accounts[source].save()
    accounts[target].save()


def _balances_one_by_one() -> list[tuple[str, int]]:
    with transaction.atomic():
        names = list(_accounts().values_list("name", flat=True))
        return [(name, Account.objects.get(name=name).balance) for name in names]


def _told(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"

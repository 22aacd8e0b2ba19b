"""The work that the node processes do while the tests inject faults, and the files that record the outcomes.

A worker thread writes one line before each attempt (``try``) and one afterwards: ``yes`` (acknowledged), ``no``
(certainly not executed), ``unknown``, or ``wrong`` with a description of the violation. ``seen`` records a check that
a reader made. Each line is a single write(2) on a descriptor with O_APPEND, so kill -9 can lose only the line of an
attempt that the kill also interrupted.
"""

from __future__ import annotations

import itertools
import json
import os
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from django.db import connection, connections, transaction
from django.db.models import F, Sum
from ledger.models import Account, Event
from ledger.services import InsufficientFunds, transfer

from django_raftsqlite import CommitOutcomeUnknown, Unavailable, reads
from django_raftsqlite.core.driver.freshness import LEVELS, Level
from tests.support.history import Recorder

from .histories import SURELY_NOT, Histories
from .keys import STORES
from .stores import Stores

OPENING_BALANCE = 1000
BULK = 5
PAUSE_AFTER_FAILURE = 0.05
SLOW, ABORTED = 0.01, 0.03
"""The fractions of transfers that stall in the middle, and that are rolled back at the end."""


_watched = threading.local()


class Protocol:
    """The file that records the outcomes of one process's load. Any thread may write."""

    def __init__(self, path: Path) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def write(self, outcome: str, kind: str, text: str, detail: str = "") -> None:
        os.write(self._descriptor, (json.dumps([outcome, kind, text, detail]) + "\n").encode())

    def close(self) -> None:
        os.close(self._descriptor)


class Load:
    """Threads that work until stopped. ``kinds`` maps each kind of work (a method below) to a number of threads.

    ``history`` gives the file, the node and the start time for the history that the kind "recorded" writes. Each
    thread rests for ``rest`` seconds on average after each operation.
    """

    def __init__(
        self,
        protocol: Path,
        *,
        seed: int,
        tag: str,
        kinds: dict[str, int],
        history: dict[str, Any] | None = None,
        rest: float = 0.0,
    ) -> None:
        self._tag = tag
        self._rest = rest
        self._appends = itertools.count()
        self._protocol = Protocol(protocol)
        self._stop = threading.Event()
        self._recorder: Recorder | None = None
        if history is not None:
            self._recorder = Recorder(Path(history["path"]), tag=tag, node=history["node"])
            self._histories = Histories(
                self._recorder,
                history["started"],
                lambda text, detail: self._protocol.write("wrong", "recorded", text, detail),
                self._stop.wait,
            )
            self._stores = Stores(self._histories)
        self._threads = [
            threading.Thread(target=self._run, args=(kind, f"{tag}.{kind[0]}{n}", random.Random(f"{seed}{kind}{n}")))
            for kind, count in kinds.items()
            for n in range(count)
        ]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        self._protocol.close()
        if self._recorder is not None:
            self._recorder.close()

    def append(self, padding: int) -> bool:
        """Add one recorded write in the calling thread, and return whether the write was acknowledged."""
        return self._histories.append(f"{self._tag}.probe.{next(self._appends)}", padding)

    def _run(self, kind: str, who: str, rng: random.Random) -> None:
        try:
            work: Callable[[str, random.Random], None] = getattr(self, f"_{kind}")
            number = 0
            while not self._stop.is_set():
                number += 1
                work(f"{who}.{number}", rng)
                if self._rest:
                    self._stop.wait(rng.uniform(0, 2 * self._rest))
        except BaseException as error:  # a thread that dies silently would weaken the test
            self._protocol.write("wrong", kind, who, f"{type(error).__name__}: {error}")
            raise
        finally:
            connections.close_all()

    def _attempt(self, kind: str, text: str, action: Callable[[], Any]) -> bool:
        """Run a write and record the outcome; return whether the write was acknowledged. Never reuse a ``text``."""
        self._protocol.write("try", kind, text)
        try:
            action()
        except CommitOutcomeUnknown as error:
            self._protocol.write("unknown", kind, text, str(error))
        except InsufficientFunds:
            self._protocol.write("no", kind, text, "insufficient funds")
            return False
        except Exception as error:
            self._protocol.write(*judge(kind, text, error))
        else:
            self._protocol.write("yes", kind, text)
            return True
        self._stop.wait(PAUSE_AFTER_FAILURE)
        return False

    # Kinds of work ----------------------------------------------------------------------------------------

    def _insert(self, text: str, rng: random.Random) -> None:
        """Insert one row, either in autocommit mode or in atomic() with a savepoint that is rolled back."""

        def alone() -> None:
            Event.objects.create(text=text)

        def together() -> None:
            with transaction.atomic():
                if Event.objects.filter(text=text).exists():
                    self._protocol.write("wrong", "insert", text, "it was there before it was written")
                row = Event.objects.create(text="not yet known")
                try:
                    with transaction.atomic():
                        Event.objects.create(text="of a savepoint that was undone")
                        raise InsufficientFunds
                except InsufficientFunds:
                    row.text = text
                    row.save()

        def undone_last() -> None:
            with transaction.atomic():
                Event.objects.create(text=text)
                with suppress(InsufficientFunds), transaction.atomic():
                    Event.objects.create(text="of a savepoint that was undone")
                    raise InsufficientFunds

        if self._attempt("insert", text, rng.choice([alone] * 4 + [together, undone_last])) and rng.random() < 0.2:
            # A local read in the same process must always see an acknowledged write.
            try:
                with reads("local"):
                    found = Event.objects.filter(text=text).count()
            except Unavailable as error:
                if error.reason != "suspect":  # a file that has become suspect serves no reads until repaired
                    raise
                return
            self._protocol.write("seen", "insert", text)
            if found != 1:
                self._protocol.write("wrong", "insert", text, f"seen {found} times right after its acknowledgement")

    def _bulk(self, text: str, rng: random.Random) -> None:
        """Insert several rows that must exist together or not at all."""
        rows = [Event(text=f"bulk {text} {number}/{BULK}") for number in range(BULK)]
        self._attempt("bulk", text, lambda: Event.objects.bulk_create(rows))

    def _bump(self, text: str, rng: random.Random) -> None:
        """Add 1 to a counter. No unique constraint could mask this statement being applied twice."""
        account = "a" if rng.random() < 0.5 else "b"
        action = Account.objects.filter(name=f"counter {account}").update
        self._attempt(f"bump {account}", text, lambda: action(balance=F("balance") + 1))

    def _transfer(self, text: str, rng: random.Random) -> None:
        """Move money between two accounts, and record the transfer as an event in the same transaction."""
        accounts = self._accounts()
        source, target = rng.sample(accounts, 2)
        amount = rng.randint(1, 50)

        fate = rng.random()

        def move() -> None:
            with transaction.atomic():
                transfer(source, target, amount)
                if fate < SLOW:  # idle for longer than the lease lasts, or while the leader dies
                    self._stop.wait(rng.uniform(0.2, 1.5))
                Event.objects.create(text=f"transfer {source} {target} {amount} {text}")
                if fate > 1 - ABORTED:
                    raise InsufficientFunds("the application changed its mind")

        self._attempt("transfer", f"transfer {source} {target} {amount} {text}", move)

    def _recorded(self, text: str, rng: random.Random) -> None:
        """Run a random operation of a typical application, and record the operation in the history."""
        self._histories.work(text, rng)

    def _following(self, text: str, rng: random.Random) -> None:
        self._histories.follow(text, rng)

    def _looking(self, text: str, rng: random.Random) -> None:
        """Run only a read operation of the recorded work."""
        self._histories.read(text, rng)

    def _storing(self, text: str, rng: random.Random) -> None:
        """Write to a row, the cache, a session and an upload, and record that in the history."""
        self._stores.write(text, rng)
        self._stop.wait(rng.uniform(0, 0.3))

    def _peeking(self, text: str, rng: random.Random) -> None:
        """Read what is being stored, often enough to get read leases, and record that in the history.

        A process needs one such thread for each store, so that a read that waits hides no old answer of another.
        """
        store = STORES[int(text.split(".")[1].removeprefix("p"))]
        for number in range(10):
            self._stores.read(f"{text}.{number}", rng, store)
            self._stop.wait(0.06)

    def _audit(self, text: str, rng: random.Random) -> None:
        """Check, with a random read level and method, that the balances add up to the expected amount."""
        level: Level = rng.choice(LEVELS)
        methods = [self._sum, self._rows, self._history] if is_serializable() else [self._sum]
        try:
            with reads(level):
                how, total, expected = rng.choice(methods)()
        except Exception as error:
            # Local reads must succeed in any state of the cluster.
            if level == "local" or not isinstance(error, Unavailable):
                self._protocol.write("wrong", "audit", text, f"{level}: {type(error).__name__}: {error}")
            self._stop.wait(PAUSE_AFTER_FAILURE)
            return
        self._protocol.write("seen", "audit", text)
        if total != expected:
            self._protocol.write("wrong", "audit", text, f"{level} {how}: {total} instead of {expected}")
        self._stop.wait(rng.random() * 0.01)

    def _watch(self, text: str, rng: random.Random) -> None:
        """Check that local reads never fail or go back in time, and that serializable transactions see one state."""
        seen = getattr(_watched, "newest", 0)
        try:
            with reads("local"), transaction.atomic():
                before = self._newest()
                self._stop.wait(rng.choice([0.0, 0.0, 0.002, 0.2]))
                after = self._newest()
        except Exception as error:
            self._protocol.write("wrong", "watch", text, f"{type(error).__name__}: {error}")
            self._stop.wait(PAUSE_AFTER_FAILURE)
            return
        self._protocol.write("seen", "watch", text)
        if before != after:
            self._protocol.write("wrong", "watch", text, f"{before} and then {after} in one transaction")
        if before < seen:
            self._protocol.write("wrong", "watch", text, f"{before} after {seen}")
        _watched.newest = max(seen, before)
        self._stop.wait(rng.random() * 0.005)

    def _newest(self) -> int:
        newest: int | None = Event.objects.order_by("-pk").values_list("pk", flat=True).first()
        return newest or 0

    def _accounts(self) -> list[int]:
        if not hasattr(self, "_pks"):
            while True:
                try:
                    pks = list(account_rows().values_list("pk", flat=True))
                    break
                except Exception:
                    time.sleep(PAUSE_AFTER_FAILURE)
            self._pks = pks
        return self._pks

    def _sum(self) -> tuple[str, int, int]:
        """Return a label, the total balance read in one statement, and the expected total."""
        total = account_rows().aggregate(total=Sum("balance"))["total"]
        return "sum", total, OPENING_BALANCE * len(self._accounts())

    def _rows(self) -> tuple[str, int, int]:
        """Return a label, the total balance read row by row in one snapshot, and the expected total."""
        with transaction.atomic():
            total = sum(Account.objects.get(pk=pk).balance for pk in self._accounts())
        return "row by row", total, OPENING_BALANCE * len(self._accounts())

    def _history(self) -> tuple[str, int, int]:
        """Return a label, one account's balance, and the balance that the events of the same snapshot imply."""
        with transaction.atomic():
            pk = random.choice(self._accounts())
            balance = Account.objects.get(pk=pk).balance
            expected = OPENING_BALANCE + flow(
                Event.objects.filter(text__startswith="transfer").values_list("text", flat=True)
            ).get(pk, 0)
        return f"history of {pk}", balance, expected


def is_serializable() -> bool:
    """Return whether all statements of a transaction read one snapshot. At read committed, each has its own."""
    return not connection.get_connection_params()["configuration"].read_committed


def judge(kind: str, text: str, error: Exception) -> tuple[str, str, str, str]:
    """Return the record for a failed attempt: "no" if the error's class rules out execution, else "wrong"."""
    return "no" if isinstance(error, SURELY_NOT) else "wrong", kind, text, f"{type(error).__name__}: {error}"


def account_rows() -> Any:
    """Return a queryset of the accounts used for transfers."""
    return Account.objects.filter(name__startswith="account")


def flow(texts: Any) -> dict[int, int]:
    """Return the net amount that the transfers in ``texts`` add to each account."""
    change: dict[int, int] = {}
    for text in texts:
        _, source, target, amount, _ = text.split(" ", 4)
        change[int(source)] = change.get(int(source), 0) - int(amount)
        change[int(target)] = change.get(int(target), 0) + int(amount)
    return change

"""A load that increments a counter without waiting for replies, and detects whether a reader sees a decrease."""

from __future__ import annotations

import itertools
import threading
import time

from django.db import connection
from ledger.models import Account, Event

from django_raftsqlite import CommitOutcomeUnknown, HostLost, LeaseTimeout, Unavailable, batches

TIMEOUT_SECONDS = 1.0
"""The timeout, in seconds, after which a number that could not be sent is dropped."""
EVERY = 0.01
TRIED = 7
"""The interval, in numbers, between writes that need a dry run, each in a separate transaction."""

PLAIN = "UPDATE ledger_account SET balance = %s WHERE name = %s"
SELECTING = "UPDATE ledger_account SET balance = (SELECT %s) WHERE name = %s"
EVENT = "INSERT INTO ledger_event(text, created) VALUES (%s, '2026-01-01')"


class Counting:
    """A writer thread that sets an account's balance to 1, 2, 3, ... with an event for each, and a reader thread."""

    def __init__(self, name: str) -> None:
        self.went_back: list[tuple[int, int]] = []
        self.seen = 0
        self._name = name
        self._last = 0
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=run) for run in (self._write, self._read)]
        Account.objects.create(name=name)
        for thread in self._threads:
            thread.start()

    def stop(self) -> dict[str, object]:
        """Stop both threads, and write one more number synchronously.

        Return that last number, the decreases that the reader saw, and how many changes the reader saw.
        """
        self._stopped.set()
        self._threads[0].join()
        last = self._last + 1
        while True:
            try:
                batches.execute([(PLAIN, [last, self._name])])
                break
            except (CommitOutcomeUnknown, HostLost, LeaseTimeout, Unavailable):
                continue
        self._threads[1].join()
        return {"last": last, "went_back": self.went_back, "seen": self.seen}

    def _write(self) -> None:
        for number in itertools.count(1):
            sql = SELECTING if number % TRIED == 0 else PLAIN
            event = EVENT, [f"{self._name} {number}"]
            batches.send([(sql, [number, self._name]), event], timeout=TIMEOUT_SECONDS)
            self._last = number
            if self._stopped.wait(EVERY):
                return

    def _read(self) -> None:
        newest = 0
        while not self._stopped.is_set():
            balance = Account.objects.get(name=self._name).balance
            if balance < newest:
                self.went_back.append((newest, balance))
            self.seen += balance != newest
            newest = balance
            time.sleep(EVERY)
        connection.close()


def events_of(name: str) -> list[int]:
    """Return the numbers of an account's events, in the order in which the events were applied."""
    texts = Event.objects.filter(text__startswith=f"{name} ").order_by("pk").values_list("text", flat=True)
    return [int(text.rpartition(" ")[2]) for text in texts]

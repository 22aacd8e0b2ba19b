"""The check that no two committed transactions held one row lock at the same time, even if they only locked it."""

from __future__ import annotations

from collections import defaultdict

from django_raftsqlite.core.driver.locking.owner import RowLocks
from django_raftsqlite.core.driver.read_committed.transaction import ReadCommittedTransaction
from django_raftsqlite.core.sqlite.lock_modes import LOCKED, WHOLE
from django_raftsqlite.core.sqlite.replay import transactions

from .world import Violation


class MutualExclusion:
    """The times for which applications relied on locks: from the end of a statement until they sent their COMMIT.

    The check asks no lock manager. It takes the outcomes from apply, so it includes those that nobody learned.
    """

    def __init__(self, world):
        self._world = world
        self._since = {}  # by owner, and then by table and key
        self._sent = {}
        self._committed = defaultdict(list)  # by table
        self._violation = None

    def patches(self):
        """Return the patches through which the check observes all transactions."""
        run, access, find = ReadCommittedTransaction._run_until_locked, RowLocks.access, transactions.find_miswritten

        def run_statement(transaction, *arguments, **options):
            self._note(transaction._locks)
            run(transaction, *arguments, **options)
            self._note(transaction._locks)

        def send_commit(locks, *arguments, **options):
            self._sent[locks.name] = self._note(locks), self._world.now
            return access(locks, *arguments, **options)

        def apply_commit(connection, expected):
            if expected.owner in self._sent:
                self._commit(expected.owner, *self._sent.pop(expected.owner))
            return find(connection, expected)

        return [
            (ReadCommittedTransaction, "_run_until_locked", run_statement),
            (RowLocks, "access", send_commit),
            (transactions, "find_miswritten", apply_commit),
        ]

    def _note(self, locks):
        known, rows = self._since.get(locks.name, {}), [row for row, mode in locks._held.items() if mode & LOCKED]
        rows = [_in_passing(locks, row[0]) if row in locks._passing else row for row in rows]
        self._since[locks.name] = {row: known.get(row, self._world.now) for row in rows}
        return self._since[locks.name]

    def _commit(self, owner, rows, end):
        for (table, key), start in rows.items():
            for other, other_key, other_start, other_end in self._committed[table]:
                is_same = other != owner and _overlap(key, other_key)
                if is_same and start < other_end and other_start < end:
                    self._violation = f"{owner} and {other} both held {key} of {table} at {max(start, other_start)}"
            self._committed[table].append((owner, key, start, end))

    def check(self):
        """Raise Violation if two transactions have overlapped."""
        if self._violation:
            raise Violation(self._violation)


def _in_passing(locks, table):
    """Return a lock on all of a table but the keys that others had when the write lease began."""
    return table, frozenset(key for name, key in locks._others if name == table)


def _overlap(first, second):
    if isinstance(first, frozenset):
        return second not in first
    if isinstance(second, frozenset):
        return first not in second
    return first == second or WHOLE in (first, second)

"""Cache work that is postponed until the caller's transaction has committed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any
from weakref import WeakValueDictionary

from django.db import connections

from ..gateway import Gateway
from ..gateway.connections import has_node, runs_first, will_commit
from .process import ProcessCache, Sent

Delete = Callable[[list[str]], object]
"""A bound method of a cache that deletes entries by their names, or by patterns."""


def open_transactions() -> list[Any]:
    """Return this thread's connections of this backend that are within a transaction."""
    return [
        each
        for each in connections.all(initialized_only=True)
        if has_node(each) and each.connection is not None and not each.autocommit
    ]


class AfterCommit:
    """One transaction's unfinished cache work. It belongs to the thread of its connection.

    Only Django's list of ``on_commit`` hooks refers to it, so a rollback discards it.
    """

    def __init__(self, connection: Any) -> None:
        self._node = Gateway.behind(connection)
        self._position = self._node.position()
        self._connection = connection
        self._sent: list[tuple[ProcessCache, Sent]] = []
        self._deleted: dict[Delete, set[str]] = {}
        self._claimed: set[str] = set()
        connection.on_commit(self._run, robust=True)

    def wait_for(self, local: ProcessCache, sent: Sent) -> None:
        """Postpone the wait for a write until after COMMIT, because the transaction blocks all other writers."""
        self._sent.append((local, sent))

    def repeat(self, delete: Delete, names: Iterable[str]) -> None:
        """Delete entries again after COMMIT, because until then other requests can fill them from the old rows."""
        self._deleted.setdefault(delete, set()).update(name for name in names if name not in self._claimed)

    def will_repeat(self, delete: Delete, name: str) -> bool:
        return name in self._deleted.get(delete, ())

    def keep(self, delete: Delete, names: Iterable[str]) -> None:
        """Do not delete entries again that the transaction has set since."""
        self._deleted.get(delete, set()).difference_update(names)

    def claim(self, delete: Delete, name: str) -> None:
        """Never delete an entry again that the transaction has added. It may be a mutex with a new holder by then."""
        self.keep(delete, [name])
        self._claimed.add(name)

    @runs_first
    def _run(self) -> None:
        _pending.pop(id(self._connection), None)
        for local, sent in self._sent:
            local.wait(sent)
        if any(self._deleted.values()) and self._node.position() != self._position:
            for delete, names in self._deleted.items():
                if names:
                    delete(sorted(names))


_pending: WeakValueDictionary[int, AfterCommit] = WeakValueDictionary()


def after_commit(transactions: Sequence[Any], *, create: bool = True) -> list[AfterCommit]:
    """Return the unfinished work of each of these connections whose transaction will run its hooks."""
    found = []
    for connection in filter(will_commit, transactions):
        work = _pending.get(id(connection))
        if work is None and create:
            work = _pending[id(connection)] = AfterCommit(connection)
        if work is not None:
            found.append(work)
    return found

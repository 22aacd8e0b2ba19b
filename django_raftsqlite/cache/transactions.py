"""Deletions that are repeated when the caller's transaction has committed."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Any
from weakref import WeakValueDictionary

from django.db import Error, OperationalError, connections

from ..backend.gateway import Gateway
from ..backend.gateway.connections import has_node, runs_first, runs_last, will_commit
from ..core import exceptions

logger = logging.getLogger("django_raftsqlite.cache")

Delete = Callable[[list[str]], object]
"""A bound method of a cache that deletes entries by their names, or by patterns."""


def _open_transactions() -> list[Any]:
    """Return this thread's connections of this backend that are within a transaction."""
    return [
        each
        for each in connections.all(initialized_only=True)
        if has_node(each) and each.connection is not None and not each.autocommit
    ]


class AfterCommit:
    """One transaction's unfinished cache work. It belongs to the thread of its connection.

    It counts only while its hook is among Django's ``on_commit`` hooks, so a rollback discards it.
    """

    def __init__(self, connection: Any) -> None:
        self._node = Gateway.behind(connection)
        self._position = self._node.position()
        self._connection = connection
        self._deleted: dict[Delete, set[str]] = {}
        self._claimed: set[str] = set()
        self._failure: Error | None = None
        self._place = len(connection.run_on_commit)
        connection.on_commit(self._run)
        connection.on_commit(self._raise_failure)

    def is_pending(self) -> bool:
        """Return whether the hook has neither run nor been discarded. A rollback moves no earlier hook."""
        hooks = self._connection.run_on_commit
        return self._place < len(hooks) and bool(hooks[self._place][1] == self._run)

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
        for delete, names in self._deleted.items():
            try:
                if names and self._may_have_changed():
                    delete(sorted(names))
            except Error as error:
                self._failure = OperationalError(
                    f"the transaction on database {self._connection.alias!r} was committed, but its deletions from "
                    f"the cache could not be repeated, so the cache may hold values from the old rows: {error}"
                )
                self._failure.__cause__ = error
                logger.error("%s", self._failure)  # since a hook of the project may raise first

    def _may_have_changed(self) -> bool:
        try:
            return self._node.position() != self._position
        except exceptions.Error:
            return True

    @runs_last
    def _raise_failure(self) -> None:
        """Raise only after the project's hooks, since an error discards the hooks that have not run."""
        if self._failure is not None:
            raise self._failure


_latest: WeakValueDictionary[int, AfterCommit] = WeakValueDictionary()
"""By the id of a connection, to spare a search of its hooks. A traceback can keep an ended transaction's here."""


def after_commit(*, create: bool = True) -> list[AfterCommit]:
    """Return the unfinished work of each of the caller's connections whose transaction will run its hooks."""
    found = []
    for connection in filter(will_commit, _open_transactions()):
        work = _latest.get(id(connection))
        if work is not None and work.is_pending():
            found.append(work)
        elif create:
            work = _latest[id(connection)] = AfterCommit(connection)
            found.append(work)
    return found

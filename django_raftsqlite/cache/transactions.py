"""Deletions from the cache that are repeated when the caller's transaction has committed.

Until the COMMIT, other requests can fill the deleted keys again from the old rows, and the repetition removes those
values. But a deletion may also have released a mutex that was taken with ``add()``, and the repetition must not
remove the entry of the next holder. It tells the two cases apart by the :class:`~.statements.Origin` of the entry
that it finds.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

import apsw

from ..backend.gateway import Gateway
from ..backend.gateway.batches import GRACE_SECONDS
from ..backend.gateway.connections import committing_connections, invalidations_of
from ..core import exceptions
from .failures import IGNORED, RAISED, Failures
from .statements import Asked, Origin, repeated_deletes, repeated_pattern


class Deletions:
    """What one transaction has deleted from one cache. It belongs to the outbox of the transaction's connection.

    - ``_names`` maps each deleted key to the highest origin that the repetition removes. That limit applies even if a
      deleted pattern matches the key too.
    - ``_patterns`` maps each deleted pattern to the keys that the transaction has stored since, which are spared.
    - ``_added`` has the keys that the transaction has taken with ``add()``.
    """

    def __init__(self, node: Gateway, space: str, write: Callable[[list[Asked]], object]) -> None:
        self._node = node
        self._position = node.position()
        self._space = space
        self._write = write
        self._names: dict[str, Origin] = {}
        self._patterns: dict[str, set[str]] = {}
        self._highest_in_patterns = Origin.ADD
        self._added: set[str] = set()
        self._failures: Failures = IGNORED  # until a deletion comes whose errors are raised

    def __contains__(self, name: str) -> bool:
        return name in self._names

    def note_deleted(self, found: Mapping[str, int | None], failures: Failures) -> None:
        """Record deleted keys, each with the origin of the entry that it had, and what becomes of their errors."""
        if failures is not IGNORED:
            self._failures = RAISED
        for name, origin in found.items():
            if name in self._added:
                self._names[name] = Origin.SET
            elif origin == Origin.ADD:
                self._names[name] = Origin.ADD_AFTER_MISS
            else:
                self._names.setdefault(name, Origin.ADD)

    def note_pattern(self, glob: str, failures: Failures, *, had_mutex: bool) -> None:
        """Record a deleted pattern. It ``had_mutex`` if a plain ``add()`` had made any of its entries."""
        # The mutexes' keys may be too many to record, so the patterns spare every entry of a plain add().
        if had_mutex:
            self._highest_in_patterns = Origin.ADD_AFTER_MISS
        self._patterns[glob] = set()
        self.note_deleted({name: None for name in self._added if apsw.strglob(glob, name) == 0}, failures)

    def note_stored(self, names: Collection[str]) -> None:
        """Spare keys that the transaction has stored since it deleted them."""
        for name in names:
            self._names.pop(name, None)
        for spared in self._patterns.values():
            spared.update(names)

    def note_added(self, name: str) -> None:
        self._added.add(name)

    def is_needed(self, *, after_queue: bool, timeout: float) -> bool:
        """See Invalidation."""
        if not (self._names or self._patterns):
            return False
        try:
            if after_queue and not (self._node.batches.flush() or self._node.batches.flush(timeout + GRACE_SECONDS)):
                return True
            return self._node.position() != self._position
        except exceptions.Error:
            return True

    def repeat(self) -> None:
        """See Invalidation."""
        statements = repeated_deletes(self._space, self._names)
        for glob, stored in self._patterns.items():
            spared = stored | self._names.keys()
            statements.append(repeated_pattern(self._space, glob, self._highest_in_patterns, spared))
        if statements:
            with self._failures:
                self._write(statements)


def open_deletions(alias: str, space: str, write: Callable[[list[Asked]], object] | None) -> list[Deletions]:
    """Return a cache's record in each of the caller's transactions. Without ``write``, begin no new record."""
    found = []
    for connection in committing_connections():
        records = invalidations_of(connection)
        if (alias, space) not in records and write is not None:
            records[alias, space] = Deletions(Gateway.behind(connection), space, write)
        if (alias, space) in records:
            found.append(records[alias, space])
    return found

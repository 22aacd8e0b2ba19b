"""Follows the tables' counters of ids through a replay of the archive, also when a table is renamed."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import apsw

from ...core.sqlite.replay.restoring import read_counters
from ...core.sqlite.tables import load_state


class Counters:
    """The highest id that each table has had in a replay, starting from the ``known`` ids.

    ``former_names`` maps each renamed table to its earlier names. One thread owns the object.
    """

    def __init__(self, known: Mapping[str, int]) -> None:
        self._highest = dict(known)
        self._source: tuple[apsw.Connection, bytes] | None = None
        self._rows: dict[str, int] = {}
        self.former_names: dict[str, set[str]] = {}

    def observe(self, connection: apsw.Connection) -> None:
        """Note the counters of a replay's next state."""
        counters = read_counters(connection)
        self._highest.update({name: last for name, last in counters.items() if last > self._highest.get(name, 0)})
        found: Any = connection.execute("SELECT name, rowid FROM sqlite_sequence") if counters else ()
        rows = {name: row for name, row in found if name in counters}
        source = connection, load_state(connection).lineage
        # Renames show only between two states of the same replay and lineage. After a load, or in the next replay,
        # other names belong to other tables.
        if source == self._source:
            for former in self._rows.keys() - rows.keys():
                for name in self._successors(former, rows):
                    self.former_names.setdefault(name, set()).update({former, *self.former_names.get(former, ())})
        self._source = source
        self._rows = rows

    def _successors(self, former: str, rows: Mapping[str, int]) -> list[str]:
        """Return the names that the vanished table ``former`` may have now.

        ``rows`` has each table's rowid in sqlite_sequence. A renamed table keeps that rowid, unless the same
        transaction also rebuilds it. If no new name has the rowid, all new names are returned.
        """
        new = [name for name in rows if name not in self._rows]
        return [name for name in new if rows[name] == self._rows[former]] or new

    def highest(self) -> dict[str, int]:
        """Return the highest ids, which count for a table's former names too.

        The former names come first: once such a table is renamed again, SQLite uses the first of its two counters.
        """
        inherited: dict[str, int] = {}
        for name, earlier in sorted(self.former_names.items()):
            for former in sorted(earlier):
                inherited[former] = max(
                    inherited.get(former, self._highest.get(former, 0)), self._highest.get(name, 0)
                )
        return inherited | {name: last for name, last in self._highest.items() if name not in inherited}

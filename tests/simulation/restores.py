"""Backups and restores in the middle of a simulation, and checks of the tables' content after each entry."""

from __future__ import annotations

import random
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import apsw

from django_raftsqlite.core.exceptions import (
    CommitOutcomeUnknown,
    HostLost,
    LeaseTimeout,
    NotSupportedError,
    Unavailable,
    WriteAborted,
)
from django_raftsqlite.core.sqlite.file.copying import NoSpace, copy_database, layout_of
from django_raftsqlite.core.sqlite.replay.restoring import prepare

from .guests import Share
from .history import DONE, FAILED, OPEN, UNKNOWN
from .world import Process, Violation

if TYPE_CHECKING:
    from .machine import Machine
    from .simulation import Simulation

Rows = tuple[tuple[int, int, int], ...]
ROWS = (
    "SELECT * FROM (SELECT op, k, n FROM done ORDER BY rowid) "
    "UNION ALL SELECT value ->> 0, k, value ->> 1 FROM counter, json_each(plain)"
)
"""The query for all executed operations: each operation's number, key, and the counter value that was read."""
AT_ONCE = 2
"""The maximum number of concurrent restores."""
FIRST_LINEAGE = bytes(16)


@dataclass
class Backup:
    """A backup of the state after the entry ``index``.

    ``copy`` is the copied file, and ``prepared`` is the file that a restore sends. Both files contain ``rows``.
    """

    index: int
    copy: Path
    prepared: Path
    rows: Rows


@dataclass
class Attempt:
    """An attempt to restore a backup. ``lineage`` is set as soon as the restoring process has drawn the lineage."""

    backup: Backup
    lineage: bytes = b""
    how: str = OPEN


class Restores:
    """The record of when each operation was executed, and of the rows that restores removed and brought back.

    Between two restores, rows are only added, and never for an operation that was executed before. A restore leaves
    exactly the rows of the backup. The *era* of a state is the number of restores before that state, initially 0.
    ``placed`` has the era of each executed operation, ``rows`` has the rows of the newest state, and ``contents`` has
    the rows after each entry.
    """

    def __init__(self, simulation: Simulation, random_bytes: random.Random) -> None:
        self._simulation = simulation
        self._random_bytes = random_bytes
        self._beginning: Attempt | None = None
        self._made = 0
        self._lineages = [FIRST_LINEAGE]
        self.watched = simulation.scenario.restores or simulation.scenario.archive  # a backup may be restored in both
        self.backups: list[Backup] = []
        self.attempts: list[Attempt] = []
        self.in_progress: set[Process] = set()
        self.placed: dict[int, int] = {}
        self.rows: Rows = ()
        self.contents: dict[int, Rows] = {}

    @property
    def count(self) -> int:
        """The number of restores that were applied."""
        return len(self._lineages) - 1

    def urandom(self, count: int) -> bytes:
        """Stand in for os.urandom. The first bytes that a restore draws are recorded as that restore's lineage."""
        drawn = self._random_bytes.randbytes(count)
        if self._beginning is not None:
            self._beginning.lineage, self._beginning = drawn, None
        return drawn

    # Queries from clients

    def era(self, lineage: bytes) -> int:
        """Return the era of a state that a client has read. Raises Violation if the lineage is unknown."""
        if not self.watched:
            return 0
        if lineage not in self._lineages:
            raise Violation(f"somebody reads lineage {lineage.hex()}, which nobody has applied")
        return self._lineages.index(lineage)

    def era_of(self, operation: int) -> int:
        """Return the era in which an acknowledged operation was executed. Raises Violation if there is none."""
        if not self.watched:
            return 0
        if operation not in self.placed:
            raise Violation(f"operation {operation} was acknowledged, and nobody has applied it")
        return self.placed[operation]

    # Applied entries

    @staticmethod
    def read(state: Any) -> Rows | None:
        """Return the rows that a state machine holds, or None if the tables are yet to be made."""
        try:
            return tuple(state._connection.execute(ROWS).fetchall())
        except apsw.SQLError:
            return None

    def applied(self, lineage: bytes, rows: Rows, index: int) -> None:
        """Check and record the rows after an entry, when the first node has applied that entry."""
        if lineage != self._lineages[-1]:
            self._restored(lineage, rows, index)
        before = set(self.rows)
        added = [row for row in rows if row not in before]
        if len(rows) - len(added) != len(before):
            raise Violation(f"entry {index} changed or removed rows of operations that were executed before")
        for operation, _, _ in added:
            if operation in self.placed:
                raise Violation(f"entry {index} executes operation {operation} again")
            self.placed[operation] = len(self._lineages) - 1
        self.rows = self.contents[index] = rows

    def _restored(self, lineage: bytes, rows: Rows, index: int) -> None:
        attempt = next((each for each in self.attempts if each.lineage == lineage), None)
        if attempt is None or lineage in self._lineages:
            raise Violation(f"entry {index} begins lineage {lineage.hex()}, which nobody asked for, or not again")
        if rows != attempt.backup.rows:
            raise Violation(f"entry {index} restores something else than was backed up at {attempt.backup.index}")
        self._lineages.append(lineage)
        self.rows = rows

    # Taking and restoring backups

    def back_up(self, machine: Machine) -> None:
        """Start a process that copies the file of a serving node and prepares the copy for a restore."""
        simulation, host = self._simulation, machine.host
        if host is None or host.suspect is not None or host._applied.index < simulation.made or machine.touched:
            return
        self._made += 1
        number = self._made
        author = self._author(machine, f"backup{number}")
        simulation.world.spawn(author, lambda: self._back_up(machine, author, number), "backup")

    def _back_up(self, machine: Machine, author: Process, number: int) -> None:
        copy = self._simulation.desk.folder / f"copy{number}"
        try:
            copied = copy_database(machine.disk.folder / "db.sqlite3", copy, 0o600, lambda: None)
        except (apsw.Error, OSError, NoSpace) as error:
            self._simulation.world.note(f"{author.name}: {type(error).__name__}")
            self._leave(machine, author)
            return
        with closing(apsw.Connection(str(copy), flags=apsw.SQLITE_OPEN_READONLY)) as connection:
            rows: Rows = tuple(connection.execute(ROWS).fetchall())  # type: ignore[arg-type]
            spoiled = machine.touched is not None or self._simulation.spoiled(connection)
            layout = layout_of(connection)
        if not spoiled:
            if rows != self.contents.get(copied.index, rows):
                raise Violation(f"the copy of {machine.address} has not the state of index {copied.index}")
            prepared = copy.with_name(f"prepared{number}")
            prepare(copy, prepared, layout, ())
            self.backups.append(Backup(copied.index, copy, prepared, rows))
            self._simulation.world.note(f"{author.name}: the state of {copied.index}")
        self._leave(machine, author)

    def restore(self, machine: Machine, choice: float) -> None:
        """Start a process that replaces the cluster's content with the backup that ``choice`` selects."""
        if not self.backups or len(self.in_progress) >= AT_ONCE or machine.process is None:
            return
        attempt = Attempt(self.backups[int(choice * len(self.backups))])
        self.attempts.append(attempt)
        author = self._author(machine, f"restore{len(self.attempts)}")
        self.in_progress.add(author)
        self._simulation.world.spawn(author, lambda: self._restore(machine, author, attempt), "restore")

    def _restore(self, machine: Machine, author: Process, attempt: Attempt) -> None:
        note = self._simulation.world.note
        note(f"{author.name}: restores the state of {attempt.backup.index}")
        share = Share(machine, author)
        self._beginning = attempt
        try:
            share.restore(attempt.backup.prepared, timeout=self._simulation.scenario.timeout)
            attempt.how = DONE
        except CommitOutcomeUnknown:
            attempt.how = UNKNOWN
        except (Unavailable, LeaseTimeout, HostLost, NotSupportedError, WriteAborted) as error:
            attempt.how = FAILED
            self._simulation.world.remark(str(error))
        note(f"{author.name}: {attempt.how}")
        self._leave(machine, author)

    def _author(self, machine: Machine, name: str) -> Process:
        author = Process(self._simulation.world, f"{machine.address}.{name}")
        author.wall = machine.wall
        machine.guests.append(author)
        return author

    def _leave(self, machine: Machine, author: Process) -> None:
        self._simulation.world.soon(lambda: machine.kill_guest(author))

    # Final checks

    def check(self, rows: list[tuple[int, int, int]]) -> None:
        """Check the cluster's final ``rows``, and the outcomes of all restores and operations. Raises Violation."""
        if not self.watched:
            return
        if tuple(rows) != self.rows:
            raise Violation("the tables are not what the entries led to")
        for attempt in self.attempts:
            applied = attempt.lineage in self._lineages
            if attempt.how == DONE and not applied:
                raise Violation("a restore was acknowledged, and never applied")
            if attempt.how == FAILED and applied:
                raise Violation("a restore was surely not executed, its author was told, and it was applied")
        for operation, (_, how) in enumerate(self._simulation.history.operations):
            if how == FAILED and operation in self.placed:
                raise Violation(f"operation {operation} failed, its client was told, and it was executed")
            if how == DONE and operation not in self.placed:
                raise Violation(f"operation {operation} was acknowledged and was never executed")

    @property
    def erased(self) -> set[int]:
        """The operations that were executed and then undone by a restore."""
        return self.placed.keys() - {operation for operation, _, _ in self.rows}

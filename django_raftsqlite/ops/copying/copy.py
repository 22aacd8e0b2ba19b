"""Fills the target's tables from one snapshot of the source, and compares the two."""

from __future__ import annotations

from collections.abc import Callable

from ...core.common.progress import Progress
from ...core.sqlite.text import quoted
from .engines import CopyFailed, Engine
from .plan import Plan
from .tables import Table


class Copy:
    """One copy between two open transactions. Its methods raise CopyFailed or a driver's error.

    ``notes`` has messages on what was not copied exactly. ``written`` has each table of the target, with a checksum
    of its stored rows.
    """

    def __init__(self, source: Engine, target: Engine) -> None:
        self._source = source
        self._target = target
        plan = Plan(source, target)
        self._pairs = plan.pairs
        self.notes = plan.notes
        self.written: list[tuple[Table, int]] = []
        self.rows = 0

    def run(self, progress: Progress, *, inexact: bool) -> None:
        """Replace the target's rows, and read them back. ``inexact`` turns changed values into notes."""
        self.notes += self._source.take_snapshot([old.name for old, _ in self._pairs], progress.say)
        self.rows = sum(old.count() for old, _ in self._pairs)
        with (
            self._target.replacing([new.name for _, new in self._pairs]),
            progress.rows("copying", self.rows) as advance,
        ):
            digests = [_fill(old, new, advance) for old, new in self._pairs]
        changes: list[str] = []
        with progress.rows("comparing", self.rows) as advance:
            for (old, new), expected in zip(self._pairs, digests, strict=True):
                digest = checksum = 0
                for rows in self._target.read(new.name, new.columns):
                    digest += new.digest(new.decode(rows))
                    checksum += sum(map(hash, rows))
                    advance(len(rows))
                self.written.append((new, checksum))
                if digest != expected:
                    changes += new.changes(old)
        if changes and not inexact:
            advice = f"{self._target.alias} cannot hold these values exactly. Correct them, or add --inexact:"
            raise CopyFailed("\n  ".join([advice, *changes]))
        self.notes += changes

    def first_difference(self, target: Engine) -> str | None:
        """Read the committed rows through a new connection, and name a model whose rows are not those written."""
        for table, checksum in self.written:
            if sum(sum(map(hash, rows)) for rows in target.read(table.name, table.columns)) != checksum:
                return str(table.model._meta.label)
        return None


def _fill(old: Table, new: Table, advance: Callable[[int], object]) -> int:
    """Copy a table's rows and its sequence, and return the digest of the source's rows."""
    digest = 0
    for rows in old.batches():
        digest += old.digest(rows)
        new.insert(new.encode(rows))
        advance(len(rows))
    if (field := old.model._meta.auto_field) and field.column in old.columns:
        # The source's sequence counts too: logs and URLs may still name the ids of deleted rows.
        ((highest,),) = new.engine.run(f"SELECT max({quoted(field.column)}) FROM {quoted(new.name)}")
        new.engine.set_last_id(new.name, field.column, max(highest or 0, old.engine.last_id(old.name, field.column)))
    return digest

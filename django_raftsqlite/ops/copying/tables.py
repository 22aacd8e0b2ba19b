"""Reads, writes and compares the rows of one model's table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from ...core.exceptions import DataError
from ...core.sqlite.text import quoted
from .codecs import Codec, Convert
from .engines import CopyFailed, Engine, Rows

KEYS_PER_QUERY = 200

_BAD_VALUE = (ValueError, TypeError, ArithmeticError, DataError)


@dataclass(frozen=True)
class Table:
    """A model's table in one database. Both sides of a copy list their ``columns`` in the same order.

    The columns that the target generates come last. ``codecs`` has the codec of each column, and ``fields`` its field
    or None. ``edits`` are functions that change the source's rows where the target needs other values.
    """

    engine: Engine
    model: Any
    name: str
    columns: list[str] = field(default_factory=list)
    codecs: list[Codec] = field(default_factory=list)
    fields: list[Any] = field(default_factory=list)
    edits: list[Callable[[Rows], Rows]] = field(default_factory=list)

    @property
    def key(self) -> list[int]:
        """The positions of the primary key's columns."""
        return [self.fields.index(each) for each in self.model._meta.pk_fields]

    def label(self, position: int) -> str:
        """Name a column by model and field."""
        return f"{self.model._meta.label}.{getattr(self.fields[position], 'name', self.columns[position])}"

    def describe(self, row: Sequence[Any], position: int | None = None) -> str:
        """Name a row by model and key, and the field at ``position``."""
        label = self.model._meta.label if position is None else self.label(position)
        return f"{label} (key {', '.join(str(row[each]) for each in self.key)})"

    def count(self) -> int:
        return int(self.engine.run(f"SELECT count(*) FROM {quoted(self.name)}")[0][0])

    def batches(self) -> Iterator[Rows]:
        """Yield all rows in their common form."""
        batches: Iterator[Rows] = map(self.decode, self.engine.read(self.name, self.columns))
        for edit in self.edits:
            batches = map(edit, batches)
        return batches

    def decode(self, rows: Rows) -> Rows:
        """Return stored rows in their common form."""
        return self._convert(rows, [each.read for each in self.codecs])

    def encode(self, rows: Rows) -> Rows:
        """Return rows as this database takes them."""
        return self._convert(rows, [self.engine.encoder(each) for each in self.codecs])

    def meanings(self, rows: Rows) -> Rows:
        """Return rows in the form in which they are compared."""
        return self._convert(rows, [each.meaning for each in self.codecs])

    def digest(self, rows: Rows) -> int:
        """Return the sum of the rows' hashes, which ignores their order. It is valid only within this process."""
        return sum(map(hash, map(repr, self.meanings(rows))))

    def _convert(self, rows: Rows, functions: Sequence[Convert | None]) -> Rows:
        columns: list[Sequence[Any]] = list(zip(*rows, strict=True))
        for position, function in enumerate(functions):
            if function and rows:
                converted: list[Any] = []
                try:
                    converted.extend(None if value is None else function(value) for value in columns[position])
                except _BAD_VALUE as error:
                    row = rows[len(converted)]
                    raise CopyFailed(f"{self.describe(row, position)} is {row[position]!r:.80}: {error}") from error
                columns[position] = converted
        return list(zip(*columns, strict=True))

    def insert(self, rows: Rows) -> None:
        """Insert encoded rows. A refused batch is halved until CopyFailed can name the row."""
        stored = [each for each in self.columns if (self.name, each) not in self.engine.generated]
        self.engine.run("SAVEPOINT batch")
        try:
            self.engine.insert(self.name, stored, [row[: len(stored)] for row in rows])
        except self.engine.row_errors as error:
            if len(rows) == 1:
                at = next((at for at, name in enumerate(self.columns) if f" {name}: " in str(error)), None)
                raise CopyFailed(f"{self.engine.alias} refuses {self.describe(rows[0], at)}: {error}") from error
            self.engine.run("ROLLBACK TO batch")
            self.insert(rows[: len(rows) // 2])
            self.insert(rows[len(rows) // 2 :])
        self.engine.run("RELEASE batch")

    def changes(self, source: Table) -> list[str]:
        """Compare this table with its source row by row, and describe the first changed value of each field."""
        if source.count() != self.count():
            raise CopyFailed(f"a trigger or rule in {self.engine.alias} has added or removed rows of {self.name}")
        examples: dict[int, str] = {}
        counts: Counter[int] = Counter()
        for batch in source.batches():
            for start in range(0, len(batch), KEYS_PER_QUERY):
                rows = batch[start : start + KEYS_PER_QUERY]
                found = self._find(rows)
                for row, copied, old, new in zip(
                    rows, found, source.meanings(rows), self.meanings(found), strict=True
                ):
                    for at in (at for at, value in enumerate(old) if value != new[at]):
                        counts[at] += 1
                        examples.setdefault(
                            at, f"{source.describe(row, at)}: {row[at]!r:.80} becomes {copied[at]!r:.80}"
                        )
        return [f"{example} ({counts[at]} in this field)" for at, example in examples.items()]

    def _find(self, rows: Rows) -> Rows:
        """Return this table's row for each of the source's ``rows``."""
        key = self.key

        def keys(of: Rows) -> Rows:
            return [tuple(row[at] for at in key) for row in of]

        names = [self.columns[at] for at in key]
        found = self.decode(self.engine.find(self.name, self.columns, names, keys(self.encode(rows))))
        by_key = dict(zip(keys(found), found, strict=True))
        for row, wanted in zip(rows, keys(rows), strict=True):
            if wanted not in by_key:
                raise CopyFailed(f"{self.engine.alias} cannot hold the key of {self.describe(row)}")
        return [by_key[each] for each in keys(rows)]

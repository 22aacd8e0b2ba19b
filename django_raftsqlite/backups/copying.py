"""Copies the tables of all models from one database to another, and compares the two."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from django.apps import apps
from django.db.backends.utils import strip_quotes, truncate_name

from ..sqlite.text import quoted
from .engines import Engine, Postgresql, Rows
from .progress import Progress
from .stored import SEARCH_VECTOR, Codec, Convert, codec_for

BATCH_ROWS = 2000
BATCH_BYTES = 4 * 1024 * 1024
POSTGRESQL_NAME_LENGTH = 63

_BAD_VALUE = (ValueError, TypeError, ArithmeticError)


class CopyFailed(Exception):
    """The target cannot take the source's data. The message says why."""


@dataclass(frozen=True)
class Table:
    """A model's table in one database. Both sides of a copy list their ``columns`` in the same order."""

    engine: Engine
    model: Any
    name: str
    columns: list[str]
    codecs: list[Codec]

    @property
    def key(self) -> list[int]:
        """The positions of the primary key's columns."""
        return [self.columns.index(_name_among(self.columns, each.column)) for each in self.model._meta.pk_fields]

    def describe(self, row: Sequence[Any], position: int | None = None) -> str:
        """Name a row by model and key, and the field at ``position``."""
        fields = {each.column: each.name for each in self.model._meta.local_concrete_fields}
        field = "" if position is None else f".{fields.get(self.columns[position], self.columns[position])}"
        return f"{self.model._meta.label}{field} (key {', '.join(str(row[each]) for each in self.key)})"

    def batches(self) -> Iterator[Rows]:
        """Yield all rows in their common form. The widest row determines the size of the batches."""
        sizes = ", ".join(f"max({self.engine.length_sql(self.name, each)})" for each in self.columns)
        widest = sum(each or 1 for each in self.engine.run(f"SELECT {sizes} FROM {quoted(self.name)}")[0])
        return map(self.decode, self.engine.read(self.name, self.columns, min(BATCH_ROWS, BATCH_BYTES // widest + 1)))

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
        """Return the sum of the rows' hashes, which does not depend on either database's sort order."""
        return sum(int.from_bytes(hashlib.sha256(repr(row).encode()).digest()) for row in self.meanings(rows))

    def _convert(self, rows: Rows, functions: Sequence[Convert | None]) -> Rows:
        used = [(position, function) for position, function in enumerate(functions) if function]
        converted = []
        for row in rows:
            values = list(row)
            for position, function in used:
                try:
                    if row[position] is not None:
                        values[position] = function(row[position])
                except _BAD_VALUE as error:
                    raise CopyFailed(f"{self.describe(row, position)} is {row[position]!r:.80}: {error}") from error
            converted.append(tuple(values))
        return converted

    def insert(self, rows: Rows) -> None:
        """Insert encoded rows. A refused batch is halved until CopyFailed can name the row."""
        self.engine.run("SAVEPOINT batch")
        try:
            self.engine.insert(self.name, self.columns, rows)
        except self.engine.row_errors as error:
            if len(rows) == 1:
                at = next((at for at, name in enumerate(self.columns) if f" {name}: " in str(error)), None)
                raise CopyFailed(f"{self.engine.alias} refuses {self.describe(rows[0], at)}: {error}") from error
            self.engine.run("ROLLBACK TO batch")
            self.insert(rows[: len(rows) // 2])
            self.insert(rows[len(rows) // 2 :])
        self.engine.run("RELEASE batch")


class Copy:
    """One copy between two open transactions. Its methods raise CopyFailed or a driver's error.

    ``notes`` tells what was not copied exactly. ``written`` has each table of the target with its digest.
    """

    def __init__(self, source: Engine, target: Engine) -> None:
        self._source, self._target = source, target
        self.notes: list[str] = []
        self.written: list[tuple[Table, int]] = []
        pairs: dict[str, tuple[Table, Table]] = {}
        for model in sorted(apps.get_models(include_auto_created=True), key=lambda each: not each._meta.managed):
            old, new = _table_name(source, model), _table_name(target, model)
            if model._meta.proxy or old in pairs or old not in source.tables:
                continue
            if new in target.tables:
                pairs[old] = self._pair(model, old, new)
            elif model._meta.managed and _count(source, old):
                raise CopyFailed(f"{target.alias} has no table for {model._meta.label}: migrate it first")
        if not pairs:
            raise CopyFailed(f"{source.alias} and {target.alias} share no model's table: check NAME, and migrate")
        self._pairs = list(pairs.values())
        self.rows = sum(_count(source, name) for name in pairs)
        if left := sorted(source.tables.keys() - pairs.keys() - {"django_migrations"}):
            self.notes.append(f"Not copied, for lack of a model or of a table in {target.alias}: {', '.join(left)}.")
        if derived := sorted(source.derived | target.derived):
            self.notes.append(f"Search tables and stored views are not copied. Rebuild them: {', '.join(derived)}.")

    def _pair(self, model: Any, old_name: str, new_name: str) -> tuple[Table, Table]:
        old, new = Table(self._source, model, old_name, [], []), Table(self._target, model, new_name, [], [])
        old_types, new_types = old.engine.tables[old.name], new.engine.tables[new.name]
        by_short_name = {name[:POSTGRESQL_NAME_LENGTH]: name for name in new_types}
        search = _search_columns(old_types, new_types)
        for column, old_type in old_types.items():
            if column in search:
                continue
            other = column if column in new_types else by_short_name.get(column[:POSTGRESQL_NAME_LENGTH])
            if other is None:
                raise CopyFailed(f"{new.engine.alias} lacks the column {old.name}.{column}: add it there, or drop it")
            for table, name in ((old, column), (new, other)):
                table.columns.append(name)
                table.codecs.append(self._codec(old_type, new_types[other], table))
        for column in sorted(search & new_types.keys()):
            # The key stands in for the source's value, which may be missing or NULL.
            for table, name in ((old, old.columns[old.key[0]]), (new, column)):
                table.columns.append(name)
                table.codecs.append(SEARCH_VECTOR)
        if search:
            names = ", ".join(sorted(search))
            self.notes.append(f"Rebuild the search index in {model._meta.label}. Columns not copied: {names}.")
        return old, new

    def _codec(self, old_type: str, new_type: str, table: Table) -> Codec:
        for engine, kind in ((self._source, old_type), (self._target, new_type)):
            if isinstance(engine, Postgresql):
                return codec_for(kind, table.engine.zone)
        shifts = old_type == "datetime" and self._source.zone != self._target.zone
        return codec_for("timestamp", table.engine.zone) if shifts else Codec()

    def run(self, progress: Progress, *, inexact: bool) -> None:
        """Replace the target's rows, and read them back. ``inexact`` turns changed values into notes."""
        with (
            self._target.replacing([new.name for _, new in self._pairs]),
            progress.rows("copying", self.rows) as advance,
        ):
            digests = [_fill(old, new, advance) for old, new in self._pairs]
        changes: list[str] = []
        with progress.rows("comparing", self.rows) as advance:
            for (old, new), expected in zip(self._pairs, digests, strict=True):
                digest = 0
                for rows in new.batches():
                    digest += new.digest(rows)
                    advance(len(rows))
                self.written.append((new, digest))
                if digest != expected:
                    changes += _changes(old, new)
        if changes and not inexact:
            advice = f"{self._target.alias} cannot hold these values exactly. Correct them, or add --inexact:"
            raise CopyFailed("\n  ".join([advice, *changes]))
        self.notes += changes


def _search_columns(old: dict[str, str], new: dict[str, str]) -> set[str]:
    """Return the columns of a search index that each backend defines differently, given both sides' types."""
    vectors = {name for name in old | new if [old.get(name), new.get(name)].count("tsvector") == 1}
    if vectors & old.keys() & new.keys():  # the model itself depends on the backend, as Wagtail's does
        return vectors | {name for name in old.keys() ^ new.keys() if (old | new)[name] == "text"}
    return vectors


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


def _changes(old: Table, new: Table) -> list[str]:
    """Compare two tables row by row, and describe the first changed value of each field."""
    if _count(old.engine, old.name) != _count(new.engine, new.name):
        raise CopyFailed(f"a trigger or rule in {new.engine.alias} has added or removed rows of {new.name}")
    examples: dict[int, str] = {}
    counts: Counter[int] = Counter()
    key = new.key
    for rows in old.batches():
        for row, stored, meant in zip(rows, new.encode(rows), old.meanings(rows), strict=True):
            found = new.decode(new.engine.find(new.name, new.columns, {new.columns[at]: stored[at] for at in key}))
            if len(found) != 1:
                raise CopyFailed(f"{new.engine.alias} cannot hold the key of {old.describe(row)}")
            for at, value in enumerate(new.meanings(found)[0]):
                if value != meant[at]:
                    counts[at] += 1
                    examples.setdefault(at, f"{old.describe(row, at)}: {row[at]!r:.80} becomes {found[0][at]!r:.80}")
    return [f"{example} ({counts[at]} in this field)" for at, example in examples.items()]


def _count(engine: Engine, table: str) -> int:
    return int(engine.run(f"SELECT count(*) FROM {quoted(table)}")[0][0])


def _table_name(engine: Engine, model: Any) -> str:
    """Return a model's table in a database. Django shortens a long name to suit the default database of the time."""
    meta = model._meta
    if owner := meta.auto_created:
        field = next(each for each in owner._meta.local_many_to_many if each.remote_field.through is model)
        full = field.db_table or f"{_table_name(engine, owner)}_{field.name}"
    else:
        full = meta.original_attrs.get("db_table") or f"{meta.app_label}_{meta.model_name}"
    name: str = strip_quotes(meta.db_table)
    return name if name in engine.tables else _name_among(engine.tables, strip_quotes(full))


def _name_among(names: Container[str], name: str) -> str:
    """Return ``name`` as it is among ``names``: whole, or as Django or PostgreSQL has shortened it."""
    forms = (name, truncate_name(name, POSTGRESQL_NAME_LENGTH), name[:POSTGRESQL_NAME_LENGTH])
    return next((each for each in forms if each in names), name)

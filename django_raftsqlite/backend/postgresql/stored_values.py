"""Gives stored values the form that the lookups of an alias expect, after its setting ``compatibility`` has changed.

Each value is read as the site read it before, and stored as the site would save it now. A message names the row
if that is impossible, or if the site will notice a difference.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Any
from uuid import UUID

from django.db import DataError, IntegrityError
from django.db.backends.utils import strip_quotes

from ...core.common.properties import cached_property
from ...core.sqlite.text import folded, names, quoted
from ..functions import arrays, decimals, long_decimals
from ..functions import json as jsonb
from ..gateway.connections import serializable
from ..migrating.stored import read_table, without_parts
from ..own_sql import own_cursor
from .assignment import assigned, bound
from .containers import computed, element_type, is_array
from .expressions.casts import within
from .expressions.long_columns import is_wide
from .expressions.types import column_field, type_of_field
from .table import KINDS, SWITCH, Mark

ROWS_PER_WRITE = 500
NAMED_ROWS = 10
"""The most rows that are named for one column or constraint."""

_PARSERS = {name: kind.parse for name, kind in KINDS.items() if kind.parse}
_UNFIT = (DataError, ValueError, TypeError, ArithmeticError, RecursionError)
_STRING_OR_EXPONENT = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|(?<![\d.])([\d.]+e\+\d{2,3})\b')
_VIRTUAL_TABLES = "SELECT lower(name) FROM sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL%'"
_KEY_WITHOUT_ROWID = """
SELECT c.name FROM pragma_table_list(?1) AS t, pragma_table_info(?1) AS c WHERE t.wr AND c.pk ORDER BY c.pk
"""


def key_sql(model: Any) -> str:
    """Return the SQL that names a row in a message."""
    return " || ', ' || ".join(f"quote({quoted(field.column)})" for field in model._meta.pk_fields)


def about_rows(field: Any, keys: list[str], what: str) -> str:
    """Return a line that names the first of a field's rows, and counts the others."""
    others = f" and {len(keys) - NAMED_ROWS:,} more" if len(keys) > NAMED_ROWS else ""
    return f"{field}, row {'; '.join(keys[:NAMED_ROWS])}{others}: {what}"


class Values:
    """The values of one column, in a database that was made for the setting ``former``.

    ``faults`` names the rows that cannot be rewritten, and ``notes`` has the keys of the rows for each difference.
    """

    def __init__(self, connection: Any, field: Any, former: str) -> None:
        self._connection = connection
        self._editor = connection.schema_editor()
        self._former = former
        self.field = field
        self._target = column_field(field)
        self._kind = "array" if is_array(field) else type_of_field(field).kind
        self._table = quoted(strip_quotes(field.model._meta.db_table))
        self._column = quoted(field.column)
        self._is_on = connection.compatibility == "postgresql"
        self.rewritten = 0
        self.faults: list[str] = []
        self.notes: dict[str, list[str]] = {}

    def rewrite(self) -> None:
        """Rewrite the values in short writes."""
        for changes in self._changes():
            self._write(changes)

    def examine(self) -> int:
        """Find the faults without writing, and return the number of values that need another form."""
        return sum(map(len, self._changes()))

    def _changes(self) -> Iterator[list[Any]]:
        if not self._may_differ():
            return
        for rows in self._batches(f"{self._column} NOT NULL AND ({self._is_doubtful()})"):
            changes = []
            for place, key, old in rows:
                try:
                    if (new := self._stored_form(key, old)) != old:
                        changes.append((place, key, old, new))
                except _UNFIT as error:
                    self._fault(key, error)
            if changes:
                yield changes

    def digests(self, compatibility: str) -> dict[str, int]:
        """Return a hash of each row's value, as a site with this setting reads it."""
        found = {}
        for _, key, stored in (row for rows in self._batches("true") for row in rows):
            value = stored
            with suppress(*_UNFIT):
                value = self._read(stored, compatibility)
            found[key] = hash(repr(value))
        return found

    def _may_differ(self) -> bool:
        if self._is_on:
            return SWITCH.marks.get(self._kind) is not Mark.SAME
        # A switch that did not finish has left JSON in the other form, too.
        return self._kind == "json" or (self._kind == "numeric" and self._former == "postgresql")

    def _is_doubtful(self) -> str:
        """Return an SQL condition for the values that may need another form. Python need not look at the others."""
        column = self._column
        (_, places, bits) = type_of_field(self.field)
        if self._kind in {"text", "other"}:
            return f"instr({column}, char(0)) OR length({column}) > {self._target.max_length or 'NULL'}"
        if self._kind in {"integer", "duration"}:
            return f"typeof({column}) <> 'integer' OR {column} NOT {within(bits or 64)}"
        if self._kind == "numeric" and places is not None and places <= decimals.STORED_DIGITS:
            scaled = f"round({column} * 1e{places})"
            digits = min(self._target.max_digits, decimals.STORED_DIGITS)
            return f"{column} <> {scaled} / 1e{places} OR abs({scaled}) >= 1e{digits}"
        return "true"

    def _batches(self, condition: str) -> Iterator[list[Any]]:
        """Yield the rows that meet ``condition``, in lists of up to ROWS_PER_WRITE.

        Each row is a tuple: the values of the :attr:`_place` columns, the key as messages show it, and the stored
        value.
        """
        place = ", ".join(self._place)
        slots = ", ".join("?" * len(self._place))
        # The plus sign keeps the driver from converting a value.
        selected = ", ".join([key_sql(self.field.model), *(f"+{each}" for each in (self._column, *self._place))])
        after = "true"
        last: tuple[Any, ...] = ()
        while rows := self._editor.look_up(
            f"SELECT {selected} FROM {self._table} NOT INDEXED "
            f"WHERE {after} AND ({condition}) ORDER BY {place} LIMIT {ROWS_PER_WRITE}",
            *last,
        ):
            yield [(own, key, value) for key, value, *own in rows]
            after = f"({place}) > ({slots})"
            last = rows[-1][2:]

    @cached_property
    def _place(self) -> list[str]:
        """The columns in whose order the table stores its rows."""
        keys = self._editor.look_up(_KEY_WITHOUT_ROWID, strip_quotes(self.field.model._meta.db_table))
        return [quoted(name) for (name,) in keys] or ["_rowid_"]

    def _read(self, stored: Any, compatibility: str) -> Any:
        if self._kind != "numeric":
            return _PARSERS[self._kind](stored) if self._kind in _PARSERS else stored
        places = self._target.decimal_places
        if is_wide(self._target) and long_decimals.is_long(stored, places):
            rounding = ROUND_HALF_UP if compatibility == "postgresql" else self._target.context.rounding
            return long_decimals.read(stored, places, rounding)
        if compatibility == "postgresql" or places is None or isinstance(stored, str):
            return computed(decimals.from_sqlite, stored, places)
        number = Context(decimals.STORED_DIGITS).create_decimal_from_float(stored)
        return decimals.rounded(number, places, self._target.context.rounding)  # as Django's SQLite backend does

    def _stored_form(self, key: str, old: Any) -> Any:
        """Return what to store. Raise one of ``_UNFIT`` if the value would change, or could not be saved."""
        if self._kind == "array":
            return computed(arrays.canonical, old, element_type(self.field, cuts=False))
        value = self._read(old, self._former)
        if self._kind == "json":
            return self._canonical_json(key, old) if self._is_on else self._djangos_json(key, old, value)
        if self._kind == "numeric":
            if not self.field.model._meta.managed and not math.isclose(value, float(old), abs_tol=1e-12):
                raise DataError(f"{old!r} needs more decimal_places than the unmanaged model declares")
            value = Decimal(old) if isinstance(old, int) else value
            return assigned(self.field, value, self._connection) if self._is_on else decimals.to_sqlite(value)
        if value is None or (self._kind == "integer" and not isinstance(value, int)):
            raise DataError(f"{old!r:.80} is no {self._kind}")
        prepared = self._prepared(value)
        if bound([assigned(self.field, prepared, self._connection)]) != (prepared,):
            raise DataError(f"{old!r:.80} would change when it is saved")
        return prepared

    def _prepared(self, value: Any) -> Any:
        """Return a value as Django stores it. A project's field may expect objects of its own."""
        if isinstance(value, datetime):
            return self._connection.ops.adapt_datetimefield_value(value)
        if isinstance(value, timedelta):
            return value // timedelta.resolution
        if isinstance(value, UUID):
            return self._target.get_db_prep_value(value, self._connection)  # a subclass may store the hyphens
        if self._kind == "inet":
            self._connection.ops.adapt_ipaddressfield_value(value)  # raises for a text that is no address
        return str(value) if self._kind in {"date", "time"} else value

    def _canonical_json(self, key: str, old: str) -> Any:
        # Without a point, the float 1e+23 would come back as an integer.
        text = _STRING_OR_EXPONENT.sub(lambda found: f"{Decimal(found[1]):.20f}" if found[1] else found[0], old)
        new = computed(jsonb.canonical, text)
        if new != old and _keys(new) != _keys(old):
            self._note(key, "the keys of its objects now have PostgreSQL's order")
        return new

    def _djangos_json(self, key: str, old: str, value: Any) -> Any:
        new = self._connection.ops.adapt_json_value(value, getattr(self._target, "encoder", None))
        if json.loads(new, parse_float=Decimal) != json.loads(old, parse_float=Decimal):
            raise DataError("Django would save another value, so exact lookups miss this row")
        if (new != old or self._former == "postgresql") and any(len(each) > 1 for each in _keys(new)):
            self._note(
                key, "exact lookups and unique constraints now need the keys in the order in which they are read"
            )
        return new

    def _write(self, changes: list[Any]) -> None:
        """Replace the values that nobody has changed meanwhile.

        Of the project's triggers on the table, only those that name a virtual table fire. If the write fails, its
        halves are tried separately, to find the rows at fault.
        """
        editor = self._editor
        table = self.field.model._meta.db_table
        virtual = {name for (name,) in editor.look_up(_VIRTUAL_TABLES)}
        parts = [part for part in read_table(editor, table).parts if not part.is_ours]
        triggers = [part for part in parts if (part.kind, part.table) == ("trigger", folded(table))]
        condition = " AND ".join(f"{each} = %s" for each in (*self._place, self._column))
        update = f"UPDATE {self._table} SET {self._column} = %s WHERE {condition}"
        try:
            with (
                serializable(self._connection),
                without_parts(editor, [each for each in triggers if virtual.isdisjoint(names(each.sql))]),
                own_cursor(self._connection) as cursor,
            ):
                cursor.executemany(update, [(new, *place, old) for place, _, old, new in changes])
            self.rewritten += len(changes)
        except (DataError, IntegrityError) as error:
            if len(changes) == 1:
                self._fault(changes[0][1], error)
            elif len(self.faults) < NAMED_ROWS:
                self._write(changes[: len(changes) // 2])
                self._write(changes[len(changes) // 2 :])

    def _note(self, key: str, what: str) -> None:
        self.notes.setdefault(what, []).append(key)

    def _fault(self, key: str, error: Exception) -> None:
        reason = str(error).removesuffix(f" (in {self.field})")
        if not self._is_on:  # no row may block a conversion back to the SQLite setup
            self._note(key, f"left as it is: {reason}")
        elif len(self.faults) < NAMED_ROWS:
            self.faults.append(about_rows(self.field, [key], reason))


def _keys(text: str) -> set[tuple[str, ...]]:
    """Return the keys of each object in a JSON text, in their order."""
    found: set[tuple[str, ...]] = set()
    json.loads(text, object_hook=lambda each: found.add(tuple(each)))
    return found

"""Finds the table and the columns of each model in both databases of a copy."""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from django.apps import apps
from django.db import connections, router
from django.db.backends.utils import strip_quotes, truncate_name

from ...backend.migrating.watches import POSITIONS
from ...backend.postgresql.expressions.long_columns import is_wide
from ...backend.postgresql.expressions.types import column_field, type_of_field
from ...backend.postgresql.marker import MARKER
from ..packages.table import used
from . import watson
from .codecs import SEARCH_VECTOR, Codec, codec_for, codec_of, is_compatible, stored_type
from .engines import CopyFailed, Engine
from .tables import Table

POSTGRESQL_NAME_LENGTH = 63


class Plan:
    """The ``pairs`` of tables to copy, and ``notes`` on all that is left out. Raises CopyFailed.

    Every managed model is paired, refused, or named in a note.
    """

    def __init__(self, source: Engine, target: Engine) -> None:
        self.source = source
        self.target = target
        self.notes: list[str] = []
        pairs: dict[str, tuple[Table, Table]] = {}
        omitted: dict[str, list[str]] = {}
        virtual = source.derived - source.tables.keys()
        accounted = {"django_migrations", MARKER, POSITIONS, *source.parts, *source.derived}
        accounted |= source.views & target.tables.keys()
        for model in sorted(apps.get_models(include_auto_created=True), key=lambda each: not each._meta.managed):
            old, new = (Table(each, model, _table_name(each, model)) for each in (source, target))
            if model._meta.proxy or old.name in pairs or new.name in target.derived or old.name in virtual:
                continue
            if not model._meta.managed and not all(_is_table(each) for each in (old, new)):
                continue
            accounted.add(old.name)
            if reason := _reason_to_omit(old, new):
                omitted.setdefault(reason, []).append(model._meta.label)
            else:
                self._pair_columns(old, new)
                pairs[old.name] = old, new
        if not pairs:
            raise CopyFailed(f"{source.alias} and {target.alias} share no model's table: check NAME, and migrate")
        self.pairs = list(pairs.values())
        self.notes += [f"Not copied, {reason}: {', '.join(labels)}." for reason, labels in omitted.items()]
        if left := sorted(source.tables.keys() - accounted):
            self.notes.append(f"Not copied, for lack of a model or of a table in {target.alias}: {', '.join(left)}.")
        if derived := sorted((source.derived - pairs.keys()) | target.derived):
            self.notes.append(f"Search tables and stored views are not copied. Rebuild them: {', '.join(derived)}.")
        if type(source) is not type(target):
            self._adapt_packages()

    def _adapt_packages(self) -> None:
        """Deal with the packages that store other values on PostgreSQL than on SQLite."""
        for old, _ in self.pairs:
            if old.model._meta.label == watson.LABEL:
                old.edits.append(watson.respelling(old, self.target))
        steps = (each for each in used() if each.after_copy)
        self.notes += [
            f"After the copy, {each.name} needs this command: manage.py {each.after_copy}" for each in steps
        ]

    def _pair_columns(self, old: Table, new: Table) -> None:
        """List the columns of the model's fields in both tables, and all other columns of the source."""
        label = old.model._meta.label
        old_types = old.engine.tables[old.name]
        new_types = new.engine.tables[new.name]
        search = _search_columns(old_types, new_types)
        columns = self._copied_columns(old, new, search)
        if names := ", ".join(sorted(search)):
            self.notes.append(f"Rebuild the search index in {label}. Columns not copied: {names}.")
        # A search column of the target is filled with empty text. The codec is not called for NULL, and the source's
        # column may be NULL or missing. So the primary key's column is read in its place.
        key = _name_among(old_types, old.model._meta.pk_fields[0].column)
        computed = {column for table, column in new.engine.generated if table == new.name}
        columns += [(key, each, None, [SEARCH_VECTOR] * 2) for each in sorted(search & new_types.keys() - computed)]
        if names := ", ".join(sorted(new_types.keys() - computed - {each[1] for each in columns})):
            self.notes.append(f"{old.engine.alias} has no values for these columns of {new.name}: {names}.")
        for column, other, field, codecs in sorted(columns, key=lambda each: each[1] in computed):
            for table, name, codec in zip((old, new), (column, other), codecs, strict=True):
                table.columns.append(name)
                table.codecs.append(codec)
                table.fields.append(field)

    def _copied_columns(self, old: Table, new: Table, search: set[str]) -> list[tuple[str, str, Any, list[Codec]]]:
        """Return the two names, the field and the codecs of each column of the source, except those of ``search``."""
        label = old.model._meta.label
        old_types = old.engine.tables[old.name]
        new_types = new.engine.tables[new.name]
        fields = {_name_among(old_types, each.column): each for each in old.model._meta.local_concrete_fields}
        by_short_name = {name[:POSTGRESQL_NAME_LENGTH]: name for name in new_types}
        columns: list[tuple[str, str, Any, list[Codec]]] = []
        for column in (each for each in fields | old_types if each not in search):
            field = fields.get(column)
            other = column if column in new_types else by_short_name.get(column[:POSTGRESQL_NAME_LENGTH])
            generated = (old.name, column) in old.engine.generated
            if generated and (new.name, other) not in new.engine.generated:
                name = field.name if field else column
                self.notes.append(f"{old.engine.alias} computes {label}.{name}, but {new.engine.alias} will not.")
            if other is not None and column in old_types:
                columns.append((column, other, field, self._codecs(field, old_types[column], new_types[other])))
            elif field or not generated:
                alias = (new if other is None else old).engine.alias
                raise CopyFailed(f"{alias} lacks the column {old.name}.{column}: add it there, or drop it")
        return columns

    def _codecs(self, field: Any, old_type: str, new_type: str) -> list[Codec]:
        """Return a column's codec for the source and for the target."""
        sides = [connections[each.alias] for each in (self.source, self.target)]
        kind = "timestamp" if old_type == "datetime" and self.source.zone != self.target.zone else ""
        for side, column_type in zip(sides, (old_type, new_type), strict=True):
            if side.vendor == "postgresql":
                kind = _stored_type(field, side, column_type)
        if field and (any(map(is_compatible, sides)) or _is_our_decimal(field, *sides)):
            special = [codec_of(column_field(field), each) for each in sides]
            if None not in special:
                return list(filter(None, special))
        return [codec_for(kind, each.timezone) if kind else Codec() for each in sides]


def _is_our_decimal(field: Any, source: Any, target: Any) -> bool:
    """Return whether a decimal field needs this backend's codec instead of the general one.

    Only that codec keeps 17 digits, and notices a value that has more decimal places than the field allows.
    """
    leaves = hasattr(source, "compatibility") and not hasattr(target, "compatibility") and target.vendor == "sqlite"
    is_ours = hasattr(source, "compatibility") or hasattr(target, "compatibility")
    return type_of_field(field).kind == "numeric" and (leaves or (is_ours and is_wide(column_field(field))))


def _stored_type(field: Any, connection: Any, column_type: str) -> str:
    """Return the type of PostgreSQL whose form a field reads. Raises CopyFailed if the column does not fit."""
    field_type = field and field.db_type(connection)
    if field_type == "uuid" and column_field(field).get_internal_type() in {"CharField", "TextField"}:
        field_type = "text"
    if kind := stored_type(field_type or "", column_type):
        return kind
    raise CopyFailed(
        f"{field} needs a column of the type {field_type}, but has one of {column_type} in {connection.alias}. "
        "Change the column or the field"
    )


def _is_table(table: Table) -> bool:
    return table.name in table.engine.tables and table.name not in table.engine.views


def _reason_to_omit(old: Table, new: Table) -> str | None:
    """Return why a model is not copied, or None if it is. Raises CopyFailed if the site would lose its rows."""
    model = old.model
    label = old.model._meta.label
    missing = [each for each in (old, new) if each.name not in each.engine.tables]
    elsewhere = router.db_for_write(model) not in {old.engine.alias, new.engine.alias}
    for alias in (each.engine.alias for each in (new, old) if elsewhere or each in missing):
        if not router.allow_migrate_model(alias, model):
            return f"because a router keeps them out of {alias}"
    for alias in (each.engine.alias for each in missing):
        if model._meta.managed and not model._meta.can_migrate(connections[alias]):
            return f"because they require another kind of database than {alias}"
    if new in missing:
        if old in missing or not old.count():
            return f"because {old.engine.alias} has no rows and {new.engine.alias} has no table for them"
        raise CopyFailed(f"{new.engine.alias} has no table for {label}: migrate it first")
    if old in missing:
        raise CopyFailed(f"{old.engine.alias} has no table {old.name} for {label}: check its NAME and search_path")
    if not _is_table(new):
        raise CopyFailed(f"{new.name} is a view in {new.engine.alias}, but {label} is managed and needs a table")
    return None


def _search_columns(old: dict[str, str], new: dict[str, str]) -> set[str]:
    """Return the columns of a search index that each backend defines differently, given both sides' types."""
    vectors = {name for name in old | new if [old.get(name), new.get(name)].count("tsvector") == 1}
    if vectors & old.keys() & new.keys():  # the model itself depends on the backend, as Wagtail's does
        return vectors | {name for name in old.keys() ^ new.keys() if (old | new)[name] == "text"}
    return vectors


def _table_name(engine: Engine, model: Any) -> str:
    """Return a model's table in a database. Django shortens a long name to suit the default database of the time."""
    meta = model._meta
    if owner := meta.auto_created:
        field = next(each for each in owner._meta.local_many_to_many if each.remote_field.through is model)
        full = field.db_table or f"{_table_name(engine, owner)}_{field.name}"
    else:
        full = meta.original_attrs.get("db_table") or f"{meta.app_label}_{meta.model_name}"
    name: str = strip_quotes(meta.db_table)
    return name if name in engine.tables else _name_among({*engine.tables, *engine.derived}, strip_quotes(full))


def _name_among(names: Container[str], name: str) -> str:
    """Return ``name`` as it is among ``names``: whole, or as Django or PostgreSQL has shortened it."""
    forms = (name, truncate_name(name, POSTGRESQL_NAME_LENGTH), name[:POSTGRESQL_NAME_LENGTH])
    return next((each for each in forms if each in names), name)

"""Finds the columns of the tables that SQL names, with their types: in the models, or else in the schema."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

import apsw
from django.apps import apps
from django.db import models

from ....core.common.interruptions import suppress
from ....core.common.properties import cached_property
from ....core.exceptions import Error
from ....core.sqlite.text import folded
from ...gateway import gateway
from ...gateway.connections import has_node
from ...migrating.advice import present_state
from ...migrating.skipping import is_migrating
from ..containers import ArrayType, is_array
from ..expressions import search, types
from ..marker import look_up
from . import datatypes
from .errors import OnlyForSqlite

_NAME_BYTES: Final = 63
"""The length to which PostgreSQL's parser cuts a name."""


class StoredColumn(NamedTuple):
    """What the schema says of a column. ``table_sql`` is the definition of a view or of a virtual table."""

    name: str
    declared_type: str
    is_required: bool
    is_key: bool
    default: str | None
    is_generated: bool
    table_sql: str | None


Definition: TypeAlias = tuple[StoredColumn, ...]
Define: TypeAlias = Callable[[Any, str], Definition]
"""A function that returns the definition of a connection's table."""

_DEFINITION: Final = """
    SELECT name, lower(type), "notnull", pk, dflt_value, hidden,
        (SELECT sql FROM sqlite_schema WHERE name = ?1 COLLATE NOCASE AND type IN ('view', 'table') AND rootpage = 0)
    FROM pragma_table_xinfo(?1)
"""
_DECLARED: Final[dict[str, Any]] = {
    **dict.fromkeys(("decimal", "numeric"), models.DecimalField),
    **dict.fromkeys(("datetime", "timestamptz", "timestamp with time zone"), models.DateTimeField),
    **dict.fromkeys(("timestamp", "timestamp without time zone"), datatypes.Timestamp),
    **dict.fromkeys(("time", "time without time zone"), models.TimeField),
    **dict.fromkeys(("bool", "boolean"), models.BooleanField),
    **dict.fromkeys(("varchar", "character varying", "char", "text"), models.TextField),
    **dict.fromkeys(("real", "float", "float8", "double", "double precision"), models.FloatField),
    **dict.fromkeys(("int", "int4", "integer", "integer unsigned"), models.AutoField),  # which may hold 64 bits
    **dict.fromkeys(("smallint", "int2", "smallint unsigned"), models.SmallAutoField),
    **dict.fromkeys(("bigint", "int8", "bigint unsigned"), models.BigIntegerField),
    **dict.fromkeys(("blob", "bytea"), models.BinaryField),
    **dict.fromkeys(("jsonb", "jsonb text"), models.JSONField),
    **dict.fromkeys(("json", "json text"), datatypes.PlainJson),
    **dict.fromkeys(("uuid", "uuid text"), models.UUIDField),
    "inet text": models.GenericIPAddressField,
    "date": models.DateField,
    "interval": models.DurationField,
}
"""The field for each type that a column may declare. Any other column has no known type."""
_LIKE_NUMBERS: Final = frozenset(("uuid", "json", "jsonb", "inet"))
"""The types whose texts may look like numbers, to which SQLite would convert them."""
VIEW_TYPES: Final = re.compile(r"/\* types: ([^*]*) \*/")
"""The comment in which a view lists the types of its columns. SQLite's own types do not tell a UUID from a text."""


def key_of(name: str) -> str:
    """Return the key by which names are compared: cut to 63 bytes as in PostgreSQL, and caseless as in SQLite."""
    return folded(name.encode()[:_NAME_BYTES].decode(errors="ignore"))


def field_of_declared(declared_type: str) -> Any:
    """Return a new field for the type that a column declares."""
    if declared_type.endswith("[]"):
        return ArrayType(field_of_declared(declared_type.removesuffix("[]")))
    base = " ".join(re.sub(r"\(.*\)", " ", declared_type).split())
    sizes = [int(each) for each in re.findall(r"\d+", declared_type.partition("(")[2])]
    if sizes and base in {"varchar", "character varying"}:
        return models.CharField(max_length=sizes[0])
    if sizes and base in {"decimal", "numeric"}:
        return models.DecimalField(max_digits=sizes[0], decimal_places=[*sizes, 0][1])
    if base not in _DECLARED and base in {*datatypes.UNLISTED, "inet"}:
        field = datatypes.UnlistedType()
        field.declared_type = base
        return field
    return _DECLARED.get(base, models.Field)()


def declared_type_of(field: Any) -> str:
    """Return the type that a column must declare for the values of a field. The word "text" keeps them texts."""
    if is_array(field):
        return f"{declared_type_of(field.base_field)}[]"
    if isinstance(field, models.DecimalField) and field.max_digits is not None:
        return f"decimal({field.max_digits},{field.decimal_places})"
    name = datatypes.name_of_type(field).partition(":")[0]
    return {"unknown": "", "float4": "real", "bytea": "blob"}.get(name, name) + " text" * (name in _LIKE_NUMBERS)


def named(field: Any, name: str, *, null: bool = True) -> Any:
    """Return a copy of a field as the column of this name."""
    column = field.__copy__()
    vars(column).update(name=field.name or name, column=name, null=null)
    return column


def with_known_type(field: Any, connection: Any) -> Any:
    """Return a field, or for a project's own class of field one for the type of its column."""
    is_known = types.type_of_field(field) != types.OTHER or is_array(field)
    if is_known or search.search_type(types.column_field(field)) or not hasattr(field, "model"):
        return field
    return named(field_of_declared(str(field.db_type(connection)).lower()), field.column, null=field.null)


def models_by_table(found: Iterable[Any]) -> dict[str, list[Any]]:
    """Return some models by the key of their table. The model that manages a table comes first."""
    tables: dict[str, list[Any]] = {}
    for model in sorted(found, key=lambda each: not each._meta.managed):
        if not model._meta.proxy:
            tables.setdefault(key_of(model._meta.db_table.strip('"')), []).append(model)
    return tables


class _Installed:
    """The installed models by table. Any thread may replace the one instance that is in use."""

    current: _Installed

    def __init__(self, listed: Any) -> None:
        self.listed = listed
        self.by_table = models_by_table(listed)


_Installed.current = _Installed(())


def installed() -> _Installed:
    """Return the installed models by table. The same object is returned until Django's cached list changes."""
    listed = apps.get_models(include_auto_created=True) if apps.models_ready else ()
    if _Installed.current.listed is not listed:
        _Installed.current = _Installed(listed)
    return _Installed.current


def _definition(rows: Iterable[Any]) -> Definition:
    return tuple(map(StoredColumn._make, rows))


def definition_in(database: Any, table: str) -> Definition:
    """Return a table's definition in a connection of APSW's."""
    return _definition(database.execute(_DEFINITION, (table,)))


def current_definition(connection: Any, table: str) -> Definition:
    """Return a table's definition by a read of the connection's transaction."""
    return _definition(look_up(connection, _DEFINITION, table))


def local_definition(connection: Any, table: str) -> Definition:
    """Return a table's definition in this node's file. That never waits, and is no read of the transaction.

    A transaction that has changed the schema is the exception: the definition is then read within it.
    """
    driver = connection.connection
    if not has_node(connection) or (driver and driver.transaction and driver.transaction.schema_words):
        return current_definition(connection, table)
    with suppress(Error, apsw.Error):  # the statement itself reports the node's troubles
        if driver is None or driver.unusable is not None:
            with gateway(connection.alias).reading() as file:
                return definition_in(file, table)
        with driver.lock:  # only the connection's own reader has its temporary tables
            return definition_in(driver._readers.current().connection, table)
    return ()


class Catalog:
    """The tables as one reading sees them.

    - ``define`` gives a table's definition, and ``definitions`` keeps those that the reading has relied on.
    - ``types_in_view`` gives the types of a view's columns from its SQL, as far as they can be found.
    """

    def __init__(self, connection: Any, define: Define = local_definition) -> None:
        self.connection = connection
        self.is_migrating = is_migrating(connection)
        self._define = current_definition if self.is_migrating else define
        self.definitions: dict[str, Definition] = {}
        self.types_in_view: Callable[[str], list[Any]] = lambda _: []

    @cached_property
    def _models(self) -> Mapping[str, list[Any]]:
        """The models by table. A migration's tables differ from today's models."""
        state = present_state() if self.is_migrating else None
        if state is None:
            return installed().by_table
        former = (each for each in state.apps.get_models(include_auto_created=True) if each._meta.managed)
        return installed().by_table | models_by_table(former)

    @property
    def may_be_stale(self) -> bool:
        """Whether the reading has relied on this node's file, which may be behind the cluster."""
        return bool(self.definitions) and self._define is local_definition

    def definition(self, table: str) -> Definition:
        if table not in self.definitions:
            self.definitions[table] = self._define(self.connection, table)
        return self.definitions[table]

    def has_model(self, name: str) -> bool:
        return key_of(name) in self._models

    def table(self, name: str) -> Table | None:
        """Return the table or the view of this name, or None if there is none."""
        found = self._models.get(key_of(name), [])
        is_trusted = bool(found) and found[0]._meta.managed and not self.is_migrating
        table = Table(self, found[0]._meta.db_table.strip('"') if found else name, found, is_trusted=is_trusted)
        return table if is_trusted or table.definition else None


class Table:
    """A table or a view, and the models that describe it.

    With ``is_trusted``, the models' columns and types are taken as they are, as the ORM does. The schema is then
    read only for other columns, and for the order of all columns.
    """

    def __init__(self, catalog: Catalog, name: str, described_by: list[Any], *, is_trusted: bool) -> None:
        self.name = name
        self.models = described_by
        self._catalog = catalog
        self._is_trusted = is_trusted

    @cached_property
    def definition(self) -> Definition:
        found = self._catalog.definition(self.name)
        if found and str(found[0].table_sql).upper().startswith("CREATE VIRTUAL"):
            raise OnlyForSqlite
        return found

    @cached_property
    def _declared(self) -> dict[str, Any]:
        fields = (field for model in reversed(self.models) for field in model._meta.local_concrete_fields)
        return {key_of(each.column): each for each in fields}

    def declares(self, name: str) -> bool:
        """Return whether the table has a column. If its models are trusted, only they are asked."""
        return key_of(name) in (self._declared if self._is_trusted else self._stored)

    def field(self, name: str) -> Any:
        """Return the field of a column, or None if the table has no such column."""
        key = key_of(name)
        if self._is_trusted and key in self._declared:
            return with_known_type(self._declared[key], self._catalog.connection)
        return self._stored.get(key)

    @property
    def fields(self) -> list[Any]:
        """All columns, in their order. Only the schema knows that."""
        if not self.definition:  # the statement will say that the table is missing
            return list(self._declared.values())
        return [self.field(each.name) for each in self.definition]

    @cached_property
    def _stored(self) -> dict[str, Any]:
        return {key_of(each.name): self._field_for(place, each) for place, each in enumerate(self.definition)}

    def _field_for(self, place: int, column: StoredColumn) -> Any:
        """Return a model's field if it fits the stored column, or else a field for the column's own type."""
        field = self._declared.get(key_of(column.name))
        is_null = not (column.is_required or column.is_key)
        if field is not None and self._fits(field, column):
            field = field if field.null == is_null else named(field, column.name, null=is_null)
            return with_known_type(field, self._catalog.connection)
        in_view = self._types_in_view[place : place + 1]
        is_known = in_view and in_view[0] is not datatypes.UNTYPED
        found = named(in_view[0] if is_known else field_of_declared(column.declared_type), column.name, null=is_null)
        found.is_of_schema = not is_known
        found.declared_type = column.declared_type
        return found

    def _fits(self, field: Any, column: StoredColumn) -> bool:
        models_type = "text" if is_array(field) else str(field.db_type(self._catalog.connection)).lower()
        if models_type.startswith("varchar") and column.declared_type.startswith("varchar"):
            # A migration changes max_length in place, and leaves the stored length. So only the model knows it.
            return bool(field.model._meta.managed) or models_type == column.declared_type
        if models_type == column.declared_type or column.table_sql is not None:
            return True
        # An unmanaged model may name the type that a column does not declare, such as JSON in a text.
        stored = types.type_of_field(field_of_declared(column.declared_type)).kind
        return not field.model._meta.managed and stored in {"other", "text", "integer", "uuid", "duration", "json"}

    @cached_property
    def _types_in_view(self) -> list[Any]:
        if (sql := self.definition[0].table_sql) is None:
            return []
        listed = VIEW_TYPES.search(sql)
        found = list(map(datatypes.type_named, listed[1].split())) if listed else self._catalog.types_in_view(sql)
        return found if len(found) == len(self.definition) else []

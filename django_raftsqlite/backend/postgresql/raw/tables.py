"""Finds the fields of the tables that raw SQL names: in the models, or else in the database."""

from __future__ import annotations

import re
from collections.abc import Iterable
from copy import copy
from typing import Any, Final, TypeAlias

import apsw
from django.db import models

from ....core.common.interruptions import suppress
from ....core.exceptions import Error
from ....core.sqlite.text import folded
from ...gateway import gateway
from ...gateway.connections import has_node
from ..expressions.types import column_field
from ..marker import look_up
from .outline import outline
from .scopes import Columns, Derived, Scope, Tables, kind_of

Definition: TypeAlias = list[tuple[Any, ...]]
"""For each column: its name, its type, whether it is required, whether it is a key, and the SQL of its view."""

_DECLARED: Final[dict[str, Any]] = {
    **dict.fromkeys(("decimal", "numeric"), models.DecimalField),
    **dict.fromkeys(("datetime", "timestamp", "timestamptz"), models.DateTimeField),
    **dict.fromkeys(("bool", "boolean"), models.BooleanField),
    **dict.fromkeys(("varchar", "text"), models.TextField),
    **dict.fromkeys(("real", "float", "double"), models.FloatField),
    **dict.fromkeys(("int", "integer", "smallint"), models.AutoField),  # its column, too, may hold 64 bits
    "bigint": models.BigIntegerField,
    "num": models.DecimalField,  # of CREATE TABLE AS, which declares dates so too
    "jsonb": models.JSONField,
    "date": models.DateField,
    "time": models.TimeField,
}
_DEFINITION: Final = """
    SELECT lower(name), lower(type), "notnull", pk,
        (SELECT sql FROM sqlite_schema WHERE type = 'view' AND lower(name) = ?1)
    FROM pragma_table_xinfo(?1)
"""


def tables_of(found: Iterable[Any]) -> dict[str, Columns]:
    """Return the fields of some models, by table."""
    tables: dict[str, dict[str, Any]] = {}
    for model in found:
        fields = {folded(each.column): each for each in model._meta.local_concrete_fields}
        tables.setdefault(table_of(model), {}).update(fields)
    return dict(tables)


def table_of(model: Any) -> str:
    """Return the name by which raw SQL finds a model's table."""
    return folded(model._meta.db_table.strip('"'))


def current_definition(connection: Any, table: str) -> Definition:
    """Return a table's definition by a read of the connection's transaction."""
    return look_up(connection, _DEFINITION, table)


def local_definition(connection: Any, table: str) -> Definition:
    """Return a table's definition in this node's file. That never waits, and is no read of the transaction.

    Only a transaction that has changed the schema is asked itself.
    """
    driver = connection.connection
    if not has_node(connection) or (driver and driver.transaction and driver.transaction.schema_words):
        return current_definition(connection, table)
    with suppress(Error, apsw.Error):  # the statement itself reports the node's troubles
        if driver is None or driver.unusable is not None:
            with gateway(connection.alias).reading() as file:
                return file.execute(_DEFINITION, (table,)).fetchall()
        with driver.lock:  # only the connection's own reader has its temporary tables
            return list(driver._readers.current().connection.execute(_DEFINITION, (table,)))
    return []


def stored_columns(connection: Any, table: str, definition: Definition, of_models: Tables) -> Columns:
    """Return the fields of a table as it is now. A model's field counts only if it still has the column's type.

    - ``definition`` is that of the ``table``. A model's table that does not exist yet has fields without a type.
    - ``of_models`` finds the models' fields.
    """
    declared = of_models(table) or _of_view(definition, of_models)
    found = {}
    for name, type_name, is_required, is_key, _ in definition:
        field = declared.get(name)
        models_type = str(field and field.db_type(connection)).lower()
        # A migration changes max_length in place, and leaves the stored length. So only the model knows it.
        is_varchar = models_type.startswith("varchar") and type_name.startswith("varchar")
        present = models_type if is_varchar and _is_migrated(field) else type_name
        if field is None or models_type != present or field.null == bool(is_required):
            field = _field(present, name=name, null=not (is_required or is_key), primary_key=bool(is_key))
        found[name] = field
    return found or {name: models.Field(name=name, null=True) for name in declared}


def _is_migrated(field: Any) -> bool:
    return hasattr(field, "model") and bool(field.model._meta.managed)


def _field(type_name: str, **options: Any) -> Any:
    base = re.split(r"[ (]", type_name)[0]
    sizes = [int(each) for each in re.findall(r"\d+", type_name)]
    if sizes and base == "varchar":
        return models.CharField(max_length=sizes[0], **options)
    if sizes and base in {"decimal", "numeric"}:
        options.update(max_digits=sizes[0], decimal_places=[*sizes, 0][1])
    return _DECLARED.get(base, models.Field)(**options)


def _of_view(definition: Definition, of_models: Tables) -> Columns:
    """Return the models' fields that a view shows. A column's type does not tell a UUID, JSON or a duration."""
    if not definition or (sql := definition[0][-1]) is None:
        return {}
    whole = outline(sql, has_parameters=False)
    view = Derived(whole.parts, lambda: outer)
    outer = Scope(whole, of_models, None, {})
    found = {}
    for name, *_ in definition:
        fields = [field for each, scope in view.operands(name) for field in scope.fields(each)]
        if len(set(map(kind_of, fields))) == 1:
            found[name] = copy(column_field(fields[0]))
            found[name].null = True
    return found

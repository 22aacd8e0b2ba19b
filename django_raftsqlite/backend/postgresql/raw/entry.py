"""Gives a raw statement or expression the text and the parameters with which SQLite answers as PostgreSQL does."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from functools import cache
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.apps import apps

from ....core.sqlite.text import MAX_CACHED_LENGTH, QUERIES, cached_if_short, masked, traits
from ...migrating.advice import present_state
from ...migrating.skipping import is_migrating
from ...raw_refusal import is_marked
from .outline import at, depends_on_order, descendants, outline
from .parameters import Parameter, Peers
from .review import Review
from .scopes import Columns, kind_of
from .tables import Definition, current_definition, local_definition, stored_columns, table_of, tables_of
from .values import NO_USE, Use, spelled

_ONLY_SQLITES: Final = re.compile(
    r"(?i)\b(?:sqlite_(?:schema|master|temp_\w+|sequence|stat\d)|pragma_\w+|_rowid_)\b|\btypeof\s*\("
    r"|^\s*CREATE\s+(?:TEMP\w*\s+)?(?:TRIGGER|VIRTUAL)\b"
    r"|^\s*(?:CREATE\s+(?!VIEW)|ALTER)(?s:.*)\bpg\d_\w+\("
)
"""What PostgreSQL cannot run, and the definitions that the backend itself prints for a migration."""
_OF_REBUILD: Final = ('CREATE TABLE "new__', 'INSERT INTO "new__')
"""The beginnings of the steps with which Django, and a migration that the backend has printed, rebuild a table."""
_CONVERTED: Final = (Decimal, date, time, timedelta, UUID)
_NUMBER: Final = re.compile(r"-?[\d.]+([eE][-+]?\d+)?")


class Prepared(NamedTuple):
    """The ``sql`` to run for a text, and what that ``demands`` of its parameters; see :class:`~.review.Review`."""

    sql: str
    demands: Mapping[int | str, Parameter]
    peers: tuple[Peers, ...] = ()
    is_collated: bool = False

    def parameters(self, given: Any, connection: Any) -> Any:
        """Return the parameters as the ORM spells them. The driver reports those that are no sequence or mapping."""
        found: Any
        if isinstance(given, list | tuple):
            found = [self._value(place, value, connection) for place, value in enumerate(given)]
        elif isinstance(given, Mapping):
            found = {name: self._value(name, value, connection) for name, value in given.items()}
        else:
            return given
        for each in self.peers:
            values = given if isinstance(given, Mapping) else dict(enumerate(given))
            each.check(map(values.get, each.keys), self.sql)
        return found

    def _value(self, key: int | str, value: Any, connection: Any) -> Any:
        if (demand := self.demands.get(key)) is None:
            return spelled(value, NO_USE, connection) if isinstance(value, _CONVERTED) else value
        if type(value) is int:
            if -demand.bound < value < demand.bound:
                return value
        elif type(value) in demand.passing and value == value:  # noqa: PLR0124 - false for NaN
            return value
        return demand.value(value, self.sql, connection)


def as_it_is(sql: str) -> Prepared:
    """Return SQLite's SQL. Only its parameters get the ORM's spelling, by their types."""
    return Prepared(sql, {})


def statement(sql: str, connection: Any, *, has_parameters: bool) -> Prepared:
    """Prepare a cursor's statement. Raise RefusedSql."""
    if not isinstance(sql, str) or is_sqlites(sql):  # the driver reports what is no text
        return as_it_is(sql)
    if not is_migrating(connection):  # a migration's tables differ from today's models
        return _prepared(sql, connection, (), has_parameters)

    @cache
    def find(table: str) -> Columns:
        return stored_columns(connection, table, current_definition(connection, table), _columns_in_migration)

    zone = connection.timezone_name
    review = Review(sql, find, {}, has_parameters=has_parameters, collates=bool(connection.collation), zone=zone)
    return _edited(sql, review, connection, has_parameters=has_parameters)


def _columns_in_migration(table: str) -> Columns:
    """Return a table's fields as of the running operation, or today's if migrations do not manage the table."""
    state = present_state()
    models = state.apps.get_models(include_auto_created=True) if state is not None else ()
    known = (each for each in models if each._meta.managed and table_of(each) == table)
    return tables_of(known).get(table) or _registry().columns(table)


def _needs_order_of_columns(sql: str) -> bool:
    """Return whether a text counts a table's columns without naming them. Only the table knows their order."""
    if "*" in sql and any(depends_on_order(each.parts) for each in descendants(outline(sql, has_parameters=False))):
        return True
    return bool(_inserted_without_columns(sql))


def _inserted_without_columns(sql: str) -> str:
    nodes = outline(sql, has_parameters=False).parts if traits(sql).dml else []
    start = next((place for place, node in enumerate(nodes) if node.word == "into"), len(nodes))
    after = at(nodes, start + (4 if at(nodes, start + 2).word == "as" else 2))
    return at(nodes, start + 1).text if after.word else ""


def expression(sql: str, connection: Any, query: Any, use: Use = NO_USE) -> Prepared:
    """Prepare the text of a ``RawSQL``, or a condition of ``extra()``. Raise RefusedSql.

    - ``connection`` compiles the ``query`` that has the text.
    - ``use`` is what that query does with the text's value.
    """
    if is_marked(sql):
        return as_it_is(sql)
    joined = (getattr(getattr(each, "join_field", None), "related_model", None) for each in query.alias_map.values())
    found = tuple(each._meta.concrete_model for each in (query.model, *joined) if each is not None)
    return _prepared(sql, connection, found, True, is_stored=not query.alias_cols, use=use)


@cached_if_short(2048)
def is_sqlites(sql: str) -> bool:
    """Return whether a statement says that it is SQLite's, or can have no meaning on PostgreSQL."""
    if traits(sql).verb not in QUERIES | {"CREATE", "ALTER", "EXPLAIN"}:
        return True
    return is_marked(sql) or sql.startswith(_OF_REBUILD) or _ONLY_SQLITES.search(masked(sql)) is not None


class _Registry:
    """The tables of the installed models, and the texts that have been prepared for them. Any thread may use it.

    A preparation holds as long as the text's tables without a model keep their definitions.
    """

    def __init__(self, models: Iterable[Any]) -> None:
        self.models = models
        self.tables = tables_of(models)
        self.prepared: dict[tuple[Any, ...], tuple[Prepared, dict[str, Definition]]] = {}

    def columns(self, table: str) -> Columns:
        return self.tables.get(table, {})


_registries: list[_Registry] = [_Registry(())]
_MOST_PREPARED: Final = 2048


def _registry() -> _Registry:
    """Return the registry of the present models. Django returns the same list until they change."""
    models = apps.get_models(include_auto_created=True) if apps.models_ready else ()
    found = _registries[0]
    if found.models is not models or len(found.prepared) >= _MOST_PREPARED:
        found = _registries[0] = _Registry(models)
    return found


def _prepared(
    sql: str,
    connection: Any,
    models: tuple[Any, ...],
    has_parameters: bool,
    *,
    is_stored: bool = False,
    use: Use = NO_USE,
) -> Prepared:
    """Return a text's preparation, from the cache if it is short.

    - ``models`` are those of the query around the text.
    - ``has_parameters`` says that the text is in one of Django's styles.
    - ``is_stored`` says that it is a part of the schema.
    - ``use`` is what the query does with the text's value.
    """
    registry = _registry()
    key = sql, models, has_parameters, is_stored, use, connection.collation, connection.timezone_name
    found, definitions = registry.prepared.get(key, (None, {}))
    if found and all(local_definition(connection, name) == each for name, each in definitions.items()):
        return found
    given = tables_of(models)
    definitions = {}
    is_ordered = _needs_order_of_columns(sql)

    @cache
    def find(table: str) -> Columns:
        if ((columns := given.get(table) or registry.columns(table)) and not is_ordered) or is_stored:
            return columns
        definition = local_definition(connection, table)
        # A query relies on a table that matches its model, as the ORM does. A write looks at it each time.
        if columns and [each[0] for each in definition] == list(columns) and not traits(sql).dml:
            return columns
        definitions[table] = definition
        return stored_columns(connection, table, definition, registry.columns)

    collates = bool(connection.collation) and not is_stored
    zone = None if is_stored else connection.timezone_name
    review = Review(sql, find, given, has_parameters=has_parameters, collates=collates, use=use, zone=zone)
    found = _edited(sql, review, connection, has_parameters=has_parameters)
    if len(sql) <= MAX_CACHED_LENGTH:
        registry.prepared[key] = found, definitions
    return found


def _edited(sql: str, review: Review, connection: Any, *, has_parameters: bool) -> Prepared:
    """Apply a text's review, and spell its constants as their columns do."""
    edits = list(review.edits)
    for node, use in review.literals.items():
        if kind_of(use.field) == "other" or not (node.kind == "string" or _NUMBER.fullmatch(node.text)):
            continue
        text = node.text.replace("%%", "%") if has_parameters else node.text
        value = text if node.kind == "string" else Decimal(text)
        if (stored := spelled(value, use, connection)) != value:
            literal = _literal(stored)
            edits.append((node.start, node.end, literal.replace("%", "%%") if has_parameters else literal))
    parts = []
    position = 0
    for start, end, text in sorted(edits, key=lambda edit: edit[:2]):
        parts += [sql[position:start], text]
        position = end
    return Prepared("".join(parts) + sql[position:], review.parameters, tuple(review.peers), review.is_collated)


def _literal(value: Any) -> str:
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    number = repr(value + 0).replace("inf", "9e999")
    return f"({number})" if math.copysign(1, value) < 0 else number  # it may follow a minus

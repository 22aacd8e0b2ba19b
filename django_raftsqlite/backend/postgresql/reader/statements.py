"""Prepares a cursor's statement for SQLite. Each text is read once, and again only for parameters of other types."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from django.conf import settings
from django.db import NotSupportedError, ProgrammingError
from django.db.models.sql import UpdateQuery
from django.db.models.sql.datastructures import BaseTable

from ....core.common.store import Store
from ....core.sqlite.text import first_word, located_tokens
from ...migrating import skipping
from ..expressions.memo import with_memo
from ..expressions.wide_decimals import rounds
from . import results, sqlites
from .conversions import resolved
from .datatypes import field_of_value
from .definitions import read_definition, read_table_as
from .embedded import as_tables, is_marked_by_site, only_select, taken_apart
from .errors import OnlyForSqlite, Refused, naming, unsupported
from .nodes import kind
from .own_expressions import reading_within
from .parameters import Guard, Parameters, bind, inlined
from .parser import Tree, split
from .results import Described
from .scopes import Column, Reading, Scope
from .selects import read_select
from .tables import Catalog, Define, Definition, current_definition, installed, local_definition
from .texts import Parsed, parse_with, text_of, tuples_among, values_of
from .values import Unfit, as_sqlites
from .writes import Statement, read_delete, read_insert, read_update

_MOST_PLANS: Final = 16
"""The most plans of one text, each for other types of parameters."""


class Prepared(NamedTuple):
    """What to give SQLite, in Django's style. A result has a ``description`` and ``fields``, if the text was read.

    ``table_sql`` creates the table that ``sql`` fills, if the statement was a CREATE TABLE AS.
    """

    sql: str
    params: Any
    description: tuple[Described, ...] | None = None
    fields: Sequence[Any] = ()
    locks_rows: bool = False
    table_sql: str = ""

    def converted(self, rows: Iterable[Any], connection: Any) -> Iterator[Any]:
        """Yield the result's rows with psycopg's values."""
        return results.converted(rows, self.fields, connection)


class _Plan(NamedTuple):
    """The translation of one text, kept for its later executions.

    ``prepared`` has slots in place of the parameters' values. It is None if the text is SQLite's SQL, and runs
    unchanged. ``keys`` are the positions or names of the text's parameters. The plan may be used again while:

    - the parameters' values pass the ``guards``,
    - each table has the definition that ``definitions`` records, and
    - ``functions`` is still right about which names are the project's own functions.
    """

    prepared: Prepared | None
    keys: Sequence[int | str] = ()
    guards: Sequence[Guard] = ()
    definitions: Mapping[str, Definition] = {}
    functions: Mapping[str, bool] = {}

    def is_current(self, connection: Any) -> bool:
        if any(sqlites.is_projects(connection, name) != was for name, was in self.functions.items()):
            return False
        return all(local_definition(connection, table) == was for table, was in self.definitions.items())

    def bound(self, sql: str, params: Any, connection: Any) -> Prepared:
        """Return the statement with these ``params``. Raise Unfit if they need another plan."""
        if self.prepared is None:
            return as_it_is(sql, params, connection)
        with naming(sql):
            values = values_of(params, self.keys)
            return self.prepared._replace(params=bind(self.prepared.params, self.guards, values, connection))


_plans: Final[Store[tuple[_Plan, ...]]] = Store(8_000_000)


def as_it_is(sql: str, params: Any, connection: Any) -> Prepared:
    """Return a statement in SQLite's SQL unchanged, with its parameters in the form that the ORM stores.

    ``params`` that are no mapping, list or tuple are passed on as they are, for the driver to judge.
    """
    if isinstance(params, Mapping):
        return Prepared(sql, {name: as_sqlites(value, connection) for name, value in params.items()})
    if isinstance(params, list | tuple):
        return Prepared(sql, [as_sqlites(each, connection) for each in params])
    return Prepared(sql, params)


def prepare(sql: str, params: Any, connection: Any, define: Define | None = None) -> Prepared:
    """Return a site's statement as SQLite must run it.

    ``define``, if given, supplies the tables' definitions in place of the present schema. No plan is reused or kept
    then.
    """
    if isinstance(sql, Refused):
        raise sql.error
    sql = text_of(sql)
    if hasattr(params, "__getitem__") and not isinstance(params, list | tuple | Mapping):
        params = list(params)
    if not isinstance(sql, str) or not isinstance(params, list | tuple | Mapping | None):
        return Prepared(sql, params)  # the driver reports that
    options = connection.collation, connection.timezone_name, settings.USE_TZ, rounds(connection)
    key = sql, params is None, bool(params), tuples_among(params), options, installed()
    has_todays_tables = define is None and not skipping.is_migrating(connection)
    plans = (has_todays_tables and _plans.get(key)) or ()
    for plan in plans:
        with suppress(Unfit):
            if plan.is_current(connection):
                return plan.bound(sql, params, connection)
    if first_word(sql) == "EXPLAIN" and not is_marked_by_site(sql):
        return _explained(sql, params, connection)
    with naming(sql):
        plan, is_kept = _planned(sql, params, Catalog(connection, define or local_definition))
    if is_kept and has_todays_tables:
        _plans.put(key, (plan, *plans)[:_MOST_PLANS], len(sql) + len(plan.prepared.sql if plan.prepared else ""))
    return plan.bound(sql, params, connection)


def _explained(sql: str, params: Any, connection: Any) -> Prepared:
    """Return SQLite's EXPLAIN of a statement. Profilers also ask for that of the ORM's SQL, which is SQLite's."""
    later = (start for start, token in located_tokens(sql) if token.text.upper() not in {"EXPLAIN", "QUERY", "PLAN"})
    start = next(later, len(sql))
    try:
        prepared = prepare(sql[start:], params, connection)
    except (NotSupportedError, ProgrammingError):
        return as_it_is(sql, params, connection)
    return Prepared(sql[:start] + prepared.sql, prepared.params)


def _planned(sql: str, params: Any, catalog: Catalog) -> tuple[_Plan, bool]:
    """Return the plan for a text and these parameters, and whether it may be kept."""
    sql, selects = taken_apart(sql, params)
    if sqlites.says_so(sql):
        return _Plan(None), True
    try:
        parsed = parse_with(sql, params)._replace(selects=selects)
    except OnlyForSqlite:
        return _Plan(None), True
    try:
        plan = read_statement(parsed, params, catalog)
    except ProgrammingError:
        if not catalog.may_be_stale:
            raise
        plan = read_statement(parsed, params, Catalog(catalog.connection, current_definition))
    return plan, not parsed.has_values


def new_compiler(connection: Any) -> Any:
    """Return a compiler for a statement's expressions. As that of an UPDATE, it rounds as the options say."""
    query: Any = UpdateQuery(None)
    query.alias_map[""] = BaseTable("", "")  # to the translations, a query without any table is a part of a schema
    return connection.ops.compiler("SQLCompiler")(query, connection, connection.alias)


def read_statement(parsed: Parsed, params: Any, catalog: Catalog) -> _Plan:
    """Read a parsed statement, with the tables of a catalog."""
    connection = catalog.connection
    functions: dict[str, bool] = {}

    def is_projects(name: str) -> bool:
        return functions.setdefault(name, sqlites.is_projects(connection, name))

    # The driver refuses several statements, and a migration divides them.
    if len(parsed.trees) != 1 or sqlites.names_sqlites(parsed.trees, connection, is_projects):
        return _Plan(None, functions=functions)
    parameters = Parameters(values_of(params, parsed.keys), connection, is_kept=True)
    reading = Reading(connection, new_compiler(connection), parameters, catalog, read_select, is_projects)
    catalog.types_in_view = partial(_types_in_view, connection)
    try:
        prepared = reading_within(reading.compiler, with_memo, _prepared, parsed, reading)
    except OnlyForSqlite:
        return _Plan(None, definitions=catalog.definitions, functions=functions)
    return _Plan(prepared, parsed.keys, parameters.guards or (), catalog.definitions, functions)


def _read_query(tree: Tree, scope: Scope) -> Statement:
    select = read_select(tree, scope)
    if "months" in map(kind, select.nodes):
        nodes = (each.node.length(365) if kind(each.node) == "months" else each.node for each in select.columns)
        select = select.changed(columns=list(map(Column, (each.name for each in select.columns), nodes)))
    return Statement(select.result(), [Column(name, resolved(node)) for name, node in select.columns])


READERS: Final[dict[str, Callable[[Tree, Scope], Statement]]] = {
    "SelectStmt": _read_query,
    "InsertStmt": read_insert,
    "UpdateStmt": read_update,
    "DeleteStmt": read_delete,
}


def _prepared(parsed: Parsed, reading: Reading) -> Prepared:
    if (select := only_select(parsed.text, parsed.selects)) is not None:  # the driver then locks its rows, not tables
        names = tuple(Described(each.name) for each in select.shapes)
        fields = [each.field for each in select.shapes]
        return Prepared(*select.with_slots(reading.parameters), names, fields, select.locks_rows)
    name, tree = split(parsed.trees[0])
    verb = first_word(parsed.text)
    parameters = reading.parameters.as_constants() if verb in {"CREATE", "ALTER"} else reading.parameters
    scope = Scope(reading, ctes=as_tables(parsed.selects, parsed.trees, parameters, reading))
    table_sql = ""
    if name == "CreateTableAsStmt" and (both := read_table_as(tree, scope)):
        table_sql = both[0]
        statement = Statement(both[1])
    elif verb in {"CREATE", "ALTER"}:
        statement = Statement(read_definition(name, tree, parsed.text, scope))
    elif name in READERS:
        with reading.connection.wrap_database_errors:
            statement = READERS[name](tree, scope)
    else:
        raise unsupported(f"the statement {verb}")
    sql, params = inlined(statement.sql)
    description = tuple(Described(each.name) for each in statement.columns) or None
    fields = [field_of_value(each.node) for each in statement.columns]
    return Prepared(sql, params, description, fields, reading.locks_rows, table_sql)


def _types_in_view(connection: Any, definition: str) -> list[Any]:
    """Return the types of a view that does not list them, or none if its SQL cannot be read."""
    with suppress(OnlyForSqlite, NotSupportedError, ProgrammingError):
        parsed = parse_with(definition, None)
        query = parsed._replace(text="SELECT", trees=[parsed.trees[0]["ViewStmt"]["query"]])
        prepared = None if sqlites.says_so(definition) else read_statement(query, None, Catalog(connection)).prepared
        return list(prepared.fields) if prepared else []
    return []

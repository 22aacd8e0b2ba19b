"""Puts the condition `primary key IN (candidates)` before each search that an index serves.

The compiler plans by this node's newest state, which may not be the query's. So the SQL checks in its own snapshot
that the index is complete, and otherwise takes every row for a candidate.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, Final

from django.db import DatabaseError
from django.db.models.expressions import Col
from django.db.models.sql.constants import LOUTER
from django.db.models.sql.datastructures import BaseTable, Join
from django.db.models.sql.where import AND, OR, WhereNode

from ...exceptions import Error
from ...gateway import Gateway, SQLiteConnection
from ...sqlite.service_tables import INVERTED
from ...sqlite.text import quoted
from ..choosing import Choosing
from ..expressions.sql import fill
from ..index_terms import conditions_of, connects, is_column
from ..shortcuts import Shortcut, switched_off
from ..translations import Sql
from . import catalog, maintenance
from .catalog import ENTRIES, HAS_TRIGGERS, INDEXES, PENDING, Definition
from .declarations import columns_of, term_of
from .keys import IMPOSSIBLE, UNREADABLE
from .lookups import Search, reader_of
from .pending_list import FEW_PENDING
from .planning import Plan, Planner

_MAX_SEARCHES: Final = 32


class Narrowing(Choosing):
    """The part of the compilers that uses inverted indexes."""

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        try:
            return super().execute_sql(*args, **kwargs)
        except DatabaseError as error:
            # The statement's snapshot lacks the tables, or select_for_update() would have to lock them as a whole.
            if not any(f"{words} {INVERTED}" in str(error) for words in ("no such table:", "cannot lock")):
                raise
        with switched_off(Shortcut.NARROWING):
            return super().execute_sql(*args, **kwargs)

    def narrowed(self, where: Any) -> Any:
        """Return the query's WHERE clause, or if it has searches, a copy in which they use their indexes."""
        if self.is_executing and 0 < len(_searches(where)) <= _MAX_SEARCHES and Shortcut.NARROWING.is_on:
            return _with_candidates(where, [each for each in conditions_of(where, AND) if not _searches(each)])
        return where


def _searches(node: Any) -> list[Any]:
    return [each for each in conditions_of(node, AND, OR) if reader_of(each.__class__)]


def _with_candidates(node: Any, required: list[Any]) -> Any:
    if connects(node, AND, OR):  # only there may a search be false instead of NULL
        return WhereNode([_with_candidates(child, required) for child in node.children], node.connector)
    return _IndexedLookup(node, required) if reader_of(node.__class__) else node


class _IndexedLookup:
    """A lookup that an index may serve, in a query whose rows must also meet the ``required`` conditions."""

    contains_aggregate = contains_over_clause = False

    def __init__(self, lookup: Any, required: list[Any]) -> None:
        self._lookup, self._required = lookup, required

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        sql, params = compiler.compile(self._lookup)
        columns, read = columns_of(self._lookup.lhs), reader_of(self._lookup.__class__)
        if not (columns and all(map(is_column, columns)) and read and (search := read(self._lookup, compiler))):
            return sql, params
        if search.need == IMPOSSIBLE:
            return "0", []
        source = compiler.query.alias_map.get(columns[0].alias)
        if type(source) in {BaseTable, Join} and source.table_name == columns[0].target.model._meta.db_table:
            node = Gateway.behind(connection)
            with suppress(Error), node.reading() as reader:  # the query itself reports a node that cannot be read
                if found := self._candidates(compiler, reader, source, search):
                    return f"({found[0]} AND {sql})", [*found[1], *params]
        return sql, params

    def _candidates(self, compiler: Any, reader: SQLiteConnection, source: Any, search: Search) -> Sql | None:
        look_up, columns = catalog.looking_up(reader), columns_of(search.operand)
        if {column.alias for column in columns} != {source.table_alias}:
            return None
        # In a migration, the model may have another key than the committed table.
        key = columns[0].target.model._meta.pk.column
        indexes = [
            each for each in catalog.stored(look_up, source.table_name.strip('"')) if each.definition.pk == key
        ]
        if not indexes:
            return None
        term = term_of(search.kind, search.operand, compiler.connection)
        if (index := next((each for each in indexes if each.definition.term == term), None)) is None:
            return None
        # The process that wrote last may have ended, or may have written without the ORM's connection.
        if index.building or not index.serving or index.pending(look_up, FEW_PENDING) == FEW_PENDING:
            maintenance.wake(Gateway.behind(compiler.connection), compiler.connection.settings_dict)
        if (plan := Planner(compiler, reader, self._required).plan(index, search)) is None:
            return None
        sql, params = _select(index.definition, plan)
        pk = f"{compiler.connection.ops.quote_name(source.table_alias)}.{_name(index.definition.pk)}"
        if source.join_type == LOUTER and type(search.operand) is not Col:
            return f"({pk} IS NULL OR {pk} IN ({sql}))", params  # an expression may match without a row
        # With a plus, the candidates are only a filter, and leave SQLite's plan as it is.
        return f"{'' if compiler.takes(Shortcut.NARROWING) else '+'}{pk} IN ({sql})", params


def _name(name: str) -> str:
    return quoted(name).replace("%", "%%")


def _select(definition: Definition, plan: Plan) -> Sql:
    """Select the candidates: rows with the keys, unreadable rows, pending rows, and perhaps all rows."""
    serving = f"(SELECT serving ->> 0 FROM {INDEXES} WHERE id = {definition.id} AND version = %s)"
    number = serving, [definition.version]
    entries = f"{ENTRIES} AS entry CROSS JOIN json_each(entry.pks) AS pk WHERE entry.number = {{0}} AND entry.key"
    in_range = "BETWEEN wanted.value ->> 0 AND wanted.value ->> 1"
    listed = f"SELECT pk.value FROM json_each({{1}}) AS wanted CROSS JOIN {entries} {in_range}"
    found, rarest = (fill(listed, number, ("%s", [json.dumps(each)])) for each in (plan.ranges, plan.rarest))
    if plan.size > 4 * plan.rows:  # filtering costs less than grouping
        found = fill("{0} AND pk.value IN ({1})", found, rarest)
    if plan.least > 1:
        found = fill(f"{{0}} GROUP BY 1 HAVING count(*) >= {plan.least}", found)
    return fill(
        f"{{1}} UNION ALL SELECT pk.value FROM {entries} = '{UNREADABLE}'"
        f" UNION ALL SELECT pk FROM {PENDING} WHERE id = {definition.id}"
        " UNION ALL SELECT * FROM ({2} LIMIT iif({0} NOT NULL AND {3}, 0, -1))",
        number,
        found,
        (f"SELECT {_name(definition.pk)} FROM {_name(definition.table)}", []),
        (HAS_TRIGGERS.replace("?", "%s"), list(definition.triggers.values())),
    )

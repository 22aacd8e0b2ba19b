"""Puts the condition `primary key IN (candidates)` before each search that an index serves.

The compiler plans by this node's newest state, which may not be the query's. So the SQL checks in its own snapshot
that the index is complete, and otherwise takes every row for a candidate.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db import DatabaseError
from django.db.models import Lookup
from django.db.models.expressions import Col
from django.db.models.sql.compiler import SQLCompiler
from django.db.models.sql.constants import LOUTER
from django.db.models.sql.datastructures import BaseTable, Join
from django.db.models.sql.where import AND, OR, WhereNode

from ...dbapi.types import adapt
from ...exceptions import Error
from ...gateway import Gateway
from ...sqlite.service_tables import INVERTED
from ...sqlite.text import quoted
from ..assignment import bound
from ..translations import Sql
from . import catalog, upkeep
from .catalog import ENTRIES, HAS_TRIGGERS, INDEXES, PENDING, Definition, Index, LookUp
from .declarations import columns_of, term_of
from .filing import FEW_PENDING
from .keys import UNREADABLE
from .lookups import Search, reader_of
from .planning import Plan, plan_for

SHARE: Final = 0.2
"""The share of a table's rows above which a scan is faster, unless the test of a row calls Python."""
FEW_ROWS: Final = 200
"""A number of candidates that slows no query noticeably."""
_SLOW: Final = 30
"""The number of candidates that can be listed in the time of one test in Python."""
_MAX_SEARCHES: Final = 32
_COMPARISONS: Final = frozenset(("exact", "in", "range", "gt", "gte", "lt", "lte"))

_executing: ContextVar[bool | None] = ContextVar("executing", default=None)
"""Whether the running statement may use indexes, or None outside of one: a library may store the SQL in a view."""


class Narrowing(SQLCompiler):
    """The part of the compilers that uses inverted indexes."""

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        token = _executing.set(_executing.get() is not False)
        try:
            return super().execute_sql(*args, **kwargs)
        except DatabaseError as error:
            # The statement's snapshot lacks the tables, or select_for_update() would have to lock them as a whole.
            if not any(f"{words} {INVERTED}" in str(error) for words in ("no such table:", "cannot lock")):
                raise
            _executing.set(False)
            return super().execute_sql(*args, **kwargs)
        finally:
            _executing.reset(token)

    def narrowed(self, where: Any) -> Any:
        """Return the query's WHERE clause, or if it has searches, a copy in which they use their indexes."""
        searches = [each for each in _conditions(where, AND, OR) if reader_of(each.__class__)]
        if 0 < len(searches) <= _MAX_SEARCHES and _executing.get():
            return _with_candidates(where, list(_conditions(where, AND)))
        return where


def _joins(node: Any, *connectors: str) -> bool:
    """Return whether a node is a plain AND or OR. Only there may a search be false instead of NULL."""
    return type(node) is WhereNode and not node.negated and node.connector in connectors


def _conditions(node: Any, *connectors: str) -> Iterator[Any]:
    rest = [node]
    while rest:
        if _joins(each := rest.pop(), *connectors):
            rest += each.children
        else:
            yield each


def _with_candidates(node: Any, required: list[Any]) -> Any:
    if _joins(node, AND, OR):
        return WhereNode([_with_candidates(child, required) for child in node.children], node.connector)
    return _IndexedLookup(node, required) if reader_of(node.__class__) and not node.bilateral_transforms else node


class _IndexedLookup:
    """A lookup that an index may serve, in a query whose rows must meet all ``required`` conditions."""

    contains_aggregate = contains_over_clause = False

    def __init__(self, lookup: Any, required: list[Any]) -> None:
        self._lookup, self._required = lookup, required

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        sql, params = compiler.compile(self._lookup)
        columns = columns_of(self._lookup.lhs) if hasattr(self._lookup.lhs, "flatten") else []
        aliases = {column.alias for column in columns}
        source = compiler.query.alias_map.get(aliases.pop()) if len(aliases) == 1 else None
        if type(source) in {BaseTable, Join} and source.table_name == columns[0].target.model._meta.db_table:
            node = Gateway.behind(connection)
            with suppress(Error), node.reading() as reader:  # the query itself reports a node that cannot be read
                if found := self._candidates(compiler, catalog.looking_up(reader), source):
                    return f"({found[0]} AND {sql})", [*found[1], *params]
        return sql, params

    def _candidates(self, compiler: Any, look_up: LookUp, source: Any) -> Sql | None:
        indexes, read = catalog.stored(look_up, source.table_name.strip('"')), reader_of(self._lookup.__class__)
        search = read(self._lookup, compiler) if indexes and read else None
        if search is None or search.operand.contains_subquery:
            return None
        if {column.alias for column in columns_of(search.operand)} != {source.table_alias}:
            return None
        term = term_of(search.kind, search.operand, compiler.connection)
        index = next((each for each in indexes if each.definition.term == term), None)
        if index is None or (plan := self._plan(compiler, look_up, index, search)) is None:
            return None
        sql, params = _select(index.definition, plan)
        pk = f"{compiler.quote_name_unless_alias(source.table_alias)}.{_name(index.definition.pk)}"
        if source.join_type == LOUTER and type(search.operand) is not Col:
            return f"({pk} IS NULL OR {pk} IN ({sql}))", params  # an expression may match without a row
        # A correlated subquery would look all candidates up for each outer row. With a plus, they are only a filter.
        return f"{'+' * bool(compiler.query.get_external_cols())}{pk} IN ({sql})", params

    def _plan(self, compiler: Any, look_up: LookUp, index: Index, search: Search) -> Plan | None:
        """Return the plan for a search, or None if the query is faster without the index."""
        slow = search.slow or "pg1_" in index.definition.term.template
        rows = index.serving.rows if index.serving else 0
        most = rows * _SLOW if slow else _most_candidates(compiler.query, rows)
        pending = index.pending(look_up, most + FEW_PENDING)
        if pending >= FEW_PENDING or index.building or not index.serving:
            upkeep.wake(Gateway.behind(compiler.connection), compiler.connection.settings_dict)
        if not index.serving or pending >= most:
            return None
        plan = plan_for(look_up, index.serving.number, search.need, most=most - pending, slow=slow)
        if plan is None:
            return None
        effort = int(plan.rows + pending)
        if effort > FEW_ROWS and self._has_better_start(compiler, look_up, effort // _SLOW if slow else effort):
            return None
        return plan

    def _has_better_start(self, compiler: Any, look_up: LookUp, rows: int) -> bool:
        """Return whether an ordinary index finds fewer rows for the required conditions on one column."""
        by_column: dict[Any, list[Any]] = {}
        for each in filter(_is_indexed_comparison, self._required):
            by_column.setdefault(each.lhs, []).append(each)
        for column, conditions in by_column.items():
            table = f"{quoted(column.target.model._meta.db_table)} AS {quoted(column.alias)}"
            with suppress(EmptyResultSet, FullResultSet):
                sql, params = compiler.compile(WhereNode(conditions))
                query = f"SELECT 1 FROM {table} WHERE {sql % (('?',) * len(params))} LIMIT 1 OFFSET ?"
                if not look_up(query, *map(adapt, bound(params)), rows):
                    return True
        return False


def _is_indexed_comparison(node: Any) -> bool:
    if not isinstance(node, Lookup) or node.lookup_name not in _COMPARISONS or type(node.lhs) is not Col:
        return False
    return node.rhs_is_direct_value() and _is_indexed(node.lhs.target)


def _is_indexed(field: Any) -> bool:
    """Return whether an ordinary index begins with a field."""
    meta = field.model._meta
    whole = [each for each in meta.indexes if not each.condition and each.suffix in {"idx", "btree", "hash", "brin"}]
    lists = [*meta.unique_together, *(each.fields for each in (*whole, *meta.total_unique_constraints))]
    return field.unique or field.db_index or any(names[0].lstrip("-") == field.name for names in lists if names)


def _most_candidates(query: Any, rows: int) -> int:
    """Return the number of candidates above which a scan is faster. A scan in the right order ends with its slice."""
    meta, most = query.get_meta(), int(SHARE * rows)
    if query.high_mark is None or query.group_by is not None:
        return most
    first = next(iter(query.order_by or (query.default_ordering and meta.ordering) or ()), "pk")
    if str(first).lstrip("-") not in {"pk", *(field.name for field in meta.concrete_fields if _is_indexed(field))}:
        return most
    return min(most, FEW_ROWS + 2 * math.isqrt(query.high_mark * rows))


def _name(name: str) -> str:
    return quoted(name).replace("%", "%%")


def _select(definition: Definition, plan: Plan) -> Sql:
    """Select the candidates: rows with the keys, unreadable rows, pending rows, and perhaps all rows."""
    number = f"(SELECT serving ->> 0 FROM {INDEXES} WHERE id = {definition.id} AND version = %s)"
    entries = f"{ENTRIES} AS entry CROSS JOIN json_each(entry.pks) AS pk WHERE entry.number = {number} AND entry.key"
    often = f" GROUP BY 1 HAVING count(*) >= {plan.least}" if plan.least > 1 else ""
    serves = f"{number} NOT NULL AND {HAS_TRIGGERS.replace('?', '%s')}"
    parts = (
        f"SELECT pk.value FROM json_each(%s) AS wanted CROSS JOIN {entries}"
        f" BETWEEN wanted.value ->> 0 AND wanted.value ->> 1{often}",
        f"SELECT pk.value FROM {entries} = '{UNREADABLE}'",
        f"SELECT pk FROM {PENDING} WHERE id = {definition.id}",
        f"SELECT * FROM (SELECT {_name(definition.pk)} FROM {_name(definition.table)} LIMIT iif({serves}, 0, -1))",
    )
    return " UNION ALL ".join(parts), [
        json.dumps(plan.ranges),
        *[definition.version] * 3,
        *definition.triggers.values(),
    ]

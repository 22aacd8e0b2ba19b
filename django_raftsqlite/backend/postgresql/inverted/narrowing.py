"""Puts the condition `primary key IN (candidates)` before each search that an index serves.

The compiler plans by this node's newest state, which may not be the query's. So the SQL checks in its own snapshot
that the index is complete, and otherwise takes every row for a candidate. Whether a search uses its index, and
through which keys, affects only the speed.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from math import inf, isqrt
from typing import Any, Final, NamedTuple

from django.db import DatabaseError
from django.db.models.expressions import Col
from django.db.models.sql.constants import LOUTER
from django.db.models.sql.datastructures import BaseTable, Join
from django.db.models.sql.where import AND, OR, WhereNode

from ....core.exceptions import Error
from ....core.sqlite.service_tables import INVERTED
from ....core.sqlite.text import quoted
from ...gateway import Gateway, SQLiteConnection
from ..choosing import Choosing
from ..expressions.sql import fill
from ..index_terms import conditions_of, connects, indexes_of, is_column
from ..probing import FEW_ROWS, RECHECK, Probe, makes_vectors
from ..shortcuts import Shortcut, switched_off
from ..translations import Sql
from . import catalog, maintenance
from .catalog import ENTRIES, HAS_TRIGGERS, INDEXES, PENDING, Definition, Index, looking_up
from .declarations import columns_of, term_of
from .keys import IMPOSSIBLE, UNREADABLE, Need, Range
from .lookups import Search, reader_of
from .pending_list import FEW_PENDING

_MAX_SEARCHES: Final = 32
"""The most searches in one WHERE clause. A clause with more uses no inverted index."""

SHARE: Final = 0.2
"""The share of a table's rows above which a scan is faster, unless the test of a row calls Python."""
_SLOW: Final = 30
"""The number of candidates that can be listed in the time of one test in Python."""
_FETCH: Final = 20
"""The number of candidates that can be listed in the time that fetching one row takes."""
_FEW_ENTRIES: Final = 200
_SIZES: Final = f"""SELECT json_group_array((
    SELECT iif(count(*) < ?1, total(count), 9e999) FROM (
        SELECT count FROM {ENTRIES}
        WHERE number = ?2 AND key BETWEEN wanted.value ->> 0 AND wanted.value ->> 1 LIMIT ?1
    )
)) FROM json_each(?3) AS wanted"""


class Plan(NamedTuple):
    """How a search finds its candidates in an index.

    - ``ranges`` are the ranges of keys to read, and ``size`` is the number of primary keys that they list in all.
    - A row is a candidate if it occurs in them at ``least`` so many times.
    - ``rarest`` are the ranges of which each candidate occurs in at least one.
    - ``rows`` is an upper bound of the number of candidates.
    """

    ranges: list[Range]
    least: int
    size: float
    rows: float
    rarest: list[Range]


_SCAN: Final = Plan([], 0, inf, inf, [])


def _plan(compiler: Any, reader: SQLiteConnection, required: list[Any], index: Index, search: Search) -> Plan | None:
    """Return a search's plan, or None if the query is better off without the index.

    That is so if there are too many candidates, or if ordinary indexes find few rows for the query's other conditions
    (``required``). SQLite cannot decide this: it assumes that any list of candidates is short, and would prefer the
    list to a much better index.
    """
    others = Probe(compiler, reader, required)
    look_up = looking_up(reader)
    cost = _SLOW if search.slow or "pg1_" in index.definition.term.template else 1
    leads = compiler.may_take(Shortcut.NARROWING)  # or else the candidates only spare some tests
    if index.serving is None or not (leads or cost > 1) or others.finds_at_most(FEW_ROWS // cost):
        return None
    most = _most_candidates(compiler.query, index.serving.rows, cost, leads=leads)
    pending = index.pending(look_up, most + 1)
    ranges = list(set(_ranges(search.need)))
    # Counting a common key takes time, and is needless beside a rare one.
    for entries in (_FEW_ENTRIES * cost, _FEW_ENTRIES + most // 20):
        ((sizes,),) = look_up(_SIZES, entries, index.serving.number, json.dumps(ranges))
        plan = _chosen(search.need, dict(zip(ranges, json.loads(sizes), strict=True)), _FETCH + cost)
        if (rows := plan.rows + pending) <= most:
            return None if rows > FEW_ROWS and others.finds_at_most(int(rows) // cost) else plan
    return None


def _most_candidates(query: Any, rows: int, cost: int, *, leads: bool) -> int:
    """Return the number above which a scan is faster. A scan in the query's order ends with the slice."""
    most = rows * cost if cost > 1 and leads else int(SHARE * rows)
    if not leads or _indexed_order(query) is None:
        return most
    return min(most, FEW_ROWS + 2 * isqrt(cost * query.high_mark * rows))


def _indexed_order(query: Any) -> str | None:
    """Return the field by which a sliced query is sorted first, if an index has that order."""
    if query.high_mark is None or query.group_by is not None or query.model is None:
        return None
    order = query.order_by or (query.default_ordering and query.get_meta().ordering) or ["pk"]
    first = str(order[0]).lstrip("-")
    return first if first in {"pk", *(key[0] for key in indexes_of(query.model).keys)} else None


def _would_test_too_many(query: Any, candidates: float, rows: int) -> bool:
    """Return whether the candidates should only filter a scan in the query's order, and not drive the query.

    Such a scan ends with the slice. A query that starts from the candidates must test them all before it can sort
    them.
    """
    order = _indexed_order(query)
    if order is None or order in {"pk", query.get_meta().pk.name}:
        return False
    return candidates > FEW_ROWS + 2 * isqrt(query.high_mark * rows)


def _ranges(need: Need | Range) -> Iterator[Range]:
    if isinstance(need, Range):
        yield need
    else:
        for part in need.parts:
            yield from _ranges(part)


def _chosen(need: Need | Range, sizes: Mapping[Range, float], cost: int) -> Plan:
    """Return the best plan, if testing a row takes as long as reading ``cost`` primary keys from the entries."""
    if isinstance(need, Range):
        return Plan([need], 1, sizes[need], sizes[need], [need])
    if not 0 < need.least <= len(need.parts):
        return _SCAN
    parts = sorted((_chosen(part, sizes, cost) for part in need.parts), key=lambda plan: plan.size)
    # A matching row may lack up to `spare` parts. So among any spare + n parts, it has at least n. For example, if it
    # needs 3 of 5 words, it has at least one of the 3 rarest.
    spare = len(parts) - need.least
    chosen = parts[: spare + 1]
    rows = expected = sum(part.rows for part in chosen)
    if rows == inf:
        return _SCAN
    for part in parts[spare + 1 :]:
        if part.size >= cost * expected:
            break
        chosen.append(part)
        expected /= 2 if spare else 8
    least = sum(sorted(part.least for part in chosen)[: len(chosen) - spare])
    ranges = [each for part in chosen for each in part.ranges]
    rarest = [each for part in parts[: spare + 1] for each in part.rarest]
    return Plan(ranges, least, sum(part.size for part in chosen), rows, rarest)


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
        self._lookup = lookup
        self._required = required

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        sql, params = compiler.compile(self._lookup)
        columns = columns_of(self._lookup.lhs)
        read = reader_of(self._lookup.__class__)
        if not (columns and all(map(is_column, columns)) and read and (search := read(self._lookup, compiler))):
            return sql, params
        if search.need == IMPOSSIBLE:
            return "0", []
        source = compiler.query.alias_map.get(columns[0].alias)
        if type(source) in {BaseTable, Join} and source.table_name == columns[0].target.model._meta.db_table:
            node = Gateway.behind(connection)
            with suppress(Error), node.reading() as reader:  # the query itself reports a node that cannot be read
                if found := self._candidates(compiler, reader, source, search):
                    test = f"{RECHECK}{sql})" if makes_vectors(sql) else sql
                    return f"({found[0]} AND {test})", [*found[1], *params]
        return sql, params

    def _candidates(self, compiler: Any, reader: SQLiteConnection, source: Any, search: Search) -> Sql | None:
        look_up = catalog.looking_up(reader)
        columns = columns_of(search.operand)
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
        if (plan := _plan(compiler, reader, self._required, index, search)) is None:
            return None
        sql, params = _select(index.definition, plan)
        pk = f"{compiler.connection.ops.quote_name(source.table_alias)}.{_name(index.definition.pk)}"
        if source.join_type == LOUTER and type(search.operand) is not Col:
            return f"({pk} IS NULL OR {pk} IN ({sql}))", params  # an expression may match without a row
        # With a plus, the candidates are only a filter, and leave SQLite's plan as it is.
        assert index.serving is not None
        only_filters = _would_test_too_many(compiler.query, plan.rows, index.serving.rows)
        return f"{'' if not only_filters and compiler.takes(Shortcut.NARROWING) else '+'}{pk} IN ({sql})", params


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

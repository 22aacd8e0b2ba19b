"""Reads FROM: tables, CTEs, subqueries, functions and joins."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from django.db.models import functions as django_functions

from ..expressions.sql import fill, joined
from ..translations import Sql
from . import comparisons, functions, set_functions
from .conversions import unified
from .errors import OnlyForSqlite, invalid, only_known, unsupported
from .expressions import read_all, read_condition
from .nodes import all_of, value_sql
from .parser import Tree, name_of, split, words
from .rows import Rows, Shape, relation_of
from .scopes import Column, OpenRelation, Relation, Scope, TableRelation, sql_name, visible_columns
from .signatures import choose
from .tables import Table, key_of

_JOINS: Final = {"JOIN_INNER": "JOIN", "JOIN_LEFT": "LEFT JOIN", "JOIN_RIGHT": "RIGHT JOIN", "JOIN_FULL": "FULL JOIN"}


@dataclass
class Cte:
    """A query of WITH. ``source`` is what FROM names it by, and ``is_used`` is set once a FROM has done so."""

    source: Sql
    shapes: Sequence[Shape]
    is_used: bool = False


class Source(NamedTuple):
    """An item of FROM, with the relations that it gives. ``joins`` has the kinds of its joins."""

    sql: Sql
    relations: list[Relation]
    joins: frozenset[str] = frozenset()


def read_sources(trees: list[Tree], scope: Scope) -> Sql | None:
    """Add the items of a FROM clause to a scope, and return their SQL."""
    parts: list[Sql] = []
    for tree in trees:
        source = _source(tree, scope, scope.relations)
        # To SQLite, a comma is a join like the others. A later outer join would take all earlier items for one side.
        is_apart = parts and source.joins & {"JOIN_RIGHT", "JOIN_FULL"}
        parts.append(fill("({0})", source.sql) if is_apart else source.sql)
        scope.relations += source.relations
    names = [each.name for each in scope.relations if each.name is not None]
    if len(set(names)) < len(names):
        raise invalid(f'table name "{max(names, key=names.count)}" specified more than once')
    return joined(", ", parts) if parts else None


def _source(tree: Tree, scope: Scope, before: list[Relation]) -> Source:
    """Return an item of FROM. The relations ``before`` it are those that a function or LATERAL can see."""
    kind, parts = split(tree)
    if kind not in READERS:
        raise unsupported(f"the syntax {kind}")
    return READERS[kind](parts, scope, before)


def _beside(scope: Scope, relations: Sequence[Relation]) -> Scope:
    """Return a scope that has the CTEs and the outer scope of ``scope``, but only the given relations."""
    return Scope(scope.reading, scope.outer, list(relations), scope.ctes)


def _renamed(relation: Relation, alias: Tree | None) -> Relation:
    """Return a relation with the names of columns that its alias lists."""
    names = words((alias or {}).get("colnames", []))
    if not names:
        return relation
    columns = relation.columns()
    if len(names) > len(columns):
        raise invalid(f'table "{relation.name}" has {len(columns)} columns but {len(names)} are specified')
    renamed = [Column(name, each.node) for name, each in zip(names, columns, strict=False)]
    return Relation(relation.name, relation.alias, [*renamed, *columns[len(names) :]])


def name_in_text(parts: Tree) -> str:
    """Return the name by which the statement refers to a RangeVar's table: its alias, or else its own name."""
    return str(parts.get("alias", {}).get("aliasname", parts["relname"]))


def table_named(parts: Tree, scope: Scope) -> Table | None:
    """Return the table that a RangeVar names. In a part of the ORM's query, return None for an unknown one."""
    schema = parts.get("schemaname", "public")
    if schema in {"main", "temp"}:
        raise OnlyForSqlite
    name = parts["relname"]
    table = scope.reading.catalog.table(name) if schema == "public" else None
    if table is None and (schema in {"pg_catalog", "information_schema"} or name.startswith("pg_")):
        raise unsupported(f"PostgreSQL's catalog {name}, for which Django has connection.introspection,")
    if table is None and not (scope.reading.is_embedded and schema == "public"):
        raise invalid(f'relation "{name if schema == "public" else f"{schema}.{name}"}" does not exist')
    return table


def _table(parts: Tree, scope: Scope, _before: list[Relation]) -> Source:
    given = parts["relname"]
    name = name_in_text(parts)
    alias = scope.reading.new_alias(name)
    ctes = (each.ctes[given] for each in scope.outwards() if given in each.ctes and "schemaname" not in parts)
    relation: Relation
    if (cte := next(ctes, None)) is not None:
        cte.is_used = True
        source = cte.source
        relation = relation_of(cte.shapes, name, alias)
    else:
        table = table_named(parts, scope)
        source = sql_name(given if table is None else table.name), []
        relation = OpenRelation(name, alias) if table is None else TableRelation(name, alias, table)
    sql = source if source[0] == sql_name(alias) else fill("{0} AS {1}", source, (sql_name(alias), []))
    return Source(sql, [_renamed(relation, parts.get("alias"))])


def _subquery(parts: Tree, scope: Scope, before: list[Relation]) -> Source:
    tree = parts["subquery"]["SelectStmt"]
    name = parts.get("alias", {}).get("aliasname")
    if parts.get("lateral"):
        sql, relation = set_functions.lateral(scope.reading.read_select(tree, _beside(scope, before)))
        relation.name = name
    else:
        rows: Rows = scope.reading.read_select(tree, _beside(scope, ())).rows()
        alias = scope.reading.new_alias(name or "rows")
        sql = fill("({0}) AS {1}", rows.sql, (sql_name(alias), []))
        relation = relation_of(rows.shapes, name, alias)
    return Source(sql, [_renamed(relation, parts.get("alias"))])


def called(call: Tree, scope: Scope) -> tuple[Sql, Sequence[Column]]:
    """Return the item of FROM for a function that gives rows, and its columns. The last one numbers the rows."""
    name = name_of(call["funcname"])
    if name not in set_functions.FUNCTIONS:
        raise unsupported(f"the function {name}() in FROM")
    build, nodes = choose(name, set_functions.FUNCTIONS[name], read_all(call.get("args", []), scope))
    sql, relation = build(scope.reading, *nodes)
    return sql, relation.columns()


def _function(parts: Tree, scope: Scope, before: list[Relation]) -> Source:
    only_known(parts, "function in FROM", frozenset(("functions", "alias", "lateral", "ordinality")))
    call = parts["functions"][0]["List"]["items"][0].get("FuncCall")
    if call is None:
        raise unsupported("an expression in FROM")
    function = name_of(call["funcname"])
    # generate_series() becomes a subquery. SQLite has no LATERAL, so that cannot see the earlier items of FROM.
    sql, (*columns, place) = called(call, _beside(scope, () if function == "generate_series" else before))
    name = parts.get("alias", {}).get("aliasname", function)
    if len(columns) == 1 and columns[0].name == function:
        columns = [Column(name, columns[0].node)]
    if parts.get("ordinality") and place.node is None:
        raise unsupported(f"WITH ORDINALITY after {function}()")
    relation = Relation(name, None, [*columns, place] if parts.get("ordinality") else columns)
    relation.is_scalar = len(columns) == 1 and not parts.get("ordinality")
    return Source(sql, [_renamed(relation, parts.get("alias"))])


def _join(parts: Tree, scope: Scope, before: list[Relation]) -> Source:
    chain = [parts]  # a loop follows `a JOIN b JOIN c ...`
    while "JoinExpr" in chain[-1]["larg"]:
        chain.append(chain[-1]["larg"]["JoinExpr"])
    left = _source(chain[-1]["larg"], scope, before)
    for each in reversed(chain):
        left = _joined(left, _source(each["rarg"], scope, [*before, *left.relations]), each, scope)
    return left


def _joined(left: Source, right: Source, parts: Tree, scope: Scope) -> Source:
    only_known(parts, "join", frozenset(("jointype", "larg", "rarg", "quals", "usingClause", "isNatural")))
    kind = parts["jointype"]
    relations = [*left.relations, *right.relations]
    for side, optional_in in ((left, {"JOIN_RIGHT", "JOIN_FULL"}), (right, {"JOIN_LEFT", "JOIN_FULL"})):
        for each in side.relations if kind in optional_in else ():
            scope.reading.make_nullable(each)
    if "usingClause" in parts or parts.get("isNatural"):
        merged, condition = _merged(left, right, parts)
        for each in relations:
            each.is_visible = False
        relations.append(merged)
    else:
        condition = read_condition(parts.get("quals"), _beside(scope, relations), "JOIN/ON")
    on = ("1", []) if condition is None else value_sql(condition, scope.reading.compiler)
    sql = fill(f"{{0}} {_JOINS[kind]} {'({1})' if right.joins else '{1}'} ON {{2}}", left.sql, right.sql, on)
    return Source(sql, relations, left.joins | right.joins | {kind})


def _merged(left: Source, right: Source, parts: Tree) -> tuple[Relation, Any]:
    """Return the columns and the condition of a join with USING or NATURAL. Each shared column occurs only once."""
    sides = [visible_columns(side.relations) for side in (left, right)]
    names = words(parts.get("usingClause", []))
    if parts.get("isNatural"):
        others = {key_of(each.name) for each in sides[1]}
        names = [each.name for each in sides[0] if key_of(each.name) in others]
    shared = []
    conditions = []
    for name in names:
        pair = [_only(name, side) for side in sides]
        conditions.append(comparisons.compare("=", *pair))
        both, _ = unified(pair, "JOIN/USING")
        kept = {"JOIN_FULL": both, "JOIN_RIGHT": both[1:]}.get(parts["jointype"], both[:1])
        shared.append(Column(name, functions.chosen(django_functions.Coalesce, kept)))
    keys = set(map(key_of, names))
    rest = [each for side in sides for each in side if key_of(each.name) not in keys]
    return Relation(None, None, [*shared, *rest]), all_of(conditions) if conditions else None


def _only(name: str, columns: list[Column]) -> Any:
    found = [each.node for each in columns if key_of(each.name) == key_of(name)]
    if len(found) != 1:
        raise invalid(f'column "{name}" specified in USING clause must exist exactly once on each side')
    return found[0]


READERS: Final[dict[str, Callable[[Tree, Scope, list[Relation]], Source]]] = {
    "RangeVar": _table,
    "RangeSubselect": _subquery,
    "RangeFunction": _function,
    "JoinExpr": _join,
}

"""Reads INSERT, UPDATE and DELETE."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from django.db import ProgrammingError, models

from ....core.sqlite.text import folded
from ..constraints import with_conflict_target
from ..expressions import types
from ..expressions.sql import fill, joined
from ..translations import Sql
from .conversions import assignment, resolved
from .definitions import stored_expression
from .errors import invalid, only_known, unsupported
from .expressions import assigned_sql, read, read_condition
from .nodes import Row, value_sql
from .parser import Tree, nodes_of
from .rows import NOTHING, aliased, condition_sql, result_sql
from .scopes import Column, Scope, TableRelation, sql_name
from .selects import read_columns, read_ctes, read_select
from .sources import name_in_text, read_sources, table_named
from .tables import key_of
from .values import speller

CLAUSES: Final = frozenset(("onConflictClause", "returningList", "usingClause"))
_OF_INSERT: Final = frozenset(("cols", "selectStmt", "override"))
_PARTS: Final = CLAUSES | _OF_INSERT | {"relation", "withClause", "targetList", "whereClause", "fromClause"}


class Statement(NamedTuple):
    """The SQL of a statement, and the columns of its result."""

    sql: Sql
    columns: Sequence[Column] = ()


class _Write:
    """What the three kinds of writes share: a WITH clause, the table, and RETURNING.

    Our SQL gives the table no alias, since SQLite's RETURNING does not know one.
    """

    def __init__(self, tree: Tree, outer: Scope) -> None:
        only_known(tree, "write", _PARTS)
        self.tree = tree
        self.scope = outer.inner()
        self.compiler = outer.reading.compiler
        table = table_named(tree["relation"], outer)
        assert table is not None
        self.table = table
        self.name: Sql = (sql_name(table.name), [])
        outer.reading.aliases |= {folded(table.name), "excluded"}
        self.beginning = read_ctes(tree.get("withClause"), self.scope)
        self.target = TableRelation(name_in_text(tree["relation"]), table.name, table)

    def field(self, target: Tree) -> Any:
        """Return the field of a column that gets a value."""
        if "indirection" in target:
            raise unsupported("an assignment to a part of a column")
        if (field := self.table.field(target["name"])) is None:
            raise invalid(f'column "{target["name"]}" of relation "{self.table.name}" does not exist')
        return field

    def default_of(self, field: Any) -> Sql:
        defaults = {key_of(each.name): each.default for each in self.table.definition}
        stored = defaults.get(key_of(field.column))
        return "NULL" if stored is None else f"({stored.replace('%', '%%')})", []

    def value(self, tree: Tree, field: Any, scope: Scope, spell: Any = None) -> Sql:
        """Return the SQL of a column's new value."""
        if "SetToDefault" in tree:
            return self.default_of(field)
        if "MultiAssignRef" in tree:
            return self._member(tree["MultiAssignRef"], field, scope)
        return assigned_sql(tree, field, scope, spell)

    def assignments(self, targets: list[Tree], scope: Scope) -> Sql:
        """Return what follows SET."""
        parts = {}
        for target in (each["ResTarget"] for each in targets):
            field = self.field(target)
            if field.column in parts:
                raise invalid(f'multiple assignments to same column "{field.column}"')
            value = self.value(target["val"], field, scope)
            parts[field.column] = fill("{0} = {1}", (sql_name(field.column), []), value)
        return joined(", ", list(parts.values()))

    def _member(self, several: Tree, field: Any, scope: Scope) -> Sql:
        """Return one column's value in `SET (a, b) = ...`."""
        source = several["source"]
        if "RowExpr" in source:
            members = source["RowExpr"].get("args", [])
        else:
            row = read(source, scope)
            members = row.operands if isinstance(row, Row) else [row]
        if len(members) != several["ncolumns"]:
            raise invalid("number of columns does not match number of values")
        member = members[several["colno"] - 1]
        if "RowExpr" in source:
            return self.value(member, field, scope)
        return value_sql(assignment(member, field), self.compiler)

    def where(self, tree: Tree | None, scope: Scope) -> Sql:
        condition = read_condition(tree, scope, "WHERE")
        return NOTHING if condition is None else fill(" WHERE {0}", condition_sql(condition, self.compiler))

    def finished(self, sql: Sql) -> Statement:
        """Return the statement with its WITH clause and its RETURNING."""
        sql = joined("", [self.beginning, sql])
        if "returningList" not in self.tree:
            return Statement(sql)
        tables = (each["relname"] for kind, each in nodes_of(self.tree["returningList"]) if kind == "RangeVar")
        # In SQLite, such a subquery would see some of the statement's own changes.
        if key_of(self.table.name) in map(key_of, tables):
            raise unsupported("a subquery of the written table in RETURNING")
        columns, _ = read_columns(self.tree["returningList"], self.scope)
        if len(self.scope.relations) > 1:
            self._refuse_other_tables(len(columns))
        columns = [Column(name, resolved(node)) for name, node in columns]
        values = aliased([result_sql(each.node, self.compiler) for each in columns], [each.name for each in columns])
        return Statement(fill("{0} RETURNING {1}", sql, joined(", ", values)), columns)

    def _refuse_other_tables(self, count: int) -> None:
        """Refuse a RETURNING that uses another table than the written one, which SQLite does not allow.

        The list is read again with only the written table in scope. It must still give ``count`` columns.
        """
        alone = Scope(self.scope.reading, self.scope.outer, [self.target], self.scope.ctes)
        with suppress(ProgrammingError):
            if len(read_columns(self.tree["returningList"], alone)[0]) == count:
                return
        raise unsupported("RETURNING a value of another table than the written one")


def _has_subquery(trees: list[Tree]) -> bool:
    return any(kind == "SubLink" for kind, _ in nodes_of(trees))


def read_insert(tree: Tree, outer: Scope) -> Statement:
    write = _Write(tree, outer)
    if "selectStmt" not in tree:
        sql = fill("INSERT INTO {0} DEFAULT VALUES", write.name)
    else:
        listed = [write.field(each["ResTarget"]) for each in tree.get("cols", [])]
        query = tree["selectStmt"]["SelectStmt"]
        is_plain = "valuesLists" in query and query.keys() <= {"valuesLists", "limitOption", "op"}
        fields, rows = (_values if is_plain else _selected)(write, query, listed)
        if len({each.column for each in fields}) < len(fields):
            raise invalid("a column is specified more than once")
        names = ", ".join(sql_name(each.column) for each in fields)
        sql = fill("INSERT INTO {0} ({1}) {2}", write.name, (names, []), rows)
    write.scope.relations.append(write.target)
    if "onConflictClause" in tree:
        sql = joined(" ", [sql, _on_conflict(write, tree["onConflictClause"])])
    return write.finished(sql)


def _fields_for(count: int, listed: list[Any], write: _Write) -> list[Any]:
    """Return the fields for ``count`` values: the ``listed`` columns, or without a list the table's first columns."""
    fields = listed or write.table.fields[:count]
    if len(fields) != count:
        more, fewer = ("expressions", "target columns") if count > len(fields) else ("target columns", "expressions")
        raise invalid(f"INSERT has more {more} than {fewer}")
    return fields


def _values(write: _Write, query: Tree, listed: list[Any]) -> tuple[list[Any], Sql]:
    rows = [each["List"]["items"] for each in query["valuesLists"]]
    if len(set(map(len, rows))) > 1:
        raise invalid("VALUES lists must all be the same length")
    fields = _fields_for(len(rows[0]), listed, write)
    # A column that is DEFAULT in all rows is left out, since it may be generated.
    places = [place for place in range(len(fields)) if not all("SetToDefault" in row[place] for row in rows)] or [0]
    spellers = {place: speller(types.column_field(fields[place]), is_assigned=True) for place in places}
    written = [
        joined(", ", [write.value(row[place], fields[place], write.scope, spellers[place]) for place in places])
        for row in rows
    ]
    return [fields[place] for place in places], fill("VALUES ({0})", joined("), (", written))


def _selected(write: _Write, query: Tree, listed: list[Any]) -> tuple[list[Any], Sql]:
    select = read_select(query, write.scope).for_new_values()
    fields = _fields_for(len(select.columns), listed, write)
    values = [
        value_sql(assignment(each.node, field), write.compiler)
        for each, field in zip(select.columns, fields, strict=True)
    ]
    return fields, select.sql(values, needs_where=True)


def _on_conflict(write: _Write, clause: Tree) -> Sql:
    sql = fill("ON CONFLICT{0} DO ", _conflict_target(write, clause["infer"]) if "infer" in clause else NOTHING)
    if clause["action"] == "ONCONFLICT_NOTHING":
        return fill("{0}NOTHING", sql)
    if "infer" not in clause:
        raise invalid("ON CONFLICT DO UPDATE requires inference specification or constraint name")
    excluded = TableRelation("excluded", "excluded", write.table)
    excluded.is_visible = False
    scope = Scope(write.scope.reading, write.scope.outer, [write.target, excluded], write.scope.ctes)
    assignments = write.assignments(clause["targetList"], scope)
    return fill("{0}UPDATE SET {1}{2}", sql, assignments, write.where(clause.get("whereClause"), scope))


def _conflict_target(write: _Write, infer: Tree) -> Sql:
    """Return the columns of ON CONFLICT. SQLite finds an index only by the very text of its expressions."""
    connection = write.scope.reading.connection
    elements = [each["IndexElem"] for each in infer.get("indexElems", [])]
    if "conname" in infer:
        fields = _fields_of_constraint(write, infer["conname"])
    elif all("name" in each for each in elements):
        fields = [write.field(each) for each in elements]
    else:
        fields = []
    terms = [sql_name(each.column) for each in fields] or [_conflict_term(write, each) for each in elements]
    sql = f" ({', '.join(terms)})"
    if fields and all(hasattr(each, "model") for each in fields):
        sql = with_conflict_target(sql, fields, [each.column for each in fields], connection)
    if "whereClause" in infer:
        sql += f" WHERE {stored_expression(infer['whereClause'], write.target, write.scope)}"
    return sql, []


def _conflict_term(write: _Write, element: Tree) -> str:
    if "name" in element:
        return sql_name(write.field(element).column)
    return stored_expression(element["expr"], write.target, write.scope)


def _fields_of_constraint(write: _Write, name: str) -> list[Any]:
    for meta in (each._meta for each in write.table.models):
        if name == f"{meta.db_table}_pkey":
            return list(meta.pk_fields)
        for each in meta.constraints:
            is_of_fields = isinstance(each, models.UniqueConstraint) and each.fields and not each.condition
            if is_of_fields and key_of(each.name) == key_of(name):
                return [meta.get_field(field) for field in each.fields]
    raise unsupported(f"ON CONSTRAINT {name}, which is no UniqueConstraint of fields, unlike a list of columns,")


def read_update(tree: Tree, outer: Scope) -> Statement:
    write = _Write(tree, outer)
    scope = write.scope
    source = read_sources(tree.get("fromClause", []), scope)
    scope.relations.insert(0, write.target)
    if source is None and _has_subquery(tree["targetList"]):
        source = "(SELECT 1)", []  # with FROM, SQLite computes all new values before it changes the first row
    assignments = write.assignments(tree["targetList"], scope)
    others = NOTHING if source is None else fill(" FROM {0}", source)
    where = write.where(tree.get("whereClause"), scope)
    return write.finished(fill("UPDATE {0} SET {1}{2}{3}", write.name, assignments, others, where))


def read_delete(tree: Tree, outer: Scope) -> Statement:
    write = _Write(tree, outer)
    scope = write.scope
    source = read_sources(tree.get("usingClause", []), scope)
    scope.relations.insert(0, write.target)
    where = write.where(tree.get("whereClause"), scope)
    if source is not None:
        # SQLite lacks USING. In the subquery, the table's name means the subquery's own copy of the table.
        columns = [each.name for each in write.table.definition if each.is_key] or ["rowid"]
        key: Sql = (", ".join(f"{write.name[0]}.{sql_name(each)}" for each in columns), [])
        where = fill(" WHERE ({0}) IN (SELECT {0} FROM ({2}), {1}{3})", key, write.name, source, where)
    return write.finished(fill("DELETE FROM {0}{1}", write.name, where))

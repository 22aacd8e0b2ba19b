"""Reads the queries and the expressions within CREATE and ALTER. The rest of such a statement stays SQLite's.

PostgreSQL's parser says where a constraint begins, but not where it ends. The ends are found with SQLite's tokens.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Any, Final, TypeAlias

from django.db.models import DecimalField
from django.db.models.expressions import Col
from django.db.models.sql import Query

from ....core.sqlite.text import Token, located_tokens, outer_tokens
from ..translations import Sql
from .conversions import canonical, resolved
from .datatypes import BUILT_JSONB, field_of_value, kind_of_field, name_of_type
from .errors import OnlyForSqlite, unsupported
from .expressions import assigned_sql, constant_value, read
from .nodes import kind, value_sql
from .parameters import inlined
from .parser import Tree, name_of, nodes_of
from .rows import aliased
from .scopes import Column, Relation, Scope, TableRelation, column_of, sql_name
from .selects import read_select
from .sources import table_named
from .tables import declared_type_of, field_of_declared, named

Edit: TypeAlias = tuple[int, int, str]
"""The start and the end of a part of the text, and the SQL that replaces it."""
_Tokens: TypeAlias = Sequence[tuple[int, Token]]
"""The tokens of a text, each with its position."""

_SERIALS: Final = frozenset(("serial", "serial2", "serial4", "serial8", "smallserial", "bigserial"))


def stored_expression(tree: Tree, relation: Relation, scope: Scope, column: Any = None) -> str:
    """Return an expression on one table's columns in the SQL that a schema stores, which has no parameters.

    If it gives the value of a ``column``, it is converted to that field's type.
    """
    if isinstance(relation, TableRelation):
        relation = TableRelation(str(relation.name), None, relation.table)
    compiler = Query(None, alias_cols=False).get_compiler(connection=scope.reading.connection)
    parameters = scope.reading.parameters.as_constants()
    own = Scope(replace(scope.reading, compiler=compiler, parameters=parameters), relations=[relation])
    if column is None:
        return inlined(value_sql(resolved(read(tree, own)), compiler), with_floats=True)[0]
    return inlined(assigned_sql(tree, column, own), with_floats=True)[0]


def read_definition(statement: str, tree: Tree, text: str, scope: Scope) -> Sql:
    """Return the ``text`` of a CREATE or an ALTER with its queries and expressions translated for SQLite.

    ``statement`` is the parser's name for it, such as "IndexStmt". Raise OnlyForSqlite if nothing is to be replaced.
    """
    edits = sorted(_EDITS[statement](tree, text, scope)) if statement in _EDITS else []
    if not edits:
        raise OnlyForSqlite
    parts = []
    position = 0
    for start, end, sql in edits:
        parts += [text[position:start].replace("%", "%%"), sql]
        position = end
    return "".join([*parts, text[position:].replace("%", "%%")]), []


def _after_keyword(text: str, keyword: str) -> int:
    """Return the position just after the first ``keyword`` that is outside all parentheses."""
    return next(start + len(keyword) for start, token in outer_tokens(text) if token.text.upper() == keyword)


def _query(tree: Tree, text: str, scope: Scope, *, lists_types: bool) -> Iterator[Edit]:
    has_ending = "skipData" in tree.get("into", ()) or tree.get("withCheckOption") not in {None, "NO_CHECK_OPTION"}
    if has_ending or "SelectStmt" not in tree["query"]:  # left as it is, for SQLite to refuse
        return
    sql, columns = _stored_query(tree, scope)
    types = " ".join(name_of_type(field_of_value(each.node)) for each in columns)
    yield _after_keyword(text, "AS"), len(text), f" /* types: {types} */ {sql}" if lists_types else f" {sql}"


def _stored_query(tree: Tree, scope: Scope) -> tuple[str, list[Column]]:
    """Return the SQL of the query of a view or of CREATE TABLE AS, which has no parameters, and its columns."""
    constants = Scope(replace(scope.reading, parameters=scope.reading.parameters.as_constants()), ctes=scope.ctes)
    select = read_select(tree["query"]["SelectStmt"], constants).for_new_values().computed_once()
    nodes = [canonical(each) if field_of_value(each) is BUILT_JSONB else each for each in select.nodes]
    names = [each.name for each in select.columns]
    values = aliased([value_sql(each, scope.reading.compiler) for each in nodes], names)
    return inlined(select.sql(values), with_floats=True)[0], list(map(Column, names, nodes))


def read_table_as(tree: Tree, scope: Scope) -> tuple[str, Sql] | None:
    """Return a CREATE TABLE and an INSERT for a CREATE TABLE AS, or None if SQLite's own would keep the types."""
    into = tree["into"]
    is_plain = into.keys() <= {"rel", "onCommit", "skipData"} and into["onCommit"] == "ONCOMMIT_NOOP"
    if not (is_plain and tree["objtype"] == "OBJECT_TABLE" and "SelectStmt" in tree["query"]):
        return None
    name = into["rel"]["relname"]
    if "schemaname" in into["rel"] or (tree.get("if_not_exists") and scope.reading.catalog.definition(name)):
        return None
    sql, columns = _stored_query(tree, scope)
    if {kind(each.node) for each in columns} <= {"integer", "float", "text", "other"} and "skipData" not in into:
        return None
    listed = ", ".join(f"{sql_name(name)} {declared_type_of(_field_to_store(node))}" for name, node in columns)
    temporary = "TEMP " * (into["rel"]["relpersistence"] == "t")
    rows = f"SELECT * FROM ({sql}) LIMIT 0" if "skipData" in into else sql
    return f"CREATE {temporary}TABLE {sql_name(name)} ({listed})", (f"INSERT INTO {sql_name(name)} {rows}", [])


def _field_to_store(node: Any) -> Any:
    """Return the type of a new table's column. Only the copy of a decimal's column keeps its digits and places."""
    field = node.output_field if type(node) is Col else None
    return field if isinstance(field, DecimalField) else field_of_value(node)


def _parenthesis_after(tokens: _Tokens, position: int) -> tuple[int, int]:
    """Return the positions of the first opening parenthesis from a position on, and of its closing one."""
    opened = []
    for start, token in tokens:
        if start >= position and token.text == "(":
            opened.append(start)
        elif opened and token.text == ")":
            if len(opened) == 1:
                return opened[0], start
            opened.pop()
    raise OnlyForSqlite


def _target(relation: Tree, scope: Scope) -> TableRelation:
    table = table_named(relation, scope)
    assert table is not None
    return TableRelation(relation["relname"], None, table)


def _index(tree: Tree, text: str, scope: Scope) -> Iterator[Edit]:
    elements = [each["IndexElem"] for each in tree["indexParams"]]
    if "whereClause" not in tree and not any("expr" in each for each in elements):
        return
    relation = _target(tree["relation"], scope)
    tokens = list(located_tokens(text))
    opening, closing = _parenthesis_after(tokens, 0)
    inner = text[opening + 1 : closing]
    commas = [opening + 1 + start for start, token in outer_tokens(inner) if token.text == ","]
    for element, (before, _) in zip(elements, pairwise([opening, *commas, closing]), strict=True):
        if "expr" in element:
            _, end = _parenthesis_after(tokens, before + 1)
            yield before + 1, end + 1, stored_expression(element["expr"], relation, scope)
    if "whereClause" in tree:
        yield _after_keyword(text, "WHERE"), len(text), f" {stored_expression(tree['whereClause'], relation, scope)}"


def _declared_field(definition: Tree) -> Any:
    type_name = definition.get("typeName", {"names": []})
    sizes = ",".join(str(constant_value(each.get("A_Const", {}))) for each in type_name.get("typmods", ()))
    declared_type = f"{name_of(type_name['names'])}{sizes and f'({sizes})'}{'[]' * ('arrayBounds' in type_name)}"
    field = named(field_of_declared(declared_type), definition["colname"])
    field.declared_type = declared_type
    return field


def _table(tree: Tree, text: str, scope: Scope) -> Iterator[Edit]:
    nodes = list(nodes_of(tree.get("tableElts") or tree.get("cmds") or []))
    definitions = [parts for name, parts in nodes if name == "ColumnDef"]
    name = tree["relation"]["relname"]
    # SQLite does not number the rows of a `serial` column, so that type is refused, except in the CREATE TABLE of a
    # model's table. There, `migrate` later reports a key that gives new rows no id, and says how to repair it.
    is_models = "cmds" not in tree and scope.reading.catalog.has_model(name)
    serials = _SERIALS & {name_of(each["typeName"]["names"]) for each in definitions if "typeName" in each}
    if serials and not is_models:
        raise unsupported(f"the type {min(serials)}, which gives no numbers here, unlike integer PRIMARY KEY,")
    constraints = [parts for name, parts in nodes if name == "Constraint" and "raw_expr" in parts]
    if not constraints:
        return
    present = _target(tree["relation"], scope).columns() if "cmds" in tree else []
    fields = list(map(_declared_field, definitions))
    relation = Relation(name, None, [*present, *(Column(each.column, column_of(None, each)) for each in fields)])
    columns = _filled_columns(definitions, fields)
    tokens = list(located_tokens(text))
    encoded = text.encode()
    for each in constraints:
        column = columns.get(each["location"])
        if span := _span_of_expression(each, tokens, len(encoded[: each["location"]].decode()), column):
            yield *span, _parenthesized(stored_expression(each["raw_expr"], relation, scope, column))


def _parenthesized(sql: str) -> str:
    """Return an expression in one pair of parentheses. A migration knows Django's own checks by their text."""
    while sql.startswith("(") and _parenthesis_after(list(located_tokens(sql)), 0)[1] == len(sql) - 1:
        sql = sql[1:-1]
    return f"({sql})"


def _filled_columns(definitions: list[Tree], fields: list[Any]) -> dict[int, Any]:
    """Return the field that each default or generated value fills, by the position of that constraint."""
    return {
        each["Constraint"].get("location"): field
        for definition, field in zip(definitions, fields, strict=True)
        for each in definition.get("constraints", ())
        if each["Constraint"]["contype"] in {"CONSTR_DEFAULT", "CONSTR_GENERATED"}
    }


def _span_of_expression(constraint: Tree, tokens: _Tokens, position: int, column: Any) -> tuple[int, int] | None:
    """Return where a constraint's expression stands, or None for a default that SQLite takes as it is."""
    if constraint["contype"] == "CONSTR_DEFAULT":
        following = [(start, token) for start, token in tokens if start >= position]
        keyword = next(place for place, (_, token) in enumerate(following) if token.text.upper() == "DEFAULT")
        start, token = following[keyword + 1]
        if token.text != "(":
            is_string = "sval" in constraint["raw_expr"].get("A_Const", ())
            needs_spelling = is_string and column is not None and kind_of_field(column) not in {"text", "other"}
            is_converted = needs_spelling or "SQLValueFunction" in constraint["raw_expr"]
            return (start, start + len(token.text)) if is_converted else None
    opening, closing = _parenthesis_after(tokens, position)
    return opening, closing + 1


_EDITS: Final[dict[str, Any]] = {
    "ViewStmt": lambda *arguments: _query(*arguments, lists_types=True),
    "CreateTableAsStmt": lambda *arguments: _query(*arguments, lists_types=False),
    "IndexStmt": _index,
    "CreateStmt": _table,
    "AlterTableStmt": _table,
}

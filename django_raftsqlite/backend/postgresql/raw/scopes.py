"""Finds the fields whose values an operand of raw SQL can have."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from itertools import pairwise
from typing import Any, Final, TypeAlias

import apsw
from django.db import models

from ....core.common.interruptions import suppress
from ....core.exceptions import Error
from ....core.sqlite.text import folded
from ...gateway import gateway
from ..containers import is_array
from ..expressions.types import BIGINT, type_of_field
from ..marker import look_up
from .outline import COMPOUNDS, NOTHING, Node, at, descendants, items, selected

Columns: TypeAlias = Mapping[str, Any]
"""The fields of a table, by their columns' names in lower case."""
Tables: TypeAlias = Callable[[str], Columns]
"""A function that returns a table's fields, which are none for any other name."""

Operand: TypeAlias = tuple[Node, "Scope"]
"""An operand, and the scope in which it stands."""

WHOLE: Final[Any] = models.BigIntegerField(null=True)
"""Stands for an integer of SQLite that is a decimal or a float on PostgreSQL, so that a division keeps its rest."""
_INTEGER: Final[Any] = models.IntegerField(null=True)
_TEXT: Final[Any] = models.TextField(null=True)
_FLOAT: Final[Any] = models.FloatField(null=True)
_DATE: Final[Any] = models.DateField(null=True)
_DATETIME: Final[Any] = models.DateTimeField(null=True)
_CLOCKS: Final = {"current_date": _DATE, "current_timestamp": _DATETIME, "current_time": models.TimeField()}
_RESULTS: Final = {
    "date": _DATE,
    "date_trunc": _DATETIME,
    **dict.fromkeys(("concat", "concat_ws"), _TEXT),
    **dict.fromkeys(("avg", "date_part", "sqrt", "exp", "ln", "log"), _FLOAT),
    **dict.fromkeys(("count", "length", "char_length", "strpos", "row_number", "rank", "dense_rank"), _INTEGER),
}
_CAST_RESULTS: Final = {
    **dict.fromkeys(("int", "integer", "smallint"), _INTEGER),
    **dict.fromkeys(("real", "float", "double"), _FLOAT),
    "bigint": models.BigIntegerField(null=True),
}
_PASSING_ON: Final = frozenset(("coalesce", "nullif", "min", "max", "abs", "sum", "lag", "lead"))
_OF_TEXT: Final = frozenset(
    ("lower", "upper", "trim", "ltrim", "rtrim", "substr", "substring", "replace", "split_part")
)
_OF_FIRST: Final = _OF_TEXT | {"first_value", "last_value", "nth_value"}
"""The functions whose result has the type of any argument, and those whose result has the type of the first."""
_DECLARED: Final[dict[str, Any]] = {
    **dict.fromkeys(("decimal", "numeric"), models.DecimalField),
    **dict.fromkeys(("datetime", "timestamp", "timestamptz"), models.DateTimeField),
    **dict.fromkeys(("bool", "boolean"), models.BooleanField),
    **dict.fromkeys(("varchar", "text"), models.TextField),
    "date": models.DateField,
    "time": models.TimeField,
    "real": models.FloatField,
}
_COLUMNS: Final = """SELECT lower(name), lower(type), "notnull", pk FROM pragma_table_xinfo(?)"""


def kind_of(field: Any) -> str:
    """Return the kind of a field's type, as :class:`~..expressions.types.Type` has it, or "array"."""
    return "array" if is_array(field) else type_of_field(field).kind


def tables_of(found: Iterable[Any]) -> dict[str, Columns]:
    """Return the fields of some models, by table."""
    tables: dict[str, dict[str, Any]] = {}
    for model in found:
        fields = {folded(each.column): each for each in model._meta.local_concrete_fields}
        tables.setdefault(folded(model._meta.db_table.strip('"')), {}).update(fields)
    return dict(tables)


def stored_columns(connection: Any, table: str, declared: Columns, *, is_local: bool) -> Columns:
    """Return the fields of a table as it is now. A model's field counts only if it still has the column's type.

    A model's table that does not exist yet has fields without a type. With ``is_local``, this node's file decides,
    which never waits, and is no read of the connection's transaction.
    """
    found = {}
    columns = _local_columns(connection, table) if is_local else look_up(connection, _COLUMNS, table)
    for name, type_name, is_required, is_key in columns:
        field = declared.get(name)
        if field is None or str(field.db_type(connection)).lower() != type_name or field.null == bool(is_required):
            field_class = _DECLARED.get(type_name.partition("(")[0].strip(), models.Field)
            field = field_class(name=name, null=not (is_required or is_key), primary_key=bool(is_key))
        found[name] = field
    return found or {name: models.Field(name=name, null=True) for name in declared}


def _local_columns(connection: Any, table: str) -> list[Any]:
    # The statement itself reports the node's troubles.
    with suppress(Error, apsw.Error), gateway(connection.alias).reading() as file:
        return file.execute(_COLUMNS, (table,)).fetchall()
    return []


class Scope:
    """The tables that one pair of parentheses names, within those around it.

    ``tables`` has their fields by name and by alias. ``everywhere`` has those of the whole text, and ``aliases`` the
    operands that the text names with AS, each with its scope.
    """

    def __init__(self, node: Node, find: Tables, outer: Scope | None, given: Mapping[str, Columns]) -> None:
        self.outer = outer
        self.tables = dict(given)
        self.everywhere: dict[str, Columns] = outer.everywhere if outer else {}
        self.aliases: dict[str, list[tuple[Node, Scope]]] = outer.aliases if outer else {}
        self.inner: dict[Node, Scope] = {}
        nodes = node.parts
        for place, each in enumerate(nodes):
            alias = at(nodes, place + 1 + (at(nodes, place + 1).word == "as"))
            is_source = at(nodes, place - 1).word in {"from", "join", ",", "update", "into", "table", "on"}
            if each.kind in {"name", "call"} and is_source and (columns := find(each.text)):
                self.tables[each.text] = columns
                self.tables[alias.text if alias.kind == "name" else each.text] = columns
            elif each.is_operand and alias.kind == "name":
                self.aliases.setdefault(alias.text, []).append((each, self))
            if each.parts:
                self.inner[each] = Scope(each, find, self, {})
        self.everywhere.update(self.tables)
        self._name_columns(nodes)

    def _name_columns(self, nodes: list[Node]) -> None:
        """Add the aliases that name a column by its position: those after a CTE's name, and a union's first ones."""
        first, *others = self.results(nodes) or [[]]
        aliases = [each[-1] if len(each) > 1 else NOTHING for each in selected(nodes)][: len(first)]
        named = [(aliases, others)]
        for place, each in enumerate(nodes):
            body = at(nodes, place + 2)
            if each.kind == "call" and at(nodes, place + 1).word == "as" and body in self.inner:
                named.append((each.parts[0].parts[::2], self.rows(body)))
        for names, rows in named:
            for name, operand in (pair for row in rows for pair in zip(names, row, strict=False)):
                if name.kind == "name":
                    self.aliases.setdefault(name.text, []).append(operand)

    def results(self, nodes: list[Node]) -> list[list[Operand]]:
        """Return the columns of each SELECT, and of each row of VALUES, among this scope's nodes."""
        found = []
        for place, node in enumerate(nodes):
            if node.word == "select":
                found.append([(_value(each), self) for each in selected(nodes[place:])])
            elif node.word == "values":
                groups = items(nodes[place + 1 :], "on", "returning", ";", *COMPOUNDS)
                found += [row for each in groups for row in self.rows(each[0])]
        return found

    def rows(self, node: Node) -> list[list[Operand]]:
        """Return the rows of a subquery, the one row of a list in parentheses, or a row of any other operand."""
        if node.kind != "group":
            return [[(node, self)]]
        inner = self.inner.get(node, self)
        if is_query(node):
            return inner.results(node.parts)
        return [[(_value(each), inner) for each in items(node.parts)]]

    def fields(self, node: Node, seen: frozenset[str] = frozenset()) -> list[Any]:
        """Return the fields whose values one of this scope's operands can have. ``seen`` are aliases to pass over."""
        if node.kind == "name":
            return self._named(node, seen)
        if node.kind == "number":
            return [] if node.text.lstrip("-").isdigit() else [_FLOAT]
        if node.kind == "call":
            return self._of_call(node, seen)
        if node.kind == "chain" and any(each.word == "||" for each in node.parts):
            return [_TEXT]
        if node.kind == "chain" and any(each.word == "->>" for each in node.parts):
            return []
        return [field for each, scope in self.passed_on(node) for field in scope.fields(each, seen)]

    def _of_call(self, call: Node, seen: frozenset[str]) -> list[Any]:
        if call.text in _RESULTS:
            return [_RESULTS[call.text]]
        if call.text == "cast":
            return _among([_CAST_RESULTS], cast_target(call).text)
        rounds = call.text in {"floor", "ceil", "ceiling"}
        operands = self.inner.get(call, self).arguments(call) if rounds else self.passed_on(call)
        found = [field for each, scope in operands for field in scope.fields(each, seen)]
        kinds = set(map(kind_of, found))
        if rounds:
            return [WHOLE] if kinds and kinds <= {"integer", "numeric"} else []
        if kinds == {"integer"} and call.text == "sum" and BIGINT in map(type_of_field, found):
            return [WHOLE]
        return [_TEXT] if kinds == {"integer"} and call.text in _OF_TEXT else found

    def kinds(self, node: Node) -> set[str]:
        """Return the kinds of an operand's :meth:`fields`."""
        return set(map(kind_of, self.fields(node)))

    def passed_on(self, node: Node) -> list[tuple[Node, Scope]]:
        """Return the operands within one that give it their type, each with its scope."""
        inner = self.inner.get(node, self)
        if node.kind == "call":
            arguments = inner.arguments(node)
            return arguments if node.text in _PASSING_ON else arguments[:1] if node.text in _OF_FIRST else []
        if node.kind == "case":
            return [(each, inner) for before, each in pairwise(node.parts) if before.word in {"then", "else"}]
        if node.kind == "chain":
            return [(each, inner) for each in node.parts[::2]]
        if is_query(node):
            return [operand for row in self.rows(node) for operand in row[:1]]
        return [(each[0], inner) for each in items(node.parts) if len(each) == 1]

    def arguments(self, call: Node) -> list[tuple[Node, Scope]]:
        """Return the first operand of each argument of the call that this scope is for."""
        group = call.parts[0]
        found = (next((each for each in item if each.is_operand), None) for item in items(group.parts, "order"))
        return [(each, self.inner.get(group, self)) for each in found if each is not None]

    def leaves(self, node: Node) -> list[Node]:
        """Return the constants and parameters that can be an operand's value."""
        if node.kind in {"parameter", "string", "number"}:
            return [node]
        if node.kind in {"chain", "signed"} or (
            node.kind == "call" and node.text not in _PASSING_ON - {"lag", "lead"}
        ):
            return []
        return [leaf for each, scope in self.passed_on(node) for leaf in scope.leaves(each)]

    def terms(self, node: Node) -> list[Node]:
        """Return the parameters from which an operand's value is computed, or which can be that value."""
        if node.kind == "parameter":
            return [node]
        return [term for each, scope in self.passed_on(node) for term in scope.terms(each)]

    def _named(self, node: Node, seen: frozenset[str]) -> list[Any]:
        name = node.text
        scope: Scope | None = self
        while scope is not None:
            if node.qualifier in scope.tables:
                return _among([scope.tables[node.qualifier]], name)
            if not node.qualifier and (found := _among(scope.tables.values(), name)):
                return found
            scope = scope.outer
        if name in self.aliases and name not in seen:
            return [field for each, scope in self.aliases[name] for field in scope.fields(each, seen | {name})]
        return [_CLOCKS[name]] if name in _CLOCKS else _among(self.everywhere.values(), name)


def is_query(node: Node) -> bool:
    """Return whether an operand is a subquery."""
    return node.kind == "group" and at(node.parts, 0).word in {"select", "with", "values"}


def cast_target(call: Node) -> Node:
    """Return the type that a call of CAST names."""
    return next((after for node, after in pairwise(call.parts[0].parts) if node.word == "as"), NOTHING)


def _value(item: list[Node]) -> Node:
    """Return the operand that an item of a list is, apart from its alias. A condition is none."""
    rest = [each.word or each.kind for each in item[1:]]
    return item[0] if rest in ([], ["name"], ["as", "name"]) else NOTHING


def has_outer_join(whole: Node) -> bool:
    """Return whether a text can give NULL for a column that stores none."""
    return any(each.word in {"left", "right", "full", "union"} for each in descendants(whole))


def _among(tables: Iterable[Columns], name: str) -> list[Any]:
    return [columns[name] for columns in tables if name in columns]

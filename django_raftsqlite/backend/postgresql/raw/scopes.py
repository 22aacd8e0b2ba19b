"""Finds the fields whose values an operand of raw SQL can have."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from itertools import pairwise
from typing import Any, Final, TypeAlias

from django.db import models

from ....core.sqlite.text import folded
from ..containers import is_array
from ..expressions.types import type_of_field
from ..marker import look_up
from .outline import Node, at, descendants, items, selected

Columns: TypeAlias = Mapping[str, Any]
"""The fields of a table, by their columns' names in lower case."""
Tables: TypeAlias = Callable[[str], Columns]
"""A function that returns a table's fields, which are none for any other name."""

_TEXT: Final[Any] = models.TextField(null=True)
_FLOAT: Final[Any] = models.FloatField(null=True)
_DATE: Final[Any] = models.DateField(null=True)
_DATETIME: Final[Any] = models.DateTimeField(null=True)
_CLOCKS: Final = {"current_date": _DATE, "current_timestamp": _DATETIME, "current_time": models.TimeField()}
_RESULTS: Final = {"date": _DATE, "date_trunc": _DATETIME, "avg": _FLOAT, "date_part": _FLOAT}
_PASSING_ON: Final = frozenset(("coalesce", "nullif", "min", "max", "abs", "sum", "lag", "lead"))
_OF_FIRST: Final = frozenset(
    ("first_value", "last_value", "nth_value", "lower", "upper", "trim", "ltrim", "rtrim", "substr", "substring")
) | {"replace", "split_part", "concat"}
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


def stored_columns(connection: Any, table: str, declared: Columns) -> Columns:
    """Return the fields of a table as it is now. A model's field counts only if it still has the column's type.

    A model's table that does not exist yet has fields without a type.
    """
    found = {}
    for name, type_name, is_required, is_key in look_up(connection, _COLUMNS, table):
        field = declared.get(name)
        if field is None or str(field.db_type(connection)).lower() != type_name or field.null == bool(is_required):
            field_class = _DECLARED.get(type_name.partition("(")[0].strip(), models.Field)
            field = field_class(name=name, null=not (is_required or is_key), primary_key=bool(is_key))
        found[name] = field
    return found or {name: models.Field(name=name, null=True) for name in declared}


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

    def fields(self, node: Node, seen: frozenset[str] = frozenset()) -> list[Any]:
        """Return the fields whose values one of this scope's operands can have. ``seen`` are aliases to pass over."""
        if node.kind == "name":
            return self._named(node, seen)
        if node.kind == "number":
            return [] if node.text.lstrip("-").isdigit() else [_FLOAT]
        if node.kind == "call" and node.text in _RESULTS:
            return [_RESULTS[node.text]]
        if node.kind == "chain" and any(each.word == "||" for each in node.parts):
            return [_TEXT]
        if node.kind == "chain" and any(each.word == "->>" for each in node.parts):
            return []
        return [field for each, scope in self.passed_on(node) for field in scope.fields(each, seen)]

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
        is_query = at(node.parts, 0).word in {"select", "with"}
        found = selected(node.parts)[:1] if is_query else [each for each in items(node.parts) if len(each) == 1]
        return [(each[0], inner) for each in found]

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


def has_outer_join(whole: Node) -> bool:
    """Return whether a text can give NULL for a column that stores none."""
    return any(each.word in {"left", "right", "full", "union"} for each in descendants(whole))


def _among(tables: Iterable[Columns], name: str) -> list[Any]:
    return [columns[name] for columns in tables if name in columns]

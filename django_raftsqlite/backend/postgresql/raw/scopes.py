"""Finds the fields whose values an operand of raw SQL can have."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any, Final, TypeAlias

from django.db import models

from ..containers import is_array
from ..expressions.types import BIGINT, type_of_field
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
_BOOLEAN: Final[Any] = models.BooleanField(null=True)
_CONSTANTS: Final = {
    "current_date": _DATE,
    "current_timestamp": _DATETIME,
    "current_time": models.TimeField(),
    "true": _BOOLEAN,
    "false": _BOOLEAN,
}
_CONDITIONS: Final = frozenset(("=", "<>", "!=", "<", "<=", ">", ">=", "is", "in", "like", "between", "exists"))
_CLAUSES: Final = frozenset(("select", "from", "where", "by", "having", "set", "values", "returning", "with"))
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


def kind_of(field: Any) -> str:
    """Return the kind of a field's type, as :class:`~..expressions.types.Type` has it, or "array"."""
    return "array" if is_array(field) else type_of_field(field).kind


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
        sources = set(_sources(nodes))
        for place, each in enumerate(nodes):
            alias = at(nodes, place + 1 + (at(nodes, place + 1).word == "as"))
            if each in sources and (columns := find(each.text)):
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
        if at(nodes, 0).word == "values":
            names = [Node("name", f"column{place + 1}", 0, 0) for place in range(len(first))]
            named.append((names, [first, *others]))
        for place, each in enumerate(nodes):
            rest = nodes[place + 2 : place + 5]
            body = next((node for node in rest if node.word not in {"not", "materialized"}), NOTHING)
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
        if node.kind == "chain" and (operators := {each.word for each in node.parts} & {"||", "->>"}):
            return [_TEXT] if "||" in operators else []
        if _is_condition(node):
            return [_BOOLEAN]
        return [field for each, scope in self.passed_on(node) for field in scope.fields(each, seen)]

    def _of_call(self, call: Node, seen: frozenset[str]) -> list[Any]:
        if call.text in _RESULTS:
            return [_RESULTS[call.text]]
        if call.text == "cast":
            return _among([_CAST_RESULTS], cast_target(call).text)
        rounds = call.text in {"floor", "ceil", "ceiling", "trunc", "sign"}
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

    def leaves(self, node: Node, seen: frozenset[str] = frozenset()) -> list[Node]:
        """Return the constants and parameters that can be an operand's value. ``seen`` are aliases to pass over."""
        if node.kind == "name" and node.text not in seen and self._in_tables(node) is None:
            named = self.aliases.get(node.text, ())
            return [leaf for each, scope in named for leaf in scope.leaves(each, seen | {node.text})]
        if node.kind in {"parameter", "string", "number"}:
            return [node]
        if node.kind in {"chain", "signed"} or (
            node.kind == "call" and node.text not in _PASSING_ON - {"lag", "lead"}
        ):
            return []
        return [leaf for each, scope in self.passed_on(node) for leaf in scope.leaves(each, seen)]

    def terms(self, node: Node) -> list[Node]:
        """Return the parameters from which an operand's value is computed, or which can be that value."""
        if node.kind == "parameter":
            return [node]
        return [term for each, scope in self.passed_on(node) for term in scope.terms(each)]

    def _in_tables(self, node: Node) -> list[Any] | None:
        """Return the fields that a name has in the nearest tables, or None if it is no table's column."""
        name = node.text
        scope: Scope | None = self
        while scope is not None:
            if node.qualifier in scope.tables:
                return _among([scope.tables[node.qualifier]], name)
            if not node.qualifier and (found := _among(scope.tables.values(), name)):
                return found
            scope = scope.outer
        return None

    def _named(self, node: Node, seen: frozenset[str]) -> list[Any]:
        name = node.text
        if (found := self._in_tables(node)) is not None:
            return found
        if name in self.aliases and name not in seen:
            return [field for each, scope in self.aliases[name] for field in scope.fields(each, seen | {name})]
        return [_CONSTANTS[name]] if name in _CONSTANTS else _among(self.everywhere.values(), name)


def _sources(nodes: list[Node]) -> Iterator[Node]:
    """Yield the nodes that stand where a table's name can."""
    clause = ""
    for before, node in pairwise(nodes):
        clause = before.word if before.word in _CLAUSES else clause
        is_listed = before.word == "," and clause == "from"
        is_indexed = before.word == "on" and not clause
        is_source = is_listed or is_indexed or before.word in {"from", "join", "update", "into", "table"}
        if is_source and node.kind in {"name", "call"}:
            yield node


def _is_condition(node: Node) -> bool:
    words = {each.word for each in node.parts} if node.kind == "group" and not is_query(node) else set()
    return "," not in words and not words.isdisjoint(_CONDITIONS)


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

"""Finds the fields whose values an operand of raw SQL can have."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import pairwise, takewhile
from typing import Any, Final, NamedTuple, TypeAlias

from django.db import models

from ....core.common.properties import cached_property
from ..containers import is_array
from ..expressions.types import BIGINT, type_of_field
from . import functions
from .functions import AVERAGE, BIG_INTEGER, BOOLEAN, DATE, DATETIME, FLOAT, FRACTION, INTEGER, TEXT, WHOLE
from .outline import COMPOUNDS, NOTHING, Node, at, body_of, descendants, is_query, is_star, items, selected

Columns: TypeAlias = Mapping[str, Any]
"""The fields of a table, by their columns' names in lower case."""
Tables: TypeAlias = Callable[[str], Columns]
"""A function that returns a table's fields, which are none for any other name."""

Operand: TypeAlias = tuple[Node, "Scope"]
"""An operand, and the scope in which it stands."""

_CONSTANTS: Final = {
    "current_date": DATE,
    "current_timestamp": DATETIME,
    "current_time": models.TimeField(),
    "true": BOOLEAN,
    "false": BOOLEAN,
}
_CONDITIONS: Final = frozenset(("=", "<>", "!=", "<", "<=", ">", ">=", "is", "in", "like", "between", "exists"))
BITWISE: Final = frozenset(("&", "|", "~", "<<", ">>"))
_CLAUSES: Final = frozenset(("select", "from", "where", "by", "having", "set", "values", "returning", "with"))
_CAST_RESULTS: Final = {
    **dict.fromkeys(("int", "integer", "smallint"), INTEGER),
    **dict.fromkeys(("real", "float", "double"), FLOAT),
    "bigint": BIG_INTEGER,
}


def kind_of(field: Any) -> str:
    """Return the kind of a field's type, as :class:`~..expressions.types.Type` has it, or "array"."""
    return "array" if is_array(field) else type_of_field(field).kind


class Derived:
    """A subquery in FROM, or a CTE. It has the ``nodes`` of its query, their ``scope``, and maybe declared names."""

    def __init__(self, nodes: list[Node], scope: Callable[[], Scope], declared: Iterable[str] = ()) -> None:
        self._nodes = nodes
        self._scope = scope
        self._names: list[str] | None = list(declared) or None

    @property
    def names(self) -> list[str]:
        """The names of the columns, up to the first that is not known."""
        if self._names is None:
            self._names = []  # for a query that names itself
            self._names = self._scope().names(self._nodes)
        return self._names

    @cached_property
    def _rows(self) -> list[list[Operand]]:
        return self._scope().results(self._nodes)

    def operands(self, name: str) -> list[Operand]:
        """Return what a column is in each SELECT or row."""
        if name not in self.names:
            return []
        place = self.names.index(name)
        return [row[place] for row in self._rows if place < len(row)]


class Source(NamedTuple):
    """A table or a ``derived`` one, under the ``name`` that it gets at the position ``start`` of the text."""

    name: str
    start: int
    columns: Columns
    derived: Derived | None = None

    @property
    def names(self) -> list[str]:
        """The names of the columns, as far as they are known."""
        return self.derived.names if self.derived else list(self.columns)

    def column(self, name: str) -> Node:
        """Return an operand for a column that the text only implies."""
        return Node("name", name, self.start, self.start, qualifier=self.name, is_implied=True)


class Meanings(NamedTuple):
    """What a name can stand for: the ``fields`` of tables, and the ``operands`` of subqueries."""

    fields: list[Any]
    operands: list[Operand]


class Scope:
    """The tables that one pair of parentheses names, within those around it.

    ``tables`` has their fields by name. ``everywhere`` has those of the whole text, and ``aliases`` the operands that
    the text names with AS, each with its scope. Those two explain a name that no table in reach has.
    """

    def __init__(self, node: Node, find: Tables, outer: Scope | None, given: Mapping[str, Columns]) -> None:
        self.outer = outer
        self.tables = dict(given)
        self.everywhere: dict[str, Columns] = outer.everywhere if outer else {}
        self.aliases: dict[str, list[Operand]] = outer.aliases if outer else {}
        nodes = node.parts
        self._ctes: dict[str, Derived] = outer._ctes if outer else {}
        self._boundaries = [each.start for each in nodes if each.word in COMPOUNDS or each.word == ";"]
        for place, each in enumerate(nodes):
            alias = _alias(nodes, place)
            if each.is_operand and alias:
                self.aliases.setdefault(alias, []).append((each, self))
            if each.kind in {"name", "call"} and (body := body_of(nodes, place)) is not NOTHING:
                declared = (name.text for name in at(each.parts, 0).parts[::2])
                self._ctes = {**self._ctes, each.text: self._derived([body], declared)}
        self.inner: dict[Node, Scope] = {each: Scope(each, find, self, {}) for each in nodes if each.parts}
        self._sources = [Source(name, -1, columns) for name, columns in given.items()]
        self._sources += [self._source(path, alias, find) for path, alias in _sources(nodes)]
        self.everywhere.update(self.tables)

    def _derived(self, path: list[Node], declared: Iterable[str] = ()) -> Derived:
        def scope() -> Scope:
            found = self
            for each in path:
                found = found.inner[each]
            return found

        return Derived(path[-1].parts, scope, declared)

    def _source(self, path: list[Node], alias: str, find: Tables) -> Source:
        node = path[-1]
        if node.kind == "group":
            return Source(alias or f"({node.start})", node.start, {}, self._derived(path))
        if node.text in self._ctes:
            return Source(alias or node.text, node.start, {}, self._ctes[node.text])
        if columns := find(node.text):
            self.tables[node.text] = columns
        return Source(alias or node.text, node.start, columns)

    def in_reach(self, node: Node) -> list[Source]:
        """Return this scope's sources, without those of another statement or another SELECT of a union."""
        branch = bisect(self._boundaries, node.start)
        return [each for each in self._sources if each.start < 0 or bisect(self._boundaries, each.start) == branch]

    def _listed(self, nodes: list[Node]) -> list[list[Node]]:
        """Return the first SELECT's columns, with names for a `*`. They end where those are not known."""
        found = []
        for column in selected(nodes):
            if not is_star(column):
                found.append(column)
                continue
            (star,) = column
            for source in self.in_reach(star):
                if source.start > star.start and star.qualifier in {"", source.name}:
                    if not (names := source.names):
                        return found
                    found += [[Node("name", each, star.start, star.end, [], source.name, "", True)] for each in names]
        return found

    def names(self, nodes: list[Node]) -> list[str]:
        """Return the names of the result columns of the query among this scope's nodes."""
        if at(nodes, 0).word == "values":
            return [f"column{place + 1}" for place in range(len(items(at(nodes, 1).parts)))]
        return [each[-1].text if each[-1].kind == "name" else "" for each in self._listed(nodes)]

    def results(self, nodes: list[Node]) -> list[list[Operand]]:
        """Return the columns of each SELECT, and of each row of VALUES, among this scope's nodes."""
        found = []
        for place, node in enumerate(nodes):
            if node.word == "select":
                found.append([(self._value(each), self) for each in self._listed(nodes[place:])])
            elif node.word == "values":
                groups = items(nodes[place + 1 :], "on", "returning", ";", *COMPOUNDS)
                found += [row for each in groups for row in self.rows(each[0])]
        return found

    def _value(self, item: list[Node]) -> Node:
        """Return the operand that an item of a list is, apart from its alias. Several nodes become a group."""
        if len(item) > 1 and item[-1].kind == "name" and (item[-2].is_operand or item[-2].word == "as"):
            item = item[: -1 if item[-2].is_operand else -2]
        if len(item) > 1:
            return Node("group", "", item[0].start, item[-1].end, item)
        return at(item, 0)

    def tested(self, case: Node) -> list[Node]:
        """Return the operands that the `CASE x WHEN y` compares which this scope is for."""
        found: list[list[Node]] = [[]]
        for node in case.parts:
            if node.word == "when":
                found.append([])
            else:
                found[-1].append(node)
        return [self._value(list(takewhile(lambda node: node.word != "then", each))) for each in found]

    def rows(self, node: Node) -> list[list[Operand]]:
        """Return the rows of a subquery, the one row of a list in parentheses, or a row of any other operand."""
        if node.kind != "group":
            return [[(node, self)]]
        inner = self.inner.get(node, self)
        if is_query(node):
            return inner.results(node.parts)
        return [[(inner._value(each), inner) for each in items(node.parts)]]

    def fields(self, node: Node, seen: frozenset[Node] = frozenset()) -> list[Any]:
        """Return the fields whose values one of this scope's operands can have. ``seen`` are those to pass over."""
        if node.kind == "name":
            fields, operands = self.meanings(node)
            return fields + [
                field for each, scope, path in _unseen(operands, seen) for field in scope.fields(each, path)
            ]
        if node.kind == "number":
            return [] if node.text.lstrip("-").isdigit() and len(node.text) < 20 else [FRACTION]
        if node.kind == "call":
            return self._of_call(node, seen)
        if node.kind == "chain" and (operators := {each.word for each in node.parts} & {"||", "->>"}):
            return [TEXT] if "||" in operators else []
        if found := _of_operators(node):
            return [found]
        return [field for each, scope in self.passed_on(node) for field in scope.fields(each, seen)]

    def _of_call(self, call: Node, seen: frozenset[Node]) -> list[Any]:
        if call.text in functions.RESULTS:
            return [functions.RESULTS[call.text]]
        if call.text == "cast":
            return _among([_CAST_RESULTS], cast_target(call).text)
        computes = call.text in functions.ROUNDING | functions.STATISTICS
        operands = self.inner.get(call, self).arguments(call) if computes else self.passed_on(call)
        return _result(call.text, [field for each, scope in operands for field in scope.fields(each, seen)])

    def kinds(self, node: Node) -> set[str]:
        """Return the kinds of an operand's :meth:`fields`."""
        return set(map(kind_of, self.fields(node)))

    def passed_on(self, node: Node) -> list[tuple[Node, Scope]]:
        """Return the operands within one that give it their type, each with its scope."""
        inner = self.inner.get(node, self)
        if node.kind == "call" and node.text in {"coalesce", "nullif"} and (conditions := inner._conditions(node)):
            return conditions
        if node.kind == "call":
            arguments = inner.arguments(node)
            return arguments if node.text in functions.PASSING_ON else arguments[: node.text in functions.OF_FIRST]
        if node.kind == "case":
            return [(each, inner) for before, each in pairwise(node.parts) if before.word in {"then", "else"}]
        if node.kind == "chain":
            return [(each, inner) for each in node.parts[::2]]
        if is_query(node):
            return [operand for row in self.rows(node) for operand in row[:1]]
        return [(each[0], inner) for each in items(node.parts) if len(each) == 1]

    def _conditions(self, call: Node) -> list[Operand]:
        """Return the whole arguments of the call that this scope is for, if one of them is a condition."""
        group = call.parts[0]
        has_condition = not is_query(group) and any(each.word in _CONDITIONS for each in group.parts)
        return self.rows(group)[0] if has_condition else []

    def arguments(self, call: Node) -> list[tuple[Node, Scope]]:
        """Return the first operand of each argument of the call that this scope is for."""
        group = call.parts[0]
        found = (next((each for each in item if each.is_operand), None) for item in items(group.parts, "order"))
        return [(each, self.inner.get(group, self)) for each in found if each is not None]

    def leaves(self, node: Node, seen: frozenset[Node] = frozenset()) -> list[Node]:
        """Return the constants and parameters that can be an operand's value. ``seen`` are operands to pass over."""
        if node.kind == "name":
            named = _unseen(self.meanings(node).operands, seen)
            return [leaf for each, scope, path in named for leaf in scope.leaves(each, path)]
        if node.kind in _LEAVES:
            return [node]
        if node.kind in {"chain", "signed"} or (node.kind == "call" and node.text not in functions.CHOOSING):
            return []
        return [leaf for each, scope in self.passed_on(node) for leaf in scope.leaves(each, seen)]

    def terms(self, node: Node) -> list[Node]:
        """Return the constants and parameters from which an operand's value is computed or chosen."""
        if node.kind in _LEAVES or node.kind == "name":
            return self.leaves(node)
        return [term for each, scope in self.passed_on(node) for term in scope.terms(each)]

    def is_column(self, node: Node, seen: frozenset[Node] = frozenset()) -> bool:
        """Return whether an operand is a table's column, which subqueries may have passed on."""
        if node.kind != "name":
            return False
        named = _unseen(self.meanings(node).operands, seen)
        return all(scope.is_column(each, path) for each, scope, path in named)

    def in_tables(self, node: Node) -> Meanings | None:
        """Return what a name is in the nearest tables that have it, or None if none in reach is known to have it."""
        scope: Scope | None = self
        while scope is not None:
            sources = [each for each in scope.in_reach(node) if node.qualifier in {"", each.name}]
            fields = _among((each.columns for each in sources), node.text)
            operands = [found for each in sources if each.derived for found in each.derived.operands(node.text)]
            if fields or operands or (node.qualifier and any(each.columns for each in sources)):
                return Meanings(fields, operands)
            scope = scope.outer
        return None

    def meanings(self, node: Node) -> Meanings:
        """Return what a name can stand for."""
        name = node.text
        if (found := self.in_tables(node)) is not None:
            return found
        if name in _CONSTANTS:
            return Meanings([_CONSTANTS[name]], [])
        operands = [each for each in self.aliases.get(name, ()) if each[0].text != name]
        return Meanings([] if operands else _among(self.everywhere.values(), name), operands)

    def is_source(self, node: Node) -> bool:
        """Return whether a name is that of a table or a CTE."""
        return node.text in self._ctes or any(each.start == node.start for each in self._sources)


_LEAVES: Final = frozenset(("parameter", "string", "number", "blob"))


def _unseen(operands: list[Operand], seen: frozenset[Node]) -> list[tuple[Node, Scope, frozenset[Node]]]:
    """Return the operands that a recursive query has not led to before, each with all that are seen then."""
    path = seen.union(each for each, _ in operands)
    return [(each, scope, path) for each, scope in operands if each not in seen]


def _result(function: str, arguments: list[Any]) -> list[Any]:
    """Return the fields of a function's result, given those of the arguments that decide it."""
    kinds = set(map(kind_of, arguments))
    if function in functions.STATISTICS:
        return [AVERAGE] if all(each is FRACTION or kind_of(each) == "integer" for each in arguments) else [FLOAT]
    if function in functions.ROUNDING and (kinds <= {"integer", "numeric"} or function == "sign"):
        return [WHOLE] if kinds else []
    if function == "round":
        return [FLOAT if kind_of(each) == "integer" else each for each in arguments] or [AVERAGE]
    if kinds == {"integer"} and function == "sum" and BIGINT in map(type_of_field, arguments):
        return [WHOLE]
    return [TEXT] if kinds <= {"integer"} and function in functions.OF_TEXT else arguments


def _alias(nodes: list[Node], place: int) -> str:
    alias = at(nodes, place + 1 + (at(nodes, place + 1).word == "as"))
    return alias.text if alias.kind == "name" else ""


def _sources(nodes: list[Node], clause: str = "") -> Iterator[tuple[list[Node], str]]:
    """Yield the nodes that stand where a table can, each after the groups around it, and with its alias."""
    for place, node in enumerate(nodes):
        before = at(nodes, place - 1).word if at(nodes, place - 2).word != "distinct" else ""
        clause = before if before in _CLAUSES else clause
        is_listed = clause == "from" and (before == "," or not place)
        is_indexed = before == "on" and not clause
        if not (is_listed or is_indexed or before in {"from", "join", "update", "into", "table"}):
            continue
        if node.kind in {"name", "call"} or is_query(node):
            yield [node], _alias(nodes, place)
        elif node.kind == "group" and clause == "from":
            yield from (([node, *path], alias) for path, alias in _sources(node.parts, clause))


def _of_operators(node: Node) -> Any:
    """Return the field of a condition or of an operation on bits in parentheses, and else None."""
    words = {each.word for each in node.parts} if node.kind == "group" and not is_query(node) else set()
    if "," in words:
        return None
    return BOOLEAN if words & _CONDITIONS else BIG_INTEGER if words & BITWISE else None


def cast_target(call: Node) -> Node:
    """Return the type that a call of CAST names."""
    return next((after for node, after in pairwise(call.parts[0].parts) if node.word == "as"), NOTHING)


def has_outer_join(whole: Node) -> bool:
    """Return whether a text can give NULL for a column that stores none."""
    return any(each.word in {"left", "right", "full", "union"} for each in descendants(whole))


def _among(tables: Iterable[Columns], name: str) -> list[Any]:
    return [columns[name] for columns in tables if name in columns]

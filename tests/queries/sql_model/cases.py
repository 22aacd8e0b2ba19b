"""Turns a seed into Python code, and a failed case into simpler ones."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from random import Random
from typing import Any

from . import expressions, orm, specialties, statements, values  # noqa: F401  # these add the templates
from .grammar import Tree, grow
from .tables import ALIASES, TYPES, columns_in

KINDS = {
    "expression": 24,
    "select": 18,
    "aggregate": 8,
    "window": 5,
    "write": 11,
    "raw": 3,
    "mistake": 4,
    "rawsql": 6,
    "extra": 3,
    "func": 10,
    "lookup": 5,
    "summary": 3,
}
"""The kinds of cases, and the percentage of each."""
WHOLE_STATEMENTS = {"expression", "select", "aggregate", "window", "write", "raw", "mistake"}
_SQL = re.compile("«(.*?)»")
_PARAMETER = re.compile("`(.*?)`")


@dataclass(frozen=True)
class Case:
    kind: str
    tree: Tree
    named: bool = False
    """Whether the placeholders have names."""
    exchanged: tuple[tuple[str, str], ...] = ()
    """For a statement's later run, the code of some parameters, and the code that takes its place."""

    def _spelled(self, text: str) -> tuple[str, str]:
        """Return some SQL with placeholders, and the code of its parameters."""
        params = _PARAMETER.findall(text)
        if not params and self.kind in WHOLE_STATEMENTS:
            return text, "None"
        text = re.sub("`.*?`|%", lambda found: "%%" if found[0] == "%" else found[0], text)
        passed = {code: code for code in params} | dict(self.exchanged)
        if not self.named:
            return _PARAMETER.sub("%s", text), f"[{', '.join(passed[code] for code in params)}]"
        names = {code: f"p{place}" for place, code in enumerate(dict.fromkeys(params))}
        pairs = ", ".join(f"{name!r}: {passed[code]}" for code, name in names.items())
        return _PARAMETER.sub(lambda found: f"%({names[found[1]]})s", text), f"{{{pairs}}}"

    @cached_property
    def code(self) -> str:
        return _SQL.sub(lambda found: "{!r}, {}".format(*self._spelled(found[1])), self.tree.text)

    @property
    def statements(self) -> list[tuple[str, bool]]:
        """Each whole statement that is meant to be right, and whether it has parameters."""
        texts = _SQL.findall(self.tree.text) if self.kind in WHOLE_STATEMENTS - {"mistake"} else []
        return [(sql, params != "None") for sql, params in map(self._spelled, texts)]

    def later_runs(self) -> list[Case]:
        """Return the same statement with other values of the same kinds, and with None for one of its parameters."""
        if self.kind not in WHOLE_STATEMENTS or self.exchanged or not (codes := _PARAMETER.findall(self.tree.text)):
            return []
        random = Random(self.code)
        others = dict(_other_value(each, random) for each in self.tree.walk() if _is_parameter(each))
        runs = (replace(self, exchanged=each) for each in (tuple(others.items()), ((random.choice(codes), "None"),)))
        return [each for each in runs if each.code != self.code]

    def rewritten(self, pattern: str, replacement: Any) -> Case:
        return replace(self, tree=Tree(self.tree.symbol, "none", re.sub(pattern, replacement, self.tree.text)))

    def parts(self) -> list[Case]:
        """Return a plain selection for each expression whose columns are a table's, the shortest first."""
        selections = (replace(each, exchanged=self.exchanged) for each in map(_selection, self.tree.walk()) if each)
        found = {each.code: each for each in selections}
        return sorted(found.values(), key=lambda each: len(each.code))

    def simpler(self) -> Iterator[Case]:
        """Yield shorter cases, the boldest changes first."""
        others = (replace(self, tree=each) for each in _simpler(self.tree))
        return (each for group in (self.parts(), others) for each in group if len(each.code) < len(self.code))


def draw(seed: int, only: Collection[str] = ()) -> Case:
    random = Random(seed)
    (kind,) = random.choices(list(KINDS), [share * (not only or name in only) for name, share in KINDS.items()])
    depth = random.choice((1, 1, 1, 2, 2, 3) if kind == "expression" else (0, 1, 1, 1, 1, 2))
    named = kind in WHOLE_STATEMENTS and random.random() < 0.25
    return Case(kind, grow(f"case.{kind}", "none", depth, random), named)


def _is_parameter(tree: Tree) -> bool:
    return tree.symbol.endswith(".param") and "`" in tree.template


def _other_value(parameter: Tree, random: Random) -> tuple[str, str]:
    """Return the code of a parameter, and that of another one if its kind has any."""
    drawn = (grow(parameter.symbol, parameter.scope, 0, random) for _ in range(5))
    other = next((each for each in drawn if each.text != parameter.text), parameter)
    return _PARAMETER.findall(parameter.text)[0], _PARAMETER.findall(other.text)[0]


def _selection(tree: Tree) -> Case | None:
    if tree.symbol not in {*TYPES, "naive", "json.part", "mixed", "aggregate", "foldable", "window"}:
        return None
    if tree.scope.startswith("field"):
        field = f", {TYPES[tree.symbol].field}" if tree.symbol in TYPES else ", Field()"
        return Case("func", Tree("case.func", "none", f"selected(func(«<any>»{field}))", (tree,)))
    names = [each for each in tree.scope.split(",") if each != "none"]
    if any(each not in ALIASES and each != "bare" for each in names):
        return None
    tables = ", ".join("part" if each == "bare" else f"{ALIASES[each]} {each}" for each in names)
    template = f"rows(«SELECT <any> FROM {tables}»)" if tables else "rows(«SELECT <any>»)"
    return Case("expression", Tree("case.expression", "none", template, (tree,)))


def _simpler(tree: Tree) -> Iterator[Tree]:
    if tree.symbol in {"where", "limit", "filter", "having", "returning", "counted", "direction", "partition"}:
        yield Tree(tree.symbol, tree.scope, "")
    if tree.symbol == "columns":
        yield from tree.children
    if tree.symbol in TYPES and tree.children:
        columns = columns_in(tree.scope).get(tree.symbol, [])
        yield from (Tree(tree.symbol, tree.scope, each, is_column=True) for each in columns[:1])
        below = (each for child in tree.children for each in child.walk())
        yield from (
            each for each in below if (each.symbol, each.scope) == (tree.symbol, tree.scope) and each.has_column
        )
    for place, child in enumerate(tree.children):
        for other in _simpler(child):
            yield replace(tree, children=(*tree.children[:place], other, *tree.children[place + 1 :]))

"""A grammar of ORM code.

A template is Python source with holes, such as ``Left(<text>, <count.value>)``. A hole names a symbol. A symbol
without a dot is an expression of that type, and needs leaves, at which the nesting ends. A symbol with a dot is any
other fragment of code. A case is a tree of the symbol ``any.query``, ``any.write``, ``any.cell`` or
``any.guarded``.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from functools import cached_property
from random import Random
from typing import Any

BASE = "base"
"""The family that is never left out: columns, values, comparisons and the plainest queries."""

GUARDED = "any.guarded"
"""The symbol of the queries in which one condition keeps another from raising. Every 32nd seed has one."""

CELL = "any.cell"
"""The symbol of the queries that come from the table of types and operations. Every eighth seed has one."""

NAMES: dict[str, Any] = {}
"""The global names of the generated code."""

_HOLE = re.compile(r"<([a-z][a-z_.]*)>")


@dataclass(frozen=True)
class Template:
    family: str
    symbol: str
    text: str
    weight: float
    leaf: bool

    @cached_property
    def holes(self) -> list[str]:
        return _HOLE.findall(self.text)


TEMPLATES: list[Template] = []


@dataclass(frozen=True)
class Family:
    """A group of templates that ``--only`` can choose."""

    name: str

    def add(self, symbol: str, *texts: str, weight: float = 1, leaf: bool = False) -> None:
        """Add templates for a symbol. Shrinking prefers a symbol's first templates."""
        TEMPLATES.extend(Template(self.name, symbol, text, weight, leaf) for text in texts)

    def add_for(self, types: str, symbol: str, *texts: str, weight: float = 1, leaf: bool = False) -> None:
        """Add the templates once for each of the space-separated types, which replaces ``$``."""
        for each in types.split():
            self.add(
                symbol.replace("$", each), *(text.replace("$", each) for text in texts), weight=weight, leaf=leaf
            )


@dataclass(frozen=True)
class Tree:
    """A template with a tree for each of its holes."""

    template: Template
    children: tuple[Tree, ...] = ()

    @cached_property
    def code(self) -> str:
        children = iter(self.children)
        return _HOLE.sub(lambda _: next(children).code, self.template.text)

    @property
    def symbol(self) -> str:
        return self.template.symbol

    @property
    def is_expression(self) -> bool:
        return "." not in self.symbol

    @cached_property
    def size(self) -> int:
        return 1 + sum(child.size for child in self.children)

    def walk(self) -> Iterator[Tree]:
        """Yield this tree and all trees below it."""
        yield self
        for child in self.children:
            yield from child.walk()


class Grammar:
    """The templates of some families, without those whose holes these families cannot fill."""

    def __init__(self, families: Collection[str] = ()) -> None:
        chosen = [each for each in TEMPLATES if not families or each.family in {BASE, *families}]
        self._smallest: dict[str, Tree] = {}
        while found := [each for each in chosen if self._is_fillable(each) and self._is_smallest(each)]:
            for each in found:
                if self._is_smallest(each):
                    self._smallest[each.symbol] = self._filled(each)
        self._templates: dict[str, list[Template]] = defaultdict(list)
        for each in filter(self._is_fillable, chosen):
            self._templates[each.symbol].append(each)

    def _is_fillable(self, template: Template) -> bool:
        return all(hole in self._smallest for hole in template.holes)

    def _is_smallest(self, template: Template) -> bool:
        if "." not in template.symbol and not template.leaf:
            return False
        return (
            template.symbol not in self._smallest
            or self._filled(template).size < self._smallest[template.symbol].size
        )

    def _filled(self, template: Template) -> Tree:
        return Tree(template, tuple(self._smallest[hole] for hole in template.holes))

    def case(self, seed: int, symbol: str | None = None) -> Tree:
        """Return a seed's query or write."""
        random = Random(seed)
        writes = random.random() < 0.2 and "any.write" in self._templates
        if symbol is None and seed % 8 == 3 and CELL in self._templates:
            symbol = CELL
        if symbol is None and seed % 32 == 30 and GUARDED in self._templates:
            symbol = GUARDED
        symbol = symbol or ("any.write" if writes else "any.query")
        return self._grow(symbol, random, random.choice((1, 1, 2, 2, 3, 4)))

    def _grow(self, symbol: str, random: Random, depth: int) -> Tree:
        templates = self._templates[symbol]
        if "." not in symbol:
            ends = depth <= 0 or random.random() < 0.25
            templates = [each for each in templates if each.leaf == ends] or templates
            depth -= 1
        (template,) = random.choices(templates, [each.weight for each in templates])
        return Tree(template, tuple(self._grow(hole, random, depth) for hole in template.holes))

    def simpler(self, tree: Tree) -> Iterator[Tree]:
        """Yield trees of the same symbol that are smaller, the boldest changes first."""
        below = list(tree.walk())[1:]
        candidates = [each for each in below if each.symbol == tree.symbol]
        if tree.symbol not in {
            "any.query",
            "any.write",
            CELL,
            GUARDED,
        }:  # another query could fail for another reason
            candidates.append(self._smallest[tree.symbol])
        for template in self._templates[tree.symbol]:
            # A plainer template around one of the parts, such as a query that only selects one expression.
            if template.family == BASE and len(template.holes) == 1 and not template.leaf:
                candidates += (Tree(template, (each,)) for each in below if each.symbol == template.holes[0])
        if tree.is_expression:
            columns = [each for each in self._templates.get(f"{tree.symbol}.name", ()) if not each.holes][:3]
            leaves = [each for each in self._templates[tree.symbol] if each.holes == [f"{tree.symbol}.name"]][:1]
            candidates += (Tree(leaf, (Tree(column),)) for leaf in leaves for column in columns)
        yield from sorted((each for each in candidates if each.size < tree.size), key=lambda each: each.size)
        for place, child in enumerate(tree.children):
            for other in self.simpler(child):
                yield replace(tree, children=(*tree.children[:place], other, *tree.children[place + 1 :]))

"""Templates with typed holes, and the random trees that fill them.

A template is SQL or Python with holes, such as ``left(<text>, <count>)``. A hole names a symbol. The symbols in
``TYPES`` are expressions, which end in a column, a ``TYPE.literal`` or a ``TYPE.param``. A hole can say more:

- ``<int!>`` has a column or a cast in it, so it is neither a constant without a type nor a position.
- ``<int@a,m>`` takes its columns from that scope, as do the holes below it. See ``columns_in()``.
- ``<int#k>`` is drawn once, and each ``<#k>`` repeats it.

In Python, SQL stands between « and ». In SQL, the Python code of a parameter or operand stands between backticks.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from random import Random
from textwrap import dedent

from .tables import TYPES, columns_in

_HOLE = re.compile(r"<(?=[a-z#])([a-z][a-z_.]*)?(!)?(?:@([a-z:,]+))?(?:#([a-z]))?>")
TEMPLATES: dict[str, list[str]] = defaultdict(list, nothing=[""], space=[" "])
_WEIGHTS: dict[str, list[float]] = defaultdict(list, nothing=[1], space=[1])
ALL = " ".join(TYPES)
SCALARS = "int big num float text bool date stamp time span uuid"
ORDERED = "int big num float text date stamp time span"


def add(symbol: str, lines: str, *, types: str = "", weight: float = 1) -> None:
    """Add a template for each line. An indented line continues the last, and ``3x`` in front triples the weight.

    With ``types``, each is added for each type, which replaces ``$``. So do its ``$sql``, ``$field`` and ``$column``.
    Where the types share one symbol, they share the weight too.
    """
    for line in re.sub(r"\n +", " ", dedent(lines).strip()).splitlines():
        factor, text = re.fullmatch(r"(?:([\d.]+)x )?(.*)", line).groups()
        total = sum(TYPES[each].weight for each in types.split())
        for name in types.split() or [""]:
            share = TYPES[name].weight / total if name and "$" not in symbol else 1
            TEMPLATES[symbol.replace("$", name)].append(_for_type(text, name) if name else text)
            _WEIGHTS[symbol.replace("$", name)].append(weight * float(factor or 1) * share)


def words(symbol: str, choices: str) -> None:
    """Add short templates, which two spaces or a line's end separate."""
    add(symbol, "\n".join(re.split(r"\s{2,}", choices.strip())))


def _for_type(text: str, name: str) -> str:
    return re.sub(r"\$(sql|field|column)?", lambda found: getattr(TYPES[name], found[1] or "", name), text)


@dataclass(frozen=True)
class Tree:
    """A template with a tree for each of its holes."""

    symbol: str
    scope: str
    template: str
    children: tuple[Tree, ...] = ()
    is_column: bool = False

    @cached_property
    def text(self) -> str:
        children = iter(self.children)
        named: dict[str, str] = {}

        def fill(hole: re.Match[str]) -> str:
            if hole[1]:
                named[hole[4]] = next(children).text
            return named[hole[4]]

        return _HOLE.sub(fill, self.template)

    def walk(self) -> Iterator[Tree]:
        """Yield this tree and all trees below it."""
        yield self
        for child in self.children:
            yield from child.walk()

    @property
    def has_column(self) -> bool:
        return any(each.is_column and each.scope == self.scope for each in self.walk())


def grow(symbol: str, scope: str, depth: int, random: Random) -> Tree:
    """Draw a tree whose expressions nest at most ``depth`` times."""
    if symbol in TYPES:
        if depth <= 0 or random.random() < 0.2:
            return _leaf(symbol, scope, random)
        depth -= 1
    elif symbol.endswith(".column"):
        return _column(symbol.removesuffix(".column"), scope, random)
    elif symbol.endswith(".param") and scope.startswith("field:"):  # Django infers no type from mixed operands
        symbol = symbol.replace(".param", ".literal")
    (template,) = random.choices(TEMPLATES[symbol], _WEIGHTS[symbol])
    return _filled(symbol, scope, template, depth, random)


def _filled(symbol: str, scope: str, template: str, depth: int, random: Random) -> Tree:
    children = tuple(
        (_with_column if needs_column else grow)(name, inner or scope, depth, random)
        for name, needs_column, inner, _ in _HOLE.findall(template)
        if name
    )
    return Tree(symbol, scope, template, children)


def _leaf(kind: str, scope: str, random: Random) -> Tree:
    if kind in columns_in(scope) and random.random() < 0.7:
        return _column(kind, scope, random)
    return _filled(kind, scope, random.choice((f"<{kind}.literal>", f"<{kind}.param>")), 0, random)


def _column(kind: str, scope: str, random: Random) -> Tree:
    if columns := columns_in(scope).get(kind):
        return Tree(kind, scope, random.choice(columns), is_column=True)
    return _filled(kind, scope, f"CAST(<{kind}.literal> AS {TYPES[kind].sql})", 0, random)


def _with_column(symbol: str, scope: str, depth: int, random: Random) -> Tree:
    for _ in range(3 if symbol in TYPES else 12):
        if (tree := grow(symbol, scope, depth, random)).has_column:
            return tree
    return _column(symbol if symbol in TYPES else random.choice([*columns_in(scope)] or ["int"]), scope, random)

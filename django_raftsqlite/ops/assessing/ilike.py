"""Finds the code that chooses ILIKE only for PostgreSQL. Its LIKE respects case in the PostgreSQL setup."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import Final

from ...backend.own_sql import is_marked
from .comparisons import all_changed_comparisons, may_compare
from .sources import Source

_ILIKE: Final = re.compile(r"(?i)\bilike\b")


def may_choose(content: bytes) -> bool:
    """Return False for most files without such a choice. It must be quick: it runs in the system checks."""
    return may_compare(content) and b"ilike" in content.lower()


def choices(source: Source) -> list[int]:
    """Return the line of the first ILIKE in each function that also asks which database it has.

    A function is left out if one of its strings has the comment that marks SQLite's SQL.
    """
    found = all_changed_comparisons(source, postgresql=True)
    questions = {each.node for each in found if not _also_asks_for_this_backend(each.node, source)}
    lines: dict[ast.AST, list[int]] = {}
    for node, text in _strings(source.nodes[0], source) if questions else ():
        if _ILIKE.search(text):
            lines.setdefault(_function_of(node, source), []).append(node.lineno)
    return sorted(
        min(its_lines)
        for function, its_lines in lines.items()
        if not questions.isdisjoint(_used_by(function, source))
        and not any(is_marked(text) for _, text in _strings(function, source))
    )


def _also_asks_for_this_backend(comparison: ast.AST, source: Source) -> bool:
    parent = source.parents[comparison]
    code = ast.unparse(parent if isinstance(parent, ast.BoolOp) else comparison)
    return "raftsqlite" in code or "compatibility" in code


def _strings(tree: ast.AST, source: Source) -> Iterator[tuple[ast.Constant, str]]:
    """Yield the strings within a node, except for docstrings."""
    for node in ast.walk(tree):
        match node:
            case ast.Constant(str(text)) if not isinstance(source.parents[node], ast.Expr):
                yield node, text


def _function_of(node: ast.AST, source: Source) -> ast.AST:
    """Return the function or the method that has a node, or else the statement of the module or the class."""
    return next(child for child, parent in source.outwards(node) if isinstance(parent, ast.Module | ast.ClassDef))


def _used_by(function: ast.AST, source: Source) -> set[ast.AST]:
    """Return a function's nodes, with those of the file's constants and helpers that it names."""
    found: set[ast.AST] = set()
    rest = [function]
    while rest:
        if (node := rest.pop()) not in found:
            found.add(node)
            rest += [*ast.iter_child_nodes(node), *source.values(node)]
    return found

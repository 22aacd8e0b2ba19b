"""Checks that the package's functions are simple, and that no line packs several assignments.

``make lint`` runs it as ``python -m tests.readability``. Complexity is radon's count, which unlike ruff's includes
boolean operators, conditional expressions and comprehensions.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from itertools import permutations
from pathlib import Path

from radon.complexity import cc_visit_ast

ROOT = Path(__file__).resolve().parent.parent
MAX_COMPLEXITY = 20
USUAL_COMPLEXITY = 15
MAX_UNUSUAL_FUNCTIONS = 100


def complexities(tree: ast.AST) -> Iterator[tuple[ast.FunctionDef | ast.AsyncFunctionDef, int]]:
    """Yield each function, method and nested function with its complexity."""
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node, cc_visit_ast(node)[0].complexity


def is_packed(node: ast.AST) -> bool:
    """Return whether a statement is ``a, b = x, y`` but no exchange, in which a value reads another target."""
    match node:
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            if any(isinstance(each, ast.Starred) for each in [*targets, *values]):
                return False
            pairs = permutations(zip(targets, values, strict=True), 2)
            return not any(_reads(value, target) for (target, _), (_, value) in pairs)
    return False


def _reads(value: ast.expr, target: ast.expr) -> bool:
    return ast.unparse(target) in {ast.unparse(each) for each in ast.walk(value) if isinstance(each, type(target))}


def problems(package: Path) -> Iterator[str]:
    """Yield a message for each breach of the rules."""
    unusual = []
    for path in sorted(package.rglob("*.py")):
        tree = ast.parse(path.read_bytes())
        name = path.relative_to(package.parent)
        for function, complexity in complexities(tree):
            found = f"{name}:{function.lineno}: {function.name} has a complexity of {complexity}"
            if complexity > MAX_COMPLEXITY:
                yield f"{found}, and {MAX_COMPLEXITY} is the limit. Split it by meaning."
            if complexity > USUAL_COMPLEXITY:
                unusual.append(found)
        for line in sorted(node.lineno for node in ast.walk(tree) if is_packed(node)):
            yield f"{name}:{line}: several assignments share a statement. Give each its own line."
    if len(unusual) > MAX_UNUSUAL_FUNCTIONS:
        yield from unusual
        yield (
            f"These {len(unusual)} functions are above {USUAL_COMPLEXITY}, and only {MAX_UNUSUAL_FUNCTIONS} may be. "
            "Split some by meaning."
        )


if __name__ == "__main__":
    sys.exit("\n".join(problems(ROOT / "django_raftsqlite")) or None)

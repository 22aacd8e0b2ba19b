"""Shows that a change of names, folders, docstrings and comments has changed nothing else in the package.

``python -m tests.lockstep.syntax BEFORE [AFTER]`` compares the syntax trees of two commits, or of a commit and the
working tree. Files may move, and identifiers may change, provided that no function or class uses one new name for two
old ones, or two for one. mypy checks that the files agree with each other on the new names.
"""

from __future__ import annotations

import argparse
import ast
import subprocess
import sys
from collections import defaultdict

PACKAGE = "django_raftsqlite"
SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef)


def _is_inert(node: object) -> bool:
    """Return whether a statement is a docstring, an import, ``pass`` or ``...``."""
    is_constant = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    return is_constant or isinstance(node, ast.Import | ast.ImportFrom | ast.Pass)


def _is_text(node: ast.AST) -> bool:
    """Return whether an expression is a string with a space in it."""
    parts = node.values if isinstance(node, ast.JoinedStr) else [node]
    return any(isinstance(each, ast.Constant) and isinstance(each.value, str) and " " in each.value for each in parts)


class Comparison:
    """The differences between two versions of one file. With ``messages``, texts may differ, and are listed."""

    def __init__(self, before: str, after: str, *, messages: bool = False) -> None:
        self.differences: list[str] = []
        self.texts: list[tuple[str, str]] = []
        self._messages = messages
        self._names: dict[str, set[tuple[str, str]]] = defaultdict(set)
        self._listed: list[tuple[set[str], set[str]]] = []
        self._compare(ast.parse(before), ast.parse(after), "module", "")
        self.renames = {pair for pairs in self._names.values() for pair in pairs if pair[0] != pair[1]}
        for scope, pairs in self._names.items():
            if scope and not len(pairs) == len(dict(pairs)) == len({new for _, new in pairs}):
                self.differences.append(f"{scope}: names are merged or split: {sorted(pairs & self.renames)}")
        imported = {node.name for node in ast.walk(ast.parse(after)) if isinstance(node, ast.alias)}
        for old, new in self._listed:
            if len(old) != len(new) or new - old - imported - {name for _, name in self.renames}:
                self.differences.append(f"the listed names {sorted(old - new)} became {sorted(new - old)}")

    def _compare(self, old: object, new: object, scope: str, owner: str) -> None:
        if isinstance(old, list) and isinstance(new, list):
            old, new = ([each for each in side if not _is_inert(each)] for side in (old, new))
            if len(old) != len(new):
                self.differences.append(f"{scope}: {len(old)} parts became {len(new)}")
            for pair in zip(old, new, strict=False):
                self._compare(*pair, scope, owner)
        elif isinstance(old, ast.AST) and isinstance(new, ast.AST):
            self._compare_nodes(old, new, scope, owner)
        elif old != new:
            self.differences.append(f"{scope}: {old!r:.80} became {new!r:.80}")

    def _compare_nodes(self, old: ast.AST, new: ast.AST, scope: str, owner: str) -> None:
        if self._messages and _is_text(old) and _is_text(new):
            sides = [getattr(side, "values", [side]) for side in (old, new)]
            words = [[each.value for each in side if isinstance(each, ast.Constant)] for side in sides]
            if words[0] != words[1]:
                self.texts.append((ast.unparse(old), ast.unparse(new)))
            self._compare(*([e for e in side if not isinstance(e, ast.Constant)] for side in sides), scope, owner)
        elif type(old) is not type(new) or (isinstance(old, ast.Constant) and repr(old.value) != repr(new.value)):
            self.differences.append(f"{scope}: {ast.unparse(old):.80} became {ast.unparse(new):.80}")
        elif isinstance(old, ast.Assign) and ast.unparse(old.targets[0]) in {"__all__", "__slots__"}:
            self._listed.append((set(ast.literal_eval(old.value)), set(ast.literal_eval(new.value))))
        else:
            self._compare_fields(old, new, scope, owner)

    def _compare_fields(self, old: ast.AST, new: ast.AST, scope: str, owner: str) -> None:
        inner = scope
        if isinstance(old, ast.ClassDef):
            inner = owner = f"class {old.name}"
        elif isinstance(old, SCOPES) and scope in {"module", owner}:
            inner = f"{old.name}() in line {old.lineno}"
        for field, value in ast.iter_fields(old):
            other = getattr(new, field)
            if isinstance(old, ast.Global | ast.Nonlocal):
                self._names[scope].update(zip(value, other, strict=True))
            elif isinstance(value, str) and isinstance(other, str) and not isinstance(old, ast.Constant):
                self._names[_scope_of_name(old, scope, owner)].add((value, other))
            else:
                self._compare(value, other, inner if field in {"body", "args"} else scope, owner)


def _scope_of_name(node: ast.AST, scope: str, owner: str) -> str:
    """Return the scope in which a name has one meaning. Attributes of other objects and keywords have none."""
    if isinstance(node, ast.Attribute):
        return f"members of {owner}" if ast.unparse(node.value) == "self" else ""
    if isinstance(node, SCOPES) and scope == owner:
        return f"members of {owner}"
    return "" if isinstance(node, ast.keyword) else scope


def _git(*words: str) -> str:
    return subprocess.run(["git", *words], capture_output=True, text=True, check=True, timeout=60).stdout


def _source(commit: str | None, path: str) -> str:
    if commit is not None:
        return _git("show", f"{commit}:{path}")
    with open(path, encoding="utf-8") as file:  # noqa: PTH123
        return file.read()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("before")
    parser.add_argument("after", nargs="?")
    parser.add_argument("--folder", default=PACKAGE, help="compare this folder or file instead of the package")
    parser.add_argument("--messages", action="store_true", help="list changed texts instead of refusing them")
    parser.add_argument("--renames", action="store_true", help="list the renamed identifiers")
    options = parser.parse_args()
    commits = filter(None, (options.before, options.after))
    changes = _git("diff", "--name-status", "--find-renames=20%", *commits, "--", options.folder).splitlines()
    files = differences = renames = 0
    for status, *paths in (line.split("\t") for line in changes if line.endswith(".py")):
        before = "" if status == "A" else _source(options.before, paths[0])
        after = "" if status == "D" else _source(options.after, paths[-1])
        found = Comparison(before, after, messages=options.messages)
        shown = [*found.differences, *(f"{old}\n  -> {new}" for old, new in found.texts)]
        shown += [f"{old} -> {new}" for old, new in sorted(found.renames) if options.renames]
        for line in shown:
            print(f"{paths[-1]}: {line}")
        files, differences, renames = files + 1, differences + len(found.differences), renames + len(found.renames)
    print(f"{files} files, {renames} renames, {differences} differences")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())

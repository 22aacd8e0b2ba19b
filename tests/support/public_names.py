"""A reader that extracts the public names and parameters of the root modules and services from source files.

``python -m tests.support.public_names [CHECKOUT...]`` adds the names of each checkout to :data:`PINNED`. The command
never removes a line.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

PACKAGE = "django_raftsqlite"
ROOT = Path(__file__).parents[2]
PINNED = ROOT / "tests/fixtures/public_names.txt"
"""The file of pinned names. Each line has a module, a name and, for a function, the parameters.

Parameters after ``*`` are keyword-only.
"""
IMPORTED = ROOT / "tests/fixtures/imported_classes.txt"
"""The classes that a module exported by importing them, in the releases without ``__all__``, with their members."""
UNDOCUMENTED = ROOT / "tests/fixtures/undocumented_names.txt"
"""The names that were released without an entry in the API reference. This list only gets shorter."""
SERVICES = ("admin", "cache", "channels", "dbapi", "http", "jobs", "storage")


def public_modules(checkout: Path = ROOT) -> dict[str, Path]:
    """Return the file of each root module and service, by the module's name."""
    folder = checkout / PACKAGE
    paths = [*folder.glob("*.py"), *(folder / service / "__init__.py" for service in SERVICES)]
    return {
        ".".join(path.relative_to(checkout).with_suffix("").parts).removesuffix(".__init__"): path
        for path in sorted(paths)
        if path.exists()
    }


def definitions(path: Path) -> dict[str, ast.stmt]:
    """Return the statement that defines each top-level name of a file."""
    found: dict[str, ast.stmt] = {}
    for node in ast.parse(path.read_bytes()).body:
        match node:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                found[name] = node
            case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
                found[name] = node
    return found


def defined_publicly(path: Path) -> list[str]:
    return [name for name in definitions(path) if not name.startswith("_") and name != "logger"]


def exported(path: Path) -> list[str]:
    """Return a file's ``__all__``, or all public names that the file defines if there is no ``__all__``."""
    stated = definitions(path).get("__all__")
    return defined_publicly(path) if stated is None else ast.literal_eval(stated.value)


def _definition(path: Path, name: str) -> ast.stmt | None:
    """Find the definition of a name, following relative imports."""
    if (found := definitions(path).get(name)) is not None:
        return found
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.ImportFrom) and node.level and node.module:
            home = path.parents[node.level - 1].joinpath(*node.module.split("."))
            for alias in node.names:
                if name == (alias.asname or alias.name):
                    return _definition(home / "__init__.py" if home.is_dir() else home.with_suffix(".py"), alias.name)
    return None


def _signatures(name: str, node: ast.stmt | None) -> Iterator[list[str]]:
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        positional = [each.arg for each in node.args.posonlyargs + node.args.args if each.arg not in {"self", "cls"}]
        keywords = [each.arg for each in node.args.kwonlyargs]
        is_setter = any(ast.unparse(each).endswith(".setter") for each in node.decorator_list)
        yield [name] if is_setter else [name, *positional, *(["*", *keywords] if keywords else [])]
        return
    yield [name]
    if isinstance(node, ast.ClassDef):
        for member in node.body:
            is_method = isinstance(member, ast.FunctionDef | ast.AsyncFunctionDef)
            if is_method and (member.name == "__init__" or not member.name.startswith("_")):
                yield from _signatures(f"{name}.{member.name}", member)


def lines_of(checkout: Path = ROOT) -> set[str]:
    """Return the lines that pin a checkout's names, in the modules that are public today."""
    today = public_modules()
    return {
        " ".join([module, *words])
        for module, path in public_modules(checkout).items()
        if module in today
        for name in exported(path)
        for words in _signatures(name, _definition(path, name))
    }


if __name__ == "__main__":
    lines = set(PINNED.read_text().splitlines()).union(*(lines_of(Path(each)) for each in sys.argv[1:] or [ROOT]))
    PINNED.write_text("".join(f"{line}\n" for line in sorted(lines)))

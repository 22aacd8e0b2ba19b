"""A reader of the public names, parameters and attributes of the root modules and services in source files.

``python -m tests.support.public_names [CHECKOUT...]`` adds the names of each checkout to :data:`PINNED`. The command
never removes a line.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

PACKAGE = "django_raftsqlite"
ROOT = Path(__file__).parents[2]
PINNED = ROOT / "tests/fixtures/public_names.txt"
"""The file of pinned names. Each line has a module, a name or an attribute, and any parameters.

Parameters after ``*`` are keyword-only, and those with ``=`` have a default.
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


@cache
def _parsed(path: Path) -> ast.Module:
    return ast.parse(path.read_bytes())


def definitions(path: Path) -> dict[str, ast.stmt]:
    """Return the statement that defines each top-level name of a file."""
    found: dict[str, ast.stmt] = {}
    for node in _parsed(path).body:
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


def _definition(path: Path, name: str) -> tuple[Path, ast.stmt | None]:
    """Find the file and the definition of a name, following relative imports."""
    if (found := definitions(path).get(name)) is not None:
        return path, found
    for node in ast.walk(_parsed(path)):
        if isinstance(node, ast.ImportFrom) and node.level and node.module:
            home = path.parents[node.level - 1].joinpath(*node.module.split("."))
            for alias in node.names:
                if name == (alias.asname or alias.name):
                    return _definition(home / "__init__.py" if home.is_dir() else home.with_suffix(".py"), alias.name)
    return path, None


def _parameters(node: ast.FunctionDef | ast.AsyncFunctionDef) -> list[str]:
    given = node.args.posonlyargs + node.args.args
    positional = [each.arg + "=" * (n >= len(given) - len(node.args.defaults)) for n, each in enumerate(given)]
    pairs = zip(node.args.kwonlyargs, node.args.kw_defaults, strict=True)
    keywords = [each.arg + "=" * (default is not None) for each, default in pairs]
    return [*(each for each in positional if each not in {"self", "cls"}), *(["*", *keywords] if keywords else [])]


def _members(path: Path, node: ast.stmt | None) -> Iterator[ast.stmt]:
    """Yield the statements of a class, after those of its bases within the package."""
    if isinstance(node, ast.ClassDef):
        for base in node.bases:
            if isinstance(base, ast.Name) and base.id != node.name:
                yield from _members(*_definition(path, base.id))
        yield from node.body


def _fields(members: list[ast.stmt]) -> Iterator[str]:
    """Yield the parameters of a dataclass or a named tuple."""
    for each in members:
        if isinstance(each, ast.AnnAssign):
            value = ast.unparse(each.value) if each.value else ""
            if "ClassVar" not in ast.unparse(each.annotation) and "init=False" not in value:
                has_default = "default" in value if value.startswith("field(") else bool(value)
                yield ast.unparse(each.target) + "=" * has_default


def _attributes(member: ast.stmt) -> Iterator[str]:
    """Yield the attributes that a statement of a class sets on the class, or on ``self``."""
    for each in ast.walk(member):
        match each:
            case ast.Attribute(ast.Name("self"), name, ast.Store()):
                yield name
            case ast.Name(name, ast.Store()) if isinstance(member, ast.Assign | ast.AnnAssign):
                yield name


def _signatures(name: str, path: Path, node: ast.stmt | None) -> Iterator[list[str]]:
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        is_setter = any(ast.unparse(each).endswith(".setter") for each in node.decorator_list)
        yield [name] if is_setter else [name, *_parameters(node)]
        return
    yield [name]
    if isinstance(node, ast.ClassDef):
        members = [*_members(path, node)]
        methods = {each.name: each for each in members if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)}
        for method in methods.values():
            if method.name == "__init__" or not method.name.startswith("_"):
                yield from _signatures(f"{name}.{method.name}", path, method)
        yield from ([f"{name}.{found}"] for each in members for found in _attributes(each) if found[0] != "_")
        marks = " ".join(map(ast.unparse, node.decorator_list + node.bases))
        if ("dataclass" in marks or "NamedTuple" in marks) and "__init__" not in methods:
            yield [name, *["*"] * ("kw_only=True" in marks), *_fields(members)]


def lines_of(checkout: Path = ROOT) -> set[str]:
    """Return the lines that pin a checkout's names, in the modules that are public today."""
    today = public_modules()
    return {
        " ".join([module, *words])
        for module, path in public_modules(checkout).items()
        if module in today
        for name in exported(path)
        for words in _signatures(name, *_definition(path, name))
    }


if __name__ == "__main__":
    lines = set(PINNED.read_text().splitlines()).union(*(lines_of(Path(each)) for each in sys.argv[1:] or [ROOT]))
    PINNED.write_text("".join(f"{line}\n" for line in sorted(lines)))

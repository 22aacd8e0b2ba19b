"""The files of a project. Those of Python are syntax trees in which names can be looked up."""

from __future__ import annotations

import ast
import os
import sys
import warnings
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

from django.apps import AppConfig, apps
from django.conf import settings

from ...core.common.decoding import decode
from ...core.common.properties import cached_property

UNREADABLE: Final = (OSError, SyntaxError, ValueError, RecursionError, MemoryError)
"""The errors of reading, parsing or walking a file. Python's parser reports deep nesting by the last two."""

MAX_SQL_BYTES: Final = 1_000_000

_FRAMEWORKS: Final = frozenset({"django", "django_raftsqlite"})
_INSTALLED: Final = frozenset({"site-packages", "dist-packages", "node_modules"})
_ENVIRONMENT: Final = frozenset({"pyvenv.cfg", "conda-meta"})
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)


def other_apps() -> list[AppConfig]:
    """Return the apps that belong neither to Django nor to this package."""
    return [app for app in apps.get_app_configs() if app.name.partition(".")[0] not in _FRAMEWORKS]


def project_folders() -> list[Path]:
    """Return the folders of manage.py, of the settings, and of the apps that were not installed as packages."""
    folders = [Path(app.path).joinpath(*[".."] * app.name.count(".")) for app in other_apps()]
    name = settings.SETTINGS_MODULE or ""
    if file := getattr(sys.modules.get(name), "__file__", None):
        folders.append(Path(file).joinpath(*[".."] * (name.count(".") + 1 + file.endswith("__init__.py"))))
    if sys.argv and Path(sys.argv[0]).name == "manage.py":
        folders.append(Path(sys.argv[0]).parent)
    return [folder for each in folders if _INSTALLED.isdisjoint((folder := each.resolve()).parts)]


def python_files(places: Iterable[Path]) -> list[str]:
    """Return the Python files among these files and folders, quickly, since every management command waits for this.

    The search ends at the second level without code, since a folder of data may have millions of files.
    """
    return find_files(places, (".py",), max_distance=2)[0]


def find_files(
    places: Iterable[Path], suffixes: tuple[str, ...], max_distance: float = inf
) -> tuple[list[str], dict[str, str]]:
    """Return the files with these suffixes, and what was left out, each with the reason.

    The paths are strings, since pathlib would triple the time.
    """
    roots = {place.resolve() for place in places}
    search = _Search(roots, suffixes, max_distance)
    while search.pending:
        search.visit(*search.pending.popleft())
    left_out = {path: why for path, why in search.left_out.items() if os.path.realpath(path) not in search.seen}
    return sorted(search.found), left_out


class _Search:
    """A search for files below some roots.

    Each ``pending`` folder comes with its distance from a folder with code, which is 0 for a root.
    """

    def __init__(self, roots: set[Path], suffixes: tuple[str, ...], max_distance: float) -> None:
        self._suffixes = suffixes
        self._max_distance = max_distance
        self._data = {os.path.realpath(each) for each in (settings.MEDIA_ROOT, settings.STATIC_ROOT) if each}
        self.found = {str(root) for root in roots if root.is_file()}
        self.seen = {os.path.realpath(Path(__file__).parents[2]), *map(str, roots)}
        self.left_out: dict[str, str] = {}
        self.pending = deque((str(root), 0) for root in roots if not root.is_file())

    def visit(self, folder: str, distance: int) -> None:
        """Take a folder's files, and queue the folders in it."""
        try:
            with os.scandir(folder) as listing:
                entries = list(listing)
        except OSError as error:
            self.left_out[folder] = str(error.strerror).lower()
            return
        if distance and any(each.name in _ENVIRONMENT for each in entries):
            self.left_out[folder] = "installed packages"
            return
        suffixes = self._suffixes
        files = [each.path for each in entries if each.name.lower().endswith(suffixes) and _passes(each.is_file)]
        self.found.update(files)
        for each in entries:
            if _passes(each.is_dir) and each.path not in self.seen:
                self._queue(each, distance, beside_code=bool(files))

    def _queue(self, folder: os.DirEntry[str], parents_distance: int, *, beside_code: bool) -> None:
        if reason := "uploads or static files" if folder.path in self._data else _reason_to_leave_out(folder):
            self.left_out[folder.path] = reason
        elif beside_code:
            self.pending.append((folder.path, 1))
        elif parents_distance < self._max_distance:
            self.pending.append((folder.path, max(parents_distance, 1) + 1))


def _passes(test: Callable[[], bool]) -> bool:
    try:
        return test()
    except OSError:  # a link that leads in a circle
        return False


def _reason_to_leave_out(folder: os.DirEntry[str]) -> str | None:
    if folder.name in _INSTALLED:
        return "installed packages"
    return "hidden" if folder.name.startswith(".") else "a link" if folder.is_symlink() else None


def read_sql(path: Path) -> str:
    """Return the text of a file of SQL. Raises one of :data:`UNREADABLE`."""
    if path.stat().st_size > MAX_SQL_BYTES:
        raise ValueError(f"it is taken for a dump, since it has more than {MAX_SQL_BYTES:,} bytes")
    return decode(path.read_bytes()).replace("\r\n", "\n").replace("\r", "\n")


def mentioning(paths: Iterable[str | Path], is_wanted: Callable[[bytes], object]) -> Iterator[Source]:
    """Yield the files whose content passes a quick test, and can be parsed. Other files are spared the parser."""
    for path in paths:
        with suppress(*UNREADABLE), open(path, "rb", buffering=0) as file:  # noqa: PTH123
            if is_wanted(file.read()):
                yield Source(Path(path))


def shown(path: Path) -> str:
    """Return a path as short as the working directory allows."""
    return str(path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path)


def last_name(node: ast.AST) -> str:
    """Return the `c` of `c`, `a.b.c` or `a.b.c()`, and "" for other nodes."""
    node = node.func if isinstance(node, ast.Call) else node
    return node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else ""


def is_migration(path: Path) -> bool:
    """Return whether a file is a migration, by the name of its folder."""
    return "migrations" in path.parent.name


def is_test(path: Path) -> bool:
    """Return whether a file has tests, by its name or that of the package in which it lies."""
    packages = {each.name for each in path.parents if (each.parent / "__init__.py").exists()}
    return path.name.startswith(("test_", "tests.", "conftest.")) or "tests" in {path.parent.name, *packages}


class Source:
    """A parsed file. Raises one of :data:`UNREADABLE`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.content = path.read_bytes()  # the parser knows byte order marks and declared encodings
        with warnings.catch_warnings(action="ignore"):
            self.nodes = list(ast.walk(ast.parse(self.content, path)))

    @cached_property
    def parents(self) -> dict[ast.AST, ast.AST]:
        """The node that contains each node."""
        return {child: node for node in self.nodes for child in ast.iter_child_nodes(node)}

    def outwards(self, node: ast.AST) -> Iterator[tuple[ast.AST, ast.AST]]:
        """Yield a node with its parent, then that parent with its own, and so on."""
        while node in self.parents:
            yield node, self.parents[node]
            node = self.parents[node]

    def values(self, node: ast.AST) -> list[ast.AST]:
        """Return what this file assigns to a name or an attribute, loops over with it, or lets it return."""
        scopes = [*self._scopes(node), None] if isinstance(node, ast.Name) else [None]
        return next((found for scope in scopes if (found := self._bindings.get((scope, self._key(node))))), [])

    def _scopes(self, node: ast.AST) -> list[ast.AST]:
        return [parent for _, parent in self.outwards(node) if isinstance(parent, _FUNCTIONS)]

    @staticmethod
    def _key(node: ast.AST) -> str:
        """Return the name of a variable, of a function, or of an attribute of ``self``."""
        node = node.func if isinstance(node, ast.Call) else node
        is_foreign = isinstance(node, ast.Attribute) and last_name(node.value) not in {"self", "cls"}
        return "" if is_foreign else last_name(node)

    @cached_property
    def uses(self) -> dict[str, list[ast.AST]]:
        """The nodes that read each name. An unknown name has none."""
        found: dict[str, list[ast.AST]] = defaultdict(list)
        for node in self.nodes:
            if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load):
                found[node.id].append(node)
        return found

    @cached_property
    def _bindings(self) -> dict[tuple[ast.AST | None, str], list[ast.AST]]:
        found: dict[tuple[ast.AST | None, str], list[ast.AST]] = defaultdict(list)

        def bind(target: ast.AST, value: ast.AST) -> None:
            scopes = self._scopes(target) if isinstance(target, ast.Name) else []
            if key := self._key(target):
                found[scopes[0] if scopes else None, key].append(value)

        for node in self.nodes:
            match node:
                case ast.Assign(targets, value):
                    for each in targets:
                        bind(each, value)
                case (
                    ast.AnnAssign(target, value=ast.expr() as value)
                    | ast.AugAssign(target, value=value)
                    | ast.NamedExpr(target, value)
                    | ast.For(target, value)
                    | ast.comprehension(target, value)
                ):
                    bind(target, value)
                case ast.arg(name) if scopes := self._scopes(node):
                    found[scopes[0], name].append(node)  # it hides the module's variable
                case ast.Return(ast.expr() as value) if scopes := self._scopes(node):
                    found[None, getattr(scopes[0], "name", "")].append(value)
        return dict(found)

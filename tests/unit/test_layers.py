"""Imports point one way: Django modules -> dbapi -> node -> {raft, sqlite}; exceptions.py is below all of them.

So do those among the folders of a layer, and no modules import each other in a circle. Services reach the core only
through gateway/.
"""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

import django_raftsqlite

PACKAGE = "django_raftsqlite"
ROOT = Path(django_raftsqlite.__file__).parent

BELOW: dict[str, set[str]] = {
    "django": {"dbapi", "node", "sqlite"},  # Django's eight modules, settings, checks and commands
    "dbapi": {"node", "sqlite"},
    "node": {"raft", "sqlite"},
    "raft": set(),
    "sqlite": set(),
    "common": set(),
    "exceptions": set(),
}
"""What a layer may import besides itself and LEAVES."""

LEAVES = {"common", "exceptions"}
"""Modules of the package that every layer may import."""

FOREIGN: dict[str, set[str]] = {
    "django": {"apsw", "django"},
    "dbapi": {"apsw", "msgpack", "sqlite3"},
    "node": {"apsw", "msgpack"},
    "raft": {"apsw", "msgpack", "pysyncobj"},
    "sqlite": {"apsw", "msgpack"},
    "common": {"apsw"},
    "exceptions": set(),
}
"""What it may import of what this rule is about (see WATCHED)."""

WATCHED = {"django", "pysyncobj", "apsw", "msgpack", "sqlite3"}


def layer_of(path: Path) -> str:
    parts = path.relative_to(ROOT).with_suffix("").parts
    return parts[0] if parts[0] in BELOW and parts[0] != "django" else "django"


def below(node: ast.AST, *, types: bool) -> Iterator[ast.AST]:
    """All statements of a file, functions included; without ``types`` not what only the type checker sees."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.expr):
            continue
        if types or not (isinstance(child, ast.If) and ast.unparse(child.test).endswith("TYPE_CHECKING")):
            yield child
            yield from below(child, types=types)


@cache
def import_statements(source: str, *, types: bool) -> list[ast.AST]:
    return [node for node in below(ast.parse(source), types=types) if isinstance(node, ast.Import | ast.ImportFrom)]


def imported(path: Path, *, types: bool = True) -> Iterator[str]:
    """The absolute names of all that a file imports, wherever in it: modules, or what it takes from them."""
    package = (PACKAGE, *path.relative_to(ROOT).parts[:-1])
    for node in import_statements(path.read_text(encoding="utf-8"), types=types):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = package[: len(package) - node.level + 1] if node.level else ()
            module = ".".join((*base, *((node.module,) if node.module else ())))
            yield from (f"{module}.{alias.name}" for alias in node.names)


def faults(path: Path) -> list[str]:
    layer = layer_of(path)
    found = []
    for name in imported(path):
        first, _, rest = name.partition(".")
        if first == PACKAGE:
            target = rest.split(".")[0]
            if target in {layer, *LEAVES, "", "__version__"}:
                continue
            target = target if target in BELOW else "django"
            if target != layer and target not in BELOW[layer]:
                found.append(f"{path.relative_to(ROOT)} is {layer} and imports {name}")
        elif first == "msgpack" and path.parent.name == "channels":
            continue  # it encodes users' messages, not entries of the log
        elif first == "sqlite3" and path.name == "plain_sqlite.py":
            continue  # it opens no file
        elif first in WATCHED and first not in FOREIGN[layer]:
            found.append(f"{path.relative_to(ROOT)} is {layer} and imports {name}")
    return found


FILES = sorted(ROOT.rglob("*.py"))


@pytest.mark.parametrize("path", FILES, ids=[str(path.relative_to(ROOT)) for path in FILES])
def test_a_module_imports_only_what_is_below_it(path: Path) -> None:
    assert faults(path) == []


def test_every_layer_is_looked_at() -> None:
    """The rule would say nothing about a folder that was renamed."""
    assert {layer_of(path) for path in FILES} == set(BELOW)


@pytest.mark.parametrize(
    ("place", "statement"),
    [
        ("node/x.py", "from ..dbapi import connect"),
        ("node/x.py", "from .. import dbapi"),
        ("node/x.py", "def f():\n    import django.db"),
        ("sqlite/x.py", "from ..node.api import Node"),
        ("sqlite/x.py", "import django_raftsqlite.raft.storage.log"),
        ("raft/x.py", "from ..sqlite.machine import StateMachine"),
        ("dbapi/x.py", "from django.db import connection"),
        ("dbapi/x.py", "from ..raft import config"),
        ("dbapi/x.py", "from .. import configuration"),
        ("base.py", "import pysyncobj"),
        ("exceptions.py", "from .sqlite import errors"),
    ],
)
def test_an_import_upwards_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str, statement: str
) -> None:
    monkeypatch.setattr(f"{__name__}.ROOT", tmp_path)
    path = tmp_path / place
    path.parent.mkdir(exist_ok=True)
    path.write_text(statement)
    assert faults(path) != []


SERVICES = {"batches", "cache", "changes", "channels", "http", "jobs", "keys", "later", "locks", "notices", "storage"}
CORE = {"dbapi", "node", "raft", "sqlite"}
SQL_TOOLS = ("sqlite.text.", "sqlite.sql.pragmas", "sqlite.file.copying.NoSpace", "sqlite.file.copying.need_space")
"""What the HTTP API may import all the same. These know neither a node nor its file."""
INSIDES = re.compile(r"\b_raftsqlite_[a-z]+|\bconnection\.connection\.\w+|\.readers\b|\b_from_testcase|\bnode_of\b")
"""Ways round the gateway that need no import of the core: its tables, the driver's connection, and a node."""


def ways_round_the_gateway(path: Path) -> list[str]:
    service = path.relative_to(ROOT).with_suffix("").parts[0]
    names = [name.removeprefix(f"{PACKAGE}.") for name in imported(path) if name.startswith(f"{PACKAGE}.")]
    allowed = SQL_TOOLS if service == "http" else ()
    core = [name for name in names if name.partition(".")[0] in CORE and not name.startswith(allowed)]
    return core + INSIDES.findall(path.read_text(encoding="utf-8"))


@pytest.mark.parametrize("service", sorted(SERVICES))
def test_a_service_reaches_the_core_only_through_the_gateway(service: str) -> None:
    files = [path for path in FILES if path.relative_to(ROOT).with_suffix("").parts[0] == service]
    assert files != []
    assert {path.name: found for path in files if (found := ways_round_the_gateway(path))} == {}


def test_the_gateway_knows_no_service() -> None:
    used = {
        name.partition(".")[0] for module, names in graph().items() if module.startswith("gateway") for name in names
    }
    assert used & SERVICES == set()


@pytest.mark.parametrize(
    ("place", "statement"),
    [
        ("keys.py", "from .node.registry import open_node"),
        ("cache/x.py", "from .. import dbapi"),
        ("cache/x.py", "from ..sqlite.text import quoted"),
        ("http/x.py", "from ..sqlite.tables import load_state"),
        ("jobs/x.py", "from django_raftsqlite.core.node.api import Node"),
        ("jobs/x.py", "cursor.execute('SELECT time FROM _raftsqlite_state')"),
        ("locks.py", "connection.connection.fences = ()"),
        ("notices.py", "from .status import node_of"),
    ],
)
def test_a_way_round_the_gateway_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str, statement: str
) -> None:
    monkeypatch.setattr(f"{__name__}.ROOT", tmp_path)
    path = tmp_path / place
    path.parent.mkdir(exist_ok=True)
    path.write_text(statement)
    assert ways_round_the_gateway(path) != []


ORDER = {
    "sqlite": [
        "entry errors forking free_space lock_modes matcher service_tables tables text",
        "determinism",
        "sql",
        "file",
        "replay",
        "dry_run",
    ],
    "raft": ["clock config members", "storage", "engine", "net", "member"],
    "node": [
        *("admission events status_types threads", "messages", "api interfaces protocol requests"),
        *(
            "admission telemetry",
            "integrity",
            "rows",
            "cluster",
            "apply",
            "log",
            "disk_space serving",
            "attach",
            "start",
        ),
        *("status", "reads"),
    ],
    "management": [
        "processes",
        "arguments context guard members planner text",
        *("backup", "serve", "local", "init", "deploy_steps", "verbs", "commands"),
    ],
}
"""The modules and folders of each layer, in order: each may import only those before it. The modules that are not
listed assemble these parts, and come last."""
MAX_LOOSE_FILES = 20


def rank_of(name: str) -> int:
    """Return the position in ORDER of a module, by its name without the package's."""
    layer, _, rest = name.partition(".")
    parts = ORDER.get(layer, [])
    return next((rank for rank, names in enumerate(parts) if rest.partition(".")[0] in names.split()), len(parts))


def modules() -> dict[str, Path]:
    """All modules of the package by name, without the package's."""
    return {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
        for path in sorted(ROOT.rglob("*.py"))
        if path != ROOT / "__init__.py"
    }


def graph() -> dict[str, set[str]]:
    """Which modules each module imports when it runs, functions included."""
    known = modules()
    found: dict[str, set[str]] = {module: set() for module in known}
    for module, path in known.items():
        for full in imported(path, types=False):
            name = full.removeprefix(f"{PACKAGE}.")
            name = name if name in known else name.rpartition(".")[0]
            if name in known and name != module and full.startswith(f"{PACKAGE}."):
                found[module].add(name)
    return found


def circle() -> list[str]:
    try:
        TopologicalSorter(graph()).prepare()
    except CycleError as error:
        return list(error.args[1])
    return []


def climbs() -> list[str]:
    """Return the imports within a layer of a part that comes later."""
    return [
        f"{module} imports {name}"
        for module, names in graph().items()
        for name in names
        if name.partition(".")[0] == module.partition(".")[0] and rank_of(name) > rank_of(module)
    ]


def test_the_parts_of_a_layer_import_in_one_direction() -> None:
    assert climbs() == []


@pytest.mark.parametrize("layer", ORDER)
def test_every_folder_of_a_layer_has_its_place_in_the_order(layer: str) -> None:
    """A new or renamed folder would otherwise come last, where it may import everything."""
    there = {path.stem for path in (ROOT / layer).glob("*.py")}
    folders = {path.parent.name for path in (ROOT / layer).glob("*/*.py")}
    assert folders <= set(" ".join(ORDER[layer]).split()) <= there | folders


@pytest.mark.parametrize("layer", sorted(CORE))
def test_no_folder_of_the_core_has_more_than_twenty_loose_files(layer: str) -> None:
    counts = Counter(path.parent for path in (ROOT / layer).rglob("*.py"))
    assert {folder: count for folder, count in counts.items() if count > MAX_LOOSE_FILES} == {}


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Also not by imports within functions, which only hide it."""
    assert circle() == []


@pytest.mark.parametrize(
    ("statement", "is_circle", "climbs_up"),
    [
        ("from .apply import applier", True, True),
        ("def f():\n    from .apply.applier import Applier", True, True),
        ("if TYPE_CHECKING:\n    from .apply.applier import Applier", False, False),
        ("from . import host", False, True),
        ("from . import status_types", False, False),
    ],
)
def test_a_circle_and_an_import_of_a_later_part_are_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, statement: str, is_circle: bool, climbs_up: bool
) -> None:
    monkeypatch.setattr(f"{__name__}.ROOT", tmp_path)
    (tmp_path / "node" / "apply").mkdir(parents=True)
    for name in ("host", "status_types", "apply/__init__"):
        (tmp_path / "node" / f"{name}.py").touch()
    (tmp_path / "node" / "apply" / "applier.py").write_text("from ..threads import Latch")
    (tmp_path / "node" / "threads.py").write_text(statement)
    assert (circle() != [], climbs() != []) == (is_circle, climbs_up)


def test_no_two_classes_of_the_core_share_a_name() -> None:
    sources = (path.read_text(encoding="utf-8") for layer in CORE for path in (ROOT / layer).rglob("*.py"))
    names = Counter(name for source in sources for name in re.findall(r"^class (\w+)", source, re.MULTILINE))
    assert names.most_common(1)[0][1] == 1, names.most_common(3)

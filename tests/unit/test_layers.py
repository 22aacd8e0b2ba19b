"""Imports point downwards: among the package's entries, the layers of core/, and the folders of a layer.

core/ never imports Django, and no modules import each other in a circle. Services reach the core only through
backend/gateway/.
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

ROWS = [
    "__init__ admin apps base management models",
    "health_check http metrics urls views",
    "ops",
    "batches cache changes channels jobs keys later locks middleware notices statistics storage",
    "status",
    "backend",
    "dbapi errors signals sqlite",
    "core",
]
"""The entries of the package, from the top down. Each may import only from its own row and from later ones."""
ROW_OF = {entry: number for number, row in enumerate(ROWS) for entry in row.split()}
MAX_ENTRIES = 30
MAX_LEVELS = 12
MAX_FILES_IN_A_CIRCLE = 12

BELOW: dict[str, set[str]] = {
    "django": {"driver", "node", "sqlite"},  # everything outside of core/
    "driver": {"node", "sqlite"},
    "node": {"raft", "sqlite"},
    "raft": set(),
    "sqlite": set(),
    "common": set(),
    "exceptions": set(),
    "version": set(),
}
"""The layers of the core that a layer may import, besides itself and LEAVES."""

LEAVES = {"common", "exceptions", "version"}
"""The parts of the core that every layer may import."""

FOREIGN: dict[str, set[str]] = {
    "django": {"apsw", "django"},
    "driver": {"apsw", "msgpack", "sqlite3"},
    "node": {"apsw", "msgpack"},
    "raft": {"apsw", "msgpack", "pysyncobj"},
    "sqlite": {"apsw", "msgpack"},
    "common": {"apsw"},
    "exceptions": set(),
    "version": set(),
}
"""What it may import of what this rule is about (see WATCHED)."""

WATCHED = {"django", "pysyncobj", "apsw", "msgpack", "sqlite3"}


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


def short(name: str) -> str:
    """Return a dotted name without the package's and the core's, such as ``node.api``."""
    return name.removeprefix(f"{PACKAGE}.").removeprefix("core.")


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


def full_name(path: Path) -> str:
    return ".".join((PACKAGE, *path.relative_to(ROOT).with_suffix("").parts))


def layer_of(name: str) -> str:
    """Return the layer of a dotted name in the package. The map of core/ has the rights of a leaf."""
    if not f"{name}.".startswith(f"{PACKAGE}.core."):
        return "django"
    layer = name.removeprefix(f"{PACKAGE}.core.").partition(".")[0]
    return layer if layer in BELOW else "version"


def entry_of(name: str) -> str:
    """Return the file or folder at the top of the package that has a dotted name."""
    entry = name.removeprefix(f"{PACKAGE}.").partition(".")[0]
    return entry if entry in ROW_OF else "__init__"


def may_import(path: Path, name: str) -> bool:
    own, library = full_name(path), name.partition(".")[0]
    layer = layer_of(own)
    if library == PACKAGE:
        return ROW_OF[entry_of(name)] >= ROW_OF[entry_of(own)] and layer_of(name) in {layer, *LEAVES, *BELOW[layer]}
    if library == "msgpack" and path.parent.name == "channels":
        return True  # it encodes users' messages, not entries of the log
    if library == "sqlite3" and path.name == "plain_sqlite.py":
        return True  # it opens no file
    return library not in WATCHED or library in FOREIGN[layer]


def faults(path: Path) -> list[str]:
    return [name for name in imported(path) if not may_import(path, name)]


FILES = sorted(ROOT.rglob("*.py"))


@pytest.mark.parametrize("path", FILES, ids=[str(path.relative_to(ROOT)) for path in FILES])
def test_a_module_imports_only_what_is_below_it(path: Path) -> None:
    assert faults(path) == []


def parts_of(folder: Path) -> set[str]:
    """Return the modules and the folders of modules that are directly in a folder."""
    return {path.relative_to(folder).with_suffix("").parts[0] for path in folder.rglob("*.py")}


def test_every_entry_has_its_row_and_every_part_of_the_core_its_layer() -> None:
    """The rules would say nothing about a folder that is new or was renamed."""
    assert parts_of(ROOT) == set(ROW_OF)
    assert parts_of(ROOT / "core") - {"__init__"} == set(BELOW) - {"django"}


def imports_among(folder: Path, parts: set[str]) -> dict[str, set[str]]:
    """Return which of these parts of a folder each of them imports, also for typing."""
    prefix = f"{full_name(folder / '_').removesuffix('._')}."
    found: dict[str, set[str]] = {part: set() for part in parts}
    for path in folder.rglob("*.py"):
        if (part := path.relative_to(folder).with_suffix("").parts[0]) in parts:
            inside = (name.removeprefix(prefix) for name in imported(path) if name.startswith(prefix))
            found[part] |= {name.partition(".")[0] for name in inside} & parts - {part}
    return found


def levels(imports: dict[str, set[str]]) -> int:
    """Return the length of the longest chain of imports. Raises CycleError."""
    level: dict[str, int] = {}
    for part in TopologicalSorter(imports).static_order():
        level[part] = 1 + max((level[each] for each in imports[part]), default=0)
    return max(level.values())


def test_the_top_of_the_package_has_few_entries_on_few_levels_and_no_circle() -> None:
    entries = parts_of(ROOT)
    assert len(entries - {"__init__"}) <= MAX_ENTRIES
    assert levels(imports_among(ROOT, entries)) <= MAX_LEVELS


@pytest.mark.parametrize("name", ["backend", "core", "ops"])
def test_no_folders_import_each_other_in_a_circle(name: str) -> None:
    folders = {part for part in parts_of(ROOT / name) if (ROOT / name / part).is_dir()}
    assert 1 < levels(imports_among(ROOT / name, folders)) <= MAX_LEVELS


def test_the_folders_of_the_unit_tests_mirror_the_package() -> None:
    """``services`` stands for their row, and ``history`` tests a tool of the tests."""
    unit = Path(__file__).parent
    folders = {path.parent.relative_to(unit).parts[:2] for path in unit.rglob("test_*.py")}
    assert {parts for parts in folders if not ROOT.joinpath(*parts).is_dir()} == {("history",), ("services",)}


@pytest.mark.parametrize(
    ("place", "statement"),
    [
        ("core/node/x.py", "from ..driver.connection import Connection"),
        ("core/node/x.py", "from ... import dbapi"),
        ("core/node/x.py", "from ... import __version__"),
        ("core/node/x.py", "def f():\n    import django.db"),
        ("core/sqlite/x.py", "from ..node.api import Node"),
        ("core/sqlite/x.py", "import django_raftsqlite.core.raft.storage.log"),
        ("core/raft/x.py", "from ..sqlite.machine import StateMachine"),
        ("core/driver/x.py", "from django.db import connection"),
        ("core/driver/x.py", "from ..raft import config"),
        ("core/driver/x.py", "from ...backend import configuration"),
        ("core/__init__.py", "import django"),
        ("core/exceptions.py", "from .sqlite import errors"),
        ("backend/x.py", "from ..ops.backups import taking"),
        ("backend/x.py", "from ..locks import lock"),
        ("signals.py", "if TYPE_CHECKING:\n    from .ops.backups.manifest import Manifest"),
        ("cache/x.py", "from ..ops import checks"),
        ("ops/x.py", "from ..base import DatabaseWrapper"),
        ("base.py", "import pysyncobj"),
    ],
)
def test_an_import_upwards_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str, statement: str
) -> None:
    monkeypatch.setattr(f"{__name__}.ROOT", tmp_path)
    path = tmp_path / place
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(statement)
    assert faults(path) != []


SERVICES = {"batches", "cache", "changes", "channels", "http", "jobs", "keys", "later", "locks", "notices", "storage"}
CORE = {"driver", "node", "raft", "sqlite"}
SQL_TOOLS = ("sqlite.text.", "sqlite.sql.pragmas", "sqlite.file.copying.NoSpace", "sqlite.file.copying.need_space")
"""What the HTTP API may import all the same. These know neither a node nor its file."""
INSIDES = re.compile(r"\b_raftsqlite_[a-z]+|\bconnection\.connection\.\w+|\.readers\b|\b_from_testcase|\bnode_of\b")
"""Ways round the gateway that need no import of the core: its tables, the driver's connection, and a node."""


def ways_round_the_gateway(path: Path) -> list[str]:
    service = path.relative_to(ROOT).with_suffix("").parts[0]
    names = [short(name) for name in imported(path) if name.startswith(f"{PACKAGE}.")]
    allowed = SQL_TOOLS if service == "http" else ()
    core = [name for name in names if name.partition(".")[0] in {*CORE, "dbapi"} and not name.startswith(allowed)]
    return core + INSIDES.findall(path.read_text(encoding="utf-8"))


@pytest.mark.parametrize("service", sorted(SERVICES))
def test_a_service_reaches_the_core_only_through_the_gateway(service: str) -> None:
    files = [path for path in FILES if path.relative_to(ROOT).with_suffix("").parts[0] == service]
    assert files != []
    assert {path.name: found for path in files if (found := ways_round_the_gateway(path))} == {}


@pytest.mark.parametrize(
    ("place", "statement"),
    [
        ("keys.py", "from .core.node.registry import open_node"),
        ("cache/x.py", "from .. import dbapi"),
        ("cache/x.py", "from ..core.sqlite.text import quoted"),
        ("http/x.py", "from ..core.sqlite.tables import load_state"),
        ("jobs/x.py", "from django_raftsqlite.core.node.api import Node"),
        ("jobs/x.py", "cursor.execute('SELECT time FROM _raftsqlite_state')"),
        ("locks.py", "connection.connection.fences = ()"),
        ("notices.py", "from .backend.nodes import node_of"),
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
        "entry errors forking free_space lock_modes matcher rules service_tables supported tables text",
        "determinism",
        "sql",
        "file",
        "replay",
        "dry_run",
    ],
    "raft": ["clock config members", "storage", "engine", "net", "member"],
    "node": [
        *("admission events status_types threads watcher", "messages", "api interfaces protocol requests"),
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


def folder_of(layer: str) -> Path:
    return ROOT / "core" / layer if layer in CORE else ROOT / layer


def rank_of(name: str) -> int:
    """Return the position in ORDER of a module, by its short name."""
    layer, _, rest = name.partition(".")
    parts = ORDER.get(layer, [])
    return next((rank for rank, names in enumerate(parts) if rest.partition(".")[0] in names.split()), len(parts))


def modules() -> dict[str, Path]:
    """All modules by their short names, except for the one that only deploy steps read."""
    return {
        short(full_name(path)).removesuffix(".__init__"): path
        for path in sorted(ROOT.rglob("*.py"))
        if path.name != "__init__.py" or path.parent not in {ROOT, ROOT / "core"}
        if path.parent != ROOT / "sqlite"
    }


def graph(*, types: bool = False) -> dict[str, set[str]]:
    """Which modules each module imports when it runs, functions included. With ``types``, also for typing."""
    known = modules()
    found: dict[str, set[str]] = {module: set() for module in known}
    for module, path in known.items():
        for full in imported(path, types=types):
            name = short(full)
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


def largest_circle() -> set[str]:
    """Return the largest set of modules that all reach each other by imports, counting those for typing."""
    imports = graph(types=True)
    reached: dict[str, set[str]] = {module: set() for module in imports}
    for module, found in reached.items():
        newest = imports[module]
        while newest:
            found.update(newest)
            newest = {name for each in newest for name in imports[each]} - found
    return max(({each for each in found if module in reached[each]} for module, found in reached.items()), key=len)


def climbs() -> list[str]:
    """Return the imports within a layer of a part that comes later."""
    return [
        f"{module} imports {name}"
        for module, names in graph().items()
        for name in names
        if name.partition(".")[0] == module.partition(".")[0] and rank_of(name) > rank_of(module)
    ]


@pytest.mark.slow
def test_the_parts_of_a_layer_import_in_one_direction() -> None:
    assert climbs() == []


@pytest.mark.parametrize("layer", ORDER)
def test_every_folder_of_a_layer_has_its_place_in_the_order(layer: str) -> None:
    """A new or renamed folder would otherwise come last, where it may import everything."""
    there = {path.stem for path in folder_of(layer).glob("*.py")}
    folders = {path.parent.name for path in folder_of(layer).glob("*/*.py")}
    assert folders <= set(" ".join(ORDER[layer]).split()) <= there | folders


@pytest.mark.parametrize("layer", sorted(CORE))
def test_no_folder_of_the_core_has_more_than_twenty_loose_files(layer: str) -> None:
    counts = Counter(path.parent for path in folder_of(layer).rglob("*.py"))
    assert {folder: count for folder, count in counts.items() if count > MAX_LOOSE_FILES} == {}


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Also not by imports within functions, which only hide it."""
    assert circle() == []


def test_no_circle_has_more_than_twelve_files_if_imports_for_typing_count() -> None:
    """A part that names its owner in an annotation knows everything that the owner knows."""
    files = largest_circle()
    assert len(files) <= MAX_FILES_IN_A_CIRCLE, sorted(files)


def test_circles_that_share_an_owner_count_as_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{__name__}.ROOT", tmp_path)
    sources = {
        "user": "from . import owner",
        "owner": "from . import first, second, helper",
        "first": "if TYPE_CHECKING:\n    from .owner import Owner",
        "second": "from . import first",
        "helper": "",
    }
    for name, source in sources.items():
        (tmp_path / f"{name}.py").write_text(source)
    assert largest_circle() == {"owner", "first", "second"}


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
    (tmp_path / "core" / "node" / "apply").mkdir(parents=True)
    for name in ("host", "status_types", "apply/__init__"):
        (tmp_path / "core" / "node" / f"{name}.py").touch()
    (tmp_path / "core" / "node" / "apply" / "applier.py").write_text("from ..threads import Latch")
    (tmp_path / "core" / "node" / "threads.py").write_text(statement)
    assert (circle() != [], climbs() != []) == (is_circle, climbs_up)


def test_no_two_classes_of_the_core_share_a_name() -> None:
    sources = (path.read_text(encoding="utf-8") for layer in CORE for path in folder_of(layer).rglob("*.py"))
    names = Counter(name for source in sources for name in re.findall(r"^class (\w+)", source, re.MULTILINE))
    assert names.most_common(1)[0][1] == 1, names.most_common(3)

"""Lets the helpers of tests and benchmarks import 0.10.0, which has no folders core/, backend/ and ops/.

``tests.support.archives.unpack`` copies this file into that release as the ``__init__.py`` of each of the three. The
release's own code never imports them.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

RENAMED = {
    "backend.functions": "postgresql.functions",
    "backend.nodes": "status",
    "backend.placeholders": "base",
    "core.common.progress": "backups.progress",
    "core.driver": "dbapi",
    "ops.migration_lock": "migrating.locking",
}


def former_name(name: str) -> str:
    package, _, path = name.partition(".")
    for present, former in RENAMED.items():
        if f"{path}.".startswith(f"{present}."):
            return f"{package}.{former}{path.removeprefix(present)}"
    return f"{package}.{path.partition('.')[2]}"


class FormerModules:
    """A finder and loader that answers for each module of this folder with the release's own module."""

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name.startswith(f"{__name__}.") else None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(former_name(module.__name__))


sys.meta_path.insert(0, FormerModules())

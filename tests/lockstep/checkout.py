"""The package of another checkout, beside this one's in the same process."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

PACKAGE = "django_raftsqlite"

_ONCE = ("common.unhooked", "sqlite.clock", "sqlite.forking", "sqlite.vfs")
"""What there is once in a process, since SQLite or APSW knows it by its name."""

_FORMERLY = {"common.unhooked": "unhooked"}
"""Where older checkouts have these modules."""


class Checkout:
    """The modules below ``root``; those of this checkout if it is None."""

    def __init__(self, root: Path | None = None) -> None:
        self.name = PACKAGE if root is None else f"{PACKAGE}_{root.resolve().name}"
        if root is not None and self.name not in sys.modules:
            self._load(root / PACKAGE)

    def __getitem__(self, name: str) -> ModuleType:
        """A module by its name within the package, as ``"raft.log"``."""
        return import_module(f"{self.name}.{name}")

    def _load(self, folder: Path) -> None:
        spec = spec_from_file_location(self.name, folder / "__init__.py", submodule_search_locations=[str(folder)])
        assert spec is not None and spec.loader is not None
        package = sys.modules[self.name] = module_from_spec(spec)
        spec.loader.exec_module(package)
        for name in _ONCE:
            theirs = name if (folder / f"{name.replace('.', '/')}.py").exists() else _FORMERLY[name]
            parent, _, child = f"{self.name}.{theirs}".rpartition(".")
            shared = sys.modules[f"{self.name}.{theirs}"] = import_module(f"{PACKAGE}.{name}")
            setattr(import_module(parent), child, shared)

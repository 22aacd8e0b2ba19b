"""A loader that imports another checkout's package into the same process as this checkout's package."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

PACKAGE = "django_raftsqlite"

_ONCE = ("common.unhooked", "sqlite.determinism.clock", "sqlite.forking", "sqlite.determinism.vfs")
"""The modules that all checkouts in a process share, because SQLite or APSW knows their objects by name."""


def _name_in(folder: Path, name: str) -> str:
    """Return a module's name in the package at ``folder``. Older checkouts have fewer subfolders."""
    parts = name.split(".")
    candidates = (["core", *parts], parts, [parts[0], parts[-1]], parts[-1:])
    return next(".".join(each) for each in candidates if folder.joinpath(*each).with_suffix(".py").exists())


class Checkout:
    """The package's modules in the checkout at ``root``, or in this checkout if ``root`` is None."""

    def __init__(self, root: Path | None = None) -> None:
        self.name = PACKAGE if root is None else f"{PACKAGE}_{root.resolve().name}"
        if root is not None and self.name not in sys.modules:
            self._load(root / PACKAGE)

    def __getitem__(self, name: str) -> ModuleType:
        """Import and return a module by its name within the core, such as ``"raft.storage.log"``."""
        (folder,) = import_module(self.name).__path__
        return import_module(f"{self.name}.{_name_in(Path(folder), name)}")

    def _load(self, folder: Path) -> None:
        spec = spec_from_file_location(self.name, folder / "__init__.py", submodule_search_locations=[str(folder)])
        assert spec is not None and spec.loader is not None
        package = sys.modules[self.name] = module_from_spec(spec)
        spec.loader.exec_module(package)
        for name in _ONCE:
            theirs = _name_in(folder, name)
            parent, _, child = f"{self.name}.{theirs}".rpartition(".")
            shared = sys.modules[f"{self.name}.{theirs}"] = import_module(f"{PACKAGE}.core.{name}")
            setattr(import_module(parent), child, shared)

"""The package of another checkout, beside this one's in the same process."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

PACKAGE = "django_raftsqlite"

_ONCE = ("common.unhooked", "sqlite.determinism.clock", "sqlite.forking", "sqlite.determinism.vfs")
"""What there is once in a process, since SQLite or APSW knows it by its name."""


def _name_in(folder: Path, name: str) -> str:
    """Return a module's name in the package at ``folder``. Older checkouts have fewer subfolders."""
    parts = name.split(".")
    candidates = (parts, [parts[0], parts[-1]], parts[-1:])
    return next(".".join(each) for each in candidates if folder.joinpath(*each).with_suffix(".py").exists())


class Checkout:
    """The modules below ``root``; those of this checkout if it is None."""

    def __init__(self, root: Path | None = None) -> None:
        self.name = PACKAGE if root is None else f"{PACKAGE}_{root.resolve().name}"
        if root is not None and self.name not in sys.modules:
            self._load(root / PACKAGE)

    def __getitem__(self, name: str) -> ModuleType:
        """A module by its name within the package, as ``"raft.storage.log"``."""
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
            shared = sys.modules[f"{self.name}.{theirs}"] = import_module(f"{PACKAGE}.{name}")
            setattr(import_module(parent), child, shared)

"""Digests of the code and settings that a node loads only once. A change to any of them needs a restart."""

from __future__ import annotations

import hashlib
import inspect
import json
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from importlib.resources import files
from pathlib import Path
from typing import Any

import apsw
import django
from django.conf import settings
from django.db import connections

from ...backend.nodes import aliases
from ...core.common.unhooked import UnhookedConnection
from ...core.sqlite.determinism.functions import FunctionRegistry, Registrar
from ...core.sqlite.determinism.stemmer import stemmer_version
from ...ops.backups.places import OpenStorage
from ..context import configuration_of

PACKAGE = Path(str(files("django_raftsqlite")))
"""The package's folder. Its files are compared, since two installations from git can have the same version number."""
NOT_OF_THE_NODE = frozenset({"host", "reads", "isolation_level", "transaction_mode"})
"""The options that only connections use, and "host", which always differs in the children."""


def fingerprint() -> dict[str, str]:
    """Return a digest of each part, under the name that messages use for it. Raises ImproperlyConfigured."""
    configs = {alias: configuration_of(alias).node for alias in aliases()}
    openers = [config.archive.open for config in configs.values() if config.archive is not None]
    parts = {
        "the version of django-raftsqlite": [_file_digest(path) for path in sorted(PACKAGE.rglob("*.py"))],
        "the version of Django": django.__version__,
        "the version of APSW": apsw.apsw_version(),
        "the version of snowballstemmer": stemmer_version(),
        "DATABASES": {alias: _node_settings(connections.settings[alias]) for alias in configs},
        "TIME_ZONE": settings.TIME_ZONE,
        "the archive's storage": [
            settings.STORAGES[each.storage] for each in openers if isinstance(each, OpenStorage)
        ],
        "the SQL functions": {alias: _sources(config.registrars) for alias, config in configs.items()},
    }
    return {name: _digest(value) for name, value in parts.items()}


def differences(running: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    """Return the names of the parts that differ."""
    return [name for name in running if new.get(name) != running[name]]


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=_plain).encode()).hexdigest()


def _file_digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def _plain(value: object) -> str:
    """Return a path's text, or another object's type name, since its repr() may contain its address."""
    return str(value) if isinstance(value, Path) else type(value).__qualname__


def _node_settings(database: Mapping[str, Any]) -> dict[str, Any]:
    """Return NAME and the OPTIONS that the node depends on."""
    options = {key: value for key, value in database["OPTIONS"].items() if key not in NOT_OF_THE_NODE}
    return {"NAME": database["NAME"], "OPTIONS": options}


def _sources(registrars: Sequence[Registrar]) -> dict[str, str]:
    """Return a digest of each module that defines a registrar or a registered function, by the module's name.

    The result also has a description of each SQLite extension.
    """
    found: list[object] = [*registrars]
    with closing(UnhookedConnection(":memory:")) as connection:
        registry = FunctionRegistry(connection)
        for registrar in registrars:
            registrar(registry)
        found += [registry.registered(*name) for name in registry.names]
    modules = {module for each in found if (module := inspect.getmodule(getattr(each, "func", each))) is not None}
    sources = {f"extension {each.library.path}": f"{each.description} {each.writes}" for each in registry.extensions}
    for module in modules:
        with suppress(TypeError, OSError):  # a built-in module has no file
            sources[module.__name__] = _file_digest(Path(inspect.getfile(module)))
    return sources

"""The facts that a node sends in the handshake: the software and hardware that can affect the results of SQL.

:mod:`.agreement` compares the facts of two members.
"""

from __future__ import annotations

import hashlib
import os
import platform
import sys
import time
import zoneinfo
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

import apsw

from ...raft.net.handshake import MAX_FACT_LENGTH
from ...sqlite.determinism import capabilities
from ...sqlite.determinism.functions import Registrar
from ...sqlite.determinism.stemmer import STEMMER, stemmer_version

_OUR_REGISTRAR = "django_raftsqlite.configuration.sql.register_django_functions"
"""The name by which the handshake identifies this package's own function for registering Django's SQL functions.

Members compare the name, so it must not change even if the function moves. It is not used as an import path.
"""

EXTENSIONS = "extensions"
READ_EXTENSIONS = "extensions for reads"
"""The handshake keys that list the SQLite extensions that writes may use, and those for reads only.

A node without such extensions omits the key.
"""


def handshake_facts(registrars: Sequence[Registrar]) -> dict[str, str]:
    """Return the facts about this node that the handshake compares, such as ``{"sqlite": "3.50", ...}``.

    Each fact can affect the results of SQL. Another SQLite version or architecture may plan queries, compute or
    format numbers differently. SQLite's patch releases only fix bugs, but each can be built with other options and
    limits. Another C library or processor may change the last digits of a result. Python, Django (whose functions SQL
    may call), the time zone and the time zone data affect user functions and ``'localtime'``.
    """
    return {
        "sqlite": ".".join(apsw.sqlite_lib_version().split(".")[:2]),
        "sqlite source": apsw.sqlite3_sourceid(),
        "sqlite build": _fitting(capabilities.build()),
        "sqlite limits": _fitting(capabilities.limits(registrars)),
        "sqlite settings": _fitting(capabilities.settings(registrars)),
        "mathematics": capabilities.mathematics(),
        STEMMER: stemmer_version(),
        "architecture": platform.machine(),
        "python": f"{sys.version_info.major}.{sys.version_info.minor}",
        "django": _package("django") or "none",
        "tz": os.environ.get("TZ") or "/".join(time.tzname),
        "local time": capabilities.local_time(),
        "tzdata": _time_zone_data(),
        "functions": _functions(registrars),
        **_extensions(registrars),
    }


def sqlite_build(registrars: Sequence[Registrar]) -> str:
    """Return the name of this node's SQLite: its version, the architecture, and a digest of how it was built."""
    options = f"{capabilities.build()} {capabilities.limits(registrars)} {capabilities.settings(registrars)}"
    return f"{apsw.sqlite_lib_version()} ({platform.machine()}, {hashlib.sha256(options.encode()).hexdigest()[:8]})"


def _extensions(registrars: Sequence[Registrar]) -> dict[str, str]:
    loaded = capabilities.extensions_of(registrars)
    found = {
        fact: " ".join(each.description for each in loaded if each.writes == writes)
        for fact, writes in ((EXTENSIONS, True), (READ_EXTENSIONS, False))
    }
    return {fact: _fitting(words) for fact, words in found.items() if words}


def _functions(registrars: Sequence[Registrar]) -> str:
    """Return a digest of the names of the registrars, which register SQL functions on each connection."""
    paths = (f"{each.__module__}.{getattr(each, '__qualname__', each)}" for each in registrars)
    names = sorted(_OUR_REGISTRAR if path.startswith("django_raftsqlite.") else path for path in paths)
    return hashlib.sha256("\n".join(names).encode()).hexdigest()[:16]


def _fitting(words: str) -> str:
    """Shorten a space-separated list to fit into the handshake, replacing the excess words by their digest."""
    if len(words) <= MAX_FACT_LENGTH:
        return words
    kept = words[: MAX_FACT_LENGTH - 32].rpartition(" ")[0]
    return f"{kept} OTHERS={hashlib.sha256(words[len(kept) :].encode()).hexdigest()[:16]}"


def _package(name: str) -> str | None:
    """Return the version of a package, or None if the package is not installed."""
    try:
        return version(name)
    except PackageNotFoundError:
        return None


def _time_zone_data() -> str:
    """Return the release of the time zone data that :mod:`zoneinfo` reads, such as ``"2025b"``, or "unknown"."""
    for folder in map(Path, zoneinfo.TZPATH):
        with suppress(OSError), (folder / "tzdata.zi").open(encoding="ascii", errors="replace") as file:
            words = file.readline(100).split()
            if words[:2] == ["#", "version"] and len(words) > 2:
                return words[2]
    return _package("tzdata") or "unknown"

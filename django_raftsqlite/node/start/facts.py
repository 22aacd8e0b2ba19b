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

_OUR_REGISTRAR = "django_raftsqlite.configuration.sql.register_django_functions"
"""The fixed name under which the handshake lists this package's function that registers Django's SQL functions.

Members compare the name, so the name is part of the protocol and must not change. It is not used as an import path.
"""

EXTENSIONS, READ_EXTENSIONS = "extensions", "extensions for reads"
"""The names of the facts about extensions that writes may use, and about extensions for reads only.

A node without such extensions omits the fact.
"""


def handshake_facts(registrars: Sequence[Registrar]) -> dict[str, str]:
    """Return this node's facts, such as ``{"sqlite": "3.50", "python": "3.11", "architecture": ...}``.

    A different SQLite or architecture may plan, compute or print differently. SQLite's patch releases only fix bugs,
    but each can be built with other options and limits. A different C library or processor may compute other last
    digits. A different Python, Django (whose functions SQL may call), time zone or time zone data can change the
    results of user functions and of ``'localtime'``.
    """
    return {
        "sqlite": ".".join(apsw.sqlite_lib_version().split(".")[:2]),
        "sqlite source": apsw.sqlite3_sourceid(),
        "sqlite build": _fitting(capabilities.build()),
        "sqlite limits": _fitting(capabilities.limits(registrars)),
        "sqlite settings": _fitting(capabilities.settings(registrars)),
        "mathematics": capabilities.mathematics(),
        "architecture": platform.machine(),
        "python": f"{sys.version_info.major}.{sys.version_info.minor}",
        "django": _package("django") or "none",
        "tz": os.environ.get("TZ") or "/".join(time.tzname),
        "local time": capabilities.local_time(),
        "tzdata": _time_zone_data(),
        "functions": _functions(registrars),
        **_extensions(registrars),
    }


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
    """Return as many of the words as fit into a hello message, followed by a digest of any remaining words."""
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

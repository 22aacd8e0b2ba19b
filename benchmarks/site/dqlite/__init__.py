"""dqlite as a contender. It is the nearest peer, since it too replicates SQLite with interactive transactions.

``base`` is a Django backend for the shop. ``python -m benchmarks.site.dqlite`` loads a SQLite file into a cluster.

The comparison is not quite fair to either side. dqlite runs without TLS, and keeps the database in memory. Its driver
is written in pure Python. Debian's dqlite 1.11 does not queue writers, so the driver retries them. A newer dqlite
may do better.
"""

from __future__ import annotations

import shutil
from importlib.util import find_spec

SERVER, SHELL = "dqlite-demo", "dqlite"
DATABASE = "shop"


def missing() -> str | None:
    """Return what to install for this contender, or None if everything is there."""
    if not (shutil.which(SERVER) and shutil.which(SHELL)):
        return "dqlite is not installed: apt-get install go-dqlite"
    if find_spec("dqlitedbapi") is None:
        return "dqlite's driver is not installed: pip install dqlite-dbapi, which needs Python 3.13 or later"
    return None

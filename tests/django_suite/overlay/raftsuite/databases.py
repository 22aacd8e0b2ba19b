"""``DATABASES`` for a run, as ``RAFTSUITE_ENGINE`` says: ``sqlite3``, ``postgresql``, ``ours`` or ``group``."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

ENGINES = {"sqlite3": "django.db.backends.sqlite3", "ours": "django_raftsqlite", "group": "raftsuite.engine"}


def databases(*aliases: str) -> dict[str, dict[str, Any]]:
    """The aliases; on our engine each has a file of its own, which only its tests' copy is ever opened of."""
    if os.environ["RAFTSUITE_ENGINE"] == "postgresql":
        server = json.loads(os.environ["RAFTSUITE_POSTGRESQL"])
        name = server["NAME"]  # the template gives the tests' databases its locale
        return {alias: {**server, "TEST": {"NAME": f"{name}_{alias}", "TEMPLATE": name}} for alias in aliases}
    engine = ENGINES[os.environ["RAFTSUITE_ENGINE"]]
    if engine == ENGINES["sqlite3"]:
        return {alias: {"ENGINE": engine} for alias in aliases}
    folder = Path(os.environ["RAFTSUITE_FOLDER"])
    options = json.loads(os.environ.get("RAFTSUITE_OPTIONS", "{}"))
    return {
        alias: {"ENGINE": engine, "NAME": str(folder / f"{alias}.sqlite3"), "OPTIONS": {**options}}
        for alias in aliases
    }

"""``python -m tests.django_suite.schemas``: run Wagtail's and contrib's migrations on this and the built-in backend.

Both backends must end with the same columns, indexes and keys. This backend may need at most a quarter as many table
rebuilds.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .environment import Environment, Missing, find_interpreter, own_dependencies

CONTRIB = [
    f"django.contrib.{name}"
    for name in ("admin", "auth", "contenttypes", "flatpages", "redirects", "sessions", "sites")
]
WAGTAIL = [
    "taggit",
    "wagtail",
    *(f"wagtail.{name}" for name in ("admin", "documents", "embeds", "images", "search", "snippets", "users")),
    *(f"wagtail.contrib.{name}" for name in ("forms", "redirects", "search_promotions", "simple_translation")),
]


def migrate_both(python: Path | str, apps: Sequence[str]) -> list[dict[str, Any]]:
    """Return the output of :mod:`.schema_picture` for this backend and for the built-in one, in that order."""
    found = []
    for engine in ("django_raftsqlite", "django.db.backends.sqlite3"):
        with tempfile.TemporaryDirectory(prefix="schemas-") as folder:
            command = [python, Path(__file__).with_name("schema_picture.py"), engine, folder, *apps]
            found.append(json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))
    return found


def main() -> int:
    try:
        environment = Environment(find_interpreter(None, "5.2"), "wagtail-schemas")
        environment.make()
        environment.install(["Django==5.2.*", "wagtail==8.0.*", *own_dependencies()])
        environment.install_package()
    except Missing as error:
        sys.exit(str(error))
    ours, theirs = migrate_both(environment.python, [*CONTRIB, *WAGTAIL])
    names = sorted(ours["tables"].keys() | theirs["tables"].keys())
    different = [name for name in names if ours["tables"].get(name) != theirs["tables"].get(name)]
    for name in different:
        print(f"{name}\n  here:     {ours['tables'].get(name)}\n  built-in: {theirs['tables'].get(name)}")
    print(f"{len(different)} of {len(names)} tables differ")
    print(f"{ours['rebuilds']} table rebuilds here, {theirs['rebuilds']} on the built-in backend")
    return int(bool(different) or 4 * ours["rebuilds"] > theirs["rebuilds"])


if __name__ == "__main__":
    sys.exit(main())

"""A script for a release's own Python, which prints the release's :class:`.state.Settings` as manage.py finds them.

The script has no database, and runs no application's models or ``ready()``, because the site may be running.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import django.core.management
from django.apps import AppConfig, apps
from django.conf import settings
from django.contrib.staticfiles.finders import get_finders
from django.core.files.storage import FileSystemStorage, storages

REFERS = re.compile(rb"url\(|import|export|sourceMappingURL", re.IGNORECASE)
"""Marks a file in which collectstatic may rewrite other files' names, which changes the file's hash."""


def _uncollected() -> Iterator[tuple[str, str]]:
    """Yield each file that collectstatic would add or change, with the digest of its source."""
    settings.DATABASES = {}
    apps.app_configs = {config.label: config for config in map(AppConfig.create, settings.INSTALLED_APPS)}
    apps.apps_ready = True
    config: Any = apps.app_configs.get("staticfiles")
    if config is None or not isinstance(target := storages["staticfiles"], FileSystemStorage):
        return
    seen = set()
    for finder in get_finders():
        for path, source in finder.list(config.ignore_patterns):
            if (name := str(Path(getattr(source, "prefix", None) or "", path))) not in seen:
                seen.add(name)
                with source.open(path) as file:
                    content = file.read()
                    if not _is_collected(target, name, file, content):
                        yield name, hashlib.sha256(content).hexdigest()


def _is_collected(target: Any, name: str, file: Any, content: bytes) -> bool:
    hashed = target.hashed_files.get(name) if hasattr(target, "manifest_name") else name
    if hashed is None or not Path(target.path(hashed)).is_file():
        return False
    if (copy := Path(target.path(name))).is_file() and copy.read_bytes() != content:
        return False
    return hashed == name or bool(REFERS.search(content)) or hashed == target.hashed_name(name, file)


def _show(*_: object) -> None:
    root = os.path.relpath(settings.STATIC_ROOT) if settings.STATIC_ROOT else ".."
    found = {"module": settings.SETTINGS_MODULE, "debug": bool(settings.DEBUG), "static": None}
    if not root.startswith(".."):
        uncollected: dict[str, str] = {}
        found |= {"static": root, "uncollected": uncollected}
        try:
            uncollected.update(_uncollected())
        except Exception as error:
            uncollected[f"perhaps files that Django's finders could not list ({type(error).__name__}: {error})"] = ""
    print(json.dumps(found))  # noqa: T201


if __name__ == "__main__":
    django.core.management.execute_from_command_line = _show  # type: ignore[assignment]
    runpy.run_path("manage.py", run_name="__main__")

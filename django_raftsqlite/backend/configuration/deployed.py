"""The rule that a process on a machine of ``deploy.sh`` needs the service's variables to open a database."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS

from ...core.common.interruptions import suppress
from .environment import environment_variable, read_environment
from .given import Given, Problem

ROOT = Path("/")
"""The directory below which ``deploy.sh`` installs a site."""


def deployed_site() -> str | None:
    """Return the name of the deployed site whose virtualenv, program or settings this process uses, or None."""
    names: list[str] = []
    with suppress(OSError):
        names = [each.name for each in (ROOT / "srv").iterdir()]
    for name in names:
        if all(os.access(ROOT / path, os.F_OK) for path in (f"usr/local/bin/{name}-manage", f"etc/{name}")):
            project = (ROOT / "srv" / name).resolve()
            if any(Path(each).resolve().is_relative_to(project) for each in _own_files()):
                return name
    return None


def _own_files() -> list[str]:
    modules = ["__main__", settings.SETTINGS_MODULE if settings.configured else None]
    files = (getattr(sys.modules.get(name or ""), "__file__", None) for name in modules)
    return [sys.prefix, *filter(None, files)]


def _has_variable() -> bool:
    try:
        return bool(read_environment(DEFAULT_DB_ALIAS))
    except ImproperlyConfigured:
        return False


def check_variables(given: Given) -> None:
    """Report if this is a deployed site's process that lacks the variable which names the site's database."""
    if _has_variable() or (name := deployed_site()) is None:
        return
    problem = Problem(
        "E045",
        environment_variable(DEFAULT_DB_ALIAS),
        f"is not set, but this machine runs the deployed site {name}, so this process would open another database.",
        f"Run `sudo {name}-manage` in place of manage.py. Give a service of your own "
        f"EnvironmentFile=/etc/{name}/environment.",
    )
    given.problems.insert(0, problem)  # the settings' other faults follow from it

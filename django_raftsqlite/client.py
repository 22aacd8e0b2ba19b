"""``manage.py dbshell``."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from urllib.parse import quote

from django.db.backends.base.client import BaseDatabaseClient

__all__ = ["DatabaseClient"]

_WITH_VALUE = frozenset({"init", "separator", "nullvalue", "encoding"})


class DatabaseClient(BaseDatabaseClient):
    """APSW's shell on this node's file, read-only. To write, use ``manage.py shell``.

    A write that bypassed the node would not be replicated. The shell is APSW's, so that it uses the same SQLite
    library as the node.
    """

    executable_name = "apsw"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        path = Path(settings_dict["NAME"]).absolute()
        options, sql = _split(parameters)
        return [sys.executable, "-m", "apsw", *options, f"file:{quote(str(path))}?mode=ro", *sql], None


def _split(parameters: Iterable[str]) -> tuple[list[str], list[str]]:
    """Split the arguments into the shell's options, which precede the file name, and the SQL, which follows it."""
    options: list[str] = []
    remaining = list(parameters)
    while remaining and remaining[0].startswith("-"):
        options.append(remaining.pop(0))
        if options[-1].lstrip("-") in _WITH_VALUE and remaining:
            options.append(remaining.pop(0))
    return options, remaining

"""Counts SQLite's calls of functions that are written in Python."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from django.db import connection

from .databases import rolled_back


def python_calls(function: Callable[[], Any]) -> int:
    """Return how often SQLite calls Python in this thread, for the statements that a function runs."""
    calls = 0

    def count(frame: Any, event: str, _argument: Any) -> None:
        nonlocal calls
        path = Path(frame.f_code.co_filename)
        calls += event == "call" and (path.parts[-3:-1] == ("backend", "functions") or path.name == "_functions.py")

    def counted(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        sys.setprofile(count)
        try:
            execute(sql, params, many, context)
            context["cursor"].fetchall()
        finally:
            sys.setprofile(None)
        return execute(sql, params, many, context)

    with rolled_back(), connection.execute_wrapper(counted):
        function()
    return calls

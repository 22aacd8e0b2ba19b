"""The Python interpreter for helper processes."""

from __future__ import annotations

import sys
from pathlib import Path


def interpreter() -> str:
    """Return the interpreter's path, also where this process is another program that has Python built in."""
    if Path(sys.executable or "").name.startswith("python"):
        return sys.executable
    return str(Path(sys.exec_prefix, "bin", f"python{sys.version_info.major}.{sys.version_info.minor}"))

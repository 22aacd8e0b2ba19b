"""The worker's side of :class:`benchmarks.grown.databases.Worker`."""

from __future__ import annotations

import json
import sys
import threading
from collections.abc import Mapping
from typing import Any


def answer_requests(functions: Mapping[str, Any], stopping: threading.Event) -> None:
    """Call the functions that the standard input names, and print their results. Set ``stopping`` at its end."""
    try:
        for function, *arguments in map(json.loads, sys.stdin):
            print(json.dumps(functions[function](*arguments)), flush=True)
    finally:
        stopping.set()

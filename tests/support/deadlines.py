"""How long tests wait before they give up: ``RAFTSQLITE_DEADLINE_FACTOR=3`` suits a slow or busy machine.

The helpers that wait scale the seconds which they are given, so their callers do not.
"""

from __future__ import annotations

import os

FACTOR = float(os.environ.get("RAFTSQLITE_DEADLINE_FACTOR") or 1)


def scaled(seconds: float) -> float:
    """Return the seconds to wait for something that has to happen."""
    return seconds * FACTOR

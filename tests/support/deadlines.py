"""The scaling of timeouts in tests. ``RAFTSQLITE_DEADLINE_FACTOR=3`` suits a slow or busy machine.

Helpers that wait apply the factor themselves, so callers pass unscaled seconds.
"""

from __future__ import annotations

import os

FACTOR = float(os.environ.get("RAFTSQLITE_DEADLINE_FACTOR") or 1)


def scaled(seconds: float) -> float:
    """Return the scaled timeout for an event that must happen."""
    return seconds * FACTOR

"""Random seeds for tests. The seeds are the same in each run, except in `.ci/rest` and `make soak`."""

from __future__ import annotations

import os
import secrets
import zlib

SOAK = "RAFTSQLITE_SOAK_SECONDS" in os.environ
FIXED = not (SOAK or os.environ.get("RAFTSQLITE_SEED"))


def choose_seed() -> int:
    """Print and return the running test's seed.

    The seed is RAFTSQLITE_SEED if set, a random number in a soak run, and otherwise a checksum of the test's name.
    """
    name = os.environ.get("PYTEST_CURRENT_TEST", "")
    seed = int(os.environ.get("RAFTSQLITE_SEED") or (secrets.randbits(32) if SOAK else zlib.crc32(name.encode())))
    print(f"RAFTSQLITE_SEED={seed}")
    return seed

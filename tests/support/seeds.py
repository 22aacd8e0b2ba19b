"""Chance in tests: the same in each run, except in `make soak`."""

from __future__ import annotations

import os
import secrets
import zlib

SOAK = "RAFTSQLITE_SOAK_SECONDS" in os.environ


def choose_seed() -> int:
    """Return and print the seed of the running test: RAFTSQLITE_SEED, a new one in a soak, or one of its name."""
    name = os.environ.get("PYTEST_CURRENT_TEST", "")
    seed = int(os.environ.get("RAFTSQLITE_SEED") or (secrets.randbits(32) if SOAK else zlib.crc32(name.encode())))
    print(f"RAFTSQLITE_SEED={seed}")
    return seed

"""A worker process (see :mod:`.worker`) that also offers the long-running verbs of :mod:`.big_verbs`."""

from __future__ import annotations

from .worker import main

if __name__ == "__main__":
    main("tests.process.big_verbs")

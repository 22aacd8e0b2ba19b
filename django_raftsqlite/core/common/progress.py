"""The progress display of backups, restores and copies."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from importlib.util import find_spec
from typing import Any, TextIO


class Progress:
    """Reports progress: as a bar on a terminal (with tqdm, the extra "progress"), otherwise as a line for each step.

    ``write`` takes a line; with None, nothing is reported.
    """

    def __init__(self, write: Callable[[str], object] | None, stream: TextIO | None = None) -> None:
        self._write = write
        self._stream = stream or sys.stderr

    def step(self, what: str, total: int) -> AbstractContextManager[Callable[[int], object]]:
        """Begin a step of ``total`` bytes. Yields a function to call with the size of each finished piece."""
        line = f"{what} ({total / 2**20:.1f} MiB)"
        return self._shown(line, lambda _: None, desc=what, total=total, unit="B", unit_divisor=1024)

    def rows(self, what: str, total: int) -> AbstractContextManager[Callable[[int], object]]:
        """Begin a step of ``total`` rows, like :meth:`step`. Without a bar, every 100,000 rows get a line."""
        done = 0

        def advance(count: int) -> None:
            nonlocal done
            done += count
            if done % 100_000 < count:
                self.say(f"  {done:,} of {total:,}")

        return self._shown(f"{what} {total:,} rows", advance, desc=what, total=total, unit=" rows")

    def say(self, text: str) -> None:
        """Write a line."""
        if self._write is not None:
            self._write(text)

    @contextmanager
    def _shown(self, line: str, advance: Callable[[int], object], **bar: Any) -> Iterator[Callable[[int], object]]:
        """Show a ``bar`` if that is possible. Otherwise write the ``line``, and yield ``advance``."""
        if self._write is not None and self._stream.isatty() and find_spec("tqdm"):
            from tqdm import tqdm  # noqa: PLC0415 - an extra

            with tqdm(unit_scale=True, file=self._stream, **bar) as shown:
                yield shown.update
        else:
            self.say(line)
            yield advance


SILENT = Progress(None)

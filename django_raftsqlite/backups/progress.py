"""The progress display of backups, restores and copies."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TextIO


class Progress:
    """Reports progress: as a bar on a terminal (with tqdm, the extra "progress"), otherwise as a line for each step.

    ``write`` takes a line; with None, nothing is reported.
    """

    def __init__(self, write: Callable[[str], object] | None, stream: TextIO | None = None) -> None:
        self._write = write
        self._stream = stream or sys.stderr

    @contextmanager
    def step(self, what: str, total: int) -> Iterator[Callable[[int], object]]:
        """Begin a step of ``total`` bytes. Yields a function to call with the size of each finished piece."""
        bar = self._bar(what, total, unit="B", unit_divisor=1024)
        if bar is None:
            self.say(f"{what} ({total / 2**20:.1f} MiB)")
            yield lambda _: None
            return
        with bar:
            yield bar.update

    @contextmanager
    def rows(self, what: str, total: int) -> Iterator[Callable[[int], object]]:
        """Begin a step of ``total`` rows, like :meth:`step`. Without a bar, every 100,000 rows get a line."""
        done = 0

        def advance(count: int) -> None:
            nonlocal done
            done += count
            if done % 100_000 < count:
                self.say(f"  {done:,} of {total:,}")

        if (bar := self._bar(what, total, unit=" rows")) is None:
            self.say(f"{what} {total:,} rows")
            yield advance
        else:
            with bar:
                yield bar.update

    def say(self, text: str) -> None:
        """Write a line."""
        if self._write is not None:
            self._write(text)

    def _bar(self, what: str, total: int, **units: Any) -> Any:
        if self._write is None or not self._stream.isatty():
            return None
        try:
            from tqdm import tqdm  # noqa: PLC0415 - an extra
        except ImportError:
            return None
        return tqdm(total=total, desc=what, unit_scale=True, file=self._stream, **units)


SILENT = Progress(None)

"""Freed memory goes back to the system, even if it lies between blocks that are in use."""

from __future__ import annotations

import platform

import psutil
import pytest

from django_raftsqlite.core.common import memory

MB = 10**6


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc needs it")
def test_holes_in_the_heap_are_given_back_after_work(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "PAUSE_SECONDS", 0.0)
    trimmer, process = memory.HeapTrimmer(), psutil.Process()
    blocks = [b"x" * size for size in [100_000, 1000] * 500]
    blocks = [block for block in blocks if len(block) == 1000] + blocks[::20]
    before = process.memory_info().rss
    trimmer.after(1)
    assert before - process.memory_info().rss > 30 * MB

"""Lends a large page cache to the few SELECTs and jobs that need one.

Each reader has its own cache of 2 MB, in which a large join loses its pages before it needs them again. A worker has
too many readers to enlarge them all, so the process has two large caches, each lent for one statement at a time.
"""

from __future__ import annotations

import os
import re
import weakref
from bisect import insort
from contextlib import suppress
from typing import Any, Final

import apsw

from ...common.memory import memory_limit, trim_heap
from ..determinism.connections import WRITER_CACHE_KIB
from ..text import traits

SMALL_KIB: Final = 2000
"""The size in KiB of a reader's own cache, which is SQLite's default.

A reader with another size has got it from a PRAGMA of the project, and so borrows no large cache.
"""
LARGE_KIB: Final = (16_000, 32_000)
"""The sizes in KiB of the two large caches. SQLite lets each sort of a statement take as much memory again."""
_FEW_PAGES: Final = 750
"""A statement that reads fewer pages from the file gains too little from a large cache."""
_REVISITS: Final = re.compile(r"\bJOIN\b|\(\s*SELECT\b|\bGROUP BY\b", re.IGNORECASE)
"""The signs that a statement may need a page twice. A plain scan is quicker in a small cache."""
_STATEMENTS_KEPT: Final = 10_000
JOB_KIB: Final = 400_000
"""The KiB to which a writer's cache may grow during a job.

A node's two writers are the speculative connection and the apply connection. Only one of them works at a time.
"""
JOB_SHARE: Final = 1 / 8
"""The largest share of the process's memory limit to which a writer's cache may grow."""
_KEPT_BYTES: Final = 4_000_000
"""If a writer's cache uses more than this many bytes after a transaction, its memory is released."""

# All threads share these without a lock, by atomic operations, since the garbage collector also ends loans.
_free = list(LARGE_KIB)
_small_statements: set[int] = set()


def _reset_in_child() -> None:
    global _free  # noqa: PLW0603 - the parent's loans keep the old list
    _free = list(LARGE_KIB)


os.register_at_fork(after_in_child=_reset_in_child)


class PageCache:
    """The cache of one reader. The thread that uses the reader owns it."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._statement = 0
        self._loan: weakref.finalize[Any, Any] | None = None
        self._size = SMALL_KIB

    def begin(self, sql: str) -> None:
        """Borrow the largest free cache, unless the statement read few pages the last time."""
        self._statement = hash(sql)
        if (
            self._statement in _small_statements
            or self._loan
            or not _REVISITS.search(sql)
            or traits(sql).verb != "SELECT"
        ):
            return
        with suppress(IndexError, apsw.Error):  # the statement then runs with the small cache
            if _free and self._connection.pragma("cache_size") == -SMALL_KIB:
                self._size = _free.pop()
                self._loan = weakref.finalize(self, insort, _free, self._size)
                self._connection.pragma("cache_size", -self._size)

    def end(self) -> None:
        """Note whether the statement read few pages, and give a borrowed cache's memory back."""
        try:
            pages, _ = self._connection.status(apsw.SQLITE_DBSTATUS_CACHE_MISS, True)
            if self._loan and self._connection.pragma("cache_size") == -self._size:
                self._connection.pragma("cache_size", -SMALL_KIB)
        except apsw.Error:  # the reader is closed or interrupted; the loan ends with it, or with its next statement
            return
        if pages < _FEW_PAGES:
            if len(_small_statements) >= _STATEMENTS_KEPT:
                _small_statements.clear()
            _small_statements.add(self._statement)
        else:
            _small_statements.discard(self._statement)
        self._statement = 0
        if self._loan:
            if pages >= _FEW_PAGES:
                # Otherwise each thread's malloc arena would keep the pages of a large cache.
                trim_heap()
            self._loan()
            self._loan = None


class WriterCache:
    """The cache of the speculative or the apply connection. The thread that uses the connection owns it.

    If the changed pages outgrow the cache, SQLite *spills* them to the WAL. A job whose rows are scattered would then
    write the same pages many times, and again whenever it replays its writes after a yield.
    """

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._is_large = False
        self._large_kib = max(min(JOB_KIB, int(memory_limit() * JOB_SHARE) // 1024), WRITER_CACHE_KIB)

    def grow_if_spilled(self) -> None:
        """Enlarge the cache until :meth:`end`, if the transaction has outgrown it."""
        if not self._is_large and self._connection.status(apsw.SQLITE_DBSTATUS_CACHE_SPILL)[0]:
            self._is_large = True
            self._connection.pragma("cache_size", -self._large_kib)

    def end(self) -> bool:
        """Free a large cache's memory after a transaction. Return whether the transaction has spilled."""
        connection = self._connection
        if connection.status(apsw.SQLITE_DBSTATUS_CACHE_USED)[0] > _KEPT_BYTES:
            connection.release_memory()
        if self._is_large:
            with suppress(apsw.Error):  # an interrupt came late; the next transaction's end tries again
                connection.pragma("cache_size", -WRITER_CACHE_KIB)
                self._is_large = False
            # Return the memory to the system. The other writer's thread has another malloc arena, and could not reuse
            # it.
            trim_heap()
        return connection.status(apsw.SQLITE_DBSTATUS_CACHE_SPILL, True)[0] > 0

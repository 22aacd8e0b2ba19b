"""The SELECTs of unchanged tables, which a transaction runs on an ordinary reader.

That spares a replay of the write set, or a call to the host. The SELECT must name nothing that the transaction's
writes can have reached. For a serializable transaction, the file must also be at the session's base.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from math import inf

from ...common.clock import monotonic
from ...common.interruptions import raise_if_interruption
from ...sqlite import service_tables
from ...sqlite.determinism.connections import SQLiteConnection, TimeLimit
from ...sqlite.entry import Base, Result, Statement
from ...sqlite.file.readers import ReaderPool
from ...sqlite.replay.execution import run
from ...sqlite.sql.direct_writes import Schema
from ...sqlite.tables import read_base, read_place
from ...sqlite.text import folded, target_table, traits

LIMIT_SECONDS = 0.025
"""The seconds after which a SELECT on a reader is stopped, and starts over on the speculative connection.

There the host sees that the SELECT is running, and can let other writers pass.
"""
SLOW_SECONDS = 10.0
"""The seconds for which a SELECT that was stopped, or has failed, then goes straight to the host."""
_LONGEST_SQL = 20_000
_INTERNAL = ("sqlite_", "pragma_", "_raftsqlite_", service_tables.PREFIX)
_WORD = re.compile(r"\w+")


@dataclass(slots=True)
class _Select:
    words: frozenset[str]
    on_host_until: float


class LocalReads:
    """The tables that one transaction has written. The thread that holds the Connection's lock owns the object."""

    def __init__(self, pool: ReaderPool) -> None:
        self._pool = pool
        # The tables that the writes name. None after a write that is no DML, which may have affected any table.
        self._written: frozenset[str] | None = frozenset()
        # A base at which this node's file has been seen, and the schema at that base.
        self._reached: tuple[Base, Schema] | None = None

    def note_write(self, sql: str) -> None:
        """Record a write, even one that fails or is undone."""
        if self._written is None or not traits(sql).dml:
            self._written = None
        elif (table := target_table(sql)) not in self._written:
            self._written |= {table}

    def is_unaffected(self, sql: str, reader: SQLiteConnection, lineage: bytes | None) -> bool:
        """Return whether the transaction's writes cannot affect a SELECT on the newest state.

        The answer is False if the file's lineage is not ``lineage``, as after a restore.
        """
        if (select := self.candidate(sql)) is None:
            return False
        base, definitions = read_place(reader)
        schema = self._schema(reader, definitions) if base.lineage == lineage else None
        return schema is not None and self._is_out_of_reach(select, schema)

    def candidate(self, sql: str) -> _Select | None:
        """Return a SELECT's words if, by its text, it names neither a written table nor an internal one."""
        if self._written is None or len(sql) > _LONGEST_SQL:
            return None
        select = _select(sql)
        return select if select.on_host_until < inf and select.words.isdisjoint(_words_of(self._written)) else None

    def read(self, statement: Statement, base: Base) -> Result | None:
        """Return the result that a SELECT has in a session with this base, or None if the host must give it."""
        if (select := self.candidate(statement.sql)) is None or monotonic() < select.on_host_until:
            return None
        try:
            reader = self._pool.acquire()
            is_clean = False
            try:
                result = self._read_on(reader, statement, base) if self._suits(reader, select, base) else None
                is_clean = True
            finally:
                self._pool.release(reader, reuse=is_clean)
        except Exception as error:  # The dry run reports the statement's error, and the script records it.
            raise_if_interruption(error)
            select.on_host_until = monotonic() + SLOW_SECONDS
            return None
        return result

    def _suits(self, reader: SQLiteConnection, select: _Select, base: Base) -> bool:
        if self._reached is None or self._reached[0] != base:
            found, definitions = read_place(reader)
            if found != base or (schema := self._schema(reader, definitions)) is None:
                # For example, the file still lacks an earlier COMMIT on which the session builds.
                return False
            self._reached = base, schema
        return self._is_out_of_reach(select, self._reached[1])

    def _schema(self, reader: SQLiteConnection, definitions: int) -> Schema | None:
        # An extension's functions may write to any table.
        if reader.registry.extensions:
            return None
        if (schema := self._pool.schema.get(lambda: reader)).definitions == definitions:
            return schema
        self._pool.schema.forget()
        return None

    def _is_out_of_reach(self, select: _Select, schema: Schema) -> bool:
        """Return whether no write can have changed other tables, and the SELECT reads only tables that it names."""
        return schema.spreading.isdisjoint(self._written or ()) and select.words.isdisjoint(
            _words_of(schema.indirect)
        )

    def _read_on(self, reader: SQLiteConnection, statement: Statement, base: Base) -> Result | None:
        with TimeLimit(reader, LIMIT_SECONDS):
            result = run(reader, statement)
        # The file was at this base before the SELECT, and a base never recurs. So if the file is still there, the
        # SELECT has seen exactly that state.
        return result if read_base(reader) == base else None


@lru_cache(maxsize=512)
def _select(sql: str) -> _Select:
    words = frozenset(["", *_WORD.findall(folded(sql))])
    return _Select(words, inf if any(word.startswith(_INTERNAL) for word in words) else -inf)


@lru_cache(maxsize=256)
def _words_of(names: frozenset[str]) -> frozenset[str]:
    """Return the longest word of each name. SQL that uses a name contains that word, however it quotes the name."""
    return frozenset(max(_WORD.findall(name), key=len, default="") for name in names)

"""SQLite's pragmas, sorted by who may say them: https://sqlite.org/pragma.html.

One that is on no list is refused: a pragma SQLite adds later may change results or the file.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final

import apsw

STATE: Final[dict[str, int]] = {
    "foreign_keys": 1,
    "defer_foreign_keys": 0,
    "ignore_check_constraints": 0,
    "legacy_alter_table": 0,
    "recursive_triggers": 0,
}
"""Connection state that changes what a statement means, with our defaults: it travels with every transaction."""

REPLICATED: Final = frozenset({"application_id", "user_version"})
"""Fields of the file: read locally, written through the log."""

READS: Final = frozenset(
    {
        "collation_list",
        "compile_options",
        "data_version",
        "database_list",
        "foreign_key_check",
        "foreign_key_list",
        "freelist_count",
        "function_list",
        "index_info",
        "index_list",
        "index_xinfo",
        "integrity_check",
        "module_list",
        "page_count",
        "pragma_list",
        "quick_check",
        "stats",
        "table_info",
        "table_list",
        "table_xinfo",
    }
)
"""They only look; a value is the name of what to look at."""

LOGICAL: Final = REPLICATED | {
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "table_info",
    "table_list",
    "table_xinfo",
}
"""Their table-valued functions tell what is the same on every node, so that a write may use them."""

HARMLESS: Final = frozenset(
    {
        "automatic_index",
        "busy_timeout",
        "cache_size",
        "cache_spill",
        "cell_size_check",
        "checkpoint_fullfsync",
        "fullfsync",
        "mmap_size",
        "read_uncommitted",
        "shrink_memory",
        "soft_heap_limit",
        "synchronous",
        "temp_store",
        "threads",
        "wal_autocheckpoint",
    }
)
"""Tuning of one connection, usual in an `init_command`: run on the reader, where they change no result and no file.

`synchronous` and `wal_autocheckpoint` mean nothing on a connection that cannot write: what is on disk before a
write is acknowledged is the node's promise, not the connection's.
"""

IGNORED: Final = {
    "analysis_limit": "ANALYZE must look at the same rows on all nodes",
    "auto_vacuum": "the node owns the file; VACUUM makes it smaller",
    "incremental_vacuum": "the node owns the file; VACUUM makes it smaller",
    "journal_size_limit": 'the node keeps its WAL below OPTIONS["wal_limit"]',
    "optimize": "what it does depends on the history of one connection; ANALYZE is replicated",
    "secure_delete": "the node owns the file",
}
"""What guides to SQLite in production advise, and what the node sees to itself: accepted, and without effect."""

NODE_OWNED: Final[dict[str, str]] = {
    "case_sensitive_like": "it changes what LIKE means on one connection; use GLOB",
    "count_changes": "it changes what a statement returns",
    "empty_result_callbacks": "it changes what a statement returns",
    "encoding": "the file's encoding is fixed when the file is made",
    "full_column_names": "it changes the names of columns on one connection",
    "hard_heap_limit": "it would make the process's SQLite fail at random",
    "journal_mode": "the node needs WAL",
    "locking_mode": "the processes of one machine share the file",
    "max_page_count": "it would make one node refuse what the others accept",
    "page_size": "the file's page size is fixed when the file is made",
    "query_only": "readers cannot write anyway, and writes go through the log",
    "reverse_unordered_selects": "it changes results on one connection",
    "schema_version": "only SQLite may set it",
    "short_column_names": "it changes the names of columns on one connection",
    "temp_store_directory": "it changes the whole process",
    "trusted_schema": "the schema must mean the same on every connection",
    "wal_checkpoint": "the node runs checkpoints itself, on its apply connection",
    "writable_schema": "it can damage the file",
}
"""What the node decides, and why: may be read, or set to what it is already."""

_UNREADABLE: Final = frozenset({"case_sensitive_like", "incremental_vacuum", "optimize", "wal_checkpoint"})


class StatePragmas:
    """The state pragmas of one connection, set as each transaction wants them.

    To set one expires every prepared statement, so it is done only where the value changes: `_present` are those that
    are known. SQLite ignores `foreign_keys` within a transaction, and forgets `defer_foreign_keys` outside of one.
    """

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._present: dict[str, int] = {}

    def set_outside(self, state: Mapping[str, int]) -> None:
        """Set what the next transaction must begin with. ``state`` are those that differ from their defaults."""
        self._set("foreign_keys", state)

    def set_within(self, state: Mapping[str, int]) -> None:
        """Set all others. Within the transaction."""
        if not state and self._present == STATE:
            return
        for name in STATE:
            if name != "foreign_keys":
                self._set(name, state)

    def transaction_ended(self) -> None:
        """To be called after each COMMIT and ROLLBACK.

        `defer_foreign_keys` is "automatically switched off at each COMMIT or ROLLBACK" (https://sqlite.org/pragma.html)
        but, unlike by the pragma, without expiring the statements that were prepared while it was on. Those have no
        statement journal for a foreign key that fails at once, and would keep the row. Not known: so the next
        transaction sets it.
        """
        if self._present.get("defer_foreign_keys") != 0:
            self._present.pop("defer_foreign_keys", None)

    def clear_deferred(self) -> None:
        """Set SQLite's count of open foreign keys to 0. Call it between two transactions, if no key is open.

        The count becomes negative when a transaction gives orphaned rows their parent. SQLite then reports no open
        key, but refuses the COMMIT, and the next transaction could make up the difference with violations of its own.

        Switching `defer_foreign_keys` off clears the count as soon as the pragma is prepared. With EXPLAIN it is not
        run as well, which would expire all prepared statements (https://sqlite.org/lang_explain.html).
        """
        for value in (0, 1) if self._present.get("defer_foreign_keys") else (0,):
            self._connection.execute(f"EXPLAIN PRAGMA defer_foreign_keys = {value}", can_cache=False).close()

    def forget(self) -> None:
        """A statement may have set any of them."""
        self._present.clear()

    def _set(self, name: str, state: Mapping[str, int]) -> None:
        value = state.get(name, STATE[name])
        if self._present.get(name) != value:
            self._present.pop(name, None)  # it acts when it is prepared, so also if it is then interrupted
            self._connection.execute(f"PRAGMA {name} = {value:d}")
            self._present[name] = value


class Rule(enum.Enum):
    """How a pragma is handled."""

    READ = "read"
    STATE = "state"
    WRITE = "write"
    LOCAL = "local"
    IGNORE = "ignore"
    IF_SO_ALREADY = "if so already"
    REFUSE = "refuse"


def rule(name: str, value: str | None) -> Rule:
    """Return how to handle `PRAGMA name` (lower case) or `PRAGMA name = value`."""
    if name in STATE:
        return Rule.STATE
    if name in HARMLESS:
        return Rule.LOCAL
    asks = value is None and name not in _UNREADABLE
    if name in READS or (asks and name in REPLICATED | IGNORED.keys() | NODE_OWNED.keys()):
        return Rule.READ
    if name in REPLICATED:
        return Rule.WRITE
    if name in IGNORED:
        return Rule.IGNORE
    return Rule.IF_SO_ALREADY if name in NODE_OWNED and name not in _UNREADABLE else Rule.REFUSE


def refusal(name: str, value: str | None) -> str:
    """Why, for the person who wrote it."""
    what = f"PRAGMA {name}" + ("" if value is None else f" = {value}")
    reason = NODE_OWNED.get(name, "it is not known to be safe in a replicated database")
    return f"{what} is refused: {reason}."


def boolean(value: str) -> int | None:
    """Return a boolean pragma value as SQLite reads it (1, on, yes, true...); None if it is not one."""
    folded = value.strip().lower()
    if folded in {"on", "yes", "true"}:
        return 1
    if folded in {"off", "no", "false"}:
        return 0
    try:
        return int(int(folded, 0) != 0)
    except ValueError:
        return None

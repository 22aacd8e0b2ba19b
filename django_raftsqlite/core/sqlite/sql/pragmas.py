"""The rules for SQLite's pragmas (https://sqlite.org/pragma.html).

An unlisted pragma is refused, because a pragma that SQLite adds later may change results or the file.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from typing import Final

import apsw

STATE: Final[dict[str, int]] = {
    "foreign_keys": 1,
    "defer_foreign_keys": 0,
    "ignore_check_constraints": 0,
    "legacy_alter_table": 0,
    "recursive_triggers": 0,
}
"""The pragmas that change the meaning of statements, with this package's defaults.

Each transaction takes its values into the log, so that all nodes run the transaction with the same settings.
"""

REPLICATED: Final = frozenset({"application_id", "user_version"})
"""The pragmas that store a value in the file header. Setting one is a replicated write."""

_LOGICAL_READS: Final = frozenset(
    {
        "foreign_key_check",
        "foreign_key_list",
        "index_info",
        "index_list",
        "index_xinfo",
        "table_info",
        "table_list",
        "table_xinfo",
    }
)
READS: Final = _LOGICAL_READS | {
    "collation_list",
    "compile_options",
    "data_version",
    "database_list",
    "freelist_count",
    "function_list",
    "integrity_check",
    "module_list",
    "page_count",
    "pragma_list",
    "quick_check",
    "stats",
}
"""The pragmas that only read. An argument names the object to inspect."""

LOGICAL: Final = REPLICATED | _LOGICAL_READS
"""The pragmas whose table-valued functions give the same result on every node, and so may be used in a write."""

_HARMLESS: Final = """
    automatic_index busy_timeout cache_size cache_spill cell_size_check checkpoint_fullfsync fullfsync mmap_size
    read_uncommitted shrink_memory soft_heap_limit synchronous temp_store threads wal_autocheckpoint
"""
HARMLESS: Final = frozenset(_HARMLESS.split())
"""The pragmas that tune one connection, as is usual in an `init_command`.

Such pragmas run on the reader, and change neither results nor the file. `synchronous` and `wal_autocheckpoint` have
no effect on a read-only connection: the node, not the connection, guarantees that an acknowledged write is on disk.
"""

IGNORED: Final = {
    "analysis_limit": "ANALYZE must look at the same rows on all nodes",
    "auto_vacuum": "the node owns the file; VACUUM makes it smaller",
    "incremental_vacuum": "the node owns the file; VACUUM makes it smaller",
    "journal_size_limit": 'the node keeps its WAL below OPTIONS["wal_limit"]',
    "optimize": "its effect depends on the history of one connection; ANALYZE is replicated",
}
"""The pragmas that are ignored, each with the reason. They are not refused because SQLite guides recommend them."""

NODE_OWNED: Final[dict[str, str]] = {
    "case_sensitive_like": "it changes what LIKE means on one connection; use GLOB",
    "count_changes": "it changes what a statement returns",
    "empty_result_callbacks": "it changes what a statement returns",
    "encoding": "the file's encoding is fixed when the file is made",
    "full_column_names": "it changes the names of columns on one connection",
    "hard_heap_limit": "it would make the process's SQLite fail at random",
    "journal_mode": "the node needs WAL",
    "locking_mode": "the processes of one machine share the file",
    "max_page_count": "it would make one node refuse writes that the others accept",
    "page_size": "the file's page size is fixed when the file is made",
    "query_only": 'only "PRAGMA query_only = ON" in OPTIONS["init_command"] makes an alias read-only',
    "reverse_unordered_selects": "it changes results on one connection",
    "schema_version": "only SQLite may set it",
    "secure_delete": "deleted rows would stay in the file, in the log and in the backups all the same",
    "short_column_names": "it changes the names of columns on one connection",
    "temp_store_directory": "it changes the whole process",
    "trusted_schema": "the schema must mean the same on every connection",
    "wal_checkpoint": "the node runs checkpoints itself, on its apply connection",
    "writable_schema": "it can damage the file",
}
"""The pragmas that the node controls, with the reasons. A user may read one, or set it to the current value."""

_UNREADABLE: Final = frozenset({"case_sensitive_like", "incremental_vacuum", "optimize", "wal_checkpoint"})


class StatePragmas:
    """The setter of the pragmas that change the meaning of statements (:data:`STATE`), for one connection.

    Setting a pragma expires every prepared statement, so the values are cached and only changes are set. There are
    two methods because `foreign_keys` must be set outside a transaction, and `defer_foreign_keys` within one.
    ``on_change`` is called before a pragma is set.
    """

    def __init__(self, connection: apsw.Connection, on_change: Callable[[], object] = lambda: None) -> None:
        self._connection = connection
        self._on_change = on_change
        self._present: dict[str, int] = {}

    def set_outside(self, state: Mapping[str, int]) -> None:
        """Set `foreign_keys` before a transaction. ``state`` holds the pragmas that differ from the defaults."""
        self._set("foreign_keys", state)

    def set_within(self, state: Mapping[str, int]) -> None:
        """Set every pragma of :data:`STATE` but `foreign_keys`, after BEGIN. ``state`` overrides the defaults."""
        if not state and self._present == STATE:
            return
        for name in STATE:
            if name != "foreign_keys":
                self._set(name, state)

    def transaction_ended(self) -> None:
        """Forget the cached value of `defer_foreign_keys`, unless it was off. Call after each COMMIT and ROLLBACK.

        SQLite switches the pragma off at those points (https://sqlite.org/pragma.html), but does not expire the
        statements that were prepared while it was on. Such a statement could not undo itself after violating an
        immediate foreign key, and would keep the row. Without a cached value, the next transaction sets the pragma
        explicitly, which expires those statements.
        """
        if self._present.get("defer_foreign_keys") != 0:
            self._present.pop("defer_foreign_keys", None)

    def clear_deferred(self) -> None:
        """Reset SQLite's count of deferred foreign key violations. Call between transactions, with no violation open.

        The count becomes negative when a transaction inserts the missing parent of orphaned rows. SQLite then reports
        no violation but refuses the COMMIT, and new violations in the next transaction could cancel out the negative
        count.

        Switching `defer_foreign_keys` off clears the count as soon as the pragma is prepared. EXPLAIN keeps the
        pragma from also running, which would expire all prepared statements (https://sqlite.org/lang_explain.html).
        """
        for value in (0, 1) if self._present.get("defer_foreign_keys") else (0,):
            self._connection.execute(f"EXPLAIN PRAGMA defer_foreign_keys = {value}", can_cache=False).close()

    def forget(self) -> None:
        """Discard the cached values, because a statement may have changed the pragmas without using this object."""
        self._present.clear()

    def _set(self, name: str, state: Mapping[str, int]) -> None:
        value = state.get(name, STATE[name])
        if self._present.get(name) != value:
            self._on_change()
            self._present.pop(name, None)  # the pragma acts when prepared, even if then interrupted
            self._connection.execute(f"PRAGMA {name} = {value:d}")
            self._present[name] = value


class Rule(enum.Enum):
    """The way in which a pragma is handled."""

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
    is_query = value is None and name not in _UNREADABLE
    if name in READS or (is_query and name in REPLICATED | IGNORED.keys() | NODE_OWNED.keys()):
        return Rule.READ
    if name in REPLICATED:
        return Rule.WRITE
    if name in IGNORED:
        return Rule.IGNORE
    return Rule.IF_SO_ALREADY if name in NODE_OWNED and name not in _UNREADABLE else Rule.REFUSE


def refusal(name: str, value: str | None) -> str:
    """Return the message that explains to the user why a pragma is refused."""
    statement = f"PRAGMA {name}" + ("" if value is None else f" = {value}")
    reason = NODE_OWNED.get(name, "it is not known to be safe in a replicated database")
    return f"{statement} is refused: {reason}."


def boolean(value: str) -> int | None:
    """Return a boolean pragma value as SQLite reads it (1, on, yes, true...), or None if the value is not boolean."""
    folded = value.strip().lower()
    if folded in {"on", "yes", "true"}:
        return 1
    if folded in {"off", "no", "false"}:
        return 0
    try:
        return int(int(folded, 0) != 0)
    except ValueError:
        return None

"""Functions with which the services inspect the caller's Django connection, and hook into its open transaction."""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from django.db import connections

from .. import dbapi
from ..sqlite import forking
from ..sqlite.entry import Result
from .locks import Held

Hook = TypeVar("Hook", bound=Callable[..., None])


def has_node(connection: Any) -> bool:
    """Return whether a Django connection uses this backend."""
    return connection.Database is dbapi


def require_node(connection: Any) -> None:
    """Raise ValueError if a Django connection uses another backend."""
    if not has_node(connection):
        engine = connection.settings_dict["ENGINE"]
        raise ValueError(f"database {connection.alias!r} has the ENGINE {engine!r}: it has no node")


def connected(connection: Any) -> Any:
    """Return the driver's connection behind a Django connection, connecting if necessary, as after a fork."""
    forking.notice()
    connection.ensure_connection()
    return connection.connection


def in_tests() -> bool:
    """Return whether Django's test environment is set up."""
    module = sys.modules.get("django.test.utils")
    return module is not None and hasattr(getattr(module, "_TestState", None), "saved_data")


def begun_by_test_case(blocks: list[Any]) -> bool:
    """Return whether a TestCase opened the outermost of ``blocks``, which are a connection's ``atomic_blocks``."""
    return any(getattr(block, "_from_testcase", False) for block in blocks[:1])


def will_commit(connection: Any) -> bool:
    """Return whether an ``atomic()`` block is open that runs its ``on_commit`` hooks when it ends."""
    blocks = connection.atomic_blocks
    return bool(blocks) and connection.commit_on_exit and not begun_by_test_case(blocks)


def runs_first(hook: Hook) -> Hook:
    """Make an ``on_commit`` hook run before the project's, since an error in one of those discards the rest."""
    hook.__dict__["raftsqlite_first"] = True
    return hook


def order_hooks(connection: Any) -> None:
    """Move the hooks of :func:`runs_first` to the front, in their order."""
    connection.run_on_commit.sort(key=lambda entry: getattr(entry[1], "raftsqlite_first", None) is not True)


def in_test_transaction(connection: Any) -> bool:
    """Return whether the only open transaction is a TestCase's, which does not end before the test does."""
    blocks = connection.atomic_blocks
    return bool(blocks) and all(getattr(block, "_from_testcase", False) for block in blocks)


def in_own_transaction(connection: Any) -> bool:
    """Return whether the caller has a transaction open. The transaction of a TestCase does not count."""
    if connection.atomic_blocks:
        return not in_test_transaction(connection)
    return connection.connection is not None and not connection.autocommit


def has_read(connection: Any) -> bool:
    """Return whether the open transaction has read anything."""
    return connection.connection is not None and bool(connection.connection.has_read)


def snapshot(connection: Any) -> tuple[tuple[bytes, int], Callable[[], bool]] | None:
    """Describe the snapshot of a transaction that has read but not written, or return None if there is none.

    The result is ``((lineage, version), f)``, where ``f()`` returns whether the transaction has read more since.
    """
    transaction = None if connection.connection is None else connection.connection.transaction
    if transaction is None or transaction.base is None or transaction.is_writing:
        return None
    before = transaction.reads
    return transaction.base[:2], lambda: transaction.reads != before


def is_writing(connection: Any) -> bool:
    """Return whether the open transaction has begun to write or to lock rows."""
    transaction = None if connection.connection is None else connection.connection.transaction
    return transaction is not None and bool(transaction.is_writing)


def lease_claim(connection: Any) -> bytes | None:
    """Return the id under which the open transaction holds the write lease, or None if the lease is not held."""
    claim: bytes | None = None if connection.connection is None else connection.connection.claim
    return claim


def writing_transaction(folder: Path | None) -> OpenTransaction | None:
    """Return the caller's transaction (on any alias) that is writing to the node in ``folder``, or None."""
    for each in connections.all(initialized_only=True):
        driver = each.connection
        if has_node(each) and is_writing(each) and not driver.lost and driver.node.config.folder == folder:
            return OpenTransaction(each)
    return None


class OpenTransaction:
    """A handle on a Django connection's open transaction. The handle holds only weak references to both.

    ``id`` identifies the transaction, and may be reused once the :meth:`when_gone` callback has been called.
    """

    def __init__(self, connection: Any) -> None:
        transaction = connection.connection.transaction
        self.id = id(transaction)
        self._connection: Any = weakref.proxy(connection)
        self._transaction = weakref.ref(transaction)

    def run(self, sql: str, values: tuple[Any, ...]) -> Result:
        """Run a statement, even if Django has marked the block for rollback. Raise django.db's exceptions."""
        driver = self._connection.connection
        try:
            with self._connection.wrap_database_errors, driver.lock:
                answer = driver.run(sql, values)
        finally:
            if not driver.in_transaction and self._connection.in_atomic_block:  # SQLite has rolled back.
                self._connection.needs_rollback = True
        return Result(None, answer.rows, answer.rowcount)

    def when_gone(self, callback: Callable[[], object]) -> None:
        """Call ``callback``, in any thread, when the ended transaction is garbage collected."""
        weakref.finalize(self._transaction(), callback).atexit = False

    def on_rollback(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` if the current ``atomic()`` block is rolled back. The callback must not wait for a write.

        Django has no rollback hook, but a rollback discards the block's ``on_commit`` hooks. So this registers such a
        hook, and detects when the hook is garbage collected without having run.
        """
        transaction: Any = self._transaction()
        process = os.getpid()

        def hook() -> None:
            watch.detach()

        def discarded() -> None:
            if not transaction.committed and os.getpid() == process:  # Django also discards hooks if one raises.
                callback()

        if will_commit(self._connection):
            watch = weakref.finalize(hook, discarded)
            watch.atexit = False
            self._connection.on_commit(hook)


_kept: weakref.WeakKeyDictionary[Any, dict[str, Held]] = weakref.WeakKeyDictionary()
"""For each transaction, the locks that stay held until its end, although their ``with`` blocks have ended."""


def keep_until_end(connection: Any, held: Held) -> bool:
    """Postpone the release of the lock ``held`` until the caller's transaction ends. Return False if none is open."""
    driver = connection.connection
    if driver is None or begun_by_test_case(connection.atomic_blocks):
        return False
    with driver.lock:
        transaction = driver.transaction
        if transaction is None:
            return False
        _kept.setdefault(transaction.activity, {})[held.fence.name] = held
        transaction.at_end.append(held.release)
        return True


def take_kept(connection: Any, name: str) -> Held | None:
    """Undo :func:`keep_until_end` for the lock ``name``, and return the lock if it was kept and is still held."""
    driver = connection.connection if has_node(connection) else None
    transaction = None if driver is None else driver.transaction
    held = None if transaction is None else _kept.get(transaction.activity, {}).pop(name, None)
    if transaction is None or held is None or held.lost is not None:
        return None
    transaction.at_end.remove(held.release)
    return held


def knows_entry_time(connection: Any) -> bool:
    """Return whether the next write can call `raftsqlite_time()` for the time of its log entry.

    That is possible only in autocommit mode, and only if all members support the function.
    """
    require_node(connection)
    driver = connected(connection)
    return connection.autocommit and not connection.in_atomic_block and driver.schema().definitions is not None


def check_at_commit(connection: Any, held: Held) -> None:
    """Make a newly begun transaction raise LockLost at COMMIT if ``held`` is lost, even if nothing was written.

    The cluster checks the lock only for a COMMIT with writes. For any other COMMIT, this adds a first ``on_commit``
    hook that checks with the leader, so that the application's hooks do not run after a loss.
    """
    transaction = connection.connection.transaction

    @runs_first
    def check() -> None:
        if not transaction.committed:
            with connection.wrap_database_errors:
                held.check()

    if len(connection.atomic_blocks) == 1 and connection.commit_on_exit:  # not within a TestCase's transaction
        connection.on_commit(check)


@contextmanager
def fenced(connection: Any, held: Held) -> Iterator[None]:
    """Make the connection's writes within the block, even after it reconnects, require the lock ``held``."""
    before = connection._fences
    try:
        connection._fences = connected(connection).fences = (held.fence,)
        yield
    finally:
        connection._fences = before
        if connection.connection is not None:
            connection.connection.fences = before


@contextmanager
def serializable(connection: Any) -> Iterator[None]:
    """Make the transactions that begin within the ``with`` block serializable, whatever the alias's level is."""
    driver = connected(connection)
    if not has_node(connection) or not driver.read_committed:
        yield
        return
    mode, connection.transaction_mode, driver.read_committed = connection.transaction_mode, None, False
    try:
        yield
    finally:
        connection.transaction_mode, driver.read_committed = mode, True

"""Functions with which the services inspect the caller's Django connection, and hook into its open transaction."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from django.db import connections
from django.db.transaction import TransactionManagementError

from ... import dbapi
from ...core import exceptions
from ...core.sqlite import forking
from ...core.sqlite.entry import Base
from ...errors import ErrorWrapper
from .locks import Held

django_errors = ErrorWrapper(SimpleNamespace(Database=exceptions))
"""A context manager that translates the driver's exceptions to those of django.db, without a connection."""


def has_node(connection: Any) -> bool:
    """Return whether a Django connection uses this backend. That of an empty alias has no driver at all."""
    return getattr(connection, "Database", None) is dbapi


def require_node(connection: Any) -> None:
    """Raise ValueError if a Django connection uses another backend."""
    if not has_node(connection):
        engine = connection.settings_dict["ENGINE"]
        raise ValueError(f"database {connection.alias!r} has the ENGINE {engine!r}: it has no node")


def connected(connection: Any) -> Any:
    """Return the driver's connection behind a Django connection, connecting if necessary, as after a fork."""
    forking.notice()
    if has_node(connection):
        connection.ensure_open()
    else:
        connection.ensure_connection()
    return connection.connection


def in_tests() -> bool:
    """Return whether Django's test environment is set up."""
    module = sys.modules.get("django.test.utils")
    return module is not None and hasattr(getattr(module, "_TestState", None), "saved_data")


def begun_by_test_case(blocks: list[Any]) -> bool:
    """Return whether a TestCase opened the outermost of ``blocks``, which are a connection's ``atomic_blocks``."""
    return any(getattr(block, "_from_testcase", False) for block in blocks[:1])


def only_test_case_blocks(blocks: list[Any]) -> bool:
    """Return whether a connection has ``atomic_blocks``, and a TestCase has opened them all."""
    return bool(blocks) and all(getattr(block, "_from_testcase", False) for block in blocks)


def committing_connections() -> list[Any]:
    """Return the caller's connections whose open transaction can commit: not a TestCase's, or a parent process's."""
    opened: list[Any] = list(connections.all(initialized_only=True))
    return [
        each
        for each in opened
        if has_node(each) and each.is_open() and not (each.autocommit or begun_by_test_case(each.atomic_blocks))
    ]


def invalidations_of(connection: Any) -> dict[Any, Any]:
    """Return the invalidations in the outbox of one of the :func:`committing_connections`, by cache."""
    found: dict[Any, Any] = connection.outbox.invalidations(connection.connection.transaction)
    return found


def send_after_commit(connection: Any, write: Callable[[], object], *, timeout: float = 0.0) -> None:
    """Put a write into the outbox of the open ``atomic()`` block. Raise if that block can never commit.

    ``timeout`` is the write's own, if it has one.
    """
    require_node(connection)
    if not connection.in_atomic_block:
        raise TransactionManagementError(
            f"a write cannot be queued on database {connection.alias!r} while autocommit is off: put the call into "
            "atomic()"
        )
    with connection.wrap_database_errors:
        connected(connection).check()
    if begun_by_test_case(connection.atomic_blocks):
        connection.on_commit(write, robust=True)  # for captureOnCommitCallbacks(), since nothing commits
    else:
        connection.outbox.add_write(write, connection.connection.transaction, timeout)


def in_test_transaction(connection: Any) -> bool:
    """Return whether the only open transaction is a TestCase's, which does not end before the test does."""
    return only_test_case_blocks(connection.atomic_blocks)


def in_own_transaction(connection: Any) -> bool:
    """Return whether the caller has a transaction open. The transaction of a TestCase does not count."""
    if connection.atomic_blocks:
        return not in_test_transaction(connection)
    return connection.connection is not None and not connection.autocommit


def has_read(connection: Any) -> bool:
    """Return whether the open transaction has read anything."""
    return connection.connection is not None and bool(connection.connection.has_read)


def snapshot(connection: Any) -> Base | None:
    """Return the state that the open transaction reads, if it has read but not written."""
    transaction = None if connection.connection is None else connection.connection.transaction
    if transaction is None or transaction.base is None or transaction.is_writing:
        return None
    base: Base = transaction.base
    return base


def is_writing(connection: Any) -> bool:
    """Return whether the open transaction has begun to write or to lock rows."""
    transaction = None if connection.connection is None else connection.connection.transaction
    return transaction is not None and bool(transaction.is_writing)


def lease_claim(connection: Any) -> bytes | None:
    """Return the id under which the open transaction holds the write lock, or None if it does not hold it."""
    claim: bytes | None = None if connection.connection is None else connection.connection.claim
    return claim


def writing_alias(folder: Path) -> str | None:
    """Return the alias on which the caller's transaction is writing to the node in ``folder``, or None."""
    for each in connections.all(initialized_only=True):
        driver = each.connection
        if has_node(each) and is_writing(each) and not driver.lost and driver.node.config.folder == folder:
            return each.alias
    return None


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

    That is possible only in autocommit mode.
    """
    require_node(connection)
    connected(connection)
    return connection.autocommit and not connection.in_atomic_block


def check_at_commit(connection: Any, held: Held) -> None:
    """Make a newly begun transaction raise LockLost at COMMIT if ``held`` is lost, even if nothing was written.

    The cluster checks the lock only for a COMMIT with writes. For any other COMMIT, the outbox first checks with
    the leader, so that the application's hooks do not run after a loss.
    """
    transaction = connection.connection.transaction

    def check() -> None:
        if not transaction.committed:
            with connection.wrap_database_errors:
                held.check()

    if len(connection.atomic_blocks) == 1 and connection.commit_on_exit:  # not within a TestCase's transaction
        connection.outbox.add_check(check)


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
        connection.transaction_mode = mode
        driver.read_committed = True

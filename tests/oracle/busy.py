"""Busy transactions: they take and yield the write lease, with limits so low that a few rows take every path.

The functions run in the clients' processes. A test can also switch off one of the protections that such a
transaction needs, to see that the comparison notices.
"""

from __future__ import annotations

from contextlib import ExitStack
from random import Random
from types import SimpleNamespace
from unittest import mock

from django.db import connection, transaction
from django.db.models import F

from django_raftsqlite import TransactionConflict
from django_raftsqlite.core.driver import activity
from django_raftsqlite.core.driver.locking import merging, pace, write_set
from django_raftsqlite.core.driver.read_committed import under_lease
from django_raftsqlite.core.driver.states import TransactionState
from django_raftsqlite.core.node.rows import lock_manager, lock_table
from django_raftsqlite.core.sqlite.dry_run import reread_rows, touched_rows, views
from django_raftsqlite.core.sqlite.sql.direct_writes import Schema

from .models import Product

FAULTS = {
    "apply skips its check": (write_set.WriteSet, "read_before", lambda *_: []),
    "a COMMIT forgets its parents": (write_set.WriteSet, "parents", lambda _: []),
    "merged statements go by rowid": (
        write_set,
        "merged",
        lambda writes: merging.merged(sorted(writes, key=lambda write: (write[1][:4], str(write[1].values[0])))),
    ),
}

_patches = ExitStack()
_habit = SimpleNamespace(yields=True)
_named_rows = touched_rows.TouchedRows._named_rows


def _unless_rereadable(touched, *arguments):
    """Take each large statement for one that is too large to record, if its rows can be read from the tables."""
    return None if touched.is_large and reread_rows.can_reread(touched) else _named_rows(touched, *arguments)


def lower_limits(seed: int, fault: str | None) -> None:
    """Choose this process's limits for a seed."""
    random = Random(f"limits {seed}")
    slow_verb = Random(f"slow {seed}").choice(["UPDATE", "DELETE", "SELECT", (), (), ()])
    changes = [
        (write_set, "MERGE_AT", random.choice([1, 3, 500])),
        (merging, "MAX_ROWS", random.choice([2, 100])),
        (touched_rows, "LARGE_ROWS", random.choice([0, 1, 1000])),
        (activity, "WORK_UNIT", random.choice([1, 100])),
        (lock_table, "INDEXED_KEYS", random.choice([1, 1000])),
        (lock_table, "REMEMBERED_KEYS", random.choice([1, 1000])),
        (pace.JobPace, "wants_lease", random.random() < 0.6),
        (lock_manager, "DEADLOCK_SECONDS", 0.05),
        (_habit, "yields", random.random() < 0.5),
        (activity, "JOB_WORK", random.choice([0, 1])),  # 0: even the first statement may run on the job's own view
        (under_lease, "SIGN_OF_LIFE_SECONDS", random.choice([0.0, 0.02])),
        (touched_rows.TouchedRows, "_named_rows", random.choice([_unless_rereadable, _named_rows])),
        (views.View, "names_foreign_code", lambda _, sql: sql.startswith(slow_verb)),  # which needs the host
    ]
    _patches.close()
    for owner, name, value in [*changes, *([FAULTS[fault]] if fault else [])]:
        _patches.enter_context(mock.patch.object(owner, name, value))


def may_yield_lock() -> None:
    """Yield after a statement. In some seeds, the transaction keeps the lease until another writer wants it."""
    if _habit.yields:
        yield_lock()


def yield_lock() -> None:
    """Let the open transaction, if any, yield as it does when writers have waited for long enough."""
    driver = connection.connection
    with driver.lock:
        if driver.transaction is not None:
            with driver.transaction._mutex:
                if driver.transaction.state in {TransactionState.UNDER_LEASE, TransactionState.REPORTING}:
                    driver.transaction._yield_if_certain()


def hold(seed: int) -> None:
    """Begin a transaction that locks all products in some way, and yields."""
    transaction.set_autocommit(False)
    products = Product.objects.all()
    Random(f"hold {seed}").choice(
        [
            lambda: list(products.select_for_update().values("pk")),
            lambda: products.update(amount=F("amount")),
            lambda: [products.filter(pk=pk).update(amount=9) for pk in (2, 3, 1)],
        ]
    )()
    yield_lock()


def intrude(seed: int) -> None:
    """Change a product as if its lock had been lost."""
    random = Random(f"intrude {seed}")
    with mock.patch.object(Schema, "table_locks", lambda *_: ()):
        Product.objects.filter(pk=random.randint(1, 3)).update(**{random.choice(["label", "amount"]): 77})


def conflicts() -> bool:
    """Commit the transaction of :func:`hold`, and return whether that has failed."""
    try:
        transaction.commit()
    except TransactionConflict:
        transaction.rollback()
        return True
    finally:
        transaction.set_autocommit(True)
    return False

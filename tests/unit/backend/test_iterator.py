"""``iterator()`` in each transaction mode, while its loop writes."""

from __future__ import annotations

import time
import tracemalloc
from contextlib import nullcontext
from math import inf

import pytest
from django.db import connection, transaction
from django.db.models.expressions import RawSQL
from ledger.models import Account, Event

from django_raftsqlite import TransactionConflict

ROWS = 700
MODES = [
    ("DEFERRED", False),
    ("IMMEDIATE", False),
    ("DEFERRED", True),
    ("IMMEDIATE", True),
    ("EXCLUSIVE", True),
]
"""The word after BEGIN, and whether the isolation level is READ COMMITTED. The last one is a library's word."""


@pytest.fixture(autouse=True)
def events(database):
    Event.objects.bulk_create(Event(text=str(n)) for n in range(ROWS))
    yield
    vars(database).pop("transaction_mode", None)


def use(word, read_committed):
    connection.transaction_mode, connection.connection.read_committed = word, read_committed
    connection.connection._executor.relaxes_immediate = word == "EXCLUSIVE"


def wide():
    """Return an iterator over 8 MB, most of which are in its later rows."""
    padding = RawSQL("zeroblob(CASE WHEN CAST(text AS int) >= 300 THEN 20000 ELSE 0 END)", ())
    return Event.objects.order_by("pk").values_list("pk", "text", padding).iterator(chunk_size=10)


def grow_old():
    """Free all snapshots, as after minutes with a WAL far above its limit."""
    later = time.monotonic() + 1
    readers = connection.connection.node.readers
    readers.free_snapshots(drain_before=later, end_before=later)
    assert readers.free_snapshots(drain_before=inf, end_before=inf) == []


@pytest.mark.slow
@pytest.mark.parametrize("around", ["nothing", "atomic", "a locked row"])
@pytest.mark.parametrize("mode", MODES, ids=str)
def test_a_slow_loop_that_reads_and_writes_sees_all_rows_in_little_memory(mode, around):
    use(*mode)
    seen = []
    tracemalloc.start()
    try:
        with nullcontext() if around == "nothing" else transaction.atomic():
            if around == "a locked row":
                Event.objects.select_for_update().get(text="0")
            for pk, text, _ in wide():
                seen.append(int(text))
                if len(seen) == 2:
                    grow_old()
                    assert not Account.objects.exists()
                elif len(seen) % 200 == 3:
                    with transaction.atomic():
                        Event.objects.filter(pk=pk + 1).delete()
        assert tracemalloc.get_traced_memory()[1] < 4_000_000
    finally:
        tracemalloc.stop()
    assert seen == list(range(ROWS))
    assert Event.objects.count() == ROWS - 4


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES, ids=str)
def test_an_iterator_sees_the_earlier_writes_of_its_transaction_unless_they_were_undone(mode):
    use(*mode)
    with transaction.atomic():
        with transaction.atomic():
            Event.objects.create(text="undone")
            assert len(list(Event.objects.iterator())) == ROWS + 1
            transaction.set_rollback(True)
        assert len(list(Event.objects.iterator())) == ROWS


@pytest.mark.parametrize("changes", ["another table", "a row that was read"])
def test_a_serializable_loop_outlives_its_snapshot_unless_its_rows_have_changed(elsewhere, changes):
    use("DEFERRED", False)
    with pytest.raises(TransactionConflict) if changes != "another table" else nullcontext(), transaction.atomic():
        rows = Event.objects.iterator(chunk_size=10)
        next(rows)
        grow_old()
        elsewhere(lambda: Account.objects.create(balance=1))
        if changes != "another table":
            elsewhere(lambda: Event.objects.filter(text="699").delete())
        assert Account.objects.count() == 1
        assert len(list(rows)) == ROWS - 1

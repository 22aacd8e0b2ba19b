"""later: writes whose answer nobody needs."""

from __future__ import annotations

import asyncio
import queue
from collections.abc import Iterator
from typing import Any

import pytest
from django.db import models, transaction
from django.db.models import F
from django.test.utils import isolate_apps
from ledger.models import Account, Event
from shop.models import Order, Product

from django_raftsqlite import later
from django_raftsqlite.core import exceptions as driver
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.signals import later_failed

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def told() -> Iterator[queue.SimpleQueue[dict[str, Any]]]:
    received: queue.SimpleQueue[dict[str, Any]] = queue.SimpleQueue()

    def receiver(**arguments: Any) -> None:
        received.put({name: arguments[name] for name in ("using", "model", "code")})

    later_failed.connect(receiver)
    yield received
    later_failed.disconnect(receiver)


def test_an_object_is_inserted_as_save_does_it() -> None:
    later.insert(Event(text="one"))
    later.insert(Event(pk=10**9, text="seven"))
    later.insert(Product(sku="1", name="a", category="b", price="1.50"))
    assert later.flush()
    assert [*Event.objects.values_list("text", flat=True)] == ["one", "seven"]
    assert Event.objects.get(text="one").created is not None
    assert Event.objects.get(pk=10**9).text == "seven"
    product = Product.objects.get()
    product.full_clean()
    assert (str(product.price), product.stock) == ("1.50", 0)


def test_rows_are_updated_as_by_a_queryset() -> None:
    Account.objects.bulk_create([Account(name=name, balance=1) for name in "abc"])
    later.update(Account.objects.filter(name="a"), balance=F("balance") + 5)
    later.update(Account.objects.annotate(more=F("balance") + 1).filter(more=2).order_by("more"), balance=F("more"))
    later.update(Account.objects, balance=F("balance") * 10)
    later.update(Account.objects.none(), balance=0)
    later.update(Account.objects.filter(pk__in=[]), balance=0)
    later.flush()
    assert dict(Account.objects.values_list("name", "balance")) == {"a": 60, "b": 20, "c": 20}


def test_rows_may_be_chosen_by_those_of_other_tables() -> None:
    Order.objects.create(customer="a")
    later.update(Order.objects.filter(lines__isnull=True), customer="b")
    later.flush()
    assert Order.objects.get().customer == "b"


def test_what_a_queryset_selects_or_locks_does_not_matter() -> None:
    Order.objects.create(customer="a")
    empty = Order.objects.annotate(count=models.Count("lines")).filter(count=0)
    later.update(empty.values("count"), customer="b")

    async def view() -> None:
        later.update(Order.objects.select_for_update().filter(lines__isnull=True, customer="b"), customer="c")

    asyncio.run(view())
    later.flush()
    assert Order.objects.get().customer == "c"


def test_flush_does_not_wait_for_what_is_queued_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    submit, busy = ProcessNode.submit_groups, True

    def with_visitors(*arguments: Any, **options: Any) -> Any:
        if busy:
            later.update(Account.objects, balance=0)
        return submit(*arguments, **options)

    monkeypatch.setattr(ProcessNode, "submit_groups", with_visitors)
    later.insert(Event(text="mine"))
    flushed, busy = later.flush(), False
    assert flushed
    assert Event.objects.get().text == "mine"


def test_what_one_statement_cannot_do_is_refused_at_once() -> None:
    with pytest.raises(TypeError, match="slices"):
        later.update(Account.objects.all()[:1], balance=0)
    with pytest.raises(TypeError, match="union"):
        later.update(Account.objects.all().union(Account.objects.all()), balance=0)

    class Special(Account):
        extra = models.IntegerField(default=0)

        class Meta:
            app_label = "ledger"

    try:
        with pytest.raises(TypeError, match="cannot write a Special"):
            later.insert(Special())
        with pytest.raises(TypeError, match="parent's table"):
            later.update(Special.objects.all(), balance=0)
    finally:
        del Special._meta.apps.all_models["ledger"]["special"]
        Special._meta.apps.clear_cache()


def test_within_a_transaction_it_waits_for_the_commit() -> None:
    with transaction.atomic():
        later.insert(Event(text="after"))
        Event.objects.create(text="before")
    later.flush()
    assert [*Event.objects.values_list("text", flat=True)] == ["before", "after"]


def test_an_error_is_signalled_by_model_and_code_and_no_value_is_in_the_log(
    told: queue.SimpleQueue[dict[str, Any]], caplog: pytest.LogCaptureFixture
) -> None:
    Account.objects.create(name="secret")
    later.insert(Account(name="secret"))
    assert told.get(timeout=10) == {"using": "default", "model": Account, "code": "SQLITE_CONSTRAINT_UNIQUE"}
    assert [record.getMessage() for record in caplog.records] == [
        "later: a write of ledger.Account failed with SQLITE_CONSTRAINT_UNIQUE"
    ]


def test_without_a_leader_nobody_waits_and_nothing_is_signalled(
    monkeypatch: pytest.MonkeyPatch, told: queue.SimpleQueue[dict[str, Any]]
) -> None:
    def submit(*_args: Any, **_options: Any) -> Any:
        raise driver.Unavailable("nobody leads", "no leader")

    monkeypatch.setattr(ProcessNode, "submit_groups", submit)
    later.insert(Event(text="lost"))
    later.flush()
    monkeypatch.undo()
    later.insert(Event(text="kept"))
    later.flush()
    assert [*Event.objects.values_list("text", flat=True)] == ["kept"]
    assert told.empty()


def test_asynchronous_code_may_call_it() -> None:
    async def view() -> None:
        later.insert(Event(text="a"))
        later.update(Event.objects.filter(text="a"), text="b")

    asyncio.run(view())
    later.flush()
    assert Event.objects.get().text == "b"


def test_an_object_of_a_proxy_model_is_inserted() -> None:
    with isolate_apps("ledger"):

        class Visit(Event):
            class Meta:
                app_label = "ledger"
                proxy = True

        later.insert(Visit(text="one"))
    assert later.flush()
    assert Event.objects.get().text == "one"


def test_an_object_that_refers_to_an_unsaved_one_is_refused_as_by_save() -> None:
    line = Order.lines.field.model(order=Order(customer="a"))
    with pytest.raises(ValueError, match="unsaved related object 'order'"):
        later.insert(line)


def test_a_hook_that_fails_after_the_commit_loses_no_write() -> None:
    @transaction.atomic
    def order() -> None:
        transaction.on_commit(lambda: 1 / 0)
        later.insert(Event(text="one"))
        later.insert(Event(text="two"))

    with pytest.raises(ZeroDivisionError):
        order()
    later.flush()
    assert [*Event.objects.order_by("pk").values_list("text", flat=True)] == ["one", "two"]

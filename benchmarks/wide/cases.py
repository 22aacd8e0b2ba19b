"""The calls. Each is a generator: it fills the tables, yields, makes its calls, and yields an answer."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from decimal import Decimal
from tempfile import NamedTemporaryFile

from django.contrib.sessions.models import Session
from django.core.management import call_command
from django.db import IntegrityError, connection
from django.db.models import F, Q, Sum
from django.db.models.functions import TruncMonth
from django.db.transaction import atomic

from .rows import DAY, customers, empty, new_customers, orders, tags
from .shop.models import Customer, Order, Tag

Steps = Iterator[object]
Case = Callable[[int], Steps]

CASES: dict[str, Case] = {}
SIZES: dict[str, tuple[int, ...]] = {}


def case(name: str, *sizes: int) -> Callable[[Case], Case]:
    def register(function: Case) -> Case:
        CASES[name] = function
        SIZES[name] = sizes
        return function

    return register


def _save_each(people: list[Customer]) -> int:
    for each in people:
        each.save()
    return len(people)


@case("create(), one by one", 20, 300)
def create(n: int) -> Steps:
    yield None
    yield _save_each(new_customers(n))


@case("create(), in one transaction", 20, 2000)
def create_in_a_transaction(n: int) -> Steps:
    yield None
    with atomic():
        made = _save_each(new_customers(n))
    yield made


@case("get_or_create() of new rows", 20, 200)
def get_or_create(n: int) -> Steps:
    yield None
    yield sum(Tag.objects.get_or_create(name=f"t{i}")[1] for i in range(n))


@case("update_or_create(), one by one", 20, 200)
def update_or_create(n: int) -> Steps:
    people = customers(n)
    yield None
    yield sum(Customer.objects.update_or_create(email=each.email, defaults={"name": "New"})[1] for each in people)


@case("savepoints that roll back", 20, 500)
def savepoints(n: int) -> Steps:
    tags(n)
    yield None
    refused = 0
    with atomic():
        for i in range(0, 2 * n, 2):
            try:
                with atomic():
                    Tag.objects.create(name=f"tag {i}")
            except IntegrityError:
                refused += 1
    yield refused


@case("bulk_create()", 100, 20000)
def bulk_create(n: int) -> Steps:
    rows = new_customers(n)
    yield None
    yield len(Customer.objects.bulk_create(rows))


@case("bulk_create(update_conflicts=True)", 100, 10000)
def upsert(n: int) -> Steps:
    customers(n // 2)
    rows = new_customers(n)
    yield None
    yield len(
        Customer.objects.bulk_create(rows, update_conflicts=True, unique_fields=["email"], update_fields=["name"])
    )


@case("bulk_update() of a decimal and a text", 50, 2000)
def bulk_update(n: int) -> Steps:
    rows = orders(n)
    for each in rows:
        each.total, each.state = each.total + 1, "paid"
    yield None
    yield Order.objects.bulk_update(rows, ["total", "state"], batch_size=500)


@case("update() with F() on a decimal", 100, 30000)
def update(n: int) -> Steps:
    orders(n)
    yield None
    yield Order.objects.update(total=F("total") * Decimal("1.05"))


@case("the same update() in a transaction", 100, 30000)
def update_in_a_transaction(n: int) -> Steps:
    orders(n)
    yield None
    with atomic():
        count = Order.objects.update(total=F("total") * Decimal("1.05"))
    yield count


@case("delete() of a queryset, with cascades", 30, 6000)
def delete_queryset(n: int) -> Steps:
    orders(n, lines=3)
    yield None
    yield Customer.objects.all().delete()[0]


@case("delete() of objects, with cascades", 15, 300)
def delete_objects(n: int) -> Steps:
    orders(6000, lines=3)
    people = list(Customer.objects.order_by("pk")[:n])
    yield None
    with atomic():
        count = sum(each.delete()[0] for each in people)
    yield count


@case("many-to-many set()", 10, 200)
def set_tags(n: int) -> Steps:
    people, labels = customers(n), tags(20)
    yield None
    for each in people:
        each.tags.set(labels[:8])
        each.tags.set(labels[4:12])
    yield Customer.tags.through.objects.count()


@case("clearsessions", 100, 30000)
def clear_sessions(n: int) -> Steps:
    Session.objects.bulk_create([Session(uuid.uuid4().hex, "x" * 200, DAY) for _ in range(n)], batch_size=2000)
    yield None
    call_command("clearsessions")
    yield Session.objects.count()


@case("loaddata", 30, 1500)
def load_data(n: int) -> Steps:
    orders(n)
    with NamedTemporaryFile(suffix=".json") as fixture:
        call_command("dumpdata", "shop.Customer", "shop.Order", output=fixture.name, verbosity=0)
        empty()
        yield None
        call_command("loaddata", fixture.name, verbosity=0)
    yield Order.objects.count()


@case("iterator() over models", 100, 30000)
def iterate(n: int) -> Steps:
    orders(n)
    yield None
    yield sum(each.total for each in Order.objects.iterator())


@case("prefetch_related()", 100, 5000)
def prefetch(n: int) -> Steps:
    orders(n, lines=3)
    yield None
    yield sum(len(each.line_set.all()) for each in Order.objects.prefetch_related("line_set"))


@case("sums by month", 100, 30000)
def sum_by_month(n: int) -> Steps:
    orders(n)
    yield None
    months = Order.objects.values(month=TruncMonth("placed")).annotate(sum=Sum("total")).order_by("month")
    yield [(row["month"].month, f"{row['sum']:.2f}") for row in months]


@case("the admin's search, 10 times", 100, 30000)
def search(n: int) -> Steps:
    customers(n)
    yield None
    yield [
        Customer.objects.filter(Q(name__icontains=f"e 1{i}") | Q(email__icontains=f"e 1{i}")).count()
        for i in range(10)
    ]


@case("JSON contains, 10 times", 100, 30000)
def json_contains(n: int) -> Steps:
    customers(n)
    yield None
    yield [Customer.objects.filter(profile__contains={"city": f"Town {i}"}).count() for i in range(10)]


@case("connect, read and close", 200)
def connect(n: int) -> Steps:
    tags(1)
    yield None
    total = 0
    for _ in range(n):
        total += Tag.objects.count()
        connection.close()
    yield total

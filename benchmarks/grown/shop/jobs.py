"""Long transactions of many short statements, written as they would be for PostgreSQL. Each checks its own result.

No job touches the last customer or the last product, which the visitors change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from django.db import DatabaseError, IntegrityError, connection, migrations, transaction
from django.db.migrations.state import ProjectState
from django.db.models import QuerySet, Sum

from .cases import MONTH, customers, events, lines, orders, products
from .chores import new_events
from .models import Line

imported = events.filter(kind="import", at=MONTH)


@contextmanager
def adding(count: int, rows: QuerySet[Any]) -> Iterator[None]:
    """Raise DatabaseError unless ``rows`` has ``count`` more rows after the block."""
    before = rows.count()
    yield
    if (added := rows.count() - before) != count:
        raise DatabaseError(f"the job has left {added} rows instead of {count}")


def save_events(count: int) -> None:
    with adding(count, imported), transaction.atomic():
        for event in new_events(count):
            event.save()


def create_events_in_bulk() -> None:
    with adding(50_000, imported):
        events.bulk_create(new_events(50_000), batch_size=1000)


def update_from_a_feed() -> None:
    with adding(3000, products.filter(stock=-7)), transaction.atomic():
        for n in range(1, 3001):
            products.update_or_create(sku=f"SKU-{n:07}", defaults={"stock": -7})


def import_orders() -> None:
    """Import within a savepoint, as a view under ATOMIC_REQUESTS does. Now and then, an inner block fails."""
    with adding(2000, orders.filter(status="imported", total="19.90")), transaction.atomic(), transaction.atomic():
        for n in range(1, 2001):
            order = orders.create(customer_id=n, status="imported", placed=MONTH, total=0)
            lines.bulk_create(Line(order=order, product_id=n + each, quantity=1, price="9.95") for each in range(2))
            orders.filter(pk=order.pk).update(total=order.line_set.aggregate(total=Sum("price"))["total"])
            if n % 100 == 0:
                with suppress(IntegrityError), transaction.atomic():
                    orders.filter(pk=order.pk).update(status="undone")
                    products.create(category_id=3, sku="SKU-0000001", price=1, stock=1)


def migrate_data() -> None:
    count = min(8000, customers.count() - 1)

    def move(*_: object) -> None:
        for customer in customers.order_by("pk")[:count]:
            customer.country = "ZZ"
            customer.save(update_fields=["country"])

    migration = migrations.Migration("0002_move", "shop")
    migration.atomic, migration.operations = False, [migrations.RunPython(move, atomic=True)]
    with adding(count, customers.filter(country="ZZ")), connection.schema_editor(atomic=False) as editor:
        migration.apply(ProjectState(), editor)


def delete_customers() -> None:
    """Delete customers of the average size, whose orders, lines and events lie all over their tables."""
    chosen = customers.filter(pk__gt=customers.count() // 4).order_by("pk")[:1000]
    with adding(-1000, customers.all()), transaction.atomic():
        for customer in chosen:
            customer.delete()


JOBS: dict[str, Callable[[], None]] = {
    "job: 10,000 saves": partial(save_events, 10_000),
    "job: 3,000 update_or_create": update_from_a_feed,
    "job: 2,000 orders with lines, in a savepoint": import_orders,
    "job: bulk_create of 50,000": create_events_in_bulk,
    "job: RunPython of 8,000 rows, atomic by itself": migrate_data,
    "job: 1,000 deletes with cascades": delete_customers,
}

"""What a team does to its database while the site runs, written as it would be for PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from decimal import Decimal

from django.contrib.postgres.search import SearchVector
from django.db import connection, transaction
from django.db.models import BooleanField, F, Index

from .cases import CASES, MONTH, events, products
from .models import Event, Line


def new_events(count: int) -> Iterator[Event]:
    return (Event(kind="import", at=MONTH, data={"payment": f"import_{n}"}) for n in range(count))


@transaction.atomic
def logged_report() -> None:
    next(new_events(1)).save()
    for name in ("revenue by month", "revenue by category", "best customers"):
        list(CASES[f"report: {name}"]())


def add_index() -> None:
    with connection.schema_editor(atomic=False) as editor:
        editor.add_index(Line, Index(fields=["product", "price"], name="by_price"), concurrently=True)


def add_column() -> None:
    field = BooleanField(default=False)
    field.set_attributes_from_name("gift")
    field.model = Line
    with connection.schema_editor() as editor:
        editor.add_field(Line, field)


CHORES = {
    "nothing": lambda: None,
    "raise all prices": lambda: products.update(price=F("price") * Decimal("1.03")),
    "compute all search vectors": lambda: products.update(
        vector=SearchVector("name", "description", config="english")
    ),
    "a report after a write, in one transaction": logged_report,
    "delete half of the events": lambda: events.filter(at__lt=datetime(2025, 7, 1, tzinfo=UTC)).delete(),
    "add an index to the lines, concurrently": add_index,
    "add a column with a default to the lines": add_column,
}

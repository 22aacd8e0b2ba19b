"""The rows on which the calls work."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from decimal import Decimal

from django.contrib.sessions.models import Session
from django.core.management.color import no_style
from django.db import connection

from .shop.models import Company, Customer, Event, Line, Order, Tag

DAY = datetime(2026, 1, 1, tzinfo=UTC)


def empty() -> None:
    models = Line, Order, Customer.tags.through, Company, Customer, Tag, Event, Session
    tables = [model._meta.db_table for model in models]
    connection.ops.execute_sql_flush(connection.ops.sql_flush(no_style(), tables))


def _analyze() -> None:
    if connection.vendor == "postgresql":
        connection.cursor().execute("ANALYZE")


def new_customers(n: int) -> list[Customer]:
    return [
        Customer(
            email=f"c{i}@example.com", name=f"Name {i * 7919 % n}", profile={"level": i % 5, "city": f"Town {i % 50}"}
        )
        for i in range(n)
    ]


def customers(n: int) -> list[Customer]:
    made = Customer.objects.bulk_create(new_customers(n), batch_size=2000)
    _analyze()
    return made


def orders(n: int, lines: int = 0) -> list[Order]:
    people = customers(max(n // 3, 1))
    made = [
        Order(
            customer=people[i % len(people)],
            helper=people[-i % len(people)],
            total=Decimal(i % 9000) / 100,
            placed=DAY + timedelta(hours=i),
        )
        for i in range(n)
    ]
    Order.objects.bulk_create(made, batch_size=2000)
    new_lines = [Line(order=order, price=Decimal("9.95") + k) for order in made for k in range(lines)]
    Line.objects.bulk_create(new_lines, batch_size=2000)
    _analyze()
    return made


def tags(n: int) -> list[Tag]:
    made = Tag.objects.bulk_create([Tag(name=f"tag {i}") for i in range(n)])
    _analyze()
    return made

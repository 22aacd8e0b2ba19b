"""The shop's tables and their first rows.

Automatic ids have other gaps on each database, so answers name a row by its ``label``, which its creator chooses.
"""

from __future__ import annotations

from typing import Any
from uuid import UUID

from django.db import connection, models, transaction
from django.db.models.functions import Lower


class Labelled(models.Model):
    label = models.IntegerField()
    amount = models.IntegerField(default=0)

    class Meta:
        abstract = True
        ordering = ["label"]


class Tag(Labelled):
    pass


class Product(Labelled):
    tags = models.ManyToManyField(Tag)


class Order(Labelled):
    price = models.GeneratedField(
        expression=models.F("amount") * 5, output_field=models.IntegerField(), db_persist=True
    )
    product = models.ForeignKey(Product, models.CASCADE)


class Voucher(Labelled):
    id = models.UUIDField(primary_key=True)
    product = models.ForeignKey(Product, models.SET_NULL, null=True)


class Customer(Labelled):
    name = models.CharField(max_length=10, unique=True, null=True)
    email = models.CharField(max_length=10, null=True)
    row = models.IntegerField(null=True)
    seat = models.IntegerField(null=True)
    card = models.IntegerField(null=True)
    active = models.BooleanField(default=True)

    class Meta(Labelled.Meta):
        unique_together = [("row", "seat")]
        constraints = [
            models.UniqueConstraint(Lower("email"), name="one_email"),
            models.UniqueConstraint(fields=["card"], condition=models.Q(active=True), name="one_active_card"),
        ]


class IgnoredWord(Labelled):
    """A table whose names and strings look like the keywords that decide what a statement is."""

    conflict = models.CharField(max_length=40, unique=True, null=True, db_column="on conflict do nothing")
    selected = models.BooleanField(default=False)
    replace = models.CharField(max_length=40, db_default="INSERT OR IGNORE, for update")


class Booking(Labelled):
    """A table with a constraint that needs `"compatibility": "postgresql"`."""

    room = models.IntegerField(null=True)
    guest = models.CharField(max_length=5, null=True)
    fee = models.DecimalField(max_digits=6, decimal_places=2, default=1)

    class Meta(Labelled.Meta):
        constraints = [models.UniqueConstraint(fields=["room", "guest"], nulls_distinct=False, name="one_booking")]


class Slide(Labelled):
    position = models.IntegerField(unique=True)


class Line(Labelled):
    """A child of two parents."""

    order = models.ForeignKey(Order, models.DO_NOTHING)
    product = models.ForeignKey(Product, models.DO_NOTHING)


class Account(Labelled):
    """A table of one row, so that a lock on the whole table must act as PostgreSQL's lock on the row."""


class AccountView(Labelled):
    pass


class Payment(Labelled):
    account = models.ForeignKey(Account, models.CASCADE)


class Invoice(Labelled):
    """A table with enough rows for a large statement."""


class ScheduledTickets(models.Manager):
    def get_queryset(self) -> models.QuerySet[Ticket]:
        return super().get_queryset().filter(arrived_for=None)


class Ticket(Labelled):
    arrived_for = models.IntegerField(null=True)  # see arrivals.py
    objects = ScheduledTickets()
    with_arrivals = models.Manager()


class Coupon(Labelled):
    id = models.CharField(primary_key=True, max_length=5, db_collation="nocase")


class Notice(models.Model):
    """The table of ``notify()``, whose rows get their ids at COMMIT."""

    channel = models.TextField()
    payload = models.TextField()

    class Meta:
        db_table = "raftsqlite_notices"


INVOICES = 1020
COMPARED = {
    Line: ("label", "order__label", "product__label"),
    Payment: ("label",),
    Account: ("label", "amount"),
    Ticket: ("label", "amount"),
    Coupon: ("label", "amount", "id"),
    Slide: ("label", "amount", "position"),
    Notice: ("channel", "payload"),
    IgnoredWord: ("label", "amount", "conflict", "selected", "replace"),
    Booking: ("label", "amount", "room", "guest", "fee"),
    Product.tags.through: ("product__label", "tag__label"),
    Order: ("label", "amount", "price", "product__label"),
    Voucher: ("label", "amount", "id", "product__label"),
    Customer: ("label", "amount", "name", "email", "row", "seat", "card", "active"),
    Product: ("label", "amount"),
    Tag: ("label", "amount"),
}


def create_tables() -> None:
    """Create the tables, and use up the automatic ids that the first rows have."""
    with connection.schema_editor() as editor:
        if connection.vendor == "postgresql":
            editor.execute(
                "CREATE COLLATION nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
            )
        for model in (Tag, Product, Order, Voucher, Customer, IgnoredWord, Booking, Slide, Notice):
            editor.create_model(model)
        for model in (Line, Account, Payment, Invoice, Ticket, Coupon):
            editor.create_model(model)
        editor.execute("CREATE VIEW oracle_accountview AS SELECT * FROM oracle_account")
    if connection.vendor == "postgresql":  # SQLite's index has a product's orders by id, and PostgreSQL's by place
        with connection.schema_editor() as editor:
            (name,) = editor._constraint_names(Order, ["product_id"], index=True)
            editor.execute(f'DROP INDEX "{name}"; CREATE INDEX ON oracle_order (product_id, id)')
    for model in (Tag, Product, Customer, IgnoredWord, Ticket):
        model.objects.bulk_create(model(label=0) for _ in range(9))
    Order.objects.bulk_create(Order(label=0, product_id=1) for _ in range(9))
    Booking.objects.bulk_create(Booking(label=0, room=n) for n in range(9))
    Invoice.objects.bulk_create(Invoice(pk=n, label=n) for n in range(1, INVOICES + 1))


def reset() -> None:
    """Replace all rows with those that each schedule begins with."""
    with transaction.atomic(), connection.cursor() as cursor:
        for model in COMPARED:
            cursor.execute(f"DELETE FROM {model._meta.db_table}")
    _create_rows()


@transaction.atomic
def _create_rows() -> None:
    Tag.objects.bulk_create(Tag(pk=n, label=n) for n in (1, 2))
    first, *_ = Product.objects.bulk_create(Product(pk=n, label=n, amount=n) for n in (1, 2, 3))
    first.tags.add(1)
    Order.objects.bulk_create(Order(pk=n, label=n, product_id=max(1, n - 1)) for n in (1, 2, 3))
    Slide.objects.bulk_create(Slide(pk=n, label=n, position=n) for n in (1, 2, 3))
    Ticket.objects.bulk_create(Ticket(pk=n, label=n, amount=int(n == 1)) for n in (1, 2, 3))
    Account.objects.create(pk=1, label=1)
    Coupon.objects.create(pk="abc", label=1)
    Invoice.objects.exclude(amount=0).update(amount=0)
    Voucher.objects.create(pk=UUID(int=1), label=1, product_id=2)
    Customer.objects.create(pk=1, label=1, name="ann", email="Ann", row=1, seat=1, card=1)
    Customer.objects.create(pk=2, label=2, card=1, active=False)
    IgnoredWord.objects.bulk_create(IgnoredWord(pk=n, label=n, conflict=name) for n, name in ((1, "ann"), (2, "cy")))
    Booking.objects.bulk_create(
        Booking(pk=n, label=n, room=room, guest=guest)
        for n, room, guest in ((1, 1, None), (2, None, "Ann"), (3, 1, "bob"))
    )


def all_rows() -> dict[str, list[Any]]:
    """Return the rows of each table."""
    rows = {
        model.__name__: sorted(model.objects.values_list(*fields), key=repr) for model, fields in COMPARED.items()
    }
    invoices = Invoice.objects.values_list("amount").annotate(models.Count("pk"), models.Sum("label"))
    rows["Invoice"] = list(invoices.order_by("amount"))
    # Each sender has its own channel, on which its notices keep their order.
    return rows | {"Notice": list(Notice.objects.order_by("channel", "pk").values_list(*COMPARED[Notice]))}

"""What applications do through the ORM, and random programs that consist of it.

The name of an operation's parameter says from which of the ``CHOICES`` its argument is drawn. ``label`` is new in
each call. A range of primary keys in a filter makes both databases visit the rows in the same order.
"""

from __future__ import annotations

import inspect
from collections import defaultdict
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from itertools import count, permutations
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

from django.conf import settings
from django.db import connection, transaction
from django.db.models import Exists, F, OuterRef, Subquery, Sum
from django.db.models.expressions import RawSQL
from django.db.models.functions import Upper

from .arrivals import arriving_tickets
from .models import (
    INVOICES,
    Account,
    AccountView,
    Booking,
    Coupon,
    Customer,
    IgnoredWord,
    Invoice,
    Line,
    Order,
    Payment,
    Product,
    Slide,
    Tag,
    Ticket,
    Voucher,
)

CHOICES: dict[str, list[Any]] = {
    "product": [1, 1, 2, 2, 3],
    "other": [1, 2, 3],
    "order": [1, 2, 3],
    "several": [*permutations([1, 2, 3]), *permutations([1, 2, 3], 2), (2, 1, 2)],
    "ticket": [1, 2, 3],
    "invoice": [1, 500, INVOICES],
    "code": ["abc", "ABC", "Abc", "x"],
    "through": ["subquery", "view"],
    "parents": [(1, 1), (1, 1), (1, 1), (1, 2), (2, 1)],
    "step": [-1, 1],
    "customer": [1, 2],
    "tag": [1, 2],
    "key": [UUID(int=1), UUID(int=2)],
    "amount": [0, 1, 2, 3],
    "limit": [1, 1, 2],
    "name": ["ann", "bob", "bob", "cy"],
    "email": ["ANN", "bob", "Bob", None],
    "seat": [1, 2, 2, None],
    "card": [1, 2],
    "word": [1, 2],
    "booking": [1, 2, 3],
    "room": [1, None, None],
    "guest": ["Ann", "bob", None, None],
    "active": [True, True, False],
    "locking": [{}, {}, {}, {"nowait": True}, {"skip_locked": True}, {"no_key": True}],
    "of": [(), ("self",), ("product",)],
}
TOPICS: dict[str, list[Callable[..., Any]]] = defaultdict(list)
"""The operations, grouped so that those of a topic often meet at a row."""
COMPATIBLE_TOPICS = {"equal nulls", "translated"}
"""The topics that need `"compatibility": "postgresql"`."""
JOB_TOPICS = {"job: rows", "job: references", "job: unique values", "job: table locks"}
"""The topics of loops, of which busy clients always have one."""


class Atomic(NamedTuple):
    """An ``atomic()`` block. The code around the block catches its database errors."""

    body: list[Atomic | partial[Any]]
    rolls_back: bool


def program(seed: int, client: int, *, busy: bool) -> list[Atomic | partial[Any]]:
    """Return one client's transactions and calls in autocommit mode. All clients of a seed share their topics."""
    shared, random, labels = (
        Random(f"topics {seed}"),
        Random(f"program {seed} {client}"),
        count(100 * client + 100, 2),
    )
    possible = TOPICS.keys() - (set() if settings.COMPATIBILITY else COMPATIBLE_TOPICS)
    topics = shared.sample(sorted(possible - JOB_TOPICS), shared.choice([1, 1, 1, 2]))
    if busy:
        topics = [shared.choice(sorted(JOB_TOPICS)), *topics[: shared.randint(0, 1)]]

    def call() -> partial[Any]:
        function = random.choice(TOPICS[random.choice(topics)])
        names = inspect.signature(function).parameters
        return partial(function, **{n: next(labels) if n == "label" else random.choice(CHOICES[n]) for n in names})

    def block(longest: int, rollbacks: float) -> Atomic:
        body = [block(2, 0.4) if random.random() < 0.2 else call() for _ in range(random.randint(1, longest))]
        return Atomic(body, random.random() < rollbacks)

    parts = [block(4, 0.15), *(call() for _ in range(random.choice([0, 0, 1, 2])))]
    random.shuffle(parts)
    return parts


def operation(*topics: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    def register(function: Callable[..., Any]) -> Callable[..., Any]:
        for topic in topics:
            TOPICS[topic].append(function)
        return function

    return register


def _seen(rows: Any) -> list[tuple[int, int]]:
    return [(row.label, row.amount) for row in rows]


@operation("rows", "sets", "locks")
def list_products():
    return _seen(Product.objects.all())


@operation("rows", "references")
def get_and_save(product, amount):
    found = Product.objects.get(pk=product)
    found.amount += amount
    found.save()
    return found.amount


@operation("rows", "sets", "locks")
def increment_and_read(product):
    rows = Product.objects.filter(pk=product)
    return rows.update(amount=F("amount") + 1), _seen(rows)


@operation("rows", "sets")
def take_if_in_stock(product):
    return Product.objects.filter(pk=product, amount__gt=0).update(amount=F("amount") - 1)


@operation("rows", "locks")
def update_nothing(product):
    return Product.objects.filter(pk=product).update(amount=F("amount"))


@operation("sets", "job: rows", "job: table locks")
def update_many(amount):
    return Product.objects.filter(pk__gt=0, amount__gte=amount).update(amount=F("amount") * 2)


@operation("sets")
def bulk_update(product, other, amount):
    return Product.objects.bulk_update([Product(pk=pk, amount=amount + pk) for pk in (product, other)], ["amount"])


@operation("sets")
def copy_by_subquery(product, other):
    source = Product.objects.filter(pk=other).values("amount")
    return Product.objects.filter(pk=product).update(amount=Subquery(source))


@operation("sets", "references")
def update_if_ordered(product):
    ordered = Exists(Order.objects.filter(product=OuterRef("pk")))
    return Product.objects.filter(ordered, pk=product).update(amount=F("amount") + 10)


@operation("sets", "references")
def create_product_with_order(label, amount):
    Product.objects.create(label=label, amount=amount).order_set.create(label=label)


@operation("references", "queue")
def create_order(label, product):
    created = Order.objects.create(label=label, product_id=product)
    return _seen(Order.objects.filter(pk=created.pk))


@operation("references")
def move_order(order, product):
    return Order.objects.filter(pk=order).update(product_id=product)


@operation("references", "many to many", "job: references")
def delete_product(product):
    return Product.objects.filter(pk=product).delete()


@operation("references", "queue")
def sum_orders():
    return list(Product.objects.annotate(sum=Sum("order__amount")).order_by("label").values_list("label", "sum"))


@operation("queue")
def delete_orders(amount):
    return Order.objects.filter(pk__gt=0, amount=amount % 2).delete()


@operation("rows", "locks", "references", "parents", "job: rows", "job: references")
def lock_and_save(product, locking):
    found = Product.objects.select_for_update(**locking).get(pk=product)
    found.amount += 1
    found.save(update_fields=["amount"])
    return found.amount


@operation("locks")
def lock_many(amount, locking):
    return list(Product.objects.select_for_update(**locking).filter(amount__gte=amount).values_list("amount"))


@operation("locks", "queue")
def lock_with_product(order, of, locking):
    found = Order.objects.select_related("product").select_for_update(of=of, **locking).get(pk=order)
    return _seen([found, found.product])


@operation("queue")
def take_orders(limit, locking):
    taken = list(Order.objects.select_for_update(**locking).filter(amount=0)[:limit])
    return _seen(taken), Order.objects.filter(pk__in=[each.pk for each in taken]).update(amount=1)


@operation("queue")
def take_free_orders(limit):
    return take_orders(limit, {"skip_locked": True})


@operation("queue")
def take_order_in_one_statement(locking):
    with transaction.atomic(savepoint=False):
        first = Order.objects.select_for_update(**locking).filter(amount=0).values("pk")[:1]
        return Order.objects.filter(pk=Subquery(first)).update(amount=F("amount") + 1)


@operation("arrivals")
def visit(label):
    """Create a ticket, and then lock it for its payment."""
    created = Ticket.objects.create(label=label)
    with transaction.atomic(savepoint=False):
        return _seen(Ticket.objects.select_for_update().filter(pk=created.pk)), list_tickets()


@operation("arrivals")
def list_tickets():
    return _seen(Ticket.objects.all())


@operation("arrivals")
def open_or_close_ticket(ticket):
    return Ticket.objects.filter(pk=ticket).update(amount=1 - F("amount"))


@operation("arrivals")
def close_tickets(active):
    tickets = Ticket.objects.filter(pk__gt=0, amount=0)
    return tickets.update(amount=1) if active else tickets.delete()


@operation("arrivals")
def close_arriving_tickets(label):
    with arriving_tickets(label, locked=False) as tickets:
        return tickets.update(amount=1)


@operation("arrivals")
def lock_arriving_tickets(label, active):
    with arriving_tickets(label, locked=active) as tickets:
        return _seen(tickets.select_for_update(skip_locked=active))


@operation("arrivals")
def take_tickets(limit, locking):
    taken = list(Ticket.objects.select_for_update(**locking).filter(amount=0)[:limit])
    return _seen(taken), Ticket.objects.filter(pk__in=[each.pk for each in taken]).update(amount=1)


@operation("parents", "job: references")
def add_line(label, parents):
    Line.objects.create(label=label, order_id=parents[0], product_id=parents[1])


@operation("parents")
def lock_parents(parents, active):
    rows = [Order.objects.filter(pk=parents[0]), Product.objects.filter(pk=parents[1])]
    with transaction.atomic(savepoint=False):
        return [(_seen(each.select_for_update()), _seen(Line.objects.all())) for each in rows[:: 1 if active else -1]]


@operation("parents")
def add_two_lines(label, parents, order, product):
    rows = [Line(label=label, order_id=each[0], product_id=each[1]) for each in (parents, (order, product))]
    Line.objects.bulk_create(rows)


@operation("parents")
def lock_order_and_add_line(label, parents):
    with transaction.atomic(savepoint=False):
        return _seen(Order.objects.select_for_update().filter(pk=parents[0])), add_line(label, parents)


@operation("table locks", "job: table locks")
def lock_account(through, locking):
    locking = {**locking, "skip_locked": False}  # as the manual says, a lock on a whole table waits all the same
    with transaction.atomic(savepoint=False):
        if through == "view":
            return AccountView.objects.select_for_update(**locking).get(pk=1).amount
        return Account.objects.get(pk__in=Account.objects.select_for_update(**locking).filter(pk=1)).amount


@operation("table locks")
def bill_account(through, invoice):
    amount = lock_account(through, {})
    return remind(invoice), Account.objects.filter(pk=1).update(amount=amount + 1)


@operation("job: table locks")
def restock_with_locked_account(through, product, step):
    """Lock the account under the write lease, and keep it across a statement that may count as large."""
    taken = take_if_in_stock(product)
    return taken, lock_account(through, {}), Product.objects.filter(pk__gt=0).update(amount=F("amount") + step)


@operation("table locks", "job: table locks")
def credit_account():
    return Account.objects.filter(pk=1).update(amount=F("amount") + 100)


@operation("table locks", "job: table locks")
def pay_into_account(label):
    Payment.objects.create(label=label, account_id=1)


@operation("table locks", "large statements")
def remind(invoice):
    """Change all invoices but one."""
    return Invoice.objects.filter(pk__gt=0).exclude(pk=invoice).update(amount=F("amount") + 1)


@operation("large statements")
def pay_invoice(invoice):
    return Invoice.objects.filter(pk=invoice).update(amount=F("amount") * 10)


@operation("large statements")
def lock_invoice(invoice, locking):
    return _seen(Invoice.objects.select_for_update(**locking).filter(pk=invoice))


@operation("large statements")
def sum_invoices():
    return Invoice.objects.aggregate(Sum("amount"))


@operation("caseless keys")
def create_coupon(label, code):
    Coupon.objects.create(pk=code, label=label)


@operation("caseless keys")
def delete_coupon(code):
    return Coupon.objects.filter(pk=code).delete()


@operation("caseless keys")
def replace_coupon(label, code):
    return delete_coupon(code), create_coupon(label, code)


@operation("caseless keys")
def redeem_coupon(code, locking):
    rows = Coupon.objects.filter(pk=code)
    return list(rows.select_for_update(**locking).values_list("pk", "amount")), rows.update(amount=F("amount") + 1)


@operation("job: rows")
def credit_each(several, amount):
    return [Product.objects.filter(pk=pk).update(amount=F("amount") + amount) for pk in several], list_products()


@operation("job: references")
def order_each(label, several):
    for product in several:
        Order.objects.create(label=label, amount=product, product_id=product)


@operation("job: references")
def move_each_order(several, product):
    return [move_order(order, product) for order in several]


@operation("job: unique values")
def shift_slides(step):
    """Pass each position on to the next slide."""
    return [Slide.objects.filter(pk=pk).update(position=F("position") + step) for pk in (1, 2, 3)[::-step]]


@operation("job: unique values")
def move_slides(several, amount):
    return [Slide.objects.filter(pk=pk).update(position=amount + place) for place, pk in enumerate(several)]


@operation("job: rows", "job: references", "job: unique values")
def notify(label, several):
    with connection.cursor() as cursor:
        for each in several:
            sql = "INSERT INTO raftsqlite_notices (channel, payload) VALUES (%s, %s)"
            cursor.execute(sql, [str(label // 100), f"{label} {each}"])


@operation("names")
def create_customer(label, name):
    Customer.objects.create(label=label, name=name)


@operation("names")
def rename(customer, name, active):
    return Customer.objects.filter(pk=customer).update(name=name if active else None)


@operation("names", "constraints")
def delete_customer(customer):
    return Customer.objects.filter(pk=customer).delete()


@operation("names", "constraints")
def credit_customer(customer):
    return Customer.objects.filter(pk=customer).update(amount=F("amount") + 1), _seen(Customer.objects.all())


@operation("names")
def get_or_create(label, name):
    found, created = Customer.objects.get_or_create(name=name, defaults={"label": label})
    return _seen([found]), created


@operation("names")
def update_or_create(label, name, amount):
    found, created = Customer.objects.update_or_create({"amount": amount}, {"label": label}, name=name)
    return _seen([found]), created


@operation("names")
def bulk_create_or_ignore(label, name):
    rows = [Customer(label=label, name=name), Customer(label=label + 1, name="dee")]
    Customer.objects.bulk_create(rows, ignore_conflicts=True)


@operation("names")
def bulk_create_or_update(label, name, amount):
    rows = [Customer(label=label, name=name, amount=amount), Customer(label=label + 1, name="dee", amount=amount)]
    Customer.objects.bulk_create(rows, update_conflicts=True, unique_fields=["name"], update_fields=["amount"])
    return _seen(Customer.objects.filter(pk__in=[row.pk for row in rows]))


@operation("constraints")
def create_with_email(label, email):
    Customer.objects.create(label=label, email=email)


@operation("constraints")
def change_email(customer, email):
    return Customer.objects.filter(pk=customer).update(email=email)


@operation("constraints")
def create_with_seat(label, seat):
    Customer.objects.create(label=label, row=1, seat=seat)


@operation("constraints")
def change_seat(customer, seat):
    return Customer.objects.filter(pk=customer).update(row=1, seat=seat)


@operation("constraints")
def create_with_card(label, card, active):
    Customer.objects.create(label=label, card=card, active=active)


@operation("constraints")
def activate(customer, active):
    return Customer.objects.filter(pk=customer).update(active=active)


@operation("many to many")
def add_tag(product, tag):
    Product(pk=product).tags.add(tag)


@operation("many to many")
def remove_tag(product, tag):
    Product(pk=product).tags.remove(tag)


@operation("many to many")
def set_tags(product, tag):
    tags = Product(pk=product).tags
    tags.set([tag])
    return _seen(tags.all())


@operation("many to many")
def create_tag(label, product):
    Product.objects.get(pk=product).tags.create(label=label)
    return _seen(Tag.objects.filter(product=product))


@operation("uuid")
def create_voucher(label, key):
    Voucher.objects.create(pk=key, label=label)


@operation("uuid", "references")
def save_voucher(label, key, product):
    Voucher(pk=key, label=label, product_id=product).save()


@operation("uuid")
def redeem_voucher(key, locking):
    rows = Voucher.objects.filter(pk=key)
    return _seen(rows.select_for_update(**locking)), rows.update(amount=F("amount") + 1)


@operation("uuid")
def get_or_create_voucher(label, key):
    found, created = Voucher.objects.get_or_create(pk=key, defaults={"label": label})
    return _seen([found]), created


@operation("uuid")
def delete_voucher(key):
    return Voucher.objects.filter(pk=key).delete()


@operation("lookalikes")
def select_word(word):
    keywords = RawSQL("'UPDATE OR IGNORE /* raftsqlite: for update */'", ())
    return IgnoredWord.objects.filter(pk=word).exclude(replace=keywords).update(selected=True, amount=F("amount") + 1)


@operation("lookalikes")
def delete_word(word):
    return IgnoredWord.objects.filter(pk=word, selected=False).delete()


@operation("lookalikes")
def create_word(label, name, active):
    IgnoredWord.objects.bulk_create([IgnoredWord(label=label, conflict=name)], ignore_conflicts=active)


@operation("lookalikes")
def list_words():
    return _seen(IgnoredWord.objects.exclude(replace=RawSQL("'/* raftsqlite: for update nowait */'", ())))


@operation("lookalikes")
def lock_word(word, locking):
    return _seen(IgnoredWord.objects.select_for_update(**locking).filter(pk=word))


@operation("equal nulls")
def book(label, room, guest, active):
    Booking.objects.bulk_create([Booking(label=label, room=room, guest=guest)], ignore_conflicts=active)


@operation("equal nulls")
def book_or_update(label, room, guest, amount):
    rows = [Booking(label=label, room=room, guest=guest, amount=amount)]
    Booking.objects.bulk_create(
        rows, update_conflicts=True, unique_fields=["room", "guest"], update_fields=["amount"]
    )
    return _seen(Booking.objects.filter(pk=rows[0].pk))


@operation("equal nulls")
def move_booking(booking, room):
    return Booking.objects.filter(pk=booking).update(room=room)


@operation("equal nulls", "translated")
def cancel_booking(booking):
    return Booking.objects.filter(pk=booking).delete()


@operation("equal nulls", "translated")
def raise_fee(booking):
    return Booking.objects.filter(pk=booking).update(fee=F("fee") * Decimal("1.075"), amount=F("amount") + 1)


@operation("translated")
def book_by_expression(label):
    created = Booking.objects.create(label=label, room=label, guest=Upper(RawSQL("'eve'", ())))
    return list(Booking.objects.filter(pk=created.pk).values_list("guest"))


@operation("translated")
def take_bookings_by_room(limit, locking):
    free = Booking.objects.select_for_update(**locking).filter(amount=0).order_by("room", "-guest")
    taken = list(free[:limit])
    return _seen(taken), Booking.objects.filter(pk__in=[each.pk for each in taken]).update(amount=1)


@operation("translated")
def lock_by_pattern(locking):
    return _seen(Booking.objects.select_for_update(**locking).filter(guest__contains="n"))


def _first_of_each_room():
    return Booking.objects.filter(pk__in=Booking.objects.order_by("room", "label").distinct("room").values("pk"))


@operation("translated")
def lock_first_of_each_room(locking):
    return _seen(_first_of_each_room().select_for_update(**locking))


@operation("translated")
def credit_if_first_of_its_room(booking):
    return _first_of_each_room().filter(pk=booking).update(amount=F("amount") + 1)

"""What the visitors ask for."""

import random
import time
from typing import Any

from django.conf import settings
from django.db import connection, transaction
from django.db.models import F
from django.http import HttpRequest, HttpResponse
from django.template import engines
from django.urls import path

from .. import views as site_views
from .models import SOLD, STOCK, Line, Order, Product

PAYMENT_SECONDS = 0.2
DJANGO_SECONDS = 0.002
"""About the time for which Oscar and Django compute between two statements."""
TABLE = engines["django"].from_string(
    "<h1>{{ user.username }}, {{ orders }} orders</h1>"
    "{% for p in products %}<li>{{ p.name|title }} {{ p.price }} {{ p.stock }}</li>{% endfor %}"
)


def page(request: HttpRequest) -> HttpResponse:
    """Read the session, the user, 20 rows and a count, and render a template."""
    products = list(Product.objects.filter(shelf=random.randrange(settings.SHELVES))[:20])
    orders = Order.objects.filter(customer=request.user).count()
    return HttpResponse(TABLE.render({"user": request.user, "products": products, "orders": orders}))


def order(request: HttpRequest, seconds: float = 0.0) -> HttpResponse:
    """Run a transaction of a locked read and three writes."""
    customer = request.user.pk
    with transaction.atomic():
        product = Product.objects.select_for_update().get(pk=random.randint(1, settings.PRODUCTS))
        if seconds:
            time.sleep(seconds)
        product.stock -= 1
        product.save(update_fields=["stock"])
        Line.objects.create(order=Order.objects.create(customer_id=customer), product=product, price=product.price)
    return HttpResponse("ok")


def checkout(request: HttpRequest) -> HttpResponse:
    """Run a transaction that waits for a payment service after its first write."""
    customer, product = request.user.pk, random.randint(1, settings.PRODUCTS)
    with transaction.atomic():
        placed = Order.objects.create(customer_id=customer)
        time.sleep(PAYMENT_SECONDS)
        Product.objects.filter(pk=product).update(stock=F("stock") - 1)
        Line.objects.create(order=placed, product_id=product, price="9.95")
    return HttpResponse("ok")


def locked(request: HttpRequest) -> HttpResponse:
    """Run a transaction that waits for a payment service while it has locked one product."""
    return order(request, PAYMENT_SECONDS)


def cores(request: HttpRequest) -> HttpResponse:
    """Run an order of Oscar's shape, as if each request had a free core: pauses replace Django's own work."""

    def send(sql: str, *parameters: int) -> Any:
        time.sleep(DJANGO_SECONDS)
        cursor.execute(sql, parameters)
        return cursor.fetchall()[0][0] if cursor.description else None

    customer = request.user.pk
    new_line = "INSERT INTO shop_line (order_id, product_id, price) VALUES (%s, %s, 1) RETURNING id"
    with transaction.atomic(), connection.cursor() as cursor:
        placed = send("INSERT INTO shop_order (customer_id, placed) VALUES (%s, '2026-01-01') RETURNING id", customer)
        for product in sorted(random.sample(range(1, settings.PRODUCTS + 1), 3)):
            for _ in range(4):
                send("SELECT username FROM auth_user WHERE id = %s", customer)
                send("SELECT price, stock FROM shop_product WHERE id = %s", product)
                send("SELECT count(*) FROM shop_line WHERE order_id = %s", placed)
            for _ in range(2):
                line = send(new_line, placed, product)
                send("UPDATE shop_line SET price = 9.95 WHERE id = %s", line)
                send("UPDATE shop_product SET stock = stock - 1 WHERE id = %s", product)
    return HttpResponse("ok")


def audit(_request: HttpRequest) -> HttpResponse:
    """Count the products whose stock does not match their orders."""
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT count(*) FROM shop_product WHERE stock + {SOLD} <> {STOCK}")
        return HttpResponse(cursor.fetchone()[0])


def count(_request: HttpRequest) -> HttpResponse:
    """Run one UPDATE in autocommit."""
    Product.objects.filter(pk=random.randint(1, settings.PRODUCTS)).update(views=F("views") + 1)
    return HttpResponse("ok")


handler500 = site_views.handler500
urlpatterns = [
    *(path(view.__name__, view) for view in (page, order, checkout, locked, cores, count, audit)),
    *site_views.urlpatterns,
]

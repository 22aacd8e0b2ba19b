"""What the visitors ask for."""

import random
import time

from django.conf import settings
from django.db import transaction
from django.db.models import F
from django.http import HttpRequest, HttpResponse
from django.template import engines
from django.urls import path

from .. import site_views
from .models import Line, Order, Product

PAYMENT_SECONDS = 0.2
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


def count(_request: HttpRequest) -> HttpResponse:
    """Run one UPDATE in autocommit."""
    Product.objects.filter(pk=random.randint(1, settings.PRODUCTS)).update(views=F("views") + 1)
    return HttpResponse("ok")


handler500 = site_views.handler500
urlpatterns = [
    *(path(view.__name__, view) for view in (page, order, checkout, locked, count)),
    *site_views.urlpatterns,
]

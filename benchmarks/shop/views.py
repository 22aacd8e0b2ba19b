"""What the visitors ask for."""

import random

from django.conf import settings
from django.contrib.auth import login
from django.contrib.auth.models import User
from django.db import connection, transaction
from django.db.models import F
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.template import engines
from django.urls import path

from .models import Line, Order, Product

TABLE = engines["django"].from_string(
    "<h1>{{ user.username }}, {{ orders }} orders</h1>"
    "{% for p in products %}<li>{{ p.name|title }} {{ p.price }} {{ p.stock }}</li>{% endfor %}"
)


def page(request: HttpRequest) -> HttpResponse:
    """Read the session, the user, 20 rows and a count, and render a template."""
    products = list(Product.objects.filter(shelf=random.randrange(settings.SHELVES))[:20])
    orders = Order.objects.filter(customer=request.user).count()
    return HttpResponse(TABLE.render({"user": request.user, "products": products, "orders": orders}))


def order(request: HttpRequest) -> HttpResponse:
    """Run a transaction of a locked read and three writes."""
    customer = request.user.pk
    with transaction.atomic():
        product = Product.objects.select_for_update().get(pk=random.randint(1, settings.PRODUCTS))
        product.stock -= 1
        product.save(update_fields=["stock"])
        Line.objects.create(order=Order.objects.create(customer_id=customer), product=product, price=product.price)
    return HttpResponse("ok")


def count(_request: HttpRequest) -> HttpResponse:
    """Run one UPDATE in autocommit."""
    Product.objects.filter(pk=random.randint(1, settings.PRODUCTS)).update(views=F("views") + 1)
    return HttpResponse("ok")


def report(_request: HttpRequest) -> HttpResponse:
    """Render a heavy page of 2,000 rows."""
    return HttpResponse(str(len(TABLE.render({"products": list(Product.objects.all()[:2000])}))))


def enter(request: HttpRequest, name: str) -> HttpResponse:
    """Log a visitor in."""
    login(request, User.objects.get(username=name))
    return HttpResponse("ok")


def lease(_request: HttpRequest) -> HttpResponse:
    """Return for how many seconds this node's transactions have held the write lease, and their number."""
    connection.ensure_connection()
    held = connection.connection.node.figures()["histograms"]["lease_held"]
    return JsonResponse([held["sum"], sum(held["counts"])], safe=False)


urlpatterns = [
    *(path(view.__name__, view) for view in (page, order, count, report, lease)),
    path("enter/<name>", enter),
]

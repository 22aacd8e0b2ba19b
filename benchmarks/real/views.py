"""What the visitors ask for."""

import random

from django.contrib import admin
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Sum
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.test import RequestFactory
from django.urls import path
from django.utils import timezone
from oscar.apps.basket.models import Basket
from oscar.apps.catalogue.models import Product
from oscar.apps.checkout.calculators import OrderTotalCalculator
from oscar.apps.order.models import Order
from oscar.apps.order.utils import OrderCreator
from oscar.apps.partner.models import StockRecord
from oscar.apps.partner.strategy import Default
from oscar.apps.shipping.methods import Free
from wagtail.models import Page

from ..site import views as site_views
from . import VIEWS
from .rows import GROUPS, PAGES, PRODUCTS, USERS


def page(_request: HttpRequest) -> HttpResponse:
    """Read the prices of ten products."""
    products = Product.objects.filter(pk__gt=random.randrange(PRODUCTS - 10)).order_by("pk")[:10]
    return HttpResponse(str([Default().fetch_for_product(each).price.excl_tax for each in products]))


@transaction.non_atomic_requests
def count(request: HttpRequest) -> HttpResponse:
    """Save a session."""
    request.session["n"] = random.random()
    return HttpResponse("ok")


def seen(request: HttpRequest) -> HttpResponse:
    """Note the visit, and then show the page."""
    User.objects.filter(pk=request.user.pk).update(last_login=timezone.now())
    return page(request)


def _new_basket(request: HttpRequest, products: list[int]) -> Basket:
    filled = Basket.objects.create(owner=request.user)
    filled.strategy = Default()
    for product in Product.objects.filter(pk__in=products).order_by("pk"):
        filled.add_product(product)
    return filled


def basket(request: HttpRequest) -> HttpResponse:
    """Put a product into a new basket."""
    _new_basket(request, [random.randrange(1, PRODUCTS)])
    return HttpResponse("ok")


def order(request: HttpRequest) -> HttpResponse:
    """Order three products."""
    return _place_order(request, random.sample(range(1, PRODUCTS), 3))


def sale(request: HttpRequest) -> HttpResponse:
    """Order the one product that everybody wants."""
    return _place_order(request, [1])


def _place_order(request: HttpRequest, products: list[int]) -> HttpResponse:
    filled = _new_basket(request, products)
    charge = Free().calculate(filled)
    total = OrderTotalCalculator().calculate(filled, charge)
    OrderCreator().place_order(
        filled, total, Free(), charge, user=request.user, guest_email=request.GET.get("token", "")
    )
    filled.submit()
    return HttpResponse("ok")


def edit(request: HttpRequest) -> HttpResponse:
    """Save the admin's form of a user who is no visitor, with groups and permissions."""
    pk = random.randrange(100, USERS)
    form = {
        "username": f"u{pk - 1}",
        "last_name": str(random.random()),
        "date_joined_0": "2026-01-01",
        "date_joined_1": "12:00",
        "groups": random.sample(range(1, GROUPS), 2),
        "user_permissions": random.sample(range(1, 100), 3),
    }
    post = RequestFactory(HTTP_HOST=request.get_host()).post("/", form)
    post.user, post._messages, post._dont_enforce_csrf_checks = request.user, request._messages, True
    assert admin.site.get_model_admin(User).changeform_view(post, str(pk)).status_code == 302
    return HttpResponse("ok")


def publish(request: HttpRequest) -> HttpResponse:
    """Publish a new revision of a Wagtail page."""
    changed = Page.objects.get(slug=f"p{random.randrange(PAGES)}")
    changed.title = f"A page about {random.random()}"
    changed.save_revision(user=request.user, log_action=True).publish(user=request.user)
    return HttpResponse("ok")


def audit(_request: HttpRequest) -> HttpResponse:
    """Count the products whose allocated stock does not match their orders."""
    records = StockRecord.objects.annotate(ordered=Sum("line__quantity", default=0))
    return HttpResponse(sum((each.num_allocated or 0) != each.ordered for each in records))


def tokens(_request: HttpRequest) -> HttpResponse:
    """List the token with which each order was placed."""
    return JsonResponse(list(Order.objects.values_list("guest_email", flat=True)), safe=False)


handler500 = site_views.handler500
urlpatterns = [
    *(path(name, globals()[name]) for name in (*VIEWS, "sale", "audit", "tokens")),
    *site_views.urlpatterns,
    path("admin/", admin.site.urls),
]

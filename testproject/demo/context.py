"""The cached part of the shop's front page."""

from django.core.cache import cache
from django.db.models import Sum
from django.http import HttpRequest
from django.utils import timezone
from shop.models import Product

from django_raftsqlite import node_status

SECONDS = 30


def bestsellers(_request: HttpRequest) -> dict:
    """Context processor: ``bestsellers``, which one node counts and all nodes show."""
    return {"bestsellers": lambda: cache.get_or_set("bestsellers", _count, SECONDS)}


def _count() -> dict:
    sold = Product.objects.annotate(sold=Sum("lines__quantity")).filter(sold__gt=0).order_by("-sold", "name")
    products = list(sold.values_list("name", "sold")[:3])
    return {"products": products, "node": node_status()["node"], "time": timezone.now(), "seconds": SECONDS}

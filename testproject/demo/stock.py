"""A consumer keeps a copy of the stock. Orders change it by ``update()``, for which Django sends no signal."""

import time

from django.core.cache import cache
from django.db import OperationalError
from django.http import HttpRequest
from shop.models import Product

from django_raftsqlite import node_status
from django_raftsqlite.changes import follow


def follow_stock() -> None:
    """Run on every node. One of them follows, and another one continues if that one is killed."""
    while True:
        try:
            for batch in follow("stock", Product, lease=4):
                _copy(batch)
        except OperationalError:  # our own queries found no majority, so the batch comes again
            time.sleep(1)


def _copy(batch) -> None:
    known = None if batch.missed else cache.get("stock")
    if known is None:
        stock, products, last = {}, Product.objects.all(), "a reload"
    else:
        stock, products = known["stock"], Product.objects.filter(pk__in=batch.keys)
        last = f"{batch.changes[-1].operation} of product {batch.changes[-1].key}"
        for key in batch.keys:
            stock.pop(key, None)
    stock.update({product.pk: (product.stock, product.name) for product in products})
    lowest = sorted(stock.values())[:3]
    cache.set("stock", {"stock": stock, "lowest": lowest, "last": last, "node": node_status()["node"]}, None)


def low_stock(_request: HttpRequest) -> dict:
    """Context processor: ``low_stock``, the consumer's copy."""
    return {"low_stock": lambda: cache.get("stock")}

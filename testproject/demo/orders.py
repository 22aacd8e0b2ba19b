"""What follows an order: every open browser is told, and a task packs it."""

import time
from functools import partial

from asgiref.sync import async_to_sync
from channels.generic.websocket import JsonWebsocketConsumer
from channels.layers import get_channel_layer
from django.db import transaction
from django.template.loader import render_to_string
from django_tasks import task
from shop.models import Order
from shop.views import ORDERS_SHOWN

from django_raftsqlite import node_status

from .models import Parcel

PACKING_SECONDS = 1.0


def order_saved(instance: Order, created: bool, raw: bool, **_kwargs) -> None:
    """Enqueue the task in the order's own transaction, and announce the order once that is committed."""
    if created and not raw:
        pack.enqueue(instance.pk)
        transaction.on_commit(partial(announce, instance.pk, "placed"))


@task()
def pack(order_id: int) -> None:
    """Pack an order. A task runs again if its worker is killed, so a parcel that exists is kept."""
    time.sleep(PACKING_SECONDS)  # long enough to watch
    Parcel.objects.get_or_create(order_id=order_id, defaults={"node": node_status()["node"]})
    announce(order_id, "packed")


def announce(order_id: int, event: str) -> None:
    """Tell the consumers on all nodes."""
    async_to_sync(get_channel_layer().group_send)("orders", {"type": "order.changed", "id": order_id, "event": event})


class OrdersConsumer(JsonWebsocketConsumer):
    """Sends a browser the rows of the newest orders, and then the row of each order that changes."""

    groups = ["orders"]
    orders = Order.objects.select_related("parcel").prefetch_related("lines__product")

    def connect(self):
        self.accept()
        self.send_rows("connected", self.orders[:ORDERS_SHOWN])

    def order_changed(self, message):
        self.send_rows(message["event"], self.orders.filter(pk=message["id"]))

    def send_rows(self, event, orders):
        self.send_json({"event": event, "html": render_to_string("shop/order_rows.html", {"orders": orders})})

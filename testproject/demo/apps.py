"""The demo."""

from django.apps import AppConfig
from django.db.models.signals import post_save


class DemoConfig(AppConfig):
    """Adds pictures, live orders, a task and a cached list to the shop."""

    name = "demo"

    def ready(self):
        from .orders import order_saved  # noqa: PLC0415 - needs the models

        post_save.connect(order_saved, sender="shop.Order")

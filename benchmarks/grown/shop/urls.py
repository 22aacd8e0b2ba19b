"""The shop's admin."""

from django.contrib import admin
from django.urls import path

from .models import Customer, Event, Line, Order, Product

admin.site.register(
    Customer,
    list_display=["email", "name", "joined"],
    search_fields=["email", "name"],
    list_filter=["country", "active"],
)
admin.site.register(
    Product,
    list_display=["sku", "name", "price"],
    search_fields=["sku", "name", "description"],
    list_filter=["category"],
)
admin.site.register(
    Order,
    list_display=["id", "customer", "status", "total"],
    date_hierarchy="placed",
    list_filter=["status"],
    search_fields=["=customer__email"],
)
admin.site.register(Line, list_display=["id", "order", "product", "price"])
admin.site.register(Event, list_display=["kind", "at"], list_filter=["kind", "at"], ordering=["-at"])
urlpatterns = [path("admin/", admin.site.urls)]

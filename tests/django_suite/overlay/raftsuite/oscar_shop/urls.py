"""Oscar's own pages, a checkout that takes a payment, and two views with which the test fills and audits the shop."""

import os
import time
from pathlib import Path

from django.apps import apps
from django.contrib.auth.models import User
from django.http import JsonResponse
from django.urls import include, path
from oscar.apps.address.models import Country
from oscar.apps.catalogue.models import ProductClass
from oscar.apps.checkout.views import PaymentDetailsView
from oscar.apps.order.models import Order
from oscar.apps.partner.models import Partner, StockRecord
from oscar.apps.payment.models import Source, SourceType

PAYMENT_SECONDS = 0.3


class Checkout(PaymentDetailsView):
    """The payment provider keeps its records in a file, which no rollback can undo."""

    def handle_payment(self, order_number, total, **kwargs):
        time.sleep(PAYMENT_SECONDS)
        with Path(os.environ["OSCAR_FOLDER"], "payments").open("a") as payments:
            payments.write(f"{order_number}\n")
        card, _ = SourceType.objects.get_or_create(code="card", name="Card")
        self.add_payment_source(Source(source_type=card, amount_debited=total.incl_tax))
        self.add_payment_event("Paid", total.incl_tax)


def fill(request):
    Country.objects.create(iso_3166_1_a2="GB", printable_name="United Kingdom", is_shipping_country=True)
    kind, partner = ProductClass.objects.create(name="Book"), Partner.objects.create(name="Warehouse")
    products = [kind.products.create(title=f"Book {number}") for number in range(2)]
    for product in products:
        product.stockrecords.create(partner=partner, partner_sku=product.title, price=10, num_in_stock=10**6)
    for number in range(int(request.POST["buyers"])):
        User.objects.create_user(f"buyer{number}", f"buyer{number}@example.com", "password")
    return JsonResponse({"products": [product.pk for product in products]})


def audit(request):
    allocated = sum(record.num_allocated or 0 for record in StockRecord.objects.all())
    return JsonResponse({"orders": sorted(Order.objects.values_list("number", flat=True)), "allocated": allocated})


urlpatterns = [
    path("fill/", fill),
    path("audit/", audit),
    path("checkout/preview/", Checkout.as_view(preview=True)),
    path("", include(apps.get_app_config("oscar").urls[0])),
]

"""The site's first rows."""

from django.contrib.auth.models import Group, User
from django.core.management import call_command
from oscar.apps.analytics.models import ProductRecord
from oscar.apps.catalogue.models import Product, ProductClass
from oscar.apps.partner.models import Partner, StockRecord
from wagtail.models import Page

PRODUCTS, PAGES, USERS, GROUPS = 1000, 200, 500, 10


def fill() -> None:
    """Create the tables and their rows."""
    call_command("migrate", verbosity=0)
    kind, partner = ProductClass.objects.create(name="Thing"), Partner.objects.create(name="Store")
    products = Product.objects.bulk_create(
        Product(title=f"Thing {n}", slug=f"t{n}", product_class=kind) for n in range(PRODUCTS)
    )
    StockRecord.objects.bulk_create(
        StockRecord(product=each, partner=partner, partner_sku=each.slug, price="9.95", num_in_stock=10**6)
        for each in products
    )
    ProductRecord.objects.bulk_create(ProductRecord(product=each) for each in products)
    User.objects.bulk_create(User(username=f"u{n}", is_staff=True, is_superuser=True) for n in range(USERS))
    Group.objects.bulk_create(Group(name=f"g{n}") for n in range(GROUPS))
    home = Page.objects.get(depth=2)
    for n in range(PAGES):
        home.add_child(instance=Page(title=f"Page {n}" + " news" * (n % 3 == 0), slug=f"p{n}"))

"""The shop's tables, and the rows that it begins with."""

from django.conf import settings
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection, models

ORDERS_AT_ONCE = 50_000
STOCK = 10**6
SOLD = "(SELECT count(*) FROM shop_line WHERE product_id = shop_product.id)"


class Product(models.Model):
    shelf = models.IntegerField(db_index=True)
    name = models.CharField(max_length=80)
    price = models.DecimalField(max_digits=8, decimal_places=2)
    stock = models.IntegerField()
    views = models.IntegerField(default=0)
    added = models.DateTimeField(auto_now_add=True)


class Order(models.Model):
    customer = models.ForeignKey(User, models.CASCADE)
    placed = models.DateTimeField(auto_now_add=True)


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    product = models.ForeignKey(Product, models.CASCADE)
    price = models.DecimalField(max_digits=8, decimal_places=2)


def fill(orders: int) -> None:
    """Create the tables, the products, the customers, and ``orders`` earlier orders of one line each."""
    call_command("migrate", verbosity=0)
    call_command("migrate", run_syncdb=True, verbosity=0)  # these tables refer to those of auth
    Product.objects.bulk_create(
        Product(shelf=n % settings.SHELVES, name=f"thing number {n}", price="9.95", stock=STOCK)
        for n in range(settings.PRODUCTS)
    )
    User.objects.bulk_create(User(username=f"u{n}") for n in range(settings.CUSTOMERS))
    with connection.cursor() as cursor:
        for done in range(0, orders, ORDERS_AT_ONCE):
            cursor.execute(
                "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %s) "
                "INSERT INTO shop_order (customer_id, placed) SELECT i %% %s + 1, CURRENT_TIMESTAMP FROM n",
                [min(ORDERS_AT_ONCE, orders - done), settings.CUSTOMERS],
            )
            cursor.execute(
                "INSERT INTO shop_line (order_id, product_id, price) "
                "SELECT id, id %% %s + 1, 9.95 FROM shop_order WHERE id > %s",
                [settings.PRODUCTS, done],
            )
        if orders:
            cursor.execute(f"UPDATE shop_product SET stock = stock - {SOLD}")

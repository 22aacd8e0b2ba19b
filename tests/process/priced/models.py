"""A model whose values each database spells or limits in its own way."""

from django.db import connections, models


class Item(models.Model):
    name = models.CharField(max_length=3, default="")
    pieces = models.IntegerField(null=True)
    price = models.DecimalField(max_digits=8, decimal_places=2, null=True)
    serial = models.DecimalField(max_digits=20, decimal_places=0, null=True)
    address = models.GenericIPAddressField(null=True)
    parent = models.ForeignKey("self", models.DO_NOTHING, null=True)


def only(using, **values):
    """Leave one item in a database."""
    Item.objects.using(using).all().delete()
    Item.objects.using(using).create(**values)


def sql(using, statement):
    with connections[using].cursor() as cursor:
        cursor.execute(statement)

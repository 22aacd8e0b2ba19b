"""A shop after three years, with the indexes that a team on PostgreSQL would have added."""

from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex, OpClass
from django.contrib.postgres.search import SearchVectorField
from django.db import models
from django.db.models.functions import Upper


class Customer(models.Model):
    uuid = models.UUIDField(unique=True)
    email = models.EmailField(unique=True)
    name = models.CharField(max_length=80)
    country = models.CharField(max_length=2)
    joined = models.DateTimeField()
    last_seen = models.DateTimeField(null=True, db_index=True)
    active = models.BooleanField(default=True)

    class Meta:
        indexes = [
            models.Index(Upper("email"), name="email_upper"),
            GinIndex(OpClass(Upper("name"), "gin_trgm_ops"), name="name_upper_trgm"),
        ]


class Category(models.Model):
    name = models.CharField(max_length=40)


class Product(models.Model):
    category = models.ForeignKey(Category, models.PROTECT)
    sku = models.CharField(max_length=20, unique=True)
    name = models.CharField(max_length=120)
    description = models.TextField()
    price = models.DecimalField(max_digits=10, decimal_places=2, db_index=True)
    stock = models.IntegerField()
    tags = ArrayField(models.CharField(max_length=30), default=list)
    attributes = models.JSONField(default=dict)
    vector = SearchVectorField(null=True)

    class Meta:
        indexes = [
            GinIndex(fields=["vector"]),
            GinIndex(fields=["tags"]),
            GinIndex(fields=["attributes"]),
            GinIndex(fields=["name"], opclasses=["gin_trgm_ops"], name="name_trgm"),
        ]


class Order(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    status = models.CharField(
        max_length=10, db_index=True, choices=[(s, s) for s in ("new", "paid", "shipped", "returned")]
    )
    placed = models.DateTimeField(db_index=True)
    shipped = models.DateTimeField(null=True)
    total = models.DecimalField(max_digits=12, decimal_places=2)
    flagged = models.BooleanField(default=False, db_index=True)

    class Meta:
        indexes = [models.Index(fields=["customer", "-placed"]), models.Index(fields=["status", "shipped"])]


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    product = models.ForeignKey(Product, models.PROTECT)
    quantity = models.IntegerField()
    price = models.DecimalField(max_digits=10, decimal_places=2)


class Event(models.Model):
    customer = models.ForeignKey(Customer, models.SET_NULL, null=True)
    kind = models.CharField(max_length=20)
    at = models.DateTimeField(db_index=True)
    done = models.BooleanField(default=True)
    data = models.JSONField()

    class Meta:
        indexes = [
            GinIndex(fields=["data"]),
            models.Index(models.F("data__payment"), name="payment"),
            models.Index(fields=["at"], condition=models.Q(done=False), name="to_do"),
        ]

"""Models with all of Django's field types."""

from __future__ import annotations

from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.db import models


class Model(models.Model):
    """The base of the generator's models."""

    id = models.AutoField(primary_key=True)

    class Meta:
        abstract = True
        app_label = "queries"


class Note(Model):
    content_type = models.ForeignKey(ContentType, models.DO_NOTHING, related_name="+")
    object_id = models.CharField(max_length=40)
    target = GenericForeignKey()
    stars = models.IntegerField()


class Shelf(Model):
    id = models.UUIDField(primary_key=True)
    label = models.CharField(max_length=12)
    floor = models.IntegerField()
    notes = GenericRelation(Note, related_query_name="shelf")


class Item(Model):
    shelf = models.ForeignKey(Shelf, models.CASCADE, related_name="items")
    parent = models.ForeignKey("self", models.SET_NULL, null=True, related_name="children")
    notes = GenericRelation(Note, related_query_name="item")
    serial = models.IntegerField(null=True, unique=True)
    team = models.IntegerField(null=True, db_index=True)
    number = models.IntegerField(null=True)
    small = models.SmallIntegerField(null=True)
    big = models.BigIntegerField(null=True)
    stock = models.PositiveIntegerField(default=1)
    price = models.DecimalField(max_digits=10, decimal_places=2, null=True)
    rate = models.DecimalField(max_digits=6, decimal_places=4, null=True)
    whole = models.DecimalField(max_digits=5, decimal_places=0, default=1)
    wide = models.DecimalField(max_digits=24, decimal_places=6, null=True)
    ratio = models.FloatField(null=True)
    name = models.CharField(max_length=12, null=True, db_index=True)
    code = models.CharField(max_length=4, default="")
    body = models.TextField(null=True)
    digits = models.CharField(max_length=30, null=True)
    flag = models.BooleanField(null=True)
    day = models.DateField(null=True)
    start = models.DateTimeField(null=True)
    end = models.DateTimeField(null=True)
    clock = models.TimeField(null=True)
    length = models.DurationField(null=True)
    token = models.UUIDField(null=True)
    address = models.GenericIPAddressField(null=True)
    blob = models.BinaryField(null=True)
    data = models.JSONField(null=True)

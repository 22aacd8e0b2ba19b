"""Tables with a column of each kind."""

from __future__ import annotations

from django.contrib.postgres.fields import ArrayField
from django.db import models


class Maker(models.Model):
    id = models.AutoField(primary_key=True)
    title = models.CharField(max_length=20, unique=True)
    rating = models.IntegerField(null=True)
    budget = models.DecimalField(max_digits=9, decimal_places=3, null=True)
    founded = models.DateField(null=True)
    active = models.BooleanField(null=True)

    class Meta:
        app_label = "sql_model"
        db_table = "maker"


class Part(models.Model):
    id = models.AutoField(primary_key=True)
    maker = models.ForeignKey(Maker, models.DO_NOTHING, null=True, related_name="parts")
    parent = models.ForeignKey("self", models.DO_NOTHING, null=True, related_name="children")
    small = models.SmallIntegerField(null=True)
    n = models.IntegerField(null=True, db_index=True)
    big = models.BigIntegerField(null=True)
    price = models.DecimalField(max_digits=10, decimal_places=2, null=True)
    rate = models.DecimalField(max_digits=6, decimal_places=4, null=True)
    ratio = models.FloatField(null=True)
    name = models.CharField(max_length=30, null=True, db_index=True)
    body = models.TextField(null=True)
    flag = models.BooleanField(null=True)
    token = models.UUIDField(null=True)
    day = models.DateField(null=True)
    seen = models.DateTimeField(null=True)
    clock = models.TimeField(null=True)
    span = models.DurationField(null=True)
    data = models.JSONField(null=True)
    numbers = ArrayField(models.IntegerField(null=True), null=True)
    tags = ArrayField(models.TextField(null=True), null=True)

    class Meta:
        app_label = "sql_model"
        db_table = "part"


class Tally(models.Model):
    """A table with defaults. Its automatic ids are never compared, because a rollback does not return them."""

    id = models.BigAutoField(primary_key=True)
    code = models.CharField(max_length=8, unique=True)
    hits = models.IntegerField(db_default=1)
    total = models.DecimalField(max_digits=8, decimal_places=2, db_default=0)
    note = models.TextField(null=True, db_default="new")
    touched = models.DateTimeField(null=True)

    class Meta:
        app_label = "sql_model"
        db_table = "tally"

"""A model with a column of each stored type but arrays, which only two of the four places have."""

from __future__ import annotations

from django.db import models


class Columns(models.Model):
    """Each field has the name of its type."""

    integer = models.BigIntegerField(null=True)
    numeric = models.DecimalField(max_digits=10, decimal_places=2, null=True)
    float = models.FloatField(null=True)
    text = models.TextField(null=True)
    boolean = models.BooleanField(null=True)
    binary = models.BinaryField(null=True)
    uuid = models.UUIDField(null=True)
    inet = models.GenericIPAddressField(null=True)
    date = models.DateField(null=True)
    datetime = models.DateTimeField(null=True)
    time = models.TimeField(null=True)
    duration = models.DurationField(null=True)
    json = models.JSONField(null=True)

    class Meta:
        abstract = True


class Parcel(Columns):
    pass


class Unmanaged(Columns):
    class Meta:
        managed = False

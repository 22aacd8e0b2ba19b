"""Models whose schema depends on the setting."""

from django.contrib.postgres.indexes import GinIndex
from django.db import models
from django.db.models import CheckConstraint, F, Index, Q, UniqueConstraint
from django.db.models.functions import Lower, Now, Upper


class Member(models.Model):
    name = models.CharField(max_length=8)
    seat = models.IntegerField(null=True)
    card = models.IntegerField(null=True)
    balance = models.DecimalField(max_digits=6, decimal_places=2, default=0)
    quarter = models.GeneratedField(
        expression=F("balance") / 4, output_field=models.DecimalField(max_digits=6, decimal_places=2), db_persist=True
    )
    joined = models.DateTimeField(db_default=Now())
    data = models.JSONField(default=dict)

    class Meta:
        indexes = [GinIndex(fields=["data"], name="gin")]
        constraints = [
            UniqueConstraint(Lower("name"), name="one_name"),
            UniqueConstraint(fields=["card"], include=["name"], name="one_card"),
            CheckConstraint(condition=Q(name__startswith="x") | Q(seat__lt=100), name="reserved"),
        ]


class Visit(models.Model):
    member = models.ForeignKey(Member, models.CASCADE)
    note = models.TextField(null=True)

    class Meta:
        constraints = [UniqueConstraint(fields=["member", "note"], nulls_distinct=False, name="one_visit")]
        indexes = [Index(Upper("note"), name="loud")]


class Receipt(models.Model):
    amount = models.DecimalField(max_digits=22, decimal_places=2, null=True)
    pieces = models.IntegerField(null=True)
    code = models.CharField(max_length=4, null=True)
    body = models.TextField(null=True)
    data = models.JSONField(null=True)
    at = models.DateTimeField(null=True)
    day = models.DateField(null=True)
    hour = models.TimeField(null=True)
    span = models.DurationField(null=True)
    token = models.UUIDField(null=True)
    address = models.GenericIPAddressField(null=True)

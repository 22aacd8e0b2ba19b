"""A site on PostgreSQL, whose tables the tests alter as teams do."""

import uuid
from datetime import timedelta

from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.db import connections, models


class Note(models.Model):
    content_type = models.ForeignKey("contenttypes.ContentType", models.CASCADE, db_constraint=False)
    object_id = models.CharField(max_length=64)
    about = GenericForeignKey()


class Member(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    active = models.BooleanField(default=True)
    code = models.CharField(max_length=36, default="12345678-1234-5678-1234-567812345678")
    period = models.DurationField(default=timedelta(days=-3, seconds=14706, microseconds=50))
    options = models.JSONField(null=True)
    notes = GenericRelation(Note)


class Invoice(models.Model):
    total = models.DecimalField(max_digits=8, decimal_places=2, default=9)
    pieces = models.PositiveIntegerField(default=3)
    price = models.GeneratedField(
        expression=models.F("total") / models.F("pieces"),
        output_field=models.DecimalField(max_digits=8, decimal_places=2),
        db_persist=True,
    )


class Refund(models.Model):
    text = models.TextField(default="")
    gross = models.IntegerField(null=True, unique=True)

    class Meta:
        constraints = (models.UniqueConstraint(fields=["id", "text"], include=["gross"], name="covering"),)


def sql(using, statement):
    with connections[using].cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else None


def content(using):
    """Return the rows as the site reads them."""
    return [repr(list(each.objects.using(using).order_by("pk").values_list())) for each in (Member, Invoice, Refund)]

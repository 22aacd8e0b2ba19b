"""Every kind of field and model, with code that must not run when rows are copied or brought back."""

import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

from django.apps import apps
from django.db import connections, models
from django.db.models.signals import post_save

saved = []
post_save.connect(lambda sender, **_: saved.append(sender.__name__), weak=False)


class Salted(models.TextField):
    """Stores another value at each write, like an encrypted field."""

    def get_prep_value(self, value):
        return f"{uuid.uuid4()}:{value}"


class Nothing(models.Manager):
    def get_queryset(self):
        return super().get_queryset().none()


class Thing(models.Model):
    name = models.CharField(max_length=12, default="")
    secret = Salted()
    price = models.DecimalField(max_digits=25, decimal_places=2, null=True)
    ratio = models.FloatField(null=True)
    count = models.BigIntegerField(default=0)
    flag = models.BooleanField(null=True)
    data = models.JSONField(null=True)
    blob = models.BinaryField(null=True)
    day = models.DateField(null=True)
    hour = models.TimeField(null=True)
    moment = models.DateTimeField(null=True)
    span = models.DurationField(null=True)
    address = models.GenericIPAddressField(null=True)
    touched = models.DateTimeField(auto_now=True)
    half = models.GeneratedField(
        expression=models.F("count") / 2, output_field=models.BigIntegerField(), db_persist=True
    )
    favourite = models.ForeignKey("Part", models.SET_NULL, null=True, related_name="+")
    friends = models.ManyToManyField("self")

    visible = Nothing()
    objects = models.Manager()


class Part(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    thing = models.ForeignKey(Thing, models.CASCADE)


class Special(Thing):
    pass


class Proxy(Thing):
    class Meta:
        proxy = True


class Pair(models.Model):
    pk = models.CompositePrimaryKey("part", "day")
    part = models.ForeignKey(Part, models.CASCADE)
    day = models.DateField()


class Log(models.Model):
    thing = models.ForeignKey(Thing, models.DO_NOTHING, db_constraint=False)


class AModelWithANameThatIsLongerThanTheNamesOfTablesInPostgresqlMayBe(models.Model):
    pass


class Unmanaged(models.Model):
    class Meta:
        managed = False


def fill(using):
    """Create the things 1 to 4, and delete the last one."""
    things = Thing.objects.using(using)
    first = things.create(
        name="é\t\\N\n\r😀%s'",
        price=Decimal("1234567890123.45"),
        ratio=0.1 + 0.2,
        count=2**63 - 1,
        flag=True,
        data={"é": [1.5, 10**30, None, "😀\\"]},
        blob=bytes(range(256)),
        day=date(1, 1, 1),
        hour=time(23, 59, 59, 120),
        moment=datetime(2026, 10, 25, 12, 30, 0, 1, UTC),
        span=timedelta(microseconds=-1),
        address="2001:db8::1",
    )
    null = models.JSONNull() if hasattr(models, "JSONNull") else models.Value(None, models.JSONField())
    second = things.create(data=null, ratio=float("inf"), price=100, flag=False, blob=b"", span=timedelta(99999))
    Special.objects.using(using).create(name="007")
    part = Part.objects.using(using).create(thing=second)
    things.update(favourite=part)
    first.friends.add(second)
    Pair.objects.using(using).create(part=part, day=date(2026, 1, 1))
    Log.objects.using(using).create(thing=things.create()).thing.delete()
    AModelWithANameThatIsLongerThanTheNamesOfTablesInPostgresqlMayBe.objects.using(using).create()
    saved.clear()


def content(using):
    """Return all rows as the ORM reads them, and the things whose JSON is NULL."""
    found = {
        model._meta.label: repr(list(model._base_manager.using(using).order_by("pk").values_list()))
        for model in apps.get_models(include_auto_created=True)
        if model._meta.managed
    }
    return found, sorted(Thing.objects.using(using).filter(data__isnull=True).values_list("pk", flat=True))


def sql(using, statement):
    with connections[using].cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else None

"""Arrays of every kind of element, and search vectors."""

import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.search import SearchQuery, SearchVector, SearchVectorField
from django.db import models

ARRAYS = {
    "words": (models.CharField(max_length=9), ["red", "a b", "", "NULL", None, '"\\{é},']),
    "grid": (ArrayField(models.IntegerField()), [[1, None], [-3, 4]]),
    "ratios": (models.FloatField(), [0.1 + 0.2, 2.0, 1e300, float("inf")]),
    "prices": (models.DecimalField(max_digits=20, decimal_places=2), [Decimal("10.00"), Decimal("-0.07")]),
    "flags": (models.BooleanField(), [True, False]),
    "days": (models.DateField(), [date(1, 1, 1)]),
    "hours": (models.TimeField(), [time(23, 59, 59, 120)]),
    "moments": (models.DateTimeField(), [datetime(2026, 10, 25, 12, 30, 0, 1, UTC)]),
    "spans": (models.DurationField(), [timedelta(microseconds=-1), timedelta(400, 5)]),
    "tokens": (models.UUIDField(), [uuid.UUID(int=7)]),
    "documents": (models.JSONField(), [{"é": 1.5, "a": None}, "text"]),
    "addresses": (models.GenericIPAddressField(), ["2001:db8::1", "10.0.0.1"]),
}


class Post(models.Model):
    title = models.TextField()
    stored = SearchVectorField(null=True)
    computed = models.GeneratedField(
        expression=SearchVector("title", config="simple", weight="A"),
        output_field=SearchVectorField(),
        db_persist=True,
    )


for name, (element, _) in ARRAYS.items():
    Post.add_to_class(name, ArrayField(element, null=True))


def fill_posts(using):
    posts = Post.objects.using(using)
    posts.create(title="Lanterns at the quay's end", **{name: value for name, (_, value) in ARRAYS.items()})
    posts.create(title="", **{name: [] for name in ARRAYS})
    posts.update(stored=SearchVector("title", config="simple"))
    posts.create(title="12")


def posts(using):
    """Return all posts as the site reads them, and those that each array and each vector finds."""
    found = Post.objects.using(using).order_by("pk")
    conditions = [{name: value} for name, (_, value) in ARRAYS.items() if name != "documents"]  # Django cannot
    conditions += [{name: SearchQuery("lanterns", config="simple")} for name in ("stored", "computed")]
    return list(found.values_list()), [[post.pk for post in found.filter(**each)] for each in conditions]

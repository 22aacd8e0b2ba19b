"""A query that names a relation gives PostgreSQL's answer, in either direction and with any kind of key."""

from __future__ import annotations

from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest
from django.db import models
from django.db.models import Count, Exists, F, OuterRef
from django.test.utils import isolate_apps

from tests.support import setups

from .databases import running_databases

KEYS = {
    "integer": (models.IntegerField(), [10, 9, 3]),
    # Without a collation of its own, a key sorts by code point, as the manual says. These sort alike in both orders.
    "text": (models.CharField(max_length=5), ["b", "a", "é"]),
    "collated": (models.CharField(max_length=5, db_collation="en-x-icu"), ["a", "B", "é"]),
    "uuid": (models.UUIDField(), [UUID(int=each) for each in (10, 9, 3)]),
    "date": (models.DateField(), [date(2020, 1, each) for each in (10, 9, 3)]),
    "decimal": (models.DecimalField(max_digits=4, decimal_places=2), [*map(Decimal, ("10.10", "9.00", "0.30"))]),
}
RELATIONS = ("parent", "children", "successor", "predecessor", "links", "backlinks")


@pytest.fixture(scope="module")
def databases():
    with running_databases(setups.POSTGRESQL["collation"]) as running:
        yield running


def node_model(key):
    with isolate_apps("tests.queries"):

        class Node(models.Model):
            id = type(key)(primary_key=True, **key.deconstruct()[3])
            place = models.IntegerField()
            parent = models.ForeignKey("self", models.CASCADE, null=True, related_name="children")
            successor = models.OneToOneField("self", models.CASCADE, null=True, related_name="predecessor")
            links = models.ManyToManyField("self", symmetrical=False, related_name="backlinks")

    return Node


def uses(rows, name, nodes):
    for node in nodes:
        for condition in ({name: node}, {name: node.pk}, {f"{name}__in": [node]}, {f"{name}__gt": node.pk}):
            yield rows.filter(**condition)
            yield rows.exclude(**condition)
        yield [rows.filter(**{name: node}).update(place=F("place"))]
    yield rows.filter(**{name: None})
    yield rows.filter(pk__lt=F(name))
    yield rows.filter(Exists(rows.filter(**{name: OuterRef("pk")})))
    yield rows.values_list("place", name).order_by(name, "place")
    yield rows.values_list("place", Count(name, distinct=True))


@pytest.mark.parametrize("kind", KEYS)
def test_filters_orders_and_counts_by_a_relation_agree(databases, kind):
    key, values = KEYS[kind]
    model = node_model(key)

    def answers():
        first = model.objects.create(id=values[0], place=0)
        second = model.objects.create(id=values[1], place=1, parent=first, successor=first)
        third = model.objects.create(id=values[2], place=2, parent=first, successor=second)
        second.links.add(first, third)
        rows = model.objects.order_by("place").values_list("place", flat=True)
        return [list(each) for name in RELATIONS for each in uses(rows, name, (first, second, third))]

    assert databases.same(answers, model).value[0] == [1, 2]

"""Size does not break a query, and the limits that remain are explained."""

from __future__ import annotations

import math
import struct
from decimal import Decimal
from functools import reduce
from random import Random

import pytest
from django.db import OperationalError, connection, models
from django.db.models import Count, F, Max, Q, StdDev, Sum
from django.db.models.functions import Coalesce
from django.db.utils import ConnectionHandler
from django.test.utils import CaptureQueriesContext, isolate_apps

from django_raftsqlite.core.driver import literals
from tests.queries.databases import as_default, rolled_back
from tests.support.seeds import choose_seed

pytestmark = pytest.mark.slow

MANY = range(1, 1101)

with isolate_apps("shop"):

    class Part(models.Model):
        number = models.IntegerField(null=True)
        price = models.DecimalField(max_digits=8, decimal_places=2, default=1)
        weight = models.FloatField(default=1)

        class Meta:
            app_label = "shop"

    class Stock(models.Model):
        pk = models.CompositePrimaryKey("part", "place")
        part = models.ForeignKey(Part, models.CASCADE, db_index=False)
        place = models.TextField()

        class Meta:
            app_label = "shop"


@pytest.fixture(scope="module", autouse=True, params=["sqlite", "postgresql"])
def _tables(request, tmp_path_factory):
    name = tmp_path_factory.mktemp("large") / "db.sqlite3"
    entry = {"ENGINE": "django_raftsqlite", "NAME": name, "OPTIONS": {"compatibility": request.param}}
    with as_default(ConnectionHandler({"default": entry})["default"]):
        with connection.schema_editor() as editor:
            editor.create_model(Part)
            editor.create_model(Stock)
        Part.objects.bulk_create([*(Part(n, n) for n in MANY), Part(-1, None), Part(-2, 0)])
        Stock.objects.bulk_create(Stock(part_id=n, place=str(n)) for n in MANY)
        yield
        connection.close()


def any_number() -> Q:
    return Q(*(Q(number=n) for n in MANY), _connector=Q.OR)


def test_many_objects_are_prefetched() -> None:
    assert [each.part.number for each in Stock.objects.order_by("pk").prefetch_related("part")] == list(MANY)


def test_a_bulk_update_has_short_statements_however_many_parameters_are_allowed(monkeypatch) -> None:
    monkeypatch.setattr(type(connection.features), "max_query_params", 32_766)
    with rolled_back(), CaptureQueriesContext(connection) as queries:
        assert Part.objects.bulk_update([Part(n, 0) for n in range(1, 502)], ["number"]) == 501
    assert [each["sql"].count('"id" = ') for each in queries] == [500, 1]


def test_many_composite_keys_are_found_by_their_index() -> None:
    keys = [(1, "2"), (1, None), *((n, n) for n in MANY[1:])]
    assert "(part_id=? AND place=?)" in Stock.objects.filter(pk__in=keys).explain()
    assert Stock.objects.exclude(pk__in=keys).get().pk == (1, "1")
    assert not Stock.objects.filter(pk__in=[(n, None) for n in MANY])
    with rolled_back():
        assert Stock.objects.filter(pk__in=keys).delete()[0] == len(MANY) - 1


def test_a_long_chain_of_conditions_works_in_each_kind_of_statement() -> None:
    chosen = Part.objects.filter(any_number())
    assert {each.pk for each in Part.objects.exclude(any_number())} == {-1, -2}
    assert Part.objects.get(*(Q(number__gte=n) for n in MANY)).number == MANY[-1]
    with rolled_back():
        assert len(chosen.select_for_update()) == chosen.update(weight=2) == len(MANY)
        assert Stock.objects.filter(Q(*(Q(place=n) for n in MANY), _connector=Q.OR)).delete()[0] == len(MANY)


def test_a_long_chain_of_xor_holds_for_an_odd_number_of_conditions() -> None:
    odd = Q(*(Q(number__gte=n) for n in range(1, 131)), _connector=Q.XOR)
    assert {each.pk for each in Part.objects.filter(odd)} == set(range(1, 131, 2))


@pytest.mark.parametrize(
    ("function", "field", "expected"),
    [(Count, "pk", 1100), (Sum, "price", 1100), (Max, "price", 1), (Max, "number", 1100), (StdDev, "weight", 0)],
)
def test_an_aggregate_may_have_a_long_filter(function, field, expected) -> None:
    assert Part.objects.aggregate(x=function(field, filter=any_number())) == {"x": expected}


def test_a_list_may_have_more_decimals_than_sqlite_has_parameters() -> None:
    prices = [Decimal(n) / 100 for n in range(34_000)]
    assert Part.objects.filter(pk=1, price__in=prices).exists()


def test_floats_and_blobs_beyond_the_last_parameter_keep_their_values(monkeypatch) -> None:
    monkeypatch.setattr(literals, "MAX_PARAMETERS", 0)
    floats = filter(math.isfinite, struct.unpack("200d", Random(choose_seed()).randbytes(1600)))
    values = (0.1, -0.0, 1.0, 5e-324, 1.7976931348623157e308, b"", b"\0'", *floats)
    sql, remaining = literals.with_literals(f"SELECT {', '.join('?' * len(values))}", values)
    assert not remaining
    assert repr(connection.cursor().execute(f"{sql} /* sqlite */").fetchone()) == repr(values)


@pytest.mark.parametrize(
    ("query", "advice"),
    [
        (lambda rows: rows.union(*[rows] * 500), "at most 500 queries"),
        (lambda rows: rows.values(**{f"x{n}": F("pk") for n in range(2001)}), "2,000 columns"),
        (lambda rows: reduce(lambda each, _: each.filter(stock__place="1"), range(64), rows), "Exists"),
        (lambda rows: rows.values_list(Coalesce(*["number"] * 1001)), "1,000 arguments"),
        (lambda rows: rows.extra(where=[" + ".join(["id"] * 1001) + " /* sqlite */"]), "fewer subqueries"),
        (lambda rows: rows.extra(where=["id LIKE %s /* sqlite */"], params=["%x" * 25_001]), "50,000 bytes"),
    ],
)
def test_a_limit_that_remains_says_what_to_do(query, advice) -> None:
    with pytest.raises(OperationalError, match=advice):
        list(query(Part.objects.all()))

"""``python -m benchmarks.queries``: lookups and aggregates with "compatibility": "postgresql", beside PostgreSQL.

Both databases hold the same rows, without an index on the columns. PostgreSQL has no parallel workers. Each figure is
the shortest of several runs that alternate between the databases.
"""

from __future__ import annotations

import argparse
import random
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal as D
from typing import Any

from tests.queries.databases import as_default, running_databases
from tests.support import setups

# isort: split
from django.contrib.postgres.aggregates import ArrayAgg
from django.contrib.postgres.fields import ArrayField
from django.db import models, transaction
from django.db.models import Avg, F, Max, StdDev, Sum, Variance
from django.db.models import functions as fn

WORDS = "Anna Bernd Chloé Dmitri Émile Fatima Günther Hana Igor José Kai Łucja order paper river stone Москва".split()  # noqa: SIM905

QUERIES: dict[str, Callable[[Any], Any]] = {
    "contains": lambda rows: rows.filter(name__contains="river 12").count(),
    "startswith": lambda rows: rows.filter(name__startswith="Anna").count(),
    "endswith": lambda rows: rows.filter(name__endswith="77").count(),
    "iexact": lambda rows: rows.filter(name__iexact="émile kai 5").count(),
    "icontains": lambda rows: rows.filter(name__icontains="моск").count(),
    "istartswith": lambda rows: rows.filter(name__istartswith="chloé").count(),
    "iendswith": lambda rows: rows.filter(name__iendswith="STONE 1").count(),
    "icontains a column": lambda rows: rows.filter(name__icontains=F("code")).count(),
    "Lower": lambda rows: rows.alias(x=fn.Lower("name")).filter(x="anna kai 1").count(),
    "regex": lambda rows: rows.filter(name__regex=r"\yriver\y [[:digit:]]+$").count(),
    "iregex": lambda rows: rows.filter(name__iregex=r"^(anna|kai) \w+ 1").count(),
    "compare a decimal": lambda rows: rows.filter(price__gt=D("500.10")).count(),
    "compare a product of decimals": lambda rows: rows.filter(price__gt=F("rate") * F("price")).count(),
    "compare a quotient of decimals": lambda rows: rows.filter(rate__gt=F("price") / 400).count(),
    "compare a rounded decimal": lambda rows: rows.filter(price=fn.Round(F("price") * F("rate"), 2)).count(),
    "compare a sum of integers": lambda rows: rows.filter(team__gt=F("number") + 1).count(),
    "compare a product of floats": lambda rows: rows.filter(ratio__gt=F("ratio") * F("ratio")).count(),
    "compare a time plus a duration": lambda rows: rows.filter(end__gt=F("start") + timedelta(hours=1)).count(),
    "Greatest": lambda rows: rows.filter(team=fn.Greatest("team", "number")).count(),
    "Sum of decimals": lambda rows: rows.aggregate(Sum("price")),
    "Sum of decimals with 19 digits": lambda rows: rows.aggregate(Sum("wide")),
    "Sum of price times quantity": lambda rows: rows.aggregate(x=Sum(F("price") * F("number"))),
    "Sum by group": lambda rows: list(rows.values("team").annotate(Sum("price")).order_by("team")),
    "Avg of decimals": lambda rows: rows.aggregate(Avg("price")),
    "Avg of integers": lambda rows: rows.aggregate(Avg("number")),
    "Max of decimals": lambda rows: rows.aggregate(Max("price")),
    "StdDev of decimals": lambda rows: rows.aggregate(StdDev("price")),
    "Variance of integers": lambda rows: rows.aggregate(Variance("number")),
    "StdDev of floats": lambda rows: f"{rows.aggregate(x=StdDev('ratio'))['x']:.12}",
    "order with NULL": lambda rows: list(rows.order_by("-number", "id").values_list("id")[:20]),
    "distinct(field)": lambda rows: list(rows.order_by("team", "-price", "id").distinct("team").values_list("id")),
    "JSON equal": lambda rows: rows.filter(data={"size": 3, "tags": ["river"], "on": True}).count(),
    "JSON key": lambda rows: rows.filter(data__size=3).count(),
    "JSON key greater": lambda rows: rows.filter(data__size__gt=3).count(),
    "JSON contains": lambda rows: rows.filter(data__contains={"tags": ["river"]}).count(),
    "JSON contains a number": lambda rows: rows.filter(data__contains={"size": 3}).count(),
    "JSON has_key": lambda rows: rows.filter(data__has_key="colour").count(),
    "JSON key as text": lambda rows: rows.filter(data__tags__0__istartswith="riv").count(),
    "JSON icontains": lambda rows: rows.filter(data__icontains="river").count(),
    "JSON order": lambda rows: list(rows.order_by("data__size", "id").values_list("id")[:20]),
    "JSON group": lambda rows: list(rows.values("data__size").annotate(Max("id")).order_by("data__size")),
    "array equal": lambda rows: rows.filter(tags=["river", "Kai"]).count(),
    "array contains": lambda rows: rows.filter(tags__contains=["river", "Kai"]).count(),
    "array overlap": lambda rows: rows.filter(tags__overlap=["river", "Kai", "José"]).count(),
    "array contained_by": lambda rows: rows.filter(tags__contained_by=["river", "Kai", "José"]).count(),
    "array contains a number": lambda rows: rows.filter(sizes__contains=[7]).count(),
    "array length": lambda rows: rows.filter(tags__len=2).count(),
    "array index": lambda rows: rows.filter(tags__1="river").count(),
    "array slice": lambda rows: rows.filter(tags__0_2=["river", "Kai"]).count(),
    "array greater": lambda rows: rows.filter(sizes__gt=[500]).count(),
    "array order": lambda rows: list(rows.order_by("sizes", "id").values_list("id")[:20]),
    "array ArrayAgg": lambda rows: rows.aggregate(x=ArrayAgg("team", distinct=True)),
}


def _model() -> Any:
    class Sale(models.Model):
        name = models.CharField(max_length=60)
        code = models.CharField(max_length=10)
        team = models.IntegerField()
        number = models.IntegerField(null=True)
        price = models.DecimalField(max_digits=10, decimal_places=2)
        rate = models.DecimalField(max_digits=6, decimal_places=4)
        wide = models.DecimalField(max_digits=19, decimal_places=4)
        ratio = models.FloatField()
        start = models.DateTimeField()
        end = models.DateTimeField()
        data = models.JSONField()
        tags = ArrayField(models.CharField(max_length=10))
        sizes = ArrayField(models.IntegerField())

        class Meta:
            app_label = "queries"

    return Sale


def _row(draw: random.Random) -> dict[str, Any]:
    start = datetime(2025, 1, 1, tzinfo=UTC) + timedelta(seconds=draw.randrange(10**7))
    return {
        "name": f"{draw.choice(WORDS)} {draw.choice(WORDS)} {draw.randrange(1000)}",
        "code": draw.choice(WORDS),
        "team": draw.randrange(100),
        "number": draw.choice([None, *range(20)]),
        "price": D(draw.randrange(100_000)).scaleb(-2),
        "rate": D(draw.randrange(20_000)).scaleb(-4),
        "wide": D(draw.randrange(10**9)).scaleb(-4),
        "ratio": draw.random() * 2,
        "start": start,
        "end": start + timedelta(minutes=draw.randrange(120)),
        "data": {
            "size": draw.randrange(10),
            "tags": draw.sample(WORDS, draw.randrange(3)),
            "on": draw.random() < 0.5,
        },
        "tags": draw.sample(WORDS, draw.randrange(6)),
        "sizes": draw.sample(range(1000), draw.randrange(6)),
    }


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.queries", description=__doc__)
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--only", default="", help="only the queries whose name contains this text")
    options = parser.parse_args()
    with running_databases(setups.POSTGRESQL["collation"]) as databases:
        model = _model()
        for connection in databases:
            with as_default(connection):
                with connection.schema_editor() as editor:
                    editor.create_model(model)
                draw = random.Random(1)
                for _ in range(options.rows // 5000):
                    with transaction.atomic():
                        model.objects.bulk_create([model(**_row(draw)) for _ in range(5000)])
        with databases.postgresql.cursor() as cursor:
            cursor.execute("SET max_parallel_workers_per_gather = 0")
            cursor.execute("VACUUM ANALYZE")
        print(f"{'query':34}{'PostgreSQL':>12}{'here':>10}{'ratio':>8}")
        for name, query in QUERIES.items():
            if options.only not in name:
                continue
            best, answers = [float("inf")] * 2, [None, None]
            for _ in range(options.runs):
                for place, connection in enumerate(databases):
                    with as_default(connection):
                        began = time.perf_counter()
                        answers[place] = query(model.objects.all())
                        best[place] = min(best[place], time.perf_counter() - began)
            differs = "" if repr(answers[0]) == repr(answers[1]) else "  THE ANSWERS DIFFER"
            print(
                f"{name:34}{best[0] * 1e3:9.0f} ms{best[1] * 1e3:7.0f} ms{best[1] / best[0]:8.1f}{differs}",
                flush=True,
            )


if __name__ == "__main__":
    main()

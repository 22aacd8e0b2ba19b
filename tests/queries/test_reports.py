"""Ordinary reports call no Python for their rows or groups, and use the indexes that exist."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal as D
from functools import partial
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import sqlparse
from django.db import connection
from django.db.models import Q, Sum, Window
from django.db.models.functions import ExtractWeekDay, TruncDate, TruncMonth, TruncTime
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from .databases import Databases, as_default, rolled_back
from .features.reports import JUMPS, IndexedSale, Sale, moments_near_jumps
from .grammar import NAMES
from .python_calls import python_calls

START = datetime(2024, 3, 29, tzinfo=UTC)


@pytest.fixture(scope="module", autouse=True)
def _sales(databases: Databases) -> None:
    for each in databases:
        with as_default(each):
            with each.schema_editor() as editor:
                editor.create_model(Sale)
                editor.create_model(IndexedSale)
            Sale.objects.bulk_create(_rows())


def _rows() -> Iterator[Sale]:
    for n in range(1, 31):
        at, wait = START + timedelta(hours=3.5 * n), timedelta(hours=n, microseconds=n % 3)
        yield Sale(at=at, paid=at + wait, wait=wait, price=D("7.35") * n, cost=D("1.2345") * n, n=n % 10 + 1)
        yield Sale(n=n % 12 + 1)


OF_ROWS = [
    *(f"Trunc{unit}('at')" for unit in ("Year", "Quarter", "Month", "Week", "Day", "Date", "Hour", "Time")),
    *(f"Extract('at', '{unit}')" for unit in ("year", "iso_year", "week", "week_day", "hour", "second", "epoch")),
    "TruncMonth(Coalesce('paid', 'at'))",
    "ExtractWeek(TruncDate('at'))",
    "F('paid') - F('at')",
    "ExtractHour(F('paid') - F('at'))",
    "F('at') - F('wait')",
    "F('at') + timedelta(days=30)",
    "ExpressionWrapper(F('at') + timedelta(days=1) * F('n'), DateTimeField())",
    "F('price') * F('n') - Coalesce('cost', D(0))",
    "F('price') / F('n')",
    "(F('price') - F('cost')) / F('price') * 100",
    "Round(F('price') / 2, 2)",
    "Round(F('price') - F('price') / D('1.19'), 2)",
    "Cast(F('price') * 100, IntegerField())",
    "Cast(F('price') * F('n'), FloatField()) / 3",
    "(F('n') * F('n') + F('id') - 1) * 2 + Coalesce('n', 0)",
    "Window(Sum(F('price') * F('n')), order_by='id')",
    "Window(Avg('cost'), order_by='id', frame=RowRange(-6, 0))",
    "F('price') - Window(Lag('price'), order_by='id')",
    "F('price') * 100 / Window(Sum('price'))",
    "Subquery(Sale.objects.filter(n=OuterRef('n')).values('n').annotate(s=Sum('cost')).values('s'))",
]
OF_GROUPS = [
    "Sum('price', default=0)",
    "Sum(F('cost') * F('n'), filter=Q(at__month=3))",
    "Sum(Round(F('price') / D('1.19'), 2))",
    "Sum(Case(When(id__gt=50, then=-F('price')), default=D(0)))",
    "Sum(Case(When(id__gt=50, then=F('price') * 95 / 100), default='price'))",
    *(f"Sum(Cast(Cast('n', TextField()), {field}))" for field in ("IntegerField()", "FloatField()")),
    "Sum(Cast(Concat('n', Value('.5'), output_field=TextField()), DecimalField(max_digits=9, decimal_places=2)))",
    "Avg('price', default=0)",
    "Round(Avg('n'), 1)",
    "Max(F('price') * F('n'))",
    "Sum('price') / Count('id')",
    "Count('at') * 100 / Count('id')",
    "Avg(F('paid') - F('at'))",
    "Max('at') - Min('at')",
    "TruncMonth(Min('at'))",
]
REPORTS = [
    *(f"list(Sale.objects.values('id', v={code}).order_by('v', 'id'))" for code in OF_ROWS),
    *(f"list(Sale.objects.values('n').annotate(v={code}).order_by('v', 'n'))" for code in OF_GROUPS),
    "list(Sale.objects.dates('at', 'month')), list(Sale.objects.datetimes('at', 'day'))",
    "list(Sale.objects.values(v=Floor(F('price') / 50)).annotate(Count('id')).order_by('v'))",
    *(
        f"Sale.objects.alias(v=F('paid') - F('at')).filter(v__{lookup}=timedelta(hours={hours})).count()"
        for lookup in ("gt", "exact")
        for hours in (3, 4)
    ),
    "Sale.objects.update(price=F('price') * D('1.03'), cost=F('n') / 3.0), Sale.objects.values().first()",
    "Sale.objects.update(cost=Sale.objects.filter(n=OuterRef('n')).values('n').annotate(s=Sum('price')).values('s'))",
]


@pytest.mark.parametrize("code", REPORTS)
def test_an_ordinary_report_calls_no_python(databases: Databases, code: str) -> None:
    def report() -> Any:
        with timezone.override("Europe/Berlin"), rolled_back():
            return eval(code, NAMES)

    assert databases.same(report).error is None
    with as_default(databases.here), timezone.override("Europe/Berlin"):
        assert python_calls(lambda: eval(code, NAMES)) == 0


@pytest.mark.parametrize(
    "code",
    [
        "aggregate(v=Sum(F('price') / F('n')))",
        "aggregate(v=Avg(Extract(F('paid') - F('at'), 'epoch') / 3600))",
        "values('id').annotate(v=Sum('price', default=0)).aggregate(Avg('v'), w=Sum('v'))",
    ],
)
def test_python_only_finishes_a_total(databases: Databases, code: str) -> None:
    def total(rows: int = 60) -> Any:
        return eval(f"Sale.objects.filter(id__lte={rows}).{code}", NAMES)

    assert databases.same(total).error is None
    with as_default(databases.here):
        assert python_calls(total) <= python_calls(lambda: total(10)) + 5


@pytest.mark.parametrize("code", ["update(cost=F('cost') * D('0.5'))", "filter(at__hour=3).count()"])
def test_a_rare_row_calls_python(databases: Databases, code: str) -> None:
    with as_default(databases.here), timezone.override("Europe/Berlin"), rolled_back():
        Sale.objects.create(n=1, cost=10**14, at=START.replace(year=1900))
        assert python_calls(lambda: eval(f"Sale.objects.{code}", NAMES)) > 0


def test_a_sum_may_exceed_64_bits(databases: Databases) -> None:
    def totals() -> Any:
        with rolled_back(), connection.cursor() as cursor:
            tables = "queries_sale a, queries_sale b, queries_sale c"
            cursor.execute(f"INSERT INTO queries_sale (n, cost) SELECT 1, 99999999999.9999 FROM {tables} LIMIT 9500")
            return Sale.objects.aggregate(Sum("cost")), Sale.objects.values_list(Window(Sum("cost")))[0]

    assert databases.same(totals).error is None


def test_a_quotient_that_was_read_finds_its_own_group(databases: Databases) -> None:
    def found() -> Any:
        means = Sale.objects.values("n").annotate(w=Sum("price") / 13).filter(n__lte=10)
        return [means.filter(w=each["w"]).count() for each in means.all()]

    assert databases.same(found).value == [1] * 10


@pytest.mark.parametrize("field", ["IntegerField()", "FloatField()", "DecimalField(max_digits=9, decimal_places=2)"])
def test_a_text_is_cast_as_on_postgresql(databases: Databases, field: str) -> None:
    for text in ("7", "-0.5", "0.3", "1.005", " 7", "7 x", "", "1.", "1e2", "3000000000", "1.2.3", "1 2 add"):
        cast = f"Cast(Case(When(n__gt=0, then=Value({text!r}))), {field})"
        databases.same(partial(eval, f"Sale.objects.values_list({cast}).first()", NAMES))


def test_a_cast_text_loses_the_sign_of_its_zero_as_the_manual_says(databases: Databases) -> None:
    code = "Sale.objects.values_list(Cast(Case(When(n__gt=0, then=Value('-0.0'))), FloatField())).first()"
    assert [repr(each.value) for each in databases.answers(partial(eval, code, NAMES))] == ["[-0.0]", "[0.0]"]


def test_a_default_text_is_not_computed(databases: Databases) -> None:
    code = "Sale.objects.values(v=Coalesce(F('price') * 2, Value('1 2 add'), output_field=DecimalField()))"
    assert databases.same(partial(eval, code, NAMES)).text == "raises DataError"


def test_a_rewritten_query_may_lock_rows(databases: Databases) -> None:
    def locked() -> Any:
        rows = "Sale.objects.select_for_update().filter(at__date='2024-03-31').order_by('id')"
        with rolled_back(), timezone.override("Europe/Berlin"):
            return list(eval(f"{rows}.values_list(TruncHour(Coalesce('paid', 'at')), F('price') / 3)", NAMES))

    assert databases.same(locked).value


@pytest.mark.parametrize("zone", ["Europe/Berlin", "Africa/Casablanca"])
def test_a_profiler_can_format_the_sql_of_twelve_monthly_sums(databases: Databases, zone: str) -> None:
    with as_default(databases.here), timezone.override(zone), CaptureQueriesContext(databases.here) as queries:
        Sale.objects.aggregate(**{f"m{n}": Sum("price", filter=Q(at__month=n)) for n in range(1, 13)})
    assert sqlparse.format(queries[0]["sql"], reindent=True).count("FILTER") == 12


def test_the_logged_sql_of_a_report_can_be_run(databases: Databases) -> None:
    with as_default(databases.here), CaptureQueriesContext(connection) as queries, connection.cursor() as cursor:
        days = list(Sale.objects.values_list(ExtractWeekDay("at")))
        assert cursor.execute(queries[0]["sql"]).fetchall() == days


SERVED = {
    "filter(paid__date=date(2024, 3, 31))": "sale_paid",
    "filter(paid__date__gt=date(2024, 3, 31))": "sale_paid",
    "filter(paid__date__range=('2024-03-01', '2024-03-31'))": "sale_paid",
    "filter(paid__date__in=['2024-03-01', '2024-03-31'])": "sale_paid",
    "filter(paid__date__in=[date(2024, 1, 1) + timedelta(n) for n in range(2000)])": "sale_paid",
    "filter(paid__date=TruncDate(Now()))": "sale_paid",
    "filter(at__date=date(2024, 3, 31))": "sale_day",
    "filter(at__hour=3)": "sale_hour",
    "alias(v=F('paid') - F('at')).filter(v=timedelta(1))": "sale_delay",
    "alias(v=F('price') * F('n')).filter(v=3)": "sale_amount",
    "alias(v=Round(F('price') / D('1.19'), 2)).filter(v=3)": "sale_net",
    "filter(n=1, cost__gt=F('price') * 2)": "sale_loss",
}


@pytest.mark.parametrize("code", SERVED)
def test_an_index_serves_its_lookup(databases: Databases, code: str) -> None:
    zone = "Europe/Berlin" if SERVED[code] == "sale_paid" else None
    with as_default(databases.here), timezone.override(zone):
        rows = eval(f"IndexedSale.objects.{code}", NAMES)
        for each in (rows, Sale.objects.filter(id__in=rows.values("n"))):
            assert f"INDEX {SERVED[code]} (" in each.explain()


def test_indexes_keep_the_sql_of_the_first_release_that_built_them(databases: Databases) -> None:
    with databases.here.cursor() as cursor:
        cursor.execute("SELECT sql FROM sqlite_schema WHERE name GLOB 'sale_*' ORDER BY name")
        assert [sql for (sql,) in cursor] == Path(__file__).with_name("indexes-0.5.0.sql").read_text().splitlines()


def _days_and_parts(moments: list[datetime]) -> list[Any]:
    with rolled_back():
        IndexedSale.objects.bulk_create(IndexedSale(n=n, paid=each) for n, each in enumerate(moments))
        rows = IndexedSale.objects.order_by("n")
        parts = [part("paid") for part in (TruncDate, TruncTime, TruncMonth, ExtractWeekDay)]
        return [list(rows.values_list(*parts))] + [
            list(rows.filter(**{f"paid__date__{lookup}": day}).values_list("n"))
            for day in sorted({each.date() for each in moments} | {date.min, date.max})
            for lookup in ("exact", "gt", "lt")
        ]


@pytest.mark.parametrize("zone", JUMPS)
@pytest.mark.parametrize("stored", ["UTC", "America/New_York"])
def test_local_days_are_right_where_clocks_jump(
    databases: Databases, monkeypatch: Any, zone: str, stored: str
) -> None:
    monkeypatch.setattr(databases.here, "timezone_name", stored)
    monkeypatch.setattr(databases.here, "timezone", ZoneInfo(stored))
    # A stored text cannot tell the two passes of a repeated hour apart.
    moments = [each for each in moments_near_jumps(zone) if not each.astimezone(ZoneInfo(stored)).fold]
    with timezone.override(zone):
        assert databases.same(lambda: _days_and_parts(moments)).error is None


def test_days_are_right_without_time_zones(databases: Databases) -> None:
    moments = [each.replace(tzinfo=None) for each in moments_near_jumps("Europe/Berlin")]
    with override_settings(USE_TZ=False):
        expected, seen = databases.answers(lambda: _days_and_parts(moments))
    assert seen.value[1:] == expected.value[1:]
    assert [row[:2] for row in seen.value[0]] == [[each.date(), each.time()] for each in moments]

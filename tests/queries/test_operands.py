"""Times, addresses and bytes beside operands of another type give PostgreSQL's answer, or are refused."""

from __future__ import annotations

from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import Any

import pytest
from django.db import NotSupportedError, ProgrammingError, models
from django.db.models import ExpressionWrapper, F, Func, Q, Value
from django.db.models.expressions import CombinedExpression, RawSQL
from django.db.models.functions import Cast, Chr, NullIf, Right, RPad, TruncDay
from django.db.models.lookups import GreaterThan
from django.utils.timezone import override

from .databases import Databases
from .declared import model_of

START = datetime(2024, 3, 30, 22, 30, tzinfo=UTC)
Meeting = model_of(
    {
        "day": models.DateField(default=date(2024, 3, 31)),
        "clock": models.TimeField(null=True),
        "start": models.DateTimeField(null=True, default=START),
        "length": models.DurationField(default=timedelta(hours=7)),
        "address": models.GenericIPAddressField(default="10.0.0.9"),
        "blob": models.BinaryField(null=True),
        "done": models.BooleanField(default=True),
        "price": models.DecimalField(max_digits=5, decimal_places=2, default=2),
        "count": models.IntegerField(default=3),
        "data": models.JSONField(default=10),
    },
    ordering=["id"],
)


def meetings() -> Any:
    Meeting.objects.bulk_create(Meeting(clock=each) for each in (time(0), time(23, 59, 1, 20), None))
    return Meeting.objects.all()


@pytest.mark.parametrize(
    "moment",
    [
        F("day") + F("clock"),
        F("clock") + F("day"),
        F("day") + time(9),
        F("start") - F("clock"),
        TruncDay("start") + F("clock"),
        F("day") + F("clock") + F("length"),
    ],
)
def test_a_time_of_day_shifts_a_date_as_a_duration_does(databases: Databases, moment: Any) -> None:
    def answers() -> Any:
        found = meetings().annotate(x=ExpressionWrapper(moment, models.DateTimeField()))
        read = list(found.values_list("x")), found.filter(x__gte=datetime(2024, 3, 31, 9, tzinfo=UTC)).count()
        found.update(start=moment)
        return read, list(found.values_list("start"))

    assert databases.same(answers, Meeting).error is None


@pytest.mark.parametrize("declared", [models.DateField, models.DateTimeField])
@pytest.mark.parametrize(
    "moment",
    [
        F("day"),
        F("start"),
        F("day") + timedelta(0),
        F("day") + F("length"),
        TruncDay("start"),
        "day",
        "start",
        "date",
    ],
)
@pytest.mark.parametrize("zone", ["UTC", "Asia/Tokyo"])
def test_a_year_has_its_first_and_last_day_whatever_type_is_declared(
    databases: Databases, moment: Any, declared: Any, zone: str
) -> None:
    days = [date(2022, 12, 31), date(2023, 1, 1), date(2023, 1, 2), date(2023, 12, 31), date(2024, 1, 1)]
    hows = [f"x__{year}__{how}" for year in ("year", "iso_year") for how in ("exact", "gt", "gte", "lt", "lte")]

    def answers() -> Any:
        Meeting.objects.bulk_create(Meeting(day=each, start=datetime.combine(each, time(), UTC)) for each in days)
        if moment == "date":
            value = Func("start", function="date", output_field=declared())
        else:
            value = (
                RawSQL(moment, [], declared()) if isinstance(moment, str) else ExpressionWrapper(moment, declared())
            )
        found = Meeting.objects.alias(x=value)
        with override(zone):
            return {how: list(found.filter(**{how: 2023}).values_list("day")) for how in hows}

    assert databases.same(answers, Meeting).error is None


@pytest.mark.parametrize(
    "condition",
    [
        Q(start__lt=F("start") + "1 day"),
        Q(length__gt=F("start") - "2024-03-30"),
        Q(length__gt=F("clock") * 2),
        Q(length__gt=F("clock")),
        Q(clock__lt=F("length")),
        Q(address__lt=F("address") + 1),
    ],
)
def test_sqlite_takes_no_time_or_address_for_a_number(databases: Databases, condition: Q) -> None:
    theirs, ours = databases.answers(lambda: meetings().filter(condition).count(), Meeting)
    assert theirs.error is None
    assert isinstance(ours.error, NotSupportedError)


def test_a_projects_function_of_a_date_may_give_a_number(databases: Databases) -> None:
    doubled = ExpressionWrapper(Func("start", function="unixepoch") * 2, models.FloatField())
    _, ours = databases.answers(lambda: meetings().values_list(doubled, flat=True)[0], Meeting)
    assert ours.value == 2 * START.timestamp()


@pytest.mark.parametrize("moment", [START, START.astimezone(timezone(timedelta(hours=2)))])
def test_an_aware_parameter_of_raw_sql_in_a_query_names_its_instant(databases: Databases, moment: datetime) -> None:
    def answers() -> Any:
        found = meetings()
        counts = [
            found.filter(RawSQL("start >= %s", [moment], models.BooleanField())).count(),
            found.filter(start__in=RawSQL("%s", [moment])).count(),
            found.extra(where=["start = %s"], params=[moment]).count(),
        ]
        found.update(start=RawSQL("%s", [moment]))
        return [*counts, found.filter(start=moment).count()]

    assert databases.same(answers, Meeting).value == [3, 3, 3, 3]


def test_a_text_is_stored_as_bytes_unless_it_may_have_escapes(databases: Databases) -> None:
    def found(text: str) -> int:
        meetings().update(blob=Value(text))
        return Meeting.objects.filter(blob="é".encode()).count()

    assert databases.same(lambda: found("é"), Meeting).value == 3
    assert isinstance(databases.answers(lambda: found(r"\xc3a9"), Meeting)[1].error, NotSupportedError)


@pytest.mark.parametrize("column", ["day", "clock", "start", "address", "done", "price", "count"])
def test_the_operator_of_concatenation_spells_values_as_a_cast_does(databases: Databases, column: str) -> None:
    joined = CombinedExpression(F(column), "||", Value("2"), output_field=models.TextField())
    assert databases.same(lambda: list(meetings().values_list(joined)), Meeting).error is None


def test_an_address_has_its_order_beside_a_text_on_the_left(databases: Databases) -> None:
    later = GreaterThan(Value("10.0.0.10"), F("address"))
    assert databases.same(lambda: meetings().filter(later).count(), Meeting).value == 3


@pytest.mark.parametrize(
    "expression",
    [NullIf("length", "clock", output_field=models.DurationField()), GreaterThan(Value("2"), F("data"))],
)
def test_values_that_sqlite_would_compare_in_two_forms_are_refused(databases: Databases, expression: Any) -> None:
    theirs, ours = databases.answers(lambda: list(meetings().values_list(expression)), Meeting)
    assert theirs.error is None
    assert isinstance(ours.error, NotSupportedError)


def test_a_text_constant_is_read_as_the_integer_that_a_function_takes(databases: Databases) -> None:
    two = Value("2")
    texts = Chr(Value("65")), Right(Value("abc"), two), RPad(Value("a"), two)
    assert databases.same(lambda: meetings().values_list(*texts)[0], Meeting).value == ["A", "bc", "a "]


@pytest.mark.parametrize("divisor", ["day", "clock"])
def test_a_duration_is_not_divided_by_a_date_or_a_time(databases: Databases, divisor: str) -> None:
    quotient = Cast(CombinedExpression(F("length"), "/", F(divisor)), models.TextField())
    theirs, ours = databases.answers(lambda: list(meetings().values_list(quotient)), Meeting)
    assert isinstance(theirs.error, ProgrammingError)
    assert isinstance(ours.error, NotSupportedError)

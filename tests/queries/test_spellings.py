"""A call of an everyday function has PostgreSQL's type, however it is spelled."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from functools import partial
from typing import Any

import pytest
from django.contrib.postgres.fields import ArrayField
from django.db import connection, models
from django.db.models import F, Func, Max, OuterRef, Subquery, Value
from django.db.models.expressions import RawSQL
from django.db.models.functions import Coalesce

from django_raftsqlite.backend.functions import everyday
from tests.support import setups

from .databases import Databases, as_default, rolled_back, running_databases
from .declared import model_of
from .samples import FLOAT, INTEGER, NOON, ONE, TEXT

Row = model_of(
    {
        "name": models.TextField(null=True),
        "number": models.IntegerField(null=True),
        "ratio": models.FloatField(null=True),
        "data": models.JSONField(null=True),
        "at": models.DateTimeField(null=True),
        "day": models.DateField(null=True),
        "span": models.DurationField(null=True),
        "words": ArrayField(models.TextField(), null=True),
        "numbers": ArrayField(models.IntegerField(), null=True),
        "flags": ArrayField(models.BooleanField(), null=True),
        "keys": ArrayField(models.UUIDField(), null=True),
    }
)
rows = Row.objects.order_by("pk")
FEBRUARY = datetime(2024, 2, 1, tzinfo=UTC)

CALLS = [  # the function, its arguments, a column of the result's type, and the result for the first row
    ("char_length", [F("name")], "number", 6),
    ("levenshtein", [F("name"), "ke(t,le"], "number", 2),
    ("split_part", [F("name"), "t", 1], "name", "ke"),
    ("strpos", [F("name"), "e"], "number", 2),
    ("translate", [F("name"), "ketl", "1234"], "name", "123342"),
    ("array_append", [F("words"), "it's _0"], "words", ["a", "b", "it's _0"]),
    ("array_cat", [F("numbers"), "{7,8}"], "numbers", [1, 7, 8]),
    ("array_length", [F("words"), 1], "number", 2),
    ("array_position", [F("keys"), str(ONE)], "number", 1),
    ("array_remove", [F("keys"), str(ONE)], "keys", []),
    ("array_to_string", [F("flags"), "%"], "name", "t%f"),
    ("cardinality", [F("words")], "number", 2),
    ("string_to_array", [F("name"), "tt"], "words", ["ke", "le"]),
    ("jsonb_array_length", [F("data")], "number", 2),
    ("jsonb_typeof", [F("data")], "name", "array"),
    ("jsonb_set", [F("data"), "{0}", "5"], "data", [5, 2]),
    ("date_part", ["second", F("at")], "ratio", 45.678901),
    ("date_trunc", ["month", F("at")], "at", FEBRUARY),
    ("date_trunc", ["month", F("day")], "at", FEBRUARY),
]


@pytest.fixture(scope="module")
def databases() -> Iterator[Databases]:
    with running_databases(setups.POSTGRESQL["collation"]) as running:
        for each in running:
            with as_default(each), connection.schema_editor() as editor:
                editor.create_model(Row)
                arrays = {"words": ["a", "b"], "numbers": [1], "flags": [True, False], "keys": [ONE]}
                rows.create(name="kettle", data=[1, 2], at=NOON, day=NOON.date(), span=timedelta(1), **arrays)
                later, arrays = NOON + timedelta(40, 5), {name: values * 6 for name, values in arrays.items()}
                rows.create(name="a big lawn mower", data=[0] * 12, at=later, day=later.date(), number=3, **arrays)
                rows.create()
        running.postgresql.cursor().execute("CREATE EXTENSION fuzzystrmatch")
        yield running


class Completed(Func):
    """A Func whose SQL cannot be known without calling it."""

    def as_sql(self, compiler: Any, connection: Any, **more: Any) -> Any:
        return super().as_sql(compiler, connection, **more)


def spellings(name: str, arguments: list[Any]) -> Iterator[Callable[..., Any]]:
    """Yield the ways to spell a call. Each takes an ``output_field``."""
    (column,) = (each for each in arguments if isinstance(each, F))
    values = [each if each is column else Value(each) for each in arguments]
    quoted = ("'" + each.replace("'", "''") + "'" if isinstance(each, str) else each for each in arguments)
    listed = ", ".join("%(expressions)s" if each is column else str(each).replace("%", "%%%%") for each in quoted)
    yield partial(Func, *values, function=name)
    yield partial(Func, column, function=name, template=f"%(function)s({listed})")
    yield partial(type("Own", (Func,), {"template": f" ( {name.upper()} ({listed}) ) /* ) */"}), column)
    if column.name not in {"keys", "flags", "numbers"}:  # raw SQL passes values as they are stored
        yield partial(Completed, *values, function=name)
        if name not in {"array_append", "jsonb_set"}:
            yield partial(RawSQL, f"{name}({listed})" % {"expressions": column.name}, ())


def updated(column: str, call: Any) -> list[Any]:
    with rolled_back():
        rows.update(**{column: call})
        return list(rows.values_list(column))


def uses(call: Any, column: str, value: Any) -> dict[str, Callable[[], Any]]:
    def matching(expression: Any, **lookup: Any) -> Any:
        return rows.annotate(x=expression).filter(**lookup).values_list("pk")

    found = {
        "annotation": lambda: rows.annotate(x=call).order_by("x", "pk").values_list("x"),
        "update": partial(updated, column, call),
        "exact": partial(matching, call, x=value),
        "lte": partial(matching, call, x__lte=value),
    }
    if column in {"number", "at"}:
        found |= {
            "in": partial(matching, call, x__in=[value, None]),
            "range": partial(matching, call, x__range=(value, value)),
            "coalesce": partial(matching, Coalesce(call, call), x__gt=value),
            "having": partial(matching, Max(call), x__lte=value),
            "subquery": lambda: matching(Subquery(rows.filter(pk=OuterRef("pk")).values(y=call)), x__lte=value),
            "aggregate": lambda: rows.annotate(x=call)[:5].aggregate(Max("x")),
        }
    return found


def differences(databases: Databases, call: Any, column: str, value: Any) -> Iterator[str]:
    """Yield the uses of a call that PostgreSQL answers otherwise. It rejects some that declare no type."""
    for use, function in uses(call, column, value).items():
        expected, seen = databases.answers(function)
        if seen != expected and expected.error is None:
            yield f"{use} of {call} as {vars(call).get('output_field')!r}: {seen}, not {expected}"


def test_the_calls_cover_all_functions() -> None:
    assert {name for name, *_ in CALLS} == {name.removeprefix("pg2_") for name in everyday.FUNCTIONS}


@pytest.mark.parametrize(("name", "arguments", "column", "value"), CALLS, ids=[name for name, *_ in CALLS])
def test_each_spelling_gives_postgresqls_answers(
    databases: Databases, name: str, arguments: list[Any], column: str, value: Any
) -> None:
    field, found = Row._meta.get_field(column).clone(), []
    for spell in spellings(name, arguments):
        assert [1] in databases.same(uses(spell(output_field=field), column, value)["exact"]).value
        for declared in (None, field):
            found += differences(databases, spell(output_field=declared), column, value)
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("call", "value"),
    [
        (Func("name", template="levenshtein(lower(%(expressions)s), lower('KETLE'))"), 2),
        (Func("name", template="abs(char_length(%(expressions)s) - 4) * 2"), 4),
        (Func("words", template="coalesce(array_length(%(expressions)s, 1), 0)"), 2),
        (Func("span", template="date_part('epoch', %(expressions)s) / 60.0"), 1440),
        (Func("name", function="char_length", output_field=TEXT), 6),
        (Func("name", function="char_length", output_field=FLOAT) / 4, 1),
        (Func(Value("second"), "at", function="date_part", output_field=INTEGER), 46),
        (Func(Func("name", Value(" "), function="string_to_array"), function="cardinality"), 1),
        (Func(Value(["1", "3"]), "number", function="array_position"), 2),
    ],
    ids=str,
)
def test_a_number_stays_one_within_other_sql_and_under_another_type(
    databases: Databases, call: Any, value: int
) -> None:
    assert databases.same(partial(updated, "number", call)).error is None
    assert not list(differences(databases, call, "number", value))


@pytest.mark.parametrize("template", ["length(%s)", "CASE WHEN %s = 'kettle' THEN 6 ELSE 10 END", "length(%s) || ''"])
@pytest.mark.parametrize(
    "use", ["annotation", "update", "exact", "lte", "in", "range", "having", "subquery", "aggregate"]
)
def test_a_func_of_unknown_type_compares_as_its_value_does(databases: Databases, template: str, use: str) -> None:
    column = "name" if use == "update" else "number"
    assert databases.same(uses(Func("name", template=template % "%(expressions)s"), column, 6)[use]).value


@pytest.mark.parametrize("use", ["exact", "lte", "in", "range", "coalesce", "having", "subquery"])
@pytest.mark.parametrize("constant", ["6", Value("6")], ids=repr)
def test_a_text_beside_a_raw_number_is_a_number(databases: Databases, constant: Any, use: str) -> None:
    assert len(databases.same(uses(RawSQL("char_length(name)", ()), "number", constant)[use]).value) == 1


def test_date_trunc_gives_a_moment_even_where_a_date_is_declared(databases: Databases) -> None:
    for spell in spellings("date_trunc", ["month", F("day")]):
        months = rows.annotate(month=spell(output_field=models.DateField())).values_list("month", flat=True)
        (found,) = databases.same(months.filter(month="2024-02-01").all).value
        assert found.date() == date(2024, 2, 1)


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (Func("name", template="strpos(%(expressions)s,'e')"), """(INSTR("name", 'e'))"""),
        (Func("words", template="ARRAY_LENGTH(%(expressions)s, 1)"), '(array_length("words", 1))'),
        (Func("name", function="char_length"), '(LENGTH("name"))'),
        (Func("name", function="char_length", output_field=FLOAT), '(LENGTH("name"))'),
    ],
)
def test_an_index_keeps_its_text(databases: Databases, call: Any, text: str) -> None:
    """Another text would need `raft compatibility` as an upgrade step."""
    assert str(models.Index(call, name="x").create_sql(Row, databases.here.schema_editor())).endswith(f" ({text})")

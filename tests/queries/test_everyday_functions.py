"""PostgreSQL's everyday functions give its answers, in a Func and in raw SQL."""

from __future__ import annotations

import json
import os
import random
import uuid
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from django.contrib.postgres.fields import ArrayField
from django.db import NotSupportedError, ProgrammingError, connection, models
from django.db.models import F, Func, Value
from django.db.models.expressions import RawSQL
from django.db.models.functions import Cast

from django_raftsqlite.backend.functions import everyday
from tests.support.seeds import choose_seed

from .checked_projects import SWITCH, site
from .databases import as_default, value_of
from .models import Model
from .samples import FLOAT, INTEGER, JSON, NOON, ONE, TEXT
from .time_zones import storing_in

CALLS = int(os.environ.get("RAFTSQLITE_CALLS", "40"))
TEXTS = ["", "a", "b", ",", "a,b,,c", "aa", "aaa", "zoë@é.org", "é", "😀a😀", " ", "NULL", '"', "kitten", "%", None]
ELEMENTS: dict[str, tuple[Any, list[Any]]] = {
    "words": (TEXT, ["a", "", "b c", "NULL", "5", '"é"']),
    "numbers": (INTEGER, [0, 5, -7]),
    "amounts": (models.DecimalField(max_digits=5, decimal_places=2), [Decimal("1.50"), Decimal("2.00")]),
    "ratios": (FLOAT, [0.1, 2.0, 1e22]),
    "flags": (models.BooleanField(), [True, False]),
    "keys": (models.UUIDField(), [ONE, uuid.UUID(int=2**127)]),
    "days": (models.DateField(), [date(2024, 2, 29), date(1999, 1, 1)]),
    "moments": (models.DateTimeField(), [NOON, NOON.replace(microsecond=0)]),
}
DOCUMENTS = [{}, [], 1, "a", True, 2.5, {"a": 1}, {"a": {"b": [1, 2]}, "é": None}, [1, [2, 3], {"a": []}], [None]]
UNITS = ["microseconds", "milliseconds", "second", "minute", "hour", "DAY", "week", "months", "quarter", "year"]
UNITS += ["decade", "century"]

Sample: Any = type(
    "Sample",
    (Model,),
    {
        "__module__": __name__,
        "Meta": type("Meta", (), {"app_label": "queries"}),
        "text": models.TextField(null=True),
        "data": models.JSONField(null=True),
        "at": models.DateTimeField(null=True),
        "day": models.DateField(null=True),
        "hour": models.TimeField(null=True),
        "span": models.DurationField(null=True),
        "grid": ArrayField(ArrayField(models.IntegerField(null=True)), null=True),
        **{name: ArrayField(field.clone(), null=True) for name, (field, _) in ELEMENTS.items()},
    },
)


class Calls:
    """Random rows, and random calls on them."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def array(self, name: str) -> Any:
        return self.random.choices([*ELEMENTS[name][1], None], k=self.random.randint(0, 4))

    def row(self) -> dict[str, Any]:
        choice = self.random.choice
        at = choice([NOON, datetime(2001, 1, 1, tzinfo=UTC)]) + choice([0, 1]) * self.random.uniform(
            -1, 1
        ) * timedelta(9e4)
        values = {
            "text": choice(TEXTS),
            "data": choice(DOCUMENTS),
            "at": at,
            "day": at.date(),
            "hour": at.time(),
            "span": at - NOON,
            "grid": choice([[], [[1, 2], [3, None]], [[4]]]),
            **{name: self.array(name) for name in ELEMENTS},
        }
        return {name: value if self.random.random() < 0.85 else None for name, value in values.items()}

    def call(self, name: str) -> Any:
        choice, integer = self.random.choice, self.random.randint(-3, 3)
        text, other, third = (Value(choice(TEXTS), TEXT) for _ in "123")
        column = choice(list(ELEMENTS))
        field, values = ELEMENTS[column]
        array, either = ArrayField(field), choice([column, column, "grid"])
        value = choice([*values, None])
        element = choice([Cast(Value(value, field), field), Value(value and str(value))][: 1 + bool(value)])
        path = self.random.choices(["a", "b", "é", "0", "1", "-1", "-9", "9"], k=self.random.randint(0, 3))
        steps = choice([Value("{" + ",".join(path) + "}"), Value(path, ArrayField(TEXT)), Value("{a,NULL}")])
        new = choice(
            [Value(choice(DOCUMENTS), JSON), Value(json.dumps(choice(DOCUMENTS))), F("data__a"), Value(None)]
        )
        data = choice(["data", "data__a", *[Value(choice(DOCUMENTS[5:]), JSON)] * 4])
        moment, optional = choice(["at", "day"]), choice([0, 1])
        parts = [
            (Value(choice([*UNITS, "dow", "isodow", "doy", "isoyear", "epoch"])), moment),
            (Value(choice([*UNITS[:5], "epoch"])), "hour"),
            (Value("epoch"), "span"),
        ]
        output, *arguments = {
            "char_length": (INTEGER, "text"),
            "levenshtein": (INTEGER, "text", text, *[1, 2 + abs(integer), 3] * optional),
            "split_part": (TEXT, "text", text, integer),
            "strpos": (INTEGER, "text", text),
            "translate": (TEXT, "text", text, other),
            "array_append": (array, column, element),
            "array_cat": choice(
                [(array, column, column), (Sample.grid.field, "grid", choice(["grid", "numbers", Value("{7,8}")]))]
            ),
            "array_length": (INTEGER, either, integer),
            "array_position": (INTEGER, column, element),
            "array_remove": (array, column, element),
            "array_to_string": (TEXT, either, text, *[other] * optional),
            "cardinality": (INTEGER, either),
            "string_to_array": (ArrayField(TEXT), "text", text, *[third] * optional),
            "jsonb_array_length": (INTEGER, data),
            "jsonb_typeof": (TEXT, data),
            "jsonb_set": (JSON, data, steps, new, *[choice([True, False])] * optional),
            "date_part": (FLOAT, *choice([parts[0], *parts])),
            "date_trunc": (models.DateTimeField(), Value(choice(UNITS)), moment),
        }[name]
        return Func(*arguments, function=choice([name, name.upper()]), output_field=output)


@pytest.fixture(scope="module")
def samples(databases: Any) -> Any:
    rows = [Calls(seed).row() for seed in range(25)]
    for each in databases:
        with as_default(each), connection.schema_editor() as editor:
            editor.create_model(Sample)
            Sample.objects.bulk_create(Sample(pk=pk, **row) for pk, row in enumerate(rows))
    with databases.postgresql.cursor() as cursor:
        cursor.execute("CREATE EXTENSION fuzzystrmatch")
    return Sample.objects


@pytest.mark.parametrize("name", [name.removeprefix("pg2_") for name in everyday.FUNCTIONS])
def test_a_func_gives_postgresqls_answer(databases: Any, samples: Any, name: str) -> None:
    calls, answered = Calls(choose_seed()), 0
    for number in range(10 * CALLS):
        if number >= CALLS and answered >= 2:  # most calls of some functions give NULL
            break
        call, row = calls.call(name), samples.filter(pk=calls.random.randrange(25))
        print(call, row.query.where)
        answer = databases.same(lambda call=call, row=row: row.all().values_list(call, flat=True).get())
        answered += answer.value is not None
    assert answered >= 2


@pytest.mark.parametrize(
    "sql",
    [
        "split_part('a,b', ',', '2'), char_length('zoë'), strpos('abc', ''), translate('12345', '143', 'ax')",
        "levenshtein('GUMBO', 'GAMBOL'), levenshtein('GUMBO', 'GAMBOL', 2, 1, 1), levenshtein('', repeat('x', 300))",
        "levenshtein('x', repeat('x', 256))",
        "split_part('a', ',', 0)",
        "cardinality(words), array_length(grid, 2), array_to_string(array_append(numbers, 5), '-', '?')",
        "array_to_string(array_remove(array_cat(words, '{x,\"y z\"}'), 'a'), '|'), array_position(numbers, 5)",
        "cardinality(string_to_array(text, ',')), jsonb_typeof(data -> 'a'), jsonb_array_length('[1, [2, 3]]')",
        "date_part('year', at), date_part('epoch', date_trunc('week', day)), date_part('doy', at)",
    ],
)
def test_raw_sql_gives_postgresqls_answer(databases: Any, samples: Any, sql: str) -> None:
    databases.same(lambda: value_of(connection, f"SELECT {sql} FROM {samples.model._meta.db_table} ORDER BY id"))


class SetA(Func):
    template = "JSONB_SET(%(expressions)s, '{a}', '[1.0, 2]')"


def test_the_usual_recipes_work_without_an_output_field(databases: Any, samples: Any) -> None:
    def edited() -> list[Any]:
        row = samples.filter(pk=samples.create(pk=99, words=["a"], keys=[], data={"b": 1}, text="abcdefghijk").pk)
        row.update(words=Func(F("words"), Value("b"), function="array_append"), data=SetA("data"))
        row.update(keys=Func(F("keys"), Value(str(ONE)), function="array_append"))
        row.update(data=RawSQL("jsonb_set(data, '{a,0}', %s)", ['"$"']), at=Func(function="now"))
        row.update(data=Func(F("data"), Value(["c"]), Value({"d": 1}, JSON), function="jsonb_set"))
        found = row.filter(at__gt=NOON, words=["a", "b"], keys=[ONE]).values_list("words", "keys", "data").get()
        counted = samples.annotate(n=Func("words", function="cardinality"), m=Func("text", function="char_length"))
        result = [found, list(counted.filter(m__gt=2).order_by("n", "pk").values_list("n", "m"))]
        row.delete()
        return result

    assert databases.same(edited).value[0] == [["a", "b"], [ONE], {"a": ["$", 2], "b": 1, "c": {"d": 1}}]


@pytest.mark.parametrize("use_tz", [False, True])
def test_the_functions_of_dates_use_the_connections_zone(databases: Any, samples: Any, use_tz: bool) -> None:
    def parts() -> Any:
        row = samples.filter(pk=samples.create(pk=99, at=NOON, day=NOON.date()).pk)
        calls = [
            Func(Value(unit), name, function="date_part") for unit in ("epoch", "hour") for name in ("at", "day")
        ]
        calls.append(Func(Value("day"), "at", function="date_trunc"))
        fields = [FLOAT] * 4 + [models.DateTimeField()]
        for call, field in zip(calls, fields, strict=True):
            call.output_field = field
        return row.values_list(*calls).get(), row.delete()[0]

    with storing_in(databases, "Asia/Kathmandu", use_tz=use_tz):
        assert databases.same(parts).value[0][0] == NOON.timestamp()


def test_sqlites_own_jsonb_set_stays(databases: Any, samples: Any) -> None:
    own = Func(Value("{}"), Value("$.a"), 1, function="jsonb_set", output_field=TEXT)
    with as_default(databases.here):
        for call in (Func(own, function="json"), RawSQL("json(jsonb_set('{}', '$.a', 1))", (), TEXT)):
            assert samples.values_list(call, flat=True).first() == '{"a":1}'


@pytest.mark.parametrize(
    ("sql", "error", "words"),
    [
        ("split_part('a', ',')", ProgrammingError, r"split_part\(unknown, unknown\) does not exist"),
        ("date_trunc('fortnight', '2020-01-01')", NotSupportedError, "which has century, day, "),
        ("array_cat('[]', '{1,2}')", NotSupportedError, "write it as JSON"),
    ],
)
def test_a_call_that_has_no_answer_says_why(databases: Any, sql: str, error: Any, words: str) -> None:
    with pytest.raises(error, match=words):
        value_of(databases.here, f"SELECT {sql}")


OWN = """
def register(connection):
    connection.create_function("split_part", 3, lambda *_: "own", deterministic=True)
    for name in ("char_length", "jsonb_set", "now"):
        connection.create_function(name, -1, lambda *_: "own", deterministic=True)
"""
USE = """
from django.db import connection
from django.db.models import Func, TextField, Value
call = lambda name, *values: Func(*map(Value, values), function=name, output_field=TextField())
assert "now()" in str(Note.objects.values(x=call("now")).query) and connection.connection is None
with connection.schema_editor() as editor:
    editor.create_model(Note)
for each in (("split_part", "a", ",", 1), ("char_length", "a"), ("jsonb_set", "{}", "{a}", "1"), ("now",)):
    Note.objects.create(text=call(*each))
connection.connection.create_function("cardinality", -1, lambda *_: "own")
print(*Note.objects.values_list("text", flat=True), Note.objects.values_list(call("cardinality", "{}"))[0][0])
"""


def test_a_projects_own_function_stays_in_force(tmp_path: Path) -> None:
    project = site(tmp_path, "class Note(models.Model):\n    text = models.TextField()")
    (tmp_path / "own.py").write_text(OWN)
    project.use("on", SWITCH, 'DATABASES["default"]["OPTIONS"]["functions"] = "own.register"')
    assert "own own own own own" in project.shell(USE)

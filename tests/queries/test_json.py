"""JSON gives PostgreSQL's answers in the cases that the generator does not build."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pytest
from django.core.serializers.json import DjangoJSONEncoder
from django.db import DataError, IntegrityError, NotSupportedError, connection, models
from django.db.models import Count, F, Func, Q, Value, Window
from django.db.models.expressions import CombinedExpression, RawSQL
from django.db.models.fields.json import KT, KeyTransform
from django.db.models.functions import Cast, Coalesce, JSONArray, JSONObject, Rank
from django.utils.encoding import force_str

from .databases import Databases, as_default
from .models import Model


class Paper(Model):
    data = models.JSONField(null=True, db_index=True, encoder=DjangoJSONEncoder)
    title = models.CharField(max_length=30, default="")
    number = models.IntegerField(null=True)

    class Meta:
        app_label = "queries"
        indexes = (models.Index(F("data__sku"), name="by_sku"), models.Index(KT("data__name"), name="by_name"))


class Variant(Model):
    options = models.JSONField(unique=True)
    defaults = models.JSONField(db_default={"name": 1, "id": 2})
    kind = models.GeneratedField(expression=KT("options__size"), output_field=models.TextField(), db_persist=True)

    class Meta:
        app_label = "queries"
        constraints = (models.CheckConstraint(condition=Q(options__has_key="size"), name="sized"),)


class OwnField(models.JSONField):
    def get_db_prep_value(self, value: Any, *_: Any, **__: Any) -> str:
        return json.dumps(value)


class Legacy(Model):
    data = OwnField()


def papers(*values: Any) -> Any:
    Paper.objects.bulk_create(Paper(id=number, data=each) for number, each in enumerate(values, 1))
    return Paper.objects.order_by("id")


def ids(rows: Any) -> list[int]:
    return list(rows.values_list("id", flat=True))


KEYS = ['a"b', "a'b", "a\\", "a.b", "[0]", "$", "%s", "%", "?", "", " ", "\n", "😀", "{0}", "007", "-", "#-1"]
MANY = {f"k{number}": number for number in range(40)}
MIXED = [[], Value(None, models.JSONField()), "b", "a\tb", "", 10, 9.5, -2, -10, 2**70, 2**70 + 1, 1e-7, True, False]
MIXED += [[2], [1, 1], [[]], {}, {"b": 1}, {"aa": 0}, {"a": 1, "b": 1}, None]

CASES: dict[str, Callable[[], Any]] = {
    "any text is a key": lambda: [
        (rows.values_list(KeyTransform(key, "data")), ids(rows.filter(data__has_key=key, data__contains={key: 1})))
        for rows in [papers(*({key: 1} for key in KEYS))]
        for key in KEYS
    ],
    "a number in a path is a position or a key": lambda: papers(
        {"a": {"0": {"1": {"2": "x"}}}}, {"a": [[0, [0, 1, "y"]]]}, {"0": 1}, [5], 6
    ).values_list("data__0", "data__-1", "data__a__0__1", "data__a__0__1__2", KT("data__a__0__1__2")),
    "values of all types are ordered": lambda: ids(papers(*MIXED).order_by("data")),
    "values of all types are compared": lambda: [
        ids(rows.filter(data__gt=each)) for rows in [papers(*MIXED)] for each in MIXED[:-1]
    ],
    "a union is ordered by value": lambda: (
        (rows := papers(10, 9, "x", None).order_by().values_list("data")).union(rows).order_by("-data")
    ),
    "a document with many numbers is found": lambda: [
        ids(rows.filter(data=MANY)) + ids(rows.filter(data__in=[MANY, 1])) + ids(rows.filter(data__contains=MANY))
        for rows in [papers(MANY, {**MANY, "k0": 0.0, "k39": 39.0}, {**MANY, "k39": 390}, 1)]
    ],
    "a long list of values is searched": lambda: ids(papers(1, 2.0, "3", -1).filter(data__in=list(range(6000)))),
    "a text that looks like a number keeps its zero": lambda: (
        papers(["1.0,"], ["1,"]).values("data").distinct().count()
    ),
    "the first of each group is kept": lambda: ids(
        papers({"a": 10}, {"a": 9}, {"a": 9.0}, {}).order_by("data__a", "-id").distinct("data__a")
    ),
    "distinct values are ordered": lambda: (
        papers({"a": 10}, {"a": 9}, {"a": 9}).order_by("data__a").values_list("data__a").distinct()
    ),
    "distinct values are ordered by another key": lambda: (
        papers({"a": 10}, {"a": 9, "b": 1}, {"a": 9.0, "b": 1}).order_by("-data__a").values_list("data__b").distinct()
    ),
    "distinct rows are ordered and cut": lambda: ids(papers(10, 9, 100).order_by("data").distinct()[:2]),
    "groups are ordered": lambda: (
        papers({"a": 10}, {"a": 9}, {"a": 9}).values("data__a").annotate(n=Count("id")).order_by("data__a")
    ),
    "a filter on a window keeps the order": lambda: (
        papers(10, 9, 100).annotate(n=Window(Rank(), order_by="data")).filter(n__lt=3).order_by("data").values("data")
    ),
    "an encoder is used": lambda: [
        (rows.values_list("data"), ids(rows.filter(data__contains=value)), ids(rows.filter(data__at=value["at"])))
        for value in [{"at": datetime(2024, 1, 1, tzinfo=UTC), "price": Decimal("1.50")}]
        for rows in [papers(value)]
    ],
    "a text is read as JSON": lambda: [
        (rows.update(data=each), ids(rows.filter(data={"a": [1], "bb": 100})), rows.values_list("data")[0])
        for rows in [papers(1)]
        for text in ['{"bb": 5, "a": [ 1 ], "bb": 1e2}']
        for each in (Value(text), Cast(Value(text), models.JSONField()), RawSQL(f"'{text}'", ()))
    ],
    "a bad text is refused": lambda: papers(1).update(data=Cast(Value("{a: 1}"), models.JSONField())),
    "a huge exponent is refused": lambda: papers(1).update(data=Cast(Value("1e999999999"), models.JSONField())),
    "JSON is assigned to text": lambda: (
        (rows := papers({"a": [1, "x"]})).update(title=F("data__a")),
        rows.values_list("title"),
    ),
    "a number is cast": lambda: papers({"a": 2.5}, {"a": -0.125}, {}).values_list(
        Cast("data__a", models.IntegerField()),
        Cast("data__a", models.DecimalField(max_digits=5, decimal_places=2)),
        Cast(KT("data__a"), models.FloatField()),
    ),
    "null is cast through its text": lambda: papers({"a": None}).values_list(
        Cast(KT("data__a"), models.FloatField())
    ),
    "a key as text is compared as text": lambda: [
        ids(rows.filter(t__gt="10")) + ids(rows.filter(t="9")) + ids(rows.filter(t__in=["true"], t__isnull=False))
        for rows in [papers({"a": 9}, {"a": "9"}, {"a": True}, {"a": None}).annotate(t=KT("data__a"))]
    ],
    "a key can come from a column": lambda: (
        (rows := papers({"x": 1}, ["x"], {"y": 1})).update(title="x"),
        ids(rows.filter(data__has_key=F("title"))),
    ),
    "constructors can be empty": lambda: papers(1).values_list(JSONObject(), JSONArray(), JSONArray(Value("[1]"))),
}


@pytest.mark.parametrize("name", CASES)
def test_json_behaves_as_on_postgresql(databases: Databases, name: str) -> None:
    answer = databases.same(CASES[name], Paper)
    assert isinstance(answer.error, DataError) if name.endswith("refused") else answer.error is None


def test_a_unique_field_ignores_the_order_of_keys(databases: Databases) -> None:
    def create_twice() -> None:
        Variant.objects.create(options={"colour": "red", "size": "M"})
        assert not Variant.objects.get_or_create(options={"size": "M", "colour": "red"})[1]
        Variant.objects.create(options={"size": "M", "colour": "red"})

    assert isinstance(databases.same(create_twice, Variant).error, IntegrityError)


def test_defaults_checks_and_generated_columns_work(databases: Databases) -> None:
    def create() -> Any:
        Variant.objects.create(options={"size": 1.5})
        Variant(options={"size": 2}).validate_constraints()
        return Variant.objects.filter(defaults={"id": 2, "name": 1}).values()

    assert databases.same(create, Variant).value[0]["kind"] == "1.5"
    assert isinstance(databases.same(lambda: Variant.objects.create(options={}), Variant).error, IntegrityError)


def test_the_result_of_a_function_of_sqlite_is_stored_canonically(databases: Databases) -> None:
    def update() -> Any:
        function = "jsonb_set" if connection.vendor == "postgresql" else "json_set"
        path = Value("{a}" if connection.vendor == "postgresql" else "$.a")
        value = Value(1, models.JSONField()) if connection.vendor == "postgresql" else Value(1)
        papers({"b": 2}).update(data=Func("data", path, value, function=function, output_field=models.JSONField()))
        return ids(Paper.objects.filter(data={"a": 1, "b": 2}))

    assert databases.same(update, Paper).value == [1]


def test_lookups_by_equality_use_their_indexes(databases: Databases) -> None:
    def plans() -> list[str]:
        rows = Paper.objects.alias(name=KT("data__name"))
        conditions = [Q(data={"a": 1}), Q(data=MANY), Q(data__in=["a", 2]), Q(data__sku=7), Q(name="x")]
        return [rows.filter(each).explain() for each in conditions]

    assert all("USING INDEX" in plan for plan in databases.answers(plans, Paper)[1].value)


def test_nested_expressions_do_not_double_the_sql(databases: Databases) -> None:
    expression: Any = F("data")
    for key in ["0", "a"] * 10:
        expression = KeyTransform(key, Coalesce(expression, F("data")))
    databases.same(lambda: papers([{"a": [1]}]).values_list(expression), Paper)
    with as_default(databases.here):
        assert len(str(Paper.objects.values_list(expression).query)) < 3000


def test_too_deep_a_value_is_refused(databases: Databases) -> None:
    def nested(depth: int) -> Any:
        return "[" * 300 if depth == 0 else [nested(depth - 1)]

    assert databases.same(lambda: papers(nested(200)).filter(data__contains=nested(200)).count(), Paper).value == 1
    with pytest.raises(DataError, match="deeper than 200"):
        databases.here.ops.adapt_json_value(nested(201), None)


def test_a_subclass_that_writes_its_own_text_compares_by_value(databases: Databases) -> None:
    def found() -> Any:
        Legacy.objects.create(data={"bb": "é", "a": 1})
        Legacy.objects.create(data=Value({"a": 1, "bb": "é"}, OwnField()))
        return Legacy.objects.filter(data={"a": 1, "bb": "é"}).values_list("data")

    assert len(databases.same(found, Legacy).value) == 2


def test_an_operator_of_postgresql_is_refused(databases: Databases) -> None:
    merged = CombinedExpression(F("data"), "||", F("data"), models.JSONField())
    with as_default(databases.here), pytest.raises(NotSupportedError, match=r"operator \|\| on JSON"):
        list(Paper.objects.values_list(merged))


def test_a_profiler_can_store_a_comparison_with_its_parameters(databases: Databases) -> None:
    def record() -> Any:
        sql, params = Paper.objects.filter(data__size__gt=5).query.sql_with_params()
        return Paper.objects.filter(title=sql % tuple(map(force_str, params))).count()  # the text of django-silk

    databases.same(record, Paper)

"""Arrays and the index classes give PostgreSQL's answers in the cases that the generator does not build."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest
from django.contrib.postgres import aggregates, indexes, operations
from django.contrib.postgres.expressions import ArraySubquery
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.functions import RandomUUID, TransactionNow
from django.db import DataError, IntegrityError, NotSupportedError, connection, migrations, models, transaction
from django.db.migrations.state import ProjectState
from django.db.models import Count, F, OuterRef, Q, Value
from django.db.models.functions import Cast, Coalesce, Greatest, Upper

from django_raftsqlite.backend.postgresql.containers import element_type

from .databases import Databases, as_default
from .models import Model


class Post(Model):
    tags = ArrayField(models.CharField(max_length=5), null=True, db_index=True)
    sizes = ArrayField(models.SmallIntegerField(), db_default=[1, 2])
    grid = ArrayField(ArrayField(models.IntegerField()), null=True)
    notes = ArrayField(models.JSONField(), null=True)
    first = models.GeneratedField(
        expression=F("sizes__0_1"), output_field=ArrayField(models.SmallIntegerField()), db_persist=True
    )

    class Meta:
        app_label = "queries"
        constraints = (models.CheckConstraint(condition=Q(sizes__contained_by=[1, 2, 3]), name="known_sizes"),)


def posts(*tags: Any, **others: Any) -> Any:
    Post.objects.bulk_create(Post(id=number, tags=each, **others) for number, each in enumerate(tags, 1))
    return Post.objects.order_by("id")


def ids(rows: Any) -> list[int]:
    return list(rows.values_list("id", flat=True))


def joined(*arguments: Any, **options: Any) -> Any:
    with warnings.catch_warnings(action="ignore"):  # Django 6.0 deprecates this class
        return aggregates.StringAgg(*arguments, **options)


TRICKY = [["a,", ",b"], [","], ['a"b'], ["b"], ["a]", "]"], ["[a]"], ["?"], ["\\"], ["\n"]]

CASES: dict[str, Callable[[], Any]] = {
    "defaults and generated columns": lambda: (Post.objects.create().first, Post.objects.values()),
    "only whole elements are found": lambda: [
        ids(rows.filter(tags__contains=each[-1:])) for rows in [posts(*TRICKY)] for each in TRICKY
    ],
    "long lists are searched": lambda: [
        ids(rows.filter(**{f"tags__{name}": list(map(str, range(2000)))}))
        for rows in [posts(["5"], ["x"], [], None)]
        for name in ("overlap", "contains", "contained_by")
    ],
    "elements can be JSON": lambda: [
        (rows.values_list("notes", "notes__0", "notes__0__bb"), ids(rows.filter(notes__0__a=1)))
        for rows in [posts([], notes=[{"bb": [1], "a": 1.0}, "x", 2])]
    ],
    "a text is read as an array": lambda: posts('{a, "b c" ,NULL,"NULL", d e}', "{}").values_list("tags"),
    "a list is an array": lambda: posts(None, ["a"]).values_list(
        Coalesce("tags", Value(["x"]), output_field=Post.tags.field),
        Greatest("sizes", Value([1, 10], Post.sizes.field)),
    ),
    "F slices": lambda: posts(["a", "b", "c"]).values_list(F("tags")[1:], F("tags")[:2], F("tags")[1], F("tags")[7:]),
    "a subquery is searched": lambda: [
        ids(rows.filter(tags__in=some)) + ids(rows.filter(tags__overlap=some)) + ids(rows.filter(tags=some[:1]))
        for rows in [posts(["a", "b"], ["b", "c"], ["d"])]
        for some in [rows.filter(id=1).values("tags")]
    ],
    "a subquery keeps its order and limit": lambda: posts([], [], []).values_list(
        ArraySubquery(Post.objects.filter(id__gt=OuterRef("id")).order_by("-id").values("id")[:2])
    ),
    "an aggregate is filtered": lambda: (
        posts(["a"], ["b"], ["a"]).order_by().values("tags").annotate(x=aggregates.ArrayAgg("id", order_by="id"))
    ).filter(x__contains=[3], x__overlap=[1, 7]),
    "aggregates of no rows": lambda: posts().aggregate(
        a=aggregates.ArrayAgg("id"), b=aggregates.ArrayAgg("id", default=[]), c=joined("tags__0", "-", distinct=True)
    ),
    "an aggregate of a slice": lambda: posts(["b"], ["a"], ["c"])[:2].aggregate(
        a=aggregates.ArrayAgg("tags__0", order_by="tags"), b=joined("tags__0", "%s", order_by="-id")
    ),
    "the first of each group": lambda: ids(posts(["b"], ["a"], ["b"], None).order_by("tags", "-id").distinct("tags")),
    "an upsert": lambda: (
        posts(["a"])
        .bulk_create([Post(id=1, tags=["b"])], update_conflicts=True, unique_fields=["id"], update_fields=["tags"])[0]
        .tags,
        Post.objects.values_list("tags"),
    ),
    "constraints are validated": lambda: Post(sizes=[3]).validate_constraints(),
    "a ragged array is refused": lambda: posts([], grid=[[1, 2], [3]]),
    "too large an element is refused": lambda: posts([], sizes=[40000]),
    "NUL is refused": lambda: posts(["\0"]),
    "a bad text is refused": lambda: posts("{a,}"),
    "a bad cast is refused": lambda: posts(["a"]).values_list(Cast("tags", ArrayField(models.IntegerField()))),
}


@pytest.mark.parametrize("name", CASES)
def test_arrays_behave_as_on_postgresql(databases: Databases, name: str) -> None:
    answer = databases.same(CASES[name], Post)
    assert isinstance(answer.error, DataError) if name.endswith("refused") else answer.error is None


def test_a_check_on_an_array_holds(databases: Databases) -> None:
    assert isinstance(databases.same(lambda: posts([], sizes=[1, 4]), Post).error, IntegrityError)


@pytest.mark.parametrize("expression", [aggregates.Corr("id", "id"), Count(TransactionNow())])
def test_other_expressions_are_refused_by_name(databases: Databases, expression: Any) -> None:
    with as_default(databases.here), pytest.raises(NotSupportedError, match=r"postgres\..*(Corr|TransactionNow) is"):
        Post.objects.aggregate(x=expression)


def test_random_uuids_differ(databases: Databases) -> None:
    def made() -> Any:
        values = set(posts([], [], []).values_list(RandomUUID(), flat=True))
        return [(each.version, each.variant) for each in values]

    assert len(databases.same(made, Post).value) == 3


COPIED = [
    (models.TextField(), ["red", "a b", 'c"\\', "", "NULL", None]),
    (ArrayField(models.IntegerField()), [[1, None], [-3, 4]]),
    (models.BooleanField(), [True, False]),
    (models.FloatField(), [1.0, 1e-7, float("-inf")]),
    (models.DecimalField(max_digits=5, decimal_places=2), [Decimal("1.50")]),
    (models.DateField(), [date(2024, 2, 29)]),
    (models.TimeField(), [time(1, 2, 3, 400)]),
    (models.DateTimeField(), [datetime(2024, 2, 29, 1, 2, 3, 400000, tzinfo=UTC)]),
    (models.DurationField(), [timedelta(hours=-1), timedelta(days=2), timedelta(seconds=1.5)]),
    (models.UUIDField(), [UUID(int=7)]),
    (models.BinaryField(), [b"\0\xff"]),
    (models.JSONField(), [{"a": [1, "x"]}, "text"]),
]


@pytest.mark.parametrize(("base", "value"), COPIED)
def test_an_array_that_was_copied_as_text_is_read_and_rewritten(databases: Databases, base: Any, value: Any) -> None:
    field = ArrayField(base)
    with databases.postgresql.cursor() as cursor:
        prepared = field.get_db_prep_value(value, databases.postgresql)
        (text,) = cursor.execute(f"SELECT %s::{field.db_type(databases.postgresql)}::text", [prepared]).fetchone()

    def read() -> Any:
        copied = models.expressions.RawSQL("%s /* sqlite */", [text], field)
        rewritten = models.expressions.RawSQL("pg1_array(%s, %s)", [text, element_type(field, cuts=False)], field)
        return posts([]).annotate(a=copied, b=rewritten).filter(b=Value(value, field)).values_list("a", "b").get()

    assert databases.answers(read, Post)[1].value == [value, value]


def migrated(*steps: Any) -> Any:
    """Apply operations to a new table, call the functions among them with its model, and return their results."""
    fields = [("id", models.AutoField(primary_key=True)), ("name", models.TextField(default="{1,22}"))]
    state, results = ProjectState(), []
    try:
        for step in (migrations.CreateModel("Row", fields), *steps):
            if callable(step):
                results.append(step(state.apps.get_model("queries", "Row").objects))
                continue
            migration = migrations.Migration("name", "queries")
            migration.operations = [step]
            with connection.schema_editor(atomic=getattr(step, "atomic", True)) as editor:
                state = migration.apply(state, editor)
    finally:
        with connection.cursor() as cursor:
            cursor.execute("DROP TABLE queries_row")
    return results


def create(rows: Any) -> int:
    return rows.create().id


def values(rows: Any) -> Any:
    return list(rows.order_by("id").values())


def altered(field: Any) -> Any:
    return migrations.AlterField("Row", "name", field)


def test_migrations_add_arrays(databases: Databases) -> None:
    fields = [
        ArrayField(models.CharField(max_length=5), default=list),
        ArrayField(models.DateField(), size=2, default=[date(2024, 1, 1)], db_index=True),
        ArrayField(models.TextField(), db_default=["it's", "50%"]),
        ArrayField(models.UUIDField(), null=True, unique=True),
    ]
    steps = [migrations.AddField("Row", f"f{place}", field) for place, field in enumerate(fields)]
    required = migrations.AlterField("Row", "f3", ArrayField(models.UUIDField(), default=list))
    assert databases.same(lambda: migrated(create, *steps, required, create, values)).error is None


def test_migrations_convert_arrays_and_json(databases: Databases) -> None:
    fields = [
        ArrayField(models.IntegerField()),
        ArrayField(models.DecimalField(max_digits=4, decimal_places=1)),
        ArrayField(models.CharField(max_length=9)),
        ArrayField(models.CharField(max_length=4)),
        models.TextField(),
    ]
    steps = [step for field in fields for step in (altered(field), values)]
    steps += [lambda rows: rows.update(name='{"bb": 1, "a": 2}'), altered(models.JSONField())]
    steps += [lambda rows: rows.filter(name={"a": 2, "bb": 1}).count(), altered(models.TextField()), values]
    assert databases.same(lambda: migrated(create, *steps)).error is None


def test_a_migration_does_not_cut_elements(databases: Databases) -> None:
    steps = [altered(ArrayField(models.CharField(max_length=length))) for length in (5, 1)]
    assert isinstance(databases.same(lambda: migrated(create, *steps)).error, DataError)


def test_indexes_can_be_added_renamed_and_removed(databases: Databases) -> None:
    steps = [operations.TrigramExtension(), operations.BtreeGinExtension()]
    steps += [migrations.AddField("Row", "tags", ArrayField(models.TextField(db_collation="C"), default=list))]
    for index in (
        indexes.GinIndex(fields=["tags"], name="one", fastupdate=False, condition=Q(id__gt=0)),
        indexes.GistIndex(indexes.OpClass(Upper("name"), name="gist_trgm_ops"), name="one"),
        indexes.BrinIndex(fields=["id"], name="one", pages_per_range=8),
        models.Index(indexes.OpClass(Upper("name"), name="text_pattern_ops"), name="one"),
    ):
        steps += [operations.AddIndexConcurrently("Row", index), create, altered(models.TextField(null=True))]
        steps += [migrations.RenameIndex("Row", "two", "one"), operations.RemoveIndexConcurrently("Row", "two")]
    assert databases.same(lambda: migrated(*steps, values)).error is None


@pytest.mark.parametrize("kind", [indexes.HashIndex, indexes.BrinIndex, indexes.BTreeIndex, indexes.GinIndex])
def test_an_index_on_an_ordinary_column_is_built(databases: Databases, kind: Any) -> None:
    index = migrations.AddIndex("Row", kind(fields=["name"], name="one"))
    with as_default(databases.here):
        assert "INDEX one" in migrated(index, values, lambda rows: rows.filter(name="a").explain())[1]


class Author(Model):
    id = models.UUIDField(primary_key=True)


class Book(Model):
    author = models.ForeignKey(Author, models.CASCADE)


def test_collected_foreign_keys_have_their_targets_type(databases: Databases) -> None:
    def collected() -> Any:
        Book.objects.create(author=Author.objects.create(id=UUID(int=7)))
        rows = Book.objects.annotate(a=ArraySubquery(Book.objects.values("author")), b=aggregates.ArrayAgg("author"))
        return rows.filter(a__contains=[UUID(int=7)], b=[UUID(int=7)]).values_list("a", "b", F("a__0")).get()

    assert databases.same(collected, Author, Book).value == [[UUID(int=7)], [UUID(int=7)], UUID(int=7)]


def test_a_row_that_an_array_selects_can_be_locked_and_changed(databases: Databases) -> None:
    def change() -> Any:
        rows = posts(["a"], ["b"])
        with transaction.atomic():
            (locked,) = rows.select_for_update().filter(tags__overlap=rows.filter(id=1).values("tags"))
            rows.filter(id=locked.id).update(sizes=ArraySubquery(rows.order_by("-id").values("id")))
        return rows.values_list("sizes")

    assert databases.same(change, Post).value == [[[2, 1]], [[1, 2]]]


class Series(Model):
    blobs = ArrayField(models.BinaryField())
    prices = ArrayField(models.DecimalField(max_digits=5, decimal_places=2))
    days = ArrayField(models.DateField())


def test_collected_arrays_keep_the_type_of_their_elements(databases: Databases) -> None:
    def collected() -> Any:
        Series.objects.create(blobs=[b"\0\xff"], prices=[Decimal("1.5")], days=[date(2024, 2, 29)])
        return Series.objects.aggregate(
            **{f"all_{each}": aggregates.ArrayAgg(each) for each in ("blobs", "prices", "days")}
        )

    assert databases.same(collected, Series).value["all_blobs"] == [[b"\0\xff"]]

"""With ``OPTIONS["collation"]``, text has the order of PostgreSQL's en_US.UTF-8, and the usual collations work."""

from __future__ import annotations

import gettext
import random
import sys
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import apsw
import django
import pytest
from django.apps.registry import Apps
from django.contrib.postgres.aggregates import ArrayAgg
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.operations import CreateCollation
from django.db import NotSupportedError, connection, models
from django.db.models import Count, F, Max, Min, OuterRef, Q, Subquery, Value, Window
from django.db.models.expressions import RawSQL
from django.db.models.fields.json import KT
from django.db.models.fields.tuple_lookups import Tuple, TupleGreaterThan
from django.db.models.functions import Coalesce, Collate, Concat, Greatest, Least, Lower, Rank
from django.test.utils import CaptureQueriesContext, override_settings

from django_raftsqlite.backend import functions
from django_raftsqlite.backend.functions import collation
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry
from tests.support.seeds import choose_seed

from .cases import FAILURE, Runner
from .databases import Databases, answer_of, as_default, running_databases
from .declared import attempt, model_of

MIGRATION = """
from django.contrib.postgres.operations import CreateCollation
from django.db import migrations

class Migration(migrations.Migration):
    operations = [
        CreateCollation("any_case", provider="icu", locale="und-u-ks-level2", deterministic=False),
        CreateCollation("swedish", provider="icu", locale="sv"),
    ]
"""


@pytest.fixture(scope="module")
def databases(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Databases]:
    package = tmp_path_factory.mktemp("collations") / "collation_migrations"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "0001_initial.py").write_text(MIGRATION)
    with (
        pytest.MonkeyPatch.context() as patch,
        override_settings(MIGRATION_MODULES={"queries": package.name}),
        running_databases("en_US") as running,
    ):
        patch.syspath_prepend(package.parent)
        with as_default(running.postgresql), connection.schema_editor() as editor:
            CreateCollation("any_case", "und-u-ks-level2", provider="icu", deterministic=False).create_collation(
                editor
            )
        yield running
    for name in [name for name in sys.modules if name.startswith(package.name)]:
        del sys.modules[name]


# ---- the keys


def ordered_there(databases: Databases, texts: Any, name: str) -> list[str]:
    with databases.postgresql.cursor() as cursor:
        cursor.execute(f'SELECT t FROM unnest(%s::text[]) t ORDER BY t COLLATE "{name}"', [list(texts)])
        return [text for (text,) in cursor.fetchall()]


LANGUAGES = "de fr pl tr vi ru uk el hy ka he ar fa hi bn ta ml th my km ko ja zh_Hans"


@pytest.mark.parametrize(("name", "key"), [("default", collation.en_us), ("und-x-icu", collation.icu)])
def test_of_a_thousand_neighbours_in_real_texts_at_most_one_differs(
    databases: Databases, name: str, key: Any
) -> None:
    pairs = []
    for language in LANGUAGES.split():
        texts = set()
        for folder in ("conf", "contrib/admin", "contrib/auth"):
            path = Path(django.__file__).parent / folder / "locale" / language / "LC_MESSAGES/django.mo"
            with path.open("rb") as file:
                texts |= set(gettext.GNUTranslations(file)._catalog.values())
        pairs += pairwise(ordered_there(databases, texts, name))
    wrong = [(one, other) for one, other in pairs if key(one) >= key(other)]
    assert len(pairs) > 8000 and len(wrong) <= len(pairs) // 1000, wrong


@pytest.mark.parametrize(("name", "key"), [("default", collation.en_us), ("und-x-icu", collation.icu)])
def test_case_accents_and_punctuation_break_ties_as_on_postgresql(databases: Databases, name: str, key: Any) -> None:
    draw = random.Random(choose_seed())
    texts = {
        "".join(draw.choices("aAäÄeéEßsSø\u0131İйи -_.\u2019~\t\x02\u200c😀", k=draw.randrange(5)))
        for _ in range(3000)
    }
    assert sorted(texts, key=key) == ordered_there(databases, texts, name)


# ---- answers

NAMES = ["Zoe", "adam", "Émile", "eva", "Eva", "de Vries", "Devries", "_x", "Özil", "", "10", "9", "a-b", "ab", None]

Person = model_of(
    {
        "name": models.CharField(max_length=20, null=True, db_index=True),
        "other": models.CharField(max_length=20, null=True),
        "bytewise": models.TextField(null=True, db_collation="C"),
        "icu": models.TextField(null=True, db_collation="en-x-icu"),
        "any_case": models.TextField(null=True, db_collation="any_case"),
        "data": models.JSONField(null=True),
        "tags": ArrayField(models.TextField(null=True), null=True),
    }
)


def people() -> Any:
    Person.objects.bulk_create(
        Person(number, name, other, name, name, name, {"name": name}, [name, other])
        for number, (name, other) in enumerate(zip(NAMES, reversed(NAMES), strict=True), 1)
    )
    return Person.objects.all()


def ids(rows: Any, *order: Any) -> Any:
    return rows.order_by(*order, "id").values_list("id", flat=True)


def first_name(rows: Any) -> Any:
    return Subquery(rows.filter(name__gt=OuterRef("other")).order_by("name").values("name")[:1])


ANSWERS = {
    "order": lambda rows: [ids(rows, each) for each in ("name", "-other", Lower("name"), Concat("bytewise", "name"))],
    "mixed fields": lambda rows: ids(rows, Lower(Concat("other", KT("data__name")))),
    "selected order": lambda rows: rows.values_list("name", flat=True).order_by("-name"),
    "distinct": lambda rows: [ids(rows.distinct(), "name"), rows.values("name").distinct().order_by("name")],
    "distinct fields": lambda rows: rows.order_by("name", "id").distinct("name").values("name")[2:9],
    "groups": lambda rows: rows.values("name").annotate(n=Count("id")).order_by("name")[:9],
    "union": lambda rows: rows.values("name").union(rows.values("other")).order_by("-name")[1:],
    "union in ICU's order": lambda rows: rows.values("icu").union(rows.values("icu")).order_by("icu"),
    "a fixed text": lambda rows: rows.filter(name="eva").values("name").annotate(n=Count("id")).order_by("name")[:2],
    "union whose later part has a collation": lambda rows: [
        list(rows.values(v=F("name")).union(*parts, all=True).order_by(order))
        for later in (Collate("other", "C"), F("bytewise"), F("icu"))
        for parts in ([rows.values(v=later)], [rows.values(v=F("other")), rows.values(v=later)])
        for order in ("v", "-v")
    ],
    "union of rows": lambda rows: [each.id for each in rows.union(rows, all=True).order_by("name")],
    "lookups": lambda rows: [
        ids(rows.filter(**{f"name__{how}": value}))
        for how in ("gt", "gte", "lt", "lte")
        for value in ("eva", "", F("other"))
    ],
    "ranges": lambda rows: [ids(rows.filter(name__range=ends)) for ends in (("a", "f"), ("B", F("other")))],
    "operands without a type": lambda rows: [
        ids(rows.filter(name__gt=RawSQL("lower(%s)", ["EVA"]))),
        ids(rows, Greatest("name", "other", Value(None))),
    ],
    "the next page": lambda rows: ids(rows.filter(Q(name__gt="eva") | Q(name="eva", id__gt=1)), "name"),
    "extremes": lambda rows: [rows.aggregate(Min("name"), Max("name")), rows.aggregate(x=Max("other", default="-"))],
    "no extremes": lambda rows: rows.filter(id=0).aggregate(Min("name"), x=Max("name", filter=Q(id=1), default="-")),
    "choices": lambda rows: rows.order_by("id").values_list(Greatest("name", "other"), Least("name", Value("Eb"))),
    "windows": lambda rows: rows.order_by("id").values_list(
        Window(Rank(), order_by="name"), Window(Max("name"), order_by="-id")
    ),
    "a filter on a window": lambda rows: (
        rows.annotate(rank=Window(Rank(), order_by="other")).filter(rank__lt=9).order_by("name").values("name")
    ),
    "ordered aggregates": lambda rows: rows.aggregate(
        a=ArrayAgg("name", order_by="-name"), b=ArrayAgg("other", distinct=True)
    ),
    "subqueries": lambda rows: rows.annotate(x=first_name(rows)).order_by("x", "id").values_list("x", "id"),
    "an outer column": lambda rows: rows.order_by("id").values_list(
        Subquery(rows.values(x=Concat(OuterRef("other"), "name")).order_by("x")[3:4])
    ),
    "writes": lambda rows: [
        rows.filter(name__lt="Eva").update(other=Greatest("name", "other")),
        Person.objects.create(id=99, other=Least(Value("a"), Value("B"))).id,
        rows.filter(name__gt="Ö").delete()[0],
        rows.order_by("id").values_list("other"),
    ],
    "JSON": lambda rows: [
        *(ids(rows, each) for each in ("data__name", KT("data__name"), "data")),
        ids(rows.filter(data__name__gt="eva")),
    ],
    "arrays": lambda rows: [ids(rows, "tags"), ids(rows.filter(tags__gt=["eva"])), rows.aggregate(Max("tags"))],
    "a column's collation": lambda rows: [
        [ids(rows, name), ids(rows, Coalesce(name, "other")), ids(rows.filter(other__lt=F(name)))]
        for name in ("bytewise", "icu", "any_case")
    ],
    "Collate": lambda rows: [
        [ids(rows, each), ids(rows.alias(x=each).filter(x__gt="de")), rows.aggregate(x=Max(each), y=Min(each))]
        for each in (Collate("name", name) for name in ("C", "default", "und-x-icu", "en-US-x-icu", "any_case"))
    ],
    "equality in any case": lambda rows: [
        ids(rows.filter(any_case="ÉMILE")),
        ids(rows.filter(any_case__in=["EMILE", "EVA"])),
        ids(rows.alias(x=Coalesce("any_case", Value(""), output_field=models.TextField())).filter(x="EVA")),
        ids(rows.filter(name=Subquery(rows.filter(id=4).values("any_case")[:1]))),
        ids(rows.alias(x=Collate("name", "any_case")).filter(x="ZOE")),
        rows.values("any_case").distinct().count(),
    ],
}


@pytest.mark.parametrize("name", ANSWERS)
def test_a_query_has_postgresqls_answer(databases: Databases, name: str) -> None:
    assert databases.same(lambda: ANSWERS[name](people()), Person).error is None


def test_keys_keep_the_order_of_code_points(databases: Databases) -> None:
    tag = model_of({"code": models.TextField(primary_key=True)})
    use = model_of({"tag": models.ForeignKey(tag, models.CASCADE)}, apps=tag._meta.apps)

    def answers() -> Any:
        use.objects.bulk_create(use(tag=each) for each in tag.objects.bulk_create(map(tag, ["a", "B", "c"])))
        codes = tag.objects.values_list("pk", flat=True)
        return [
            *(codes.order_by("pk"), codes.filter(pk__gt="B").order_by("pk"), codes.aggregate(x=Min("pk"))["x"]),
            *(use.objects.order_by("tag").values_list("tag", flat=True), codes.order_by(Concat("pk", "pk"))),
        ]

    seen = databases.answers(answers, tag, use)[1].value
    assert seen == [["B", "a", "c"], ["a", "c"], "B", ["B", "a", "c"], ["a", "B", "c"]]


class CodeField(models.Field):
    def db_type(self, connection: Any) -> str:
        return "varchar(3)"


def test_a_field_that_only_names_a_type_of_text_has_the_order_and_length_of_that_type(databases: Databases) -> None:
    model = model_of({"code": CodeField()})

    def answers() -> Any:
        model.objects.bulk_create(model(code=each) for each in "bAZ")
        codes = model.objects.values_list("code", flat=True).order_by("code")
        too_long = answer_of(lambda: model.objects.create(code="long").code).text
        return codes, codes.filter(code__lt="c"), codes.aggregate(x=Min("code", filter=Q(id__in=[1, 3]))), too_long

    assert databases.same(answers, model).value[0] == ["A", "b", "Z"]


def test_a_check_constraint_and_its_validation_keep_the_order_of_code_points(databases: Databases) -> None:
    rule = models.CheckConstraint(condition=Q(name__lt="a"), name="capital")
    model = model_of({"name": models.TextField()}, constraints=[rule])

    def answers() -> Any:
        return [attempt(each) for name in "Zb" for each in (model(name=name).full_clean, model(name=name).save)]

    assert databases.answers(answers, model)[1].value == ["ok", "ok", "ValidationError", "IntegrityError"]


@pytest.mark.parametrize(
    ("field", "constraints"),
    [
        ({"unique": True, "db_collation": "any_case"}, []),
        ({}, [models.UniqueConstraint(Collate("name", "any_case"), name="one_spelling")]),
        ({"db_collation": "any_case"}, [models.UniqueConstraint(fields=["name"], name="one", nulls_distinct=False)]),
    ],
)
def test_a_second_spelling_is_refused(databases: Databases, field: Any, constraints: Any) -> None:
    model = model_of({"name": models.TextField(null=True, **field)}, constraints=constraints)
    names = ["émile", "emile", "ÉMILE", "e\u0301mile", "Straße", "STRASSE", "strasse", "a b", "ab", "김", "이"]
    saved = databases.same(lambda: [attempt(model(name=name).save) for name in names], model)
    assert saved.value[:4] == ["ok", "ok", "IntegrityError", "IntegrityError"]


@pytest.mark.parametrize("name", ["swedish", "de-x-icu"])
def test_another_collation_is_named(databases: Databases, name: str) -> None:
    error = databases.answers(lambda: ids(people(), Collate("name", name)), Person)[1].error
    assert isinstance(error, NotSupportedError) and repr(name) in str(error)


@pytest.mark.filterwarnings("ignore:DateTimeField .* received a naive datetime")
def test_random_queries_give_the_answers_of_postgresql(databases: Databases) -> None:
    runner, first = Runner(databases), choose_seed()
    for outcome in map(runner.run_seed, range(first, first + 150)):
        if outcome.kind == FAILURE:
            pytest.fail(f"make queries SEED={outcome.case.seed}\n{runner.describe(runner.shrink(outcome))}")


# ---- plans

ROWS = 4000

Product = model_of(
    {
        "sku": models.CharField(max_length=20, unique=True),
        "name": models.TextField(),
        "note": models.TextField(null=True, db_index=True),
        "status": models.CharField(max_length=9, db_index=True),
        "shelf": models.IntegerField(),
        "login": models.TextField(unique=True, db_collation="any_case"),
        "data": models.JSONField(),
        "parent": models.ForeignKey("self", models.CASCADE, related_name="parts"),
    },
    apps=Apps(["tests.queries"]),
    unique_together=[("shelf", "name")],
    indexes=[
        models.Index(fields=["status", "-name"], name="by_status"),
        models.Index(Lower("name").desc(), name="by_lower"),
        models.Index(Collate("name", "en-x-icu"), name="by_icu"),
        models.Index(fields=["name"], condition=Q(shelf=7, note__gt=""), name="noted"),
        models.Index(fields=["shelf"], condition=Q(name__gte="Z"), name="late"),
    ],
)


@pytest.fixture(scope="module")
def work(databases: Databases) -> Any:
    """A function that runs ORM code, and returns SQLite's instructions and the computed keys of its one query."""

    def count(ask: Any) -> tuple[int, int]:
        with as_default(databases.here), CaptureQueriesContext(databases.here) as queries:
            assert list(ask(Product.objects))
        (query,), ticks, keys = queries, [], []
        with closing(apsw.Connection(str(databases.here.settings_dict["NAME"]), apsw.SQLITE_OPEN_READONLY)) as file:
            functions.register(registry := FunctionRegistry(file))
            for name in (collation.EN_US, collation.ICU, collation.CASELESS):
                key = registry.registered(name, 1)
                registry.create_function(
                    name, 1, lambda text, key=key: keys.append(1) or key(text), deterministic=True
                )
            file.execute("SELECT * FROM sqlite_schema").fetchall()
            file.set_progress_handler(lambda: ticks.append(10) or False, 10)
            file.execute(query["sql"]).fetchall()
        return sum(ticks), len(keys)

    with as_default(databases.here):
        with connection.schema_editor() as editor:
            editor.create_model(Product)
        Product.objects.bulk_create(
            Product(
                *(
                    n,
                    f"SKU-{n * 7919 % ROWS:04}",
                    f"{'aBé'[n % 3] if n % 500 else 'z'}{n // 2}",
                    f"n{n}" if n % 9 else None,
                ),
                *("rare" if n % 999 == 0 else ["new", "Paid"][n % 2], n % 2 + 6, f"user{n}", {}, n // 3 + 1),
            )
            for n in range(1, ROWS + 1)
        )
        connection.cursor().execute("ANALYZE")
    return count


BY_INDEX = {
    "a unique field": lambda rows: rows.order_by("-sku")[:9],
    "a selected field": lambda rows: rows.values_list("sku").order_by("sku")[:9],
    "a field with NULL": lambda rows: rows.order_by("note")[:9],
    "then the key": lambda rows: rows.order_by("status", "pk")[:9],
    "two texts": lambda rows: rows.order_by("status", "-name")[:9],
    "after a number": lambda rows: rows.filter(shelf=6).order_by("name")[:9],
    "after a text": lambda rows: rows.filter(status="new").order_by("name")[:9],
    "after a list of one text": lambda rows: rows.filter(status__in=["new"]).order_by("name")[:9],
    "a fixed text": lambda rows: rows.filter(status="new").order_by("status", "pk")[:9],
    "a function": lambda rows: rows.order_by(Lower("name"))[:9],
    "the next page": lambda rows: rows.filter(sku__gt="sku-3900").order_by("sku")[:9],
    "a range": lambda rows: rows.filter(sku__range=("sku-3900", "sku-3909")),
    "a range after a text": lambda rows: rows.filter(status="new", name__gt="z"),
    "a prefix": lambda rows: rows.filter(sku__startswith="SKU-390").order_by("sku")[:5],
    "a rare value": lambda rows: rows.filter(status="rare").order_by("sku")[:9],
    "a condition": lambda rows: rows.filter(shelf=7, note__gt="").order_by("name")[:9],
    "a condition that compares": lambda rows: rows.filter(name__gte="Z").order_by("shelf"),
    "an extreme": lambda rows: rows.aggregate(Max("sku")),
    "two extremes": lambda rows: rows.aggregate(Min("note"), Max("sku")),
    "an extreme after a text": lambda rows: rows.filter(status="new").aggregate(Max("name")),
    "groups of rows": lambda rows: rows.annotate(n=Count("parts")).order_by("sku")[:9],
    "groups of texts": lambda rows: rows.values("sku").annotate(n=Count("pk")).order_by("sku")[:9],
    "distinct rows": lambda rows: rows.distinct().order_by("sku")[:9],
    "distinct texts": lambda rows: rows.values("status").distinct().order_by("status"),
    "distinct fields": lambda rows: rows.order_by("note").distinct("note")[:9],
    "Collate": lambda rows: rows.order_by(Collate("name", "en-x-icu"))[:9],
    "a column's collation": lambda rows: rows.values("login").order_by("login")[:9],
    "any case": lambda rows: rows.filter(login="USER77"),
}


@pytest.mark.parametrize("name", BY_INDEX)
def test_where_postgresql_orders_by_an_index_so_do_we(work: Any, name: str) -> None:
    steps, keys = work(BY_INDEX[name])
    assert steps < ROWS and keys < 50


def test_a_sort_computes_one_key_for_each_group_or_row(work: Any) -> None:
    assert work(lambda rows: rows.values("status").annotate(n=Max("shelf")).order_by("status"))[1] <= 3
    assert (
        work(lambda rows: rows.filter(shelf=6).values("status").annotate(n=Max("id")).order_by("status")[:2])[1] <= 3
    )
    assert work(lambda rows: rows.order_by(Collate("sku", "en-x-icu")))[1] == ROWS
    assert work(lambda rows: rows.values("name").union(rows.values("note")).order_by("name"))[1] < 2 * ROWS


# ---- row values

Post = model_of({"title": models.TextField(), "rank": models.IntegerField()})


@pytest.mark.parametrize("field", [models.TextField(), models.Field()], ids=repr)
def test_paging_by_a_row_value_follows_the_order(databases: Databases, field: Any) -> None:
    def pair(*members: Any) -> Any:
        return models.Func(*members, function="", output_field=field)

    def pages() -> list[Any]:
        titles = ["adam", "Zoe", "Émile", "Bob", "Émile", "eve"]
        Post.objects.bulk_create(Post(pk=pk, title=title, rank=pk % 2) for pk, title in enumerate(titles))
        posts = Post.objects.alias(key=pair("title", "pk"), numbers=pair("rank", "pk")).order_by("title", "pk")
        last = pair(Value("Émile"), 2)
        conditions = [
            Q(numbers__gt=pair(1, 1)),
            Q(key=last),
            Q(key__gt=last),
            Q(key__lte=pair(Value("Émile"), Value("2"))),
            Q(key__range=(pair(Value("b"), 0), last)),
            Q(key__gte=RawSQL("%s, %s", ["Émile", 3], field)),
            Q(key__lt=RawSQL(f"SELECT title, id FROM {Post._meta.db_table} WHERE id = %s", [2], field)),
            models.lookups.GreaterThan(RawSQL("rank, id", [], field), pair(1, 1)),
            TupleGreaterThan(Tuple("title", "pk"), ("Émile", 2)),
        ]
        return [posts.filter(each).values_list("pk", flat=True) for each in conditions]

    assert all(databases.same(pages, Post).value)

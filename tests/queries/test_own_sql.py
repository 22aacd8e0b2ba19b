"""The compilers and expressions of libraries and projects get PostgreSQL's answers, or an error."""

from __future__ import annotations

from decimal import Decimal as D
from uuid import UUID

import pytest
from django.db import connection, connections, models
from django.db.models import Avg, F, Func, OuterRef, Subquery, Sum, Value
from django.db.models.expressions import RawSQL
from django.db.models.functions import Cast, Coalesce, Greatest
from django.db.models.sql import Query
from django.db.models.sql.compiler import SQLCompiler
from django.db.utils import ConnectionHandler

from django_raftsqlite import base

from .declared import model_of
from .models import Item

Article = model_of(
    {
        "price": models.DecimalField(max_digits=8, decimal_places=2),
        "n": models.IntegerField(null=True),
        "facts": models.JSONField(),
    },
    ordering=["id"],
)


def articles():
    rows = enumerate([("2.67", 4), ("10", 4), ("-0.29", None), ("1.15", 3)], start=1)
    Article.objects.bulk_create(Article(key, price, n, {"width": key * 40, "old": 1}) for key, (price, n) in rows)
    return Article.objects.all()


class OwnCompiler(SQLCompiler):
    def as_sql(self, *args, **kwargs):
        sql, params = super().as_sql(*args, **kwargs)
        return f"WITH own AS (SELECT %s AS seven) {sql}", (7, *params)


class OwnQuery(Query):
    def get_compiler(self, using=None, connection=None, elide_empty=True):
        return OwnCompiler(self, connection or connections[using], using, elide_empty)


def test_a_librarys_compiler_gets_the_translations(databases):
    def ask():
        articles()
        rows = models.QuerySet(Article, OwnQuery(Article))
        return [
            rows.filter(facts__width__gt=50, facts__contains={"old": 1}).values_list(F("price") / F("n")),
            rows.order_by("n", "id").distinct("n").values_list(Greatest("n", 2), RawSQL("SELECT * FROM own", ())),
            rows.aggregate(Avg("price")),
        ]

    assert databases.same(ask, Article).error is None


def test_the_compilers_of_other_backends_keep_their_class(databases):
    plain = ConnectionHandler({"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})["default"]
    for other in (databases.postgresql, plain, None):
        assert type(OwnCompiler(Query(Article), other, None)) is OwnCompiler


def test_a_union_can_be_recursive_even_if_its_model_has_an_ordering(databases):
    chain = model_of({}, managed=False, db_table="chain", ordering=["id"])

    def ask():
        step = chain.objects.filter(id__lt=3).values_list(F("id") + 1)
        both = articles().filter(id=1).values_list("id").union(step, all=True).order_by()
        sql, params = both.query.sql_with_params()
        return (
            connection.cursor()
            .execute(f"WITH RECURSIVE chain (id) AS ({sql}) SELECT id FROM chain", params)
            .fetchall()
        )

    assert databases.same(ask, Article).value == [[1], [2], [3]]


def test_a_compiled_query_keeps_its_joins_and_its_meaning(databases):
    query = Item.objects.select_related("shelf").order_by("team", "id").distinct("team")[:3].query
    compiler = query.get_compiler(connection=databases.here)
    assert compiler.as_sql() == compiler.as_sql()
    assert ("queries_shelf" in query.table_map, query.distinct_fields) == (True, ("team",))


class Cents(Func):
    function, template = "ROUND", "%(function)s(%(expressions)s, 2)"


class Mean(Subquery):
    template = "(SELECT AVG(price) FROM (%(subquery)s) AS prices)"


@pytest.mark.parametrize(
    "expression",
    [
        Cents(F("price") * D("1.5")),
        Cents(Cents(F("price") / 3) * D("1.5")) + 1,
        Cents(Sum("price") * D("1.5")),
        Func(F("price") * D("1.5"), 2, function="round", output_field=models.DecimalField()),
        Func("price", "n", template="(%(expressions)s)", arg_joiner=" / ", output_field=models.DecimalField()),
        *(
            Func("price", template=template.format("%(expressions)s"))
            for template in (
                *("ROUND({} * 1.50, 2)", "FLOOR({} * 100)", "CEILING(-{} * 100) / 100", "TRUNC({} * 1.5, 2)"),
                *("ROUND(CAST({} * 1.5 AS numeric), 2)", "CAST({} * 1.5 AS DECIMAL(9, 2))", "({} %%%% 2)"),
            )
        ),
    ],
    ids=str,
)
def test_a_projects_arithmetic_loses_no_cent(databases, expression):
    def ask():
        rows = articles().annotate(v=expression).order_by("v", "id")
        found = [list(rows.values_list("v")), list(rows.filter(v=D("4.01")).values_list("id"))]
        Article.objects.update(price=Coalesce(rows.filter(id=OuterRef("id")).values("v"), D(0)))
        return found, Article.objects.values_list("price")

    assert databases.same(ask, Article).error is None


def test_a_subquery_with_its_own_template_is_not_rounded_to_its_column(databases):
    theirs, ours = databases.answers(
        lambda: articles().values_list(Mean(Article.objects.values("price")))[0], Article
    )
    assert theirs.value == ours.value == [D("3.3825")]


RAW = RawSQL("facts - %s", ["old"], models.JSONField())


@pytest.mark.parametrize(
    "expression",
    [
        Func("facts", Value("old"), template="(%(expressions)s)", arg_joiner=" - ", output_field=models.JSONField()),
        Func("facts", template="COALESCE(%(expressions)s, '{}') - 'old'"),
        RawSQL("facts - 'old'", ()),
        Coalesce(RAW, "facts"),
        Subquery(Article.objects.filter(id=OuterRef("id")).values(v=RAW)),
    ],
)
def test_removing_a_key_never_turns_a_document_into_a_number(databases, expression):
    def ask():
        return articles().update(facts=expression), Article.objects.order_by("id").values_list("facts")

    assert databases.same(ask, Article).value[0] == 4


def test_sqlites_own_json_functions_may_subtract(databases):
    def ask():
        articles().update(facts=RawSQL("json_set(json_remove(facts, '$.old'), '$.width', id - 1)", ()))
        return Article.objects.first().facts

    assert databases.answers(ask, Article)[1].value == {"width": 0}


def test_a_template_divides_a_decimal_as_postgresql_does(databases):
    class Quarter(Func):
        template = "CAST(%(expressions)s AS REAL) / 4"

    columns = [Cents("price"), Quarter("price")]
    assert databases.same(lambda: articles().order_by("id").values_list(*columns), Article).error is None


def test_a_library_finds_the_operator_of_iregex(databases):
    def ask():
        condition = f"%s {connection.operators['iregex']}"
        return [articles().extra(where=[condition], params=["Old Église", r"(\séglise)|(^église)"]).count()]

    assert databases.same(ask, Article).error is None


def test_a_subclass_that_makes_its_own_cursors_keeps_the_setups_answers(databases, monkeypatch):
    def create_cursor(self, name=None):
        return self.connection.cursor(factory=base.CursorWrapper)

    def ask():
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1 WHERE 'Apple' LIKE 'a%'")
            return [cursor.fetchall()]

    monkeypatch.setattr(base.DatabaseWrapper, "create_cursor", create_cursor)
    assert databases.same(ask, Article).error is None


def test_a_count_without_a_type_is_an_integer_whatever_it_counts(databases):
    def ask():
        rows = articles()
        cheaper = rows.filter(price__lt=OuterRef("price")).order_by()
        counts = (cheaper.values(count=Func(F(name), function="Count")) for name in ("price", "facts"))
        rows.update(n=sum(Subquery(each, output_field=models.IntegerField()) for each in counts))
        return [rows.values_list("n")]

    assert databases.same(ask, Article).error is None


Indexed = model_of(
    {"key": models.UUIDField(null=True), "object_id": models.CharField(max_length=40)}, ordering=["id"]
)


def test_a_uuid_equals_its_text_where_postgresql_needs_a_cast(databases):
    def ask():
        first, second, third = (UUID(int=number << 70 | 0xABC) for number in (1, 2, 3))
        given = [(first, str(second)), (second, str(second)), (third, first.hex), (None, str(UUID(int=4)))]
        Indexed.objects.bulk_create(Indexed(number, *each) for number, each in enumerate(given, 1))
        rows = Indexed.objects.annotate(text=F("object_id"))
        if connection.vendor == "postgresql":
            rows = Indexed.objects.annotate(text=Cast("object_id", models.UUIDField()))
        found = [
            rows.filter(key__in=rows.values("text")),
            rows.exclude(key__in=Subquery(rows.filter(id__lt=3).values("text"))),
            rows.filter(text__in=rows.values("key")),
            rows.filter(key=F("text")),
            rows.filter(models.Exists(rows.filter(text=OuterRef("key")))),
        ]
        return [each.values_list("id") for each in found]

    assert databases.same(ask, Indexed).error is None


def test_siblings_by_one_signed_integer_get_a_second_field(databases):
    def order_of(given):
        query = OwnQuery(Article)
        query.sibling_order = given
        return query.get_compiler(connection=databases.here).query.sibling_order

    assert order_of("n") == order_of(["n"]) == ["n", "pk"]
    for kept in ("-n", "price", ["n", "price"], [F("n").asc()]):
        assert order_of(kept) == kept


def test_a_trees_path_in_double_quotes_stays_a_string(databases):
    def ask():
        condition = "strpos(%s, '3') > 0" if connection.vendor == "postgresql" else 'instr(%s, "\x1f3\x1f") <> 0'
        return [articles().extra(where=[condition], params=["\x1f3\x1f"]).count()]

    assert databases.same(ask, Article).error is None

"""Cases that the generator does not build give PostgreSQL's answers too, and at a bounded cost."""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal as D
from decimal import localcontext
from typing import Any

import pytest
from django.db import DatabaseError, DataError, NotSupportedError, connection, models, transaction
from django.db.models import Avg, Case, F, OuterRef, Subquery, Sum, Value, When, Window
from django.db.models import functions as fn
from django.db.models.lookups import IContains
from django.db.utils import ConnectionHandler
from django.test.utils import CaptureQueriesContext

from tests.support.seeds import choose_seed

from .databases import Databases, as_default
from .declared import model_of

Entry = model_of(
    {
        "price": models.DecimalField(max_digits=10, decimal_places=2, null=True, db_index=True),
        "wide": models.DecimalField(max_digits=30, decimal_places=8, null=True),
        "n": models.IntegerField(null=True, db_index=True),
        "place": models.IntegerField(default=0),
        "code": models.CharField(max_length=5, null=True, unique=True),
        "text": models.TextField(default="", db_index=True),
        "day": models.DateField(null=True, db_index=True),
        "ratio": models.FloatField(null=True),
    },
    indexes=[models.Index(fields=["n", "place"], name="entry_n_place")],
)


def rows(**columns: list[Any]) -> Any:
    Entry.objects.bulk_create(
        Entry(id=number, **dict(zip(columns, values, strict=True)))
        for number, values in enumerate(zip(*columns.values(), strict=True), start=1)
    )
    return Entry.objects.order_by("id")


def each(found: Any, expression: Any) -> list[Any]:
    return list(found.values_list(expression, flat=True))


def here(databases: Databases, function: Callable[[], Any]) -> Any:
    return databases.answers(function, Entry)[1]


def test_products_sums_and_roundings_of_any_size_are_exact(databases: Databases) -> None:
    draw = random.Random(choose_seed())
    prices = [D(draw.randrange(-(10**size), 10**size)).scaleb(-2) for size in range(1, 11) for _ in range(30)]
    wides = [D(draw.randrange(10**15)).scaleb(draw.randrange(-8, 5)) for _ in prices]
    counts = [draw.choice([0, 3, 1000, 2**31 - 1]) for _ in prices]
    terms = [F("price") * F("n"), fn.Round(F("price") * D("0.5"), 2), F("wide") - F("price"), F("price") * F("price")]

    def answers() -> Any:
        found = rows(price=prices, wide=wides, n=counts)
        return [
            (each(found, term), found.aggregate(s=Sum(term), a=Avg(term), d=models.StdDev(term))) for term in terms
        ]

    assert databases.same(answers, Entry).error is None


def test_a_constant_of_many_digits_differs_from_its_nearest_stored_value(databases: Databases) -> None:
    def answers() -> Any:
        found, near = rows(price=[D("0.10")]), (D("0.1"), D("0.100000000000000001"), D("0.099999999999999999"))
        return [found.filter(**{f"price__{how}": value}).count() for how in ("exact", "lt", "gt") for value in near]

    assert databases.same(answers, Entry).value == [1, 0, 0, 0, 1, 0, 0, 0, 1]


def test_a_float_that_is_declared_a_decimal_is_compared_as_a_float(databases: Databases) -> None:
    def answers() -> Any:
        product = models.ExpressionWrapper(F("price") * fn.Cast(1e-5, models.FloatField()), models.DecimalField())
        found = rows(price=[D(1)]).alias(x=product)
        lookups = {"exact": 1e-5, "lt": 1e-5, "gte": 1e-5, "range": (0, 1e-5), "in": [1e-5, None]}
        others = [found.exclude(x__in=values).count() for values in ([], [None], [2, None])]
        return [found.filter(**{f"x__{how}": value}).count() for how, value in lookups.items()] + others

    assert databases.same(answers, Entry).value == [1, 0, 1, 1, 1, 1, 1, 1]


@pytest.mark.parametrize("constant", [1, 100])
def test_a_constant_in_the_order_of_a_summed_subquery_names_no_column(databases: Databases, constant: int) -> None:
    def answer() -> Any:
        found = rows(price=[D(5), D(3)], n=[2, 1])
        first = Subquery(found.order_by(Value(constant).asc(), "id").values("n")[:1])
        return found.aggregate(s=Sum("price", filter=models.Q(n=first)))["s"]

    assert here(databases, answer).value == 5


def test_the_applications_decimal_context_changes_no_result(databases: Databases) -> None:
    def answers() -> Any:
        with localcontext(prec=2, rounding="ROUND_FLOOR"):
            found = rows(price=[D("1234.565"), D("-7.00")])
            found.update(price=F("price") / 3)
            return each(found, "price"), each(found, F("price") / 7), found.aggregate(Avg("price"))

    assert databases.same(answers, Entry).error is None


@pytest.mark.parametrize("value", [D("1234567890.12345678"), Value(D("1234567890.12345678"))])
def test_a_decimal_that_sqlite_would_change_is_refused(databases: Databases, value: Any) -> None:
    error = here(databases, lambda: Entry.objects.create(wide=value)).error
    assert isinstance(error, DataError)
    assert "15 significant digits" in str(error)


def test_a_whole_decimal_of_64_bits_is_kept(databases: Databases) -> None:
    databases.same(lambda: each(rows(wide=[D(2**63 - 1), D(2**63 - 2)]).filter(wide=2**63 - 1), "wide"), Entry)


def test_raw_sql_is_not_rounded_to_the_places_that_it_inherits(databases: Databases) -> None:
    def answers() -> Any:
        found = rows(price=[D("0.10"), D("0.25")]).order_by()
        return each(found, models.Func("price", function="SUM")), each(found, models.Func("price", function="AVG"))[
            0
        ] == D("0.175")

    assert databases.same(answers, Entry).value == [[D("0.35")], True]


def test_an_invalid_address_is_not_stored(databases: Databases) -> None:
    Visit = model_of({"address": models.GenericIPAddressField()})
    answers = databases.answers(lambda: Visit.objects.create(address="unknown"), Visit)
    assert [type(answer.error) for answer in answers] == [ValueError, ValueError]


def test_nan_is_refused_rather_than_stored_as_null(databases: Databases) -> None:
    assert isinstance(here(databases, lambda: rows(ratio=[float("nan")])).error, DataError)


@pytest.mark.parametrize("code", ["abcde   ", Value("abcde   "), "abcdef", "a\0b"])
def test_only_spaces_are_cut_from_a_long_text(databases: Databases, code: Any) -> None:
    databases.same(lambda: each(rows(code=[code]), "code"), Entry)


def test_a_failed_check_in_sql_changes_no_row_and_names_the_cause(databases: Databases) -> None:
    def answers() -> Any:
        found = rows(n=[1, 2**31 - 1])
        with pytest.raises(DataError, match="integer out of range"):
            found.update(n=F("n") + 1)
        with pytest.raises(DataError, match="integer out of range"), transaction.atomic():
            found.update(n=F("n") + 1)
        return each(found, "n")

    databases.same(answers, Entry)


NESTED = {
    "integers": lambda inner: (inner + 1) / F("n"),
    "decimals": lambda inner: fn.Round(inner * F("price") + 1, 2),
    "floats": lambda inner: fn.Cast(inner, models.FloatField()) / F("ratio") + 1,
    "greatest": lambda inner: fn.Greatest(inner, "n"),
    "case": lambda inner: Case(When(n=0, then=F("place") / F("n")), default=inner + 1),
}


@pytest.mark.parametrize("kind", NESTED)
def test_the_sql_grows_in_proportion_to_twenty_levels(databases: Databases, kind: str) -> None:
    expression: Any = F("n")
    for _ in range(20):
        expression = NESTED[kind](expression)
    lengths = []

    def answers() -> Any:
        found = rows(n=[2, None], price=[D("1.01"), None], ratio=[2.0, None]).annotate(x=expression).filter(x__gt=0)
        with CaptureQueriesContext(connection) as queries:
            values = each(found, "x")
        lengths.append(len(queries[0]["sql"]))
        return values

    assert databases.same(answers, Entry).value
    assert lengths[1] < 8 * lengths[0]


def test_an_update_reads_the_rows_as_they_were_before(databases: Databases) -> None:
    def answers() -> Any:
        found = rows(n=[10, 20, 30], text=[" WHERE ", ")", ""])
        earlier = Subquery(Entry.objects.filter(id=OuterRef("id") - 1).values("n"))
        found.update(n=fn.Coalesce(earlier, 0))
        with transaction.atomic():
            found.exclude(text="(").update(n=earlier)
        return each(found, "n")

    assert databases.same(answers, Entry).value == [None, 0, 10]


def test_a_subquery_that_stands_for_a_value_may_not_have_two_rows(databases: Databases) -> None:
    answer = databases.same(lambda: each(rows(n=[1, 2]), Subquery(Entry.objects.values("n"))), Entry)
    assert "more than one row" in str(answer.error)


def test_an_upsert_may_not_change_a_row_twice(databases: Databases) -> None:
    def upsert(*codes: Any) -> Any:
        options = {"update_conflicts": True, "unique_fields": ["code"], "update_fields": ["n"]}
        return len(Entry.objects.bulk_create([Entry(code=code) for code in codes], **options))

    assert databases.same(lambda: upsert("a", "a"), Entry).error is not None
    assert databases.same(lambda: upsert("a", None, None), Entry).value == 3


def test_a_filtered_window_counts_the_rows_that_follow(databases: Databases) -> None:
    window = Window(Sum("id", filter=models.Q(n=1)), order_by="id", frame=models.RowRange(1, 2))
    assert databases.same(lambda: each(rows(n=[None, 1, 1]), window), Entry).value == [5, 3, None]


def test_a_filter_on_a_window_follows_distinct_fields(databases: Databases) -> None:
    def answers() -> Any:
        found = rows(n=[1, 1, 2, 3, 3], price=[D(5), D(6), D(1), D(7), D(8)])
        found = found.annotate(total=Window(Sum("price"), partition_by="n")).filter(total__gt=10)
        return found.order_by("n", "-id").distinct("n").values_list("id", "total")

    assert databases.same(answers, Entry).value == [[2, D(11)], [5, D(15)]]


def test_the_parts_of_a_union_keep_their_order_limit_and_places(databases: Databases) -> None:
    def answers() -> Any:
        found = rows(price=[D("9.50"), D("10.00"), D("2.00")], wide=[D("0.12345678"), None, D(3)])
        return found.order_by("-price").values_list("price")[:2].union(found.values_list("wide")).order_by("price")

    assert databases.same(answers, Entry).error is None


@pytest.mark.parametrize("lookup", ["contains", "icontains", "startswith", "iendswith", "iexact"])
def test_a_constant_may_be_longer_than_a_pattern_of_sqlite(databases: Databases, lookup: str) -> None:
    long = "é*" * 30_000
    Long = model_of({"text": models.TextField()})

    def answers() -> Any:
        Long.objects.bulk_create([Long(text=long), Long(text=long.upper()), Long(text=long[1:])])
        return Long.objects.filter(**{f"text__{lookup}": long}).count()

    assert databases.same(answers, Long).value in {1, 2}


def test_a_librarys_own_lookup_folds_case_too(databases: Databases) -> None:
    class Trimmed(IContains):
        def process_lhs(self, compiler: Any, connection: Any, lhs: Any = None) -> Any:
            sql, params = super().process_lhs(compiler, connection, lhs)
            return f"TRIM({sql})", params

    def answers() -> Any:
        found = rows(text=["Özil 5%", "özil 5x", "a[b]*"], code=["ÖZ", "%", "[B]*"])
        return [each(found.filter(Trimmed(F("text"), value)), "id") for value in ("ÖZIL", "5%", "[b]*", F("code"))]

    assert databases.same(answers, Entry).value == [[1, 2], [1], [3], [1, 3]]


PIECES = [
    *"a b É é ß 1 _ . ^ $ * + ? | ( ) (?: (?= (?! [ ] [^ - { } {2} {1,2} {,2} , *? # \\".split(),  # noqa: SIM905
    *(f"\\{letter}" for letter in "dDsSwWyYmMAZbn1.q-"),
    *(f"[[:{name}:]]" for name in ("alpha", "upper", "lower", "digit", "space", "punct", "alnum", "xdigit", "word")),
    *("[a-c]", "[à-ï]", "[^[:alpha:]]", r"[\d_]", r"\u00e9", r"\x41", " ", "[[:<:]]"),
]
TEXTS = ["", "a", "ab", "A b", "aab1", "é", "É_1", "Straße", "a\nb", "a\n", "٣", "a.b", "-", "a{,2}", "]", "\b"]


def test_random_patterns_match_what_they_match_on_postgresql_or_are_refused(databases: Databases) -> None:
    draw = random.Random(choose_seed())
    options = ["", "", "", "", "", "", "(?i)", "(?n)", "(?x)", "***="]
    patterns = [draw.choice(options) + "".join(draw.choices(PIECES, k=draw.randint(1, 4))) for _ in range(400)]

    def matches(found: Any, **lookup: str) -> Any:
        try:
            return each(found.filter(**lookup), "text")
        except DatabaseError as error:
            return type(error)

    def answers() -> Any:
        found = rows(text=TEXTS)
        return {
            (one, how): matches(found, **{f"text__{how}": one}) for one in patterns for how in ("regex", "iregex")
        }

    expected, seen = (answer.value for answer in databases.answers(answers, Entry))
    assert {
        key: (expected[key], found) for key, found in seen.items() if found not in (expected[key], NotSupportedError)
    } == {}
    assert sum(found is NotSupportedError for found in seen.values()) < 20


INDEXED = {
    "a prefix": lambda found: found.filter(text__startswith="ab"),
    "a decimal": lambda found: found.filter(price__gte=D("1.10"), price__lt=D(10) / 3),
    "a date before now": lambda found: found.filter(day__lt=fn.Now(), day__gt=date(2024, 1, 1)),
    "a date and a datetime": lambda found: found.filter(day=Value(datetime(2024, 1, 1, tzinfo=UTC))),
    "an order with NULL": lambda found: found.order_by("-price")[:5],
    "an order by two columns": lambda found: found.order_by("n", "place")[:5],
}


@pytest.mark.parametrize("name", INDEXED)
def test_a_query_uses_its_index(databases: Databases, name: str) -> None:
    plan = here(databases, lambda: INDEXED[name](Entry.objects.all()).explain()).value
    assert "USING INDEX" in plan
    assert "TEMP B-TREE" not in plan


@pytest.mark.parametrize(("term", "is_djangos"), [(F("n") / 3, True), (F("n") + 1, True), (F("price") / 3, False)])
def test_an_alias_without_the_setting_sends_djangos_own_sql_unless_that_could_lose_a_value(
    databases: Databases, tmp_path: Any, term: Any, is_djangos: bool
) -> None:
    query = Entry.objects.filter(text__icontains="é", n__gt=F("id")).annotate(x=Sum(term)).order_by("n")
    with as_default(databases.here):
        translated = query.query.sql_with_params()
    engines = ("django_raftsqlite", "django.db.backends.sqlite3")
    handlers = (ConnectionHandler({"default": {"ENGINE": name, "NAME": tmp_path / "db"}}) for name in engines)
    plain, djangos = (query.query.get_compiler(connection=handler["default"]).as_sql() for handler in handlers)
    assert (plain == djangos) is is_djangos
    assert translated not in (plain, djangos)


def test_distinct_fields_finds_nothing_if_no_row_can_match(databases: Databases) -> None:
    def answers() -> Any:
        found = rows(n=[1, 1]).order_by("n").distinct("n")
        empty = found.filter(id__in=[]), found.none(), found.filter(n=2**40)
        return [(each, each.values("n"), each.values_list("id"), each.count(), each.first()) for each in empty]

    assert databases.same(answers, Entry).value == [[[], [], [], 0, None]] * 3


@pytest.mark.parametrize("spread", [models.StdDev("ratio"), Window(models.Variance("ratio"))], ids=repr)
def test_an_overflow_in_an_aggregate_is_a_data_error(databases: Databases, spread: Any) -> None:
    def answer() -> Any:
        return each(rows(ratio=[-1e308, 100.0]).order_by().values("n"), spread)

    for way in (answer, transaction.atomic(answer)):
        assert isinstance(databases.same(way, Entry).error, DataError)


def test_a_bitwise_operator_on_decimals_is_refused(databases: Databases) -> None:
    found = here(databases, lambda: each(rows(n=[1]), fn.Cast(F("price").bitor(1), models.TextField())))
    assert isinstance(found.error, NotSupportedError) and "operator | on decimals" in str(found.error)


def test_the_text_of_a_decimal_compares_as_text(databases: Databases) -> None:
    def answers() -> Any:
        found = rows(price=[D("9.50"), D("10.00")], wide=[None, None])
        chosen = fn.Cast(fn.NullIf(F("price") / 2, D(1)), models.TextField())
        total = fn.Cast(Sum("price", distinct=True), models.TextField())
        return [
            found.annotate(x=each).filter(x__gt=least).values_list("id")
            for each in (chosen, total)
            for least in ("10", "2", "a")
        ]

    assert databases.same(answers, Entry).error is None


def test_a_table_with_computed_arithmetic_can_be_inspected(databases: Databases) -> None:
    plain = models.IntegerField
    computed = models.GeneratedField(expression=F("n") + 1, output_field=plain(), db_persist=True)
    model = model_of({"n": plain(), "next": computed})

    def names() -> Any:
        with connection.cursor() as cursor:
            return [
                each.name for each in connection.introspection.get_table_description(cursor, model._meta.db_table)
            ]

    assert sorted(databases.same(names, model).value) == ["id", "n", "next"]


def test_the_collation_of_a_column_is_not_read_from_another_columns_expression(databases: Databases) -> None:
    with as_default(databases.here), connection.cursor() as cursor:
        cursor.execute(
            'CREATE TABLE collated ("a" text COLLATE NOCASE, "b" text, '
            """"c" text AS (coalesce("a", "b" COLLATE RTRIM , '')))"""
        )
        try:
            found = connection.introspection.get_table_description(cursor, "collated")
        finally:
            cursor.execute("DROP TABLE collated")
    assert {each.name: each.collation for each in found} == {"a": "NOCASE", "b": None, "c": None}


def test_rows_with_equal_sums_in_a_subquery_form_one_group(databases: Databases) -> None:
    def ask() -> Any:
        total = Entry.objects.filter(n=OuterRef("n")).values("n").annotate(total=Sum("price")).values("total")
        found = rows(n=[1, 1, 2, 3], price=[D("0.10"), D("0.20"), D("0.30"), D(1)])
        return found.values(total=Subquery(total)).annotate(count=models.Count("id")).order_by("total")

    assert [row["count"] for row in databases.same(ask, Entry).value] == [3, 1]


def test_the_extremes_of_an_indexed_decimal_can_be_computed_with(databases: Databases) -> None:
    spread = models.Max("price") - models.Min("price")
    assert databases.same(lambda: rows(price=[D("0.10"), 3]).aggregate(v=spread), Entry).value == {"v": D("2.90")}


@pytest.mark.parametrize("key", [2**63, -(2**63) - 1, 2**63 - 1, 1])
def test_a_foreign_key_equals_no_integer_beyond_64_bits(databases: Databases, key: int) -> None:
    node = model_of({"parent": models.ForeignKey("self", models.CASCADE, null=True)})

    def counts() -> list[int]:
        node.objects.create(id=1, parent_id=1)
        return [node.objects.filter(parent_id=key).count(), node.objects.exclude(parent_id=key).count()]

    databases.same(counts, node)

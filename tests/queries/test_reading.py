"""The reader's rules that random SQL does not show: whose SQL it reads, how often, and within which limits."""

from __future__ import annotations

import cProfile
import functools
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from decimal import Decimal as D
from typing import Any
from uuid import UUID

import pytest
from django.db import DataError, IntegrityError, NotSupportedError, ProgrammingError, connection, models, transaction
from django.db import migrations as ops
from django.db.backends.utils import CursorWrapper
from django.db.models import F, Func, OuterRef, Subquery, Sum, functions
from django.db.models.expressions import RawSQL
from django.db.models.lookups import GreaterThan
from django.test.utils import CaptureQueriesContext
from django.utils import timezone
from psycopg import sql as composed

from django_raftsqlite.backend.postgresql.reader import parser, sqlites, texts

from .databases import Databases, as_default, rolled_back
from .deals import KEY, MIDNIGHT, NOON, Deal, databases_with_deals, locked_for_others, outcome
from .declared import model_of
from .migrating import applied, sql, tables


@pytest.fixture(scope="module")
def databases() -> Iterator[Databases]:
    with databases_with_deals() as running:
        yield running


@pytest.fixture
def here(databases: Databases) -> Iterator[None]:
    with as_default(databases.here):
        yield


# ---- answers


@pytest.mark.parametrize(
    ("text", "params"),
    [
        ("SELECT price, sold, day, clock, span, token, paid, ARRAY[n, id] FROM deal ORDER BY id", None),
        ("SELECT day - %s, sold - day, price * 100, sum(price) OVER () FROM deal ORDER BY id", [NOON.date()]),
        ("SELECT date_trunc(%s, sold), date_part(%s, sold), text(id) FROM deal ORDER BY id", ["month", "day"]),
        ("SELECT generate_series(DATE '2026-01-31', DATE '2026-04-30', '1 month')", None),
        ("SELECT substr(data, %s), substr(data, 0, 2), substr(data, 9) FROM gauge ORDER BY id", [2]),
        ("SELECT row_to_json(t) FROM deal d LEFT JOIN tally t USING (id) ORDER BY id", None),
        ("SELECT array_to_string(array_agg(price ORDER BY id), ' ') FROM deal", None),
        ("SELECT * FROM unnest(%s::numeric[], %s::uuid[], %s::float[])", [[D("1.5"), 2 * D("1.5")], [KEY], [1 / 3]]),
        ("SELECT age(sold, '2020-03-31 13:00') FROM deal ORDER BY 1, id", None),
        ("SELECT '2001:0DB8::0001'::inet = '2001:db8::1'", None),
        ("SELECT to_char(sold - interval '1 us', 'YYYYMMDD HH24:MI:SS'), to_char(day, 'DD MI') FROM deal", None),
        ("SELECT substr(CAST(n AS char(3)), 2), length(code::char(5)) FROM deal ORDER BY id", None),
        ("SELECT sum(clock), (SELECT n FROM deal WHERE id = 77) FROM deal", None),
        ("SELECT id FROM deal WHERE n <> 4 AND id = 3 AND 12 / (n - 4) < 0", None),
        ("SELECT array_append(%s, %s), INTERVAL '%s days'", [["a"], "b", 3]),
        ("SELECT id FROM deal WHERE code = ANY(%(codes)s) OR token = %(key)s ORDER BY 1", {"codes": [], "key": KEY}),
    ],
)
def test_a_statement_has_postgresqls_values_and_types(databases: Databases, text: str, params: Any) -> None:
    assert databases.same(lambda: sql(text, params)).error is None


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("SELECT * FROM missing", ProgrammingError),
        ("SELECT missing FROM deal", ProgrammingError),
        ("SELECT missing(id) FROM deal", ProgrammingError),
        ("SELEC 1", ProgrammingError),
        ("SELECT missing FROM deal /* sqlite */", ProgrammingError),
        ("CREATE TABLE deal (id integer)", ProgrammingError),
        ("SELECT code + 1 FROM deal", ProgrammingError),
        ("SELECT ARRAY[n] @> ARRAY[1.5] FROM deal", ProgrammingError),
        ("SELECT (SELECT id FROM deal)", ProgrammingError),
        ("SELECT json_object_agg(n, id) FROM deal", DataError),
    ],
)
def test_an_error_has_postgresqls_class(databases: Databases, text: str, error: type) -> None:
    assert type(databases.same(lambda: sql(text)).error) is error


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("SELECT id FROM deal WHERE code SIMILAR TO 'a'", "SIMILAR TO"),
        ("SELECT quote_ident(code) FROM deal", r"the function quote_ident\(\)"),
        ("SELECT price::money FROM deal", "the type money"),
        ("SELECT count(*) FROM deal GROUP BY ROLLUP (n)", "GroupingSet"),
        ("SELECT relname FROM pg_class", "catalog pg_class"),
        ('SELECT upper(code COLLATE "und-x-icu") FROM deal', "COLLATE within upper"),
        ("UPDATE deal SET n = 1 RETURNING (SELECT max(n) FROM deal)", "the written table in RETURNING"),
        ("SELECT to_json(s) FROM deal LEFT JOIN (SELECT n + 1 AS k FROM tally) s ON k = id", "outer join's row"),
        ("SELECT to_timestamp('2026', 'YYYY')", r"the function to_timestamp\(unknown, unknown\)"),
        ("SELECT key FROM deal, json_each(facts::json)", r"json_each\(\)"),
        ("SELECT jsonb_object('{a}', '{1}')", r"jsonb_object\(\)"),
        ("SELECT ctid FROM deal", "the system column ctid"),
        ("TRUNCATE deal", "the statement TRUNCATE"),
    ],
)
def test_what_is_not_listed_is_refused_by_name(databases: Databases, text: str, named: str) -> None:
    with as_default(databases.postgresql):
        outcome(text, None)
    with as_default(databases.here), pytest.raises(NotSupportedError, match=named):
        outcome(text, None)


def test_an_operator_on_an_unlisted_type_is_refused(here: None) -> None:
    with rolled_back():
        sql("CREATE TABLE own (net cidr)")
        with pytest.raises(NotSupportedError, match="<< on the type cidr"):
            sql("SELECT a.net << b.net FROM own a, own b")
        with pytest.raises(NotSupportedError, match="a cast from the type cidr"):
            sql("SELECT inet(net) FROM own")


def test_a_column_without_a_type_is_compared_as_it_is_stored(here: None) -> None:
    with rolled_back():
        sql('CREATE TABLE "odd ""%" (x)')
        sql('INSERT INTO "odd ""%" VALUES (1), (1.4)')
        assert sql('DELETE FROM "odd ""%" WHERE x = 1 RETURNING x') == [(1,)]


def test_one_and_zero_may_stand_for_booleans(here: None) -> None:
    assert sql("SELECT id FROM deal WHERE 1 AND paid = 0 OR 0 ORDER BY id") == [(2,), (4,)]


def test_a_float_may_be_rounded_to_places(here: None) -> None:
    assert sql("SELECT round(weight / 3, 2) FROM gauge WHERE id = 1") == [(0.83,)]


def test_the_orms_subquery_without_a_row_is_null(databases: Databases) -> None:
    price = Subquery(Deal.objects.filter(id=OuterRef("n") + 70).values("price"))
    assert databases.same(lambda: Deal.objects.values_list(price)).value == [[None]] * 5


def test_a_template_around_an_impossible_subquery_gets_djangos_value(databases: Databases) -> None:
    class Counted(Subquery):
        template = "(SELECT count(*) FROM (%(subquery)s) s)"

    impossible = Deal.objects.filter(id__in=[]).values("price")
    values = Counted(impossible), Func(Subquery(impossible), "price", template="coalesce(%(expressions)s) / 4")
    assert databases.same(Deal.objects.filter(id=1).values_list(*values).all).value == [[None, D("2.5")]]


def test_a_bilateral_transform_may_have_constants(databases: Databases) -> None:
    class Initial(models.Transform):
        bilateral = True
        template = "left(%(expressions)s, 1)"

    def ask() -> Any:
        lookups = [models.lookups.In(Initial("code"), ["sun", "zen"]), models.lookups.Range(Initial("code"), "ab")]
        return [Deal.objects.filter(each).order_by("id").values_list("id") for each in lookups]

    assert databases.same(ask).value == [[[2], [4]], [[5]]]


def test_a_cursor_names_and_counts_the_rows(databases: Databases) -> None:
    def ask() -> Any:
        with connection.cursor() as cursor:
            cursor.execute('SELECT id, lower(code), n + 1, price::text AS "Price" FROM deal')
            names = [each.name for each in cursor.description]
            return len(cursor.fetchmany(2)), cursor.rowcount, len(cursor.fetchall()), names

    assert databases.same(ask).value == [2, 5, 3, ["id", "lower", "?column?", "Price"]]


def test_raw_gives_a_model_its_values_and_further_columns_psycopgs(databases: Databases) -> None:
    def ask() -> Any:
        (deal,) = Deal.objects.raw("SELECT *, sold - day AS since, price / 8 AS part FROM deal WHERE id = %s", [1])
        return [value for name, value in vars(deal).items() if name != "_state"]

    assert databases.same(ask).error is None


def test_raw_converts_no_column_to_the_type_of_the_field_of_its_name(databases: Databases) -> None:
    def ask() -> Any:
        columns = ("sold AT TIME ZONE 'Asia/Tokyo' AS sold", "sold::date AS sold", "price / 8 AS price")
        deals = (Deal.objects.raw(f"SELECT id, {each} FROM deal WHERE id = 4")[0] for each in columns)
        return [(each.sold, each.price) for each in deals]

    assert databases.same(ask).error is None


def test_each_set_of_parameters_may_have_other_types(databases: Databases) -> None:
    def ask() -> Any:
        with rolled_back(), connection.cursor() as cursor:
            rows = [(2, 1), (D("0.125"), 2), (2.5, 3), ("3", 4), (2, 5)]
            cursor.executemany("UPDATE deal SET price = price * %s WHERE id = %s", rows)
            return cursor.rowcount, list(Deal.objects.order_by("id").values_list("price"))

    assert databases.same(ask).value[0] == 5


def test_a_statement_may_be_composed_with_psycopg(databases: Databases) -> None:
    def ask() -> Any:
        text = composed.SQL("SELECT {} FROM deal WHERE code = {} OR id = %s ORDER BY id")
        with CaptureQueriesContext(connection):
            return sql(text.format(composed.Identifier("price"), composed.Literal("zoe")), [1])

    assert databases.same(ask).value == [[D("10.00")], [D("2.67")]]


@pytest.mark.parametrize(
    ("text", "locked"),
    [
        ("SELECT id FROM deal WHERE n = 4 FOR UPDATE", [1, 5]),
        ("SELECT d.id FROM deal d JOIN gauge USING (id) ORDER BY id LIMIT 2 FOR UPDATE OF d SKIP LOCKED", [1, 2]),
        ("UPDATE deal SET n = 0 WHERE id IN (SELECT id FROM deal ORDER BY id LIMIT 1 FOR UPDATE) RETURNING id", [1]),
    ],
)
def test_for_update_locks_rows_until_the_transaction_ends(databases: Databases, text: str, locked: Any) -> None:
    for database in databases:
        with as_default(database), rolled_back():
            assert sorted(sql(text)) == [(each,) for each in locked]
            assert locked_for_others(database) == locked


@pytest.mark.parametrize("options", [{}, {"nowait": True}, {"skip_locked": True, "of": ['"d"'], "no_key": True}])
def test_the_clause_that_the_connection_writes_locks_rows_too(databases: Databases, options: Any) -> None:
    for database in databases:
        with as_default(database), rolled_back():
            clause = connection.ops.for_update_sql(**options)
            assert sql(f"SELECT price FROM deal d WHERE code LIKE 'secret' {clause}") == [(D("0.10"),)]
            assert locked_for_others(database) == [2]


def test_for_update_outside_of_a_transaction_keeps_no_lock(databases: Databases) -> None:
    for database in databases:
        with as_default(database):
            assert sql("SELECT id FROM deal WHERE id = 1 FOR UPDATE") == [(1,)]
            assert locked_for_others(database) == []


def test_the_queries_and_expressions_within_a_schema_are_read(databases: Databases) -> None:
    def ask() -> Any:
        with rolled_back():
            sql("CREATE VIEW own AS SELECT token, span * 2 AS twice, sold::date FROM deal WHERE code ILIKE 'é%'")
            sql("CREATE TABLE word (name text CHECK (name LIKE 'a%' OR name ILIKE 'é%'))")
            sql("CREATE UNIQUE INDEX one_word ON word (lower(name))")
            return sql("SELECT * FROM own"), [is_stored(each) for each in ("adam", "Adam", "émile", "Émile")]

    def is_stored(name: str) -> bool:
        with suppress(IntegrityError), transaction.atomic():
            return bool(sql("INSERT INTO word VALUES (%s) RETURNING name", [name]))
        return False

    assert databases.same(ask).value[1] == [True, False, True, False]


@pytest.mark.parametrize("kind", ["", "TEMP"])
def test_a_copy_of_a_table_keeps_its_types(databases: Databases, kind: str) -> None:
    def ask() -> Any:
        sql(
            f"CREATE {kind} TABLE own AS SELECT *, ARRAY[day] AS days, price * n AS total FROM deal WHERE id < %s",
            [5],
        )
        try:
            sql(f"CREATE {kind} TABLE IF NOT EXISTS own AS SELECT * FROM deal")
            return sql("SELECT *, price / 3, sold <= '2026-01-02' FROM own WHERE total > 0.6 OR id = 4 ORDER BY id")
        finally:
            sql("DROP TABLE own")

    theirs, ours = databases.answers(ask)
    assert ours.value == theirs.value and len(ours.value) == 2


def test_a_copy_that_fails_leaves_no_table(databases: Databases) -> None:
    assert (
        databases.same(lambda: sql("CREATE TABLE own AS SELECT price / (n - 3) FROM deal")).text == "raises DataError"
    )
    assert databases.same(lambda: sql("SELECT * FROM own")).text == "raises ProgrammingError"


def test_a_value_of_an_unknown_type_is_not_rounded_beside_an_integer(here: None) -> None:
    with rolled_back():
        sql("CREATE TABLE own AS SELECT id, price FROM deal /* sqlite */")
        values = "coalesce(price, 0), greatest(price, 0), CASE WHEN id > 0 THEN price ELSE 0 END"
        assert sql(f"SELECT {values} FROM own WHERE id = 4") == [(2.67,) * 3]
        assert sql("SELECT price / 4 FROM own WHERE id = 1") == [(D("2.5"),)]


def test_a_default_and_a_generated_column_have_the_type_of_their_column(databases: Databases) -> None:
    columns = (
        "a integer, b boolean DEFAULT 'false', at timestamptz DEFAULT ('2026-01-01'), span interval DEFAULT '1 day', "
        "day date DEFAULT CURRENT_TIMESTAMP, g integer GENERATED ALWAYS AS (a * 1.5) STORED, token uuid"
    )

    def ask() -> Any:
        with rolled_back():
            sql(f"CREATE TABLE own ({columns})")
            sql("INSERT INTO own (a, token) VALUES (3, %s), (3, %s)", [UUID(int=1), KEY])
            return sql("SELECT b, at >= '2026-01-01', span, day = current_date, g, token FROM own ORDER BY token")

    assert databases.same(ask).error is None


def test_a_column_declared_jsonb_rounds_no_number(here: None) -> None:
    with rolled_back():
        sql("CREATE TABLE own (facts jsonb)")
        for number in ("9007199254740993", "0.1"):
            assert sql("INSERT INTO own VALUES (%s) RETURNING *", [number]) == [(number,)]
        with pytest.raises(DataError, match="would be rounded"):
            sql("INSERT INTO own VALUES (%s)", ["1" * 23])


def test_a_constant_beside_undeclared_json_is_json(databases: Databases) -> None:
    rows = Deal.objects.alias(x=RawSQL("facts -> 'a'", [])).filter(x="2").values_list("id")
    assert databases.same(rows.all).value == [[2]]


def wrapping(base: Any, template: str) -> Any:
    def as_sql(self: Any, compiler: Any, connection: Any) -> Any:
        text, params = base.as_sql(self, compiler, connection)
        return template.format(text), params

    return type("Wrapping", (base,), {"as_sql": as_sql})


@pytest.mark.parametrize(
    "expression",
    [
        wrapping(functions.TruncDate, "({} + 1)")("sold"),
        wrapping(functions.TruncTime, "({} + interval '1 hour')")("sold"),
        wrapping(functions.TruncMonth, "({} + interval '1 month')")("sold"),
        wrapping(functions.TruncMonth, "({})::date")("day"),
        wrapping(functions.ExtractMonth, "CEIL({} / 6)")("sold"),
        wrapping(functions.ExtractIsoYear, "({})::int")("day"),
        wrapping(functions.ExtractWeekDay, "({} * 2)")("sold"),
        wrapping(functions.ExtractSecond, "({} + 1)")("clock"),
        Func("span", template="extract(epoch FROM %(expressions)s)"),
        F("sold") + RawSQL("interval '1 month'", [], models.DurationField()),
        F("sold") - Func("n", template="%(expressions)s * interval '1 month'", output_field=models.DurationField()),
    ],
    ids=str,
)
def test_a_sites_sql_around_the_orms_times_has_postgresqls_meaning(databases: Databases, expression: Any) -> None:
    with timezone.override("Asia/Tokyo"):
        assert databases.same(lambda: Deal.objects.order_by("id").values_list(expression)).error is None


def test_a_column_of_a_projects_field_has_the_type_that_it_declares(databases: Databases) -> None:
    class Money(models.Field):
        def db_type(self, connection: Any) -> str:
            return "numeric(10, 2)"

    def ask() -> Any:
        sql(f"INSERT INTO {bill._meta.db_table} (cost) VALUES (10)")
        third = list(bill.objects.values_list(Func("cost", template="%(expressions)s / 3")))
        bill.objects.update(cost=RawSQL("cost / 3", []))
        return third, bill.objects.extra(where=["cost = 3.33"]).count()

    bill = model_of({"cost": Money()})
    assert databases.same(ask, bill).value[1] == 1


def test_the_list_of_postgresqls_functions_has_only_its_names(databases: Databases) -> None:
    with as_default(databases.postgresql):
        names = {name for (name,) in sql("SELECT proname::text FROM pg_proc")}
    assert sqlites.postgresqls_functions() - names == set()


# ---- whose SQL it is


@pytest.mark.parametrize(
    "condition",
    [
        "ifnull(code, '') LIKE 'secret'",
        "code LIKE 'secret' LIMIT -1",
        "code LIKE 'secret' AND rowid == id",
        "code LIKE 'secret' AND facts ->> '$.b' = 'x'",
        "code LIKE 'secret' AND code NOT GLOB 'x'",
        "code LIKE 'secret' AND max(id, 0) = id",
        "code LIKE 'secret' AND abs(random()) % 6 < 6",
        "code LIKE 'secret' AND id IN (WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 9) SELECT i FROM n)",
    ],
)
def test_sql_that_names_what_only_sqlite_has_runs_unchanged(here: None, condition: str) -> None:
    assert sorted(sql(f"SELECT id, sold FROM deal WHERE {condition}")) == [
        (1, NOON.replace(tzinfo=None)),
        (2, MIDNIGHT.replace(tzinfo=None)),
    ]


def test_rand_leaves_a_statement_postgresqls(here: None) -> None:
    assert sql("SELECT price FROM deal WHERE code LIKE 'secret' AND rand() < 1") == [(D("0.10"),)]


@pytest.fixture(params=["tracer", "comment", "query"])
def wrapped(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, here: None) -> Iterator[None]:
    """Wrap the cursor as an error tracker does, or with a function that appends a comment or has SQL of its own."""
    original = CursorWrapper.execute

    @functools.wraps(original)
    def traced(*given: Any) -> Any:
        return original(*given)

    def commented(execute: Any, text: str, *others: Any) -> Any:
        return execute(f"{text} /* view */", *others)

    def asking(execute: Any, text: str, *others: Any) -> Any:
        if "LIKE 'secret'" not in text:
            assert sql("SELECT id FROM deal WHERE code LIKE 'secret'") == [(2,)]
        return execute(text, *others)

    if request.param == "tracer":
        monkeypatch.setattr(CursorWrapper, "execute", traced)
        yield
    else:
        with connection.execute_wrapper(commented if request.param == "comment" else asking):
            yield


@pytest.mark.usefixtures("wrapped")
def test_a_wrapper_changes_the_meaning_of_no_sql() -> None:
    assert sql("SELECT price / 4 FROM deal WHERE code LIKE 'secret'") == [(D("0.025"),)]
    assert Deal.objects.filter(code__iexact="émile").aggregate(x=Sum(F("price") / 8)) == {"x": D("0.025")}
    with tables() as state:
        cost = ops.AddField("Row", "cost", models.DecimalField(max_digits=5, decimal_places=2, null=True))
        check = models.CheckConstraint(condition=GreaterThan(F("cost") * F("cost") / 3, 0), name="dear")
        index = models.Index(F("cost") * 3, name="thrice")
        applied(state, cost, ops.AddConstraint("Row", check), ops.AddIndex("Row", index))


def test_the_orms_sql_may_come_back_within_a_statement(databases: Databases) -> None:
    def ask() -> Any:
        found = []
        for rows in (Deal.objects.filter(n=4), Deal.objects.filter(code__icontains="É", sold__date=MIDNIGHT.date())):
            text, params = rows.values("id").query.sql_with_params()
            found.append(sql(f"SELECT count(*) FROM deal WHERE id IN ({text})", params))
        return found

    assert databases.same(ask).value == [[[2]], [[1]]]


@pytest.mark.parametrize(
    "rows",
    [
        lambda: Deal.objects.filter(code__icontains="E", price__gt=D("0.15")).values("id", "code", "price"),
        lambda: Deal.objects.order_by("code").values("id", "code", "price")[:4],
        lambda: Deal.objects.order_by("n", "sold").distinct("n").values("id", "code", "price"),
        lambda: Deal.objects.alias(r=models.Window(Sum("n"), "paid")).filter(r__gt=0).values("id", "code", "price"),
        lambda: Deal.objects.values("id", "code").annotate(price=Sum(F("price") * 3)),
        lambda: Deal.objects.values("id", "code", "price").distinct().order_by("note"),
        lambda: (
            Deal.objects.filter(n=4).values("id", "code", "price").union(Deal.objects.values("n", "note", "price"))
        ),
    ],
)
def test_the_orms_select_leaves_the_sql_around_it_postgresqls(databases: Databases, rows: Any) -> None:
    def ask() -> Any:
        text, params = rows().query.sql_with_params()
        chosen = f"SELECT id FROM ({text}) s WHERE code NOT LIKE %s"
        return [
            sql(f"SELECT %s, price / 7 FROM ({text}) s WHERE code NOT LIKE %s ORDER BY id, 2", [1, *params, "s%"]),
            outcome(f"UPDATE deal SET price = price / 3 WHERE id IN ({chosen})", [*params, "s%"]),
            Deal.objects.filter(id__in=RawSQL(chosen, [*params, "s%"])).order_by("id").values_list("id"),
        ]

    assert databases.same(ask).error is None


def test_the_orms_select_is_refused_once_a_site_has_edited_it_unless_the_site_marks_it(here: None) -> None:
    text, params = Deal.objects.filter(code__iexact="ÉMILE").values("price").query.sql_with_params()
    assert sql(text, params) == [(D("0.20"),)]
    for edited in (text.replace("SELECT", "SELECT id,"), f"{text} AND price / 3 > 0"):
        with pytest.raises(NotSupportedError, match="changed text"):
            sql(edited, params)
    assert sql("/* sqlite */" + text.replace("SELECT", "SELECT id,"), params) == [(3, 0.2)]


def test_the_orms_select_may_have_its_numbers_in_its_text(databases: Databases) -> None:
    def ask() -> Any:
        text = str(Deal.objects.filter(n__gt=-4).annotate(rest=F("n") % 3).order_by("code", "id").query)
        return sql(text, None), sql(f"SELECT price / 7, rest FROM ({text}) s ORDER BY id", None)

    assert databases.same(ask).error is None


def test_the_orms_select_that_locks_rows_leaves_the_sql_around_it_postgresqls(databases: Databases) -> None:
    def ask() -> Any:
        with rolled_back():
            rows = Deal.objects.select_for_update(skip_locked=True).order_by("code", "id")[:2]
            text, params = rows.values("id").query.sql_with_params()
            changed = sql(f"UPDATE deal SET price = price / 3 WHERE id IN ({text}) RETURNING id, price", params)
            whole = rows.values("id", "price", "sold").query.sql_with_params()
            return sorted(changed), sql(*whole), sql(f"SELECT price / 7 FROM ({whole[0]}) s ORDER BY id", whole[1])

    assert databases.same(ask).error is None


def test_the_orms_select_passes_on_its_collations_and_the_texts_by_which_it_sorts(databases: Databases) -> None:
    def ask() -> Any:
        some = Deal.objects.exclude(code__icontains="zz")
        text, params = some.values(plain=functions.Collate("code", "C")).query.sql_with_params()
        distinct = some.order_by("code").values("n").distinct().query.sql_with_params()
        return sql(f"SELECT plain FROM ({text}) s ORDER BY plain", params), sql(*distinct)

    assert databases.same(ask).error is None


def test_the_orms_slice_needs_parentheses_in_a_sites_union(here: None) -> None:
    text, params = Deal.objects.filter(code__iexact="ÉMILE").values("id")[:1].query.sql_with_params()
    assert sql(f"SELECT 9 UNION ALL ({text})", params) == [(9,), (3,)]
    with pytest.raises(NotSupportedError, match="no parentheses"):
        sql(f"SELECT 9 UNION ALL {text}", params)


def test_the_orms_select_cannot_read_a_sites_cte(here: None) -> None:
    text, params = Deal.objects.filter(code__iexact="ÉMILE").values("price").query.sql_with_params()
    assert sql(f"WITH price AS ({text}) SELECT price / 8 FROM price", params) == [(D("0.025"),)]
    with pytest.raises(NotSupportedError, match='a CTE named "deal"'):
        sql(f"WITH deal AS (SELECT 'émile' AS code, 1 AS price) {text}", params)


class Word(models.Expression):
    """A part of a text for SQLite, which is no SQL. Wagtail's search builds its queries so."""

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        return "'%s'*", ["É"]


class Begins(models.Lookup):
    def as_sql(self, compiler: Any, connection: Any) -> Any:
        text, params = compiler.compile(Word())
        return "code GLOB %s", [(text % tuple(params)).replace("'", "")]


def test_sqlites_expression_may_compile_parts_that_are_no_sql(here: None) -> None:
    assert [each.id for each in Deal.objects.filter(Begins(F("code"), ""))] == [3]


def test_a_site_without_sql_of_its_own_never_loads_the_parser(tmp_path: Any) -> None:
    program = f"""
import sys, django
from django.conf import settings
from django.core.management import call_command
database = dict(ENGINE="django_raftsqlite", NAME="{tmp_path}/db", OPTIONS=dict(compatibility="postgresql"))
apps = ["django_raftsqlite", "django.contrib.contenttypes", "django.contrib.auth"]
settings.configure(DATABASES=dict(default=database), INSTALLED_APPS=apps)
sys.modules["psycopg"] = sys.modules["psycopg2"] = None
django.setup()
call_command("migrate", verbosity=0)
from django.contrib.auth.models import User
User.objects.filter(username__icontains="a").count()
print("pgparse" in sys.modules)
print(django.db.connection.cursor().execute("SELECT 1.50 * 2, ARRAY[1]").fetchone(), "pgparse" in sys.modules)
"""
    printed = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=True)
    assert printed.stdout.splitlines() == ["False", "(Decimal('3.00'), [1]) True"]


# ---- time and limits


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch, here: None) -> list[str]:
    """The texts that the parser has been given."""
    found: list[str] = []
    monkeypatch.setattr(texts, "parse", lambda text: found.append(text) or parser.parse(text))
    return found


def test_a_text_is_parsed_once(parsed: list[str]) -> None:
    for number in range(1, 4):
        assert sql("SELECT id + 70 FROM deal WHERE id = %s", [number]) == [(number + 70,)]
        assert Deal.objects.filter(RawSQL("id + 71 = %s", [number + 71], models.BooleanField())).get().id == number
        assert Deal.objects.values_list(Func("id", template="%(expressions)s + 72")).get(id=number) == (number + 72,)
    assert len(parsed) == 3


def test_a_text_is_read_again_when_its_table_has_changed(here: None) -> None:
    with rolled_back():
        sql("CREATE TABLE own AS SELECT 1 AS a")
        assert sql("SELECT * FROM own") == [(1,)]
        sql("ALTER TABLE own ADD COLUMN b boolean DEFAULT true")
        assert sql("SELECT * FROM own") == [(1, True)]


GROWING = {
    "placeholders": lambda n: (f"SELECT id FROM deal WHERE id IN ({', '.join(['%s'] * n)})", list(range(n))),
    "rows": lambda n: (f"INSERT INTO gauge (big, weight) VALUES {', '.join(['(%s, %s)'] * n)}", [1, 2.5] * n),
    "values": lambda n: (f"SELECT sum(a) FROM (VALUES {', '.join(['(%s)'] * n)}) v (a)", [D("1.5")] * n),
    "conditions": lambda n: (f"SELECT id FROM deal WHERE {' OR '.join(['price = %s'] * n)}", list(range(n))),
    "branches": lambda n: (f"SELECT CASE {'WHEN n = %s THEN price ' * n}END FROM deal", list(range(n))),
    "sums": lambda n: (f"SELECT {' + '.join(['n'] * n)} FROM deal", None),
    "unions": lambda n: (" UNION ".join(["SELECT price FROM deal"] * n), None),
}


@pytest.mark.parametrize("name", GROWING)
def test_reading_takes_linear_time(here: None, name: str) -> None:
    def calls(size: int) -> int:
        with rolled_back(), cProfile.Profile() as profile:
            sql(*GROWING[name](size))
        ours = (each for each in profile.getstats() if "postgresql" in getattr(each.code, "co_filename", ""))
        return sum(each.callcount for each in ours)

    _imports, small, middle, large = map(calls, (2, 120, 240, 360))
    assert large - middle <= 1.05 * (middle - small)


@pytest.mark.parametrize(
    ("text", "limit", "named"),
    [
        ("SELECT 1".ljust, parser.MAX_CHARACTERS, "more than 4,000,000 characters"),
        (lambda n: f"SELECT {'abs(' * n}1{')' * n}", parser.MAX_NESTING, "more than 100 levels"),
        (lambda n: f"SELECT 1{' * 1' * n}", parser.MAX_CHAIN, "more than 420 operators"),
    ],
)
def test_sql_runs_up_to_a_limit_and_is_refused_before_it_is_parsed_above(here: None, text, limit, named) -> None:
    assert sql(text(limit)) == [(1,)]
    for size in (limit + 1, limit + 300_000):
        with pytest.raises(NotSupportedError, match=named):
            sql(text(size))

"""Raw SQL gets PostgreSQL's answer or a refusal, unless it says that it is SQLite's."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal as D
from typing import Any

import pytest
from django.core.management import call_command
from django.db import DataError, NotSupportedError, ProgrammingError, connection, models, transaction
from django.db import migrations as ops
from django.db.models import Exists, F, OuterRef, Sum
from django.db.models.expressions import RawSQL
from django.db.transaction import TransactionManagementError

from django_raftsqlite import batches
from tests.support.seeds import choose_seed

from .databases import Databases, as_default, rolled_back
from .deals import KEY, MIDNIGHT, NOON, ROWS, Deal, Gauge, databases_with_deals, locked_for_others, outcome
from .migrating import applied, sql, tables
from .raw_statements import compared
from .time_zones import storing_in


@pytest.fixture(scope="module")
def databases() -> Iterator[Databases]:
    with databases_with_deals() as running:
        yield running


def ids(text: str, params: Any = None) -> Any:
    return sql(f"SELECT id FROM deal WHERE {text} ORDER BY id", params)


WAYS = {
    "cursor": ids,
    "raw": lambda text, params: sorted(
        each.id for each in Deal.objects.raw(f"SELECT * FROM deal WHERE {text}", params)
    ),
    "extra": lambda text, params: sorted(
        each.id for each in Deal.objects.extra(where=["id > 0", text], params=params)
    ),
    "RawSQL": lambda text, params: sorted(
        each.id for each in Deal.objects.filter(RawSQL(text, params, models.BooleanField()))
    ),
}
CONDITIONS = [
    ("sold >= %s", [NOON]),
    ("sold = %s", [NOON.astimezone(timezone(timedelta(hours=-5)))]),
    ("sold <= %s", [date(2026, 1, 2)]),
    ("sold IN (%s, '2026-01-01T13:00+01')", [date(2026, 1, 2)]),
    ("%s = day", [MIDNIGHT]),
    ("day BETWEEN %s AND '2026-01-02'", [NOON]),
    ("clock = %s OR clock = '13:00'", [time(12)]),
    ("span > %s", [timedelta(hours=2)]),
    ("token = %s", [KEY]),
    ("token IN (%s)", [str(KEY).upper()]),
    (f"deal.token = '{KEY}'", []),
    ("paid = 'true'", []),
    ("coalesce(price, 0) > %s", [D(5)]),
    ("abs(price) = %s", ["1.15"]),
    ("facts = %s", ['{"b":"x", "a":1}']),
    ("code LIKE %s", ["secret"]),
    ("code NOT LIKE 's' || %s", ["%"]),
    ("note LIKE %s", ["a\\_b"]),
    ("note LIKE 'a*%%' OR note LIKE %s ESCAPE '\\'", ["%\\%"]),
    ("lower(code) LIKE 'é%%'", []),
    ("upper(code) = upper(%s)", ["émile"]),
    ("code < 'f'", []),
    ("CAST(code AS varchar(2)) = 'zo'", []),
    ("n <> 4 AND 12 / (n - 4) < 0", []),
    ("12 / n IS NULL", []),
    ("id < 3 AND (SELECT sum(price) FROM deal WHERE id IN (2, 3)) = %s", [D("0.3")]),
    ("id = (SELECT id FROM deal s ORDER BY n DESC, s.id LIMIT 1)", []),
    ("id IN (SELECT id FROM deal ORDER BY code LIMIT 2)", []),
    ("n / 3 = 1 AND n %% 2 = 0", []),
    ("(sold, id) > (%s, %s)", ["2026-01-01T12:00:00+00:00", 0]),
    ("(day, sold) = (%s, %s)", [MIDNIGHT, MIDNIGHT.date()]),
    ("(id, token) IN ((1, %s), (2, %s))", [str(KEY), str(KEY)]),
    ("sold IN (VALUES (%s))", [MIDNIGHT.date()]),
    ("CASE paid WHEN 't' THEN 1 ELSE 0 END = 1", []),
    ("(SELECT count(*) FROM deal s WHERE s.n = deal.n) > %s", ["1"]),
    ("coalesce(n, 0) = %s OR date_part('year', sold) = '2025'", ["4"]),
    ("concat(id, n) = '14' OR CAST(id AS text) = '2'", []),
    ("id IN (WITH s (k, t) AS (SELECT id, sold FROM deal) SELECT k FROM s WHERE t = '2026-01-02')", []),
    ("'n' || (n + 1) = 'n5'", []),
    ("id IN (SELECT id FROM shown WHERE token = %s OR sold = %s)", [str(KEY), MIDNIGHT.date()]),
    ("id IN (WITH s (t) AS (VALUES (%s)) SELECT id FROM deal d, s WHERE d.sold = s.t)", [MIDNIGHT.date()]),
    ("id IN (SELECT id FROM deal WHERE token IN (SELECT token FROM deal EXCEPT SELECT %s))", [str(KEY)]),
    ("span + '01:00:00' = %s", [timedelta(hours=2)]),
    ("mod(n, 3) / 2 = 0", []),
    ("round(n) >= %s AND mod(n, 2) = '0'", ["4"]),
    ("substr(code, %s) = 'zoe'", [-2]),
    ("substr(code, 1, %s) = 'zo'", ["2"]),
    ("floor(7) / 2.0 > n AND floor(%s) / 2 = 3.5", [7.5]),
    ("round(2.675, 2) = 2.68 AND round(n * 0.5) = 2", []),
    ("round(CAST(n AS float) / 8) = 0 AND CAST(n * 0.5 AS integer) = 2", []),
    ("(n & 1) = '1' OR 1 << n = %s", [2]),
    ("%s = 1 AND n < 5e-1", ["01"]),
    ("facts = %s", ['{"a": 1.0, "b": "x"}']),
    ("id IN (SELECT id FROM (SELECT * FROM deal ORDER BY 2 LIMIT 2) s)", []),
    ("id IN (SELECT k FROM (SELECT id AS k, sold AS code FROM deal) s WHERE code = '2026-01-02')", []),
    ("id IN (SELECT id FROM tally WHERE mod(big, 2) = 1 AND weight > '-Infinity')", []),
    ("id IN (SELECT id FROM gauge WHERE weight > %s - 0.1)", [2.3]),
    ("id IN (SELECT s.n FROM (SELECT n, 1 FROM deal GROUP BY n UNION SELECT 2, %s) s)", [1]),
    ("CASE facts -> 'a' WHEN '1.0' THEN true END", []),
    ("CASE (facts -> 'a', 1) WHEN ((SELECT facts -> 'a' FROM gauge WHERE id = 1), 1) THEN true END", []),
    ("CASE day = '2026-01-02' WHEN 't' THEN true END", []),
    ("nullif(facts -> 'a', %s) IS NULL", ["1.0"]),
    ("jsonb_typeof(nullif(facts -> 'a', '1.0')) = 'number'", []),
    ("nullif(day = '2026-01-02', 't') IS NULL", []),
    ("id IN (SELECT id FROM deal JOIN gauge USING (id))", []),
    ("id IN (SELECT id FROM deal NATURAL JOIN (SELECT code, sold, price FROM deal WHERE n = 4) s)", []),
    ("id IN (SELECT id FROM deal JOIN (SELECT %s AS sold) s USING (sold))", [MIDNIGHT.date()]),
    ("id IN (SELECT a.id FROM gauge g, deal a JOIN tally t USING (n) WHERE g.id = a.id)", []),
]


@pytest.mark.parametrize(("text", "params"), CONDITIONS)
def test_a_condition_finds_postgresqls_rows_in_each_kind_of_raw_sql(
    databases: Databases, text: str, params: Any
) -> None:
    for way in WAYS.values():
        assert 0 < len(databases.same(lambda way=way: way(text, params)).value) < len(ROWS)


@pytest.mark.parametrize(
    ("text", "params"),
    [
        ("price / 4 > 2", []),
        ("-price * 3 < 0", []),
        ("n / %s > 0", [D(8)]),
        ("round(coalesce(price, 0), 1) > 0", []),
        ("(SELECT avg(p) FROM (SELECT price AS p FROM deal) s) > 0", []),
        ("CASE WHEN paid THEN price END + 1 > 0", []),
        ("day + 1 > %s", [date(2026, 1, 1)]),
        ("sold - %s < sold", [timedelta(1)]),
        ("day < sold", []),
        ("n * 0.1 = 0.3", []),
        ("CAST(sold AS date) = day", []),
        ("CAST(price AS integer) = 3", []),
        ("CAST(token AS text) LIKE '%%-%%'", []),
        ("code || paid = 'zoefalse'", []),
        ("facts ->> 'a' = '1'", []),
        ("code LIKE 'a!%%' ESCAPE '!'", []),
        ("code = (SELECT max(code) FROM deal)", []),
        ("random() < 2", []),
        ("'n' || n + 1 = 'n5'", []),
        ("code || %s = 'zoetrue'", [True]),
        ("CAST(%s AS integer) = n", [2.7]),
        ("round(n, -1) = 0", []),
        ("substr(code, -1) = code", []),
        ("ceil(price) / 4 > 2", []),
        ("(SELECT sum(CAST(n AS bigint)) / 8 FROM deal) > 0", []),
        ("id IN (SELECT 1 UNION SELECT 2 INTERSECT SELECT 2)", []),
        ("id IN (WITH s (x) AS (SELECT price FROM deal) SELECT x / 4 FROM s)", []),
        ("id IN (SELECT x / 4 FROM (SELECT 1 AS x UNION SELECT price FROM deal) s)", []),
        ("id IN (WITH s (x) AS MATERIALIZED (SELECT price FROM deal) SELECT x / 4 FROM s)", []),
        ("id IN (SELECT price / 4 FROM shown)", []),
        ("coalesce(n, 1.0) / 3 > 1", []),
        ("trunc(n) / 8 > 0", []),
        ("floor(7) / 2 > n", []),
        ("(ceil(%s) + 2) / 2 > n", [7]),
        ("sign(%s) / 2 > 0", [7.5]),
        ("id IN (SELECT x / 2 FROM (SELECT trunc(3 + 4) AS x) s)", []),
        ("n * (0.1) = 0.3", []),
        ("code || (n > 3) = 'adamtrue'", []),
        ("format('%%s', price) = '10.00'", []),
        ("id IN (SELECT n FROM deal GROUP BY %s)", [1]),
        ("id IN (SELECT a.id FROM deal a, deal b RIGHT JOIN deal c ON c.id = b.id + 9)", []),
        ("sold IN (SELECT day FROM deal UNION SELECT sold FROM deal)", []),
        ("n * %s = 0.3", [0.1]),
        ("%s * 1e-1 = 0.3", [3]),
        ("%s < 'B'", ["a"]),
        ("%s = '2026-1-2'", [date(2026, 1, 2)]),
        ("~ n + 1 = -6", []),
        ("n & 7 << 30 < 0", []),
        ("paid = n IN (3, 4)", []),
        ("span / 7 > '00:20:00'", []),
        ("code = (SELECT 'z'\n'oe')", []),
        ("id = 1 /* a /* b */ + 1 -- */\n", []),
        ("id IN (SELECT id FROM (SELECT * FROM deal JOIN gauge USING (id) ORDER BY 2 LIMIT 1) s)", []),
        ("id IN (SELECT id FROM deal JOIN (SELECT day AS sold FROM deal) s USING (sold))", []),
        ("id IN (SELECT id FROM deal NATURAL LEFT JOIN (SELECT day AS sold FROM deal) s)", []),
        ("id IN (SELECT a.id FROM gauge a JOIN gauge b USING (big, facts))", []),
        ("id IN (SELECT t.id FROM tally t JOIN (gauge a NATURAL JOIN gauge b) ON a.id = t.id)", []),
        (
            "id IN (SELECT a.id FROM gauge a JOIN tally t USING (id) JOIN (SELECT facts FROM gauge) s USING (facts))",
            [],
        ),
        ("id IN (SELECT count(*) FROM (SELECT DISTINCT * FROM (SELECT facts FROM gauge) g) s)", []),
        ("facts IN (SELECT * FROM (SELECT facts FROM gauge) g)", []),
        ("EXISTS (SELECT nullif(facts, lag(facts) OVER (ORDER BY id)) FROM gauge)", []),
        ("id IN (SELECT b.id FROM tally a, deal b JOIN tally c USING (n))", []),
        ("id IN (SELECT id FROM deal NATURAL JOIN (SELECT CAST(n AS integer) FROM tally) s)", []),
    ],
)
def test_what_sqlite_would_compute_otherwise_has_postgresqls_meaning(
    databases: Databases, text: str, params: Any
) -> None:
    for way in WAYS.values():
        assert databases.same(lambda way=way: way(text, params)).error is None


@pytest.mark.parametrize(
    ("text", "params"),
    [
        ("id IN (SELECT count(*) OVER (ORDER BY sold RANGE %s PRECEDING) FROM deal)", [timedelta(1)]),
        ("length(x'1F') = 8", []),
    ],
)
def test_what_is_not_listed_is_refused_unless_marked(databases: Databases, text: str, params: Any) -> None:
    for way in WAYS.values():
        theirs, ours = databases.answers(lambda way=way: way(text, params))
        assert theirs.error is None
        assert isinstance(ours.error, NotSupportedError)
        assert "/* sqlite */" in str(ours.error)
        with as_default(databases.here):
            way(f"{text} /* sqlite */", params)


def test_both_names_of_the_order_of_code_points_work(databases: Databases) -> None:
    text = "SELECT id FROM deal ORDER BY code COLLATE "
    theirs = databases.same(lambda: sql(text + '"C"'))
    assert databases.answers(lambda: sql(text + "BINARY"))[1].value == theirs.value


def test_a_division_by_zero_is_an_error(databases: Databases) -> None:
    for text in ("id / (n - 4) = 0", "id % 0 = 0"):
        assert databases.same(lambda text=text: ids(text)).text == "raises DataError"


@pytest.mark.parametrize(
    ("value", "params"),
    [("big + 1", []), ("big * %s / 4", [4]), ("sqrt(weight)", []), ("ln(id - 1)", []), ("acos(%s)", [2])],
)
def test_a_number_without_a_result_is_an_error(databases: Databases, value: str, params: Any) -> None:
    assert databases.same(lambda: sql(f"SELECT {value} FROM gauge", params)).text == "raises DataError"


def test_sqlites_own_placeholders_stay_whole(databases: Databases) -> None:
    with as_default(databases.here):
        assert sql("SELECT big * ?1 / ?1 FROM gauge WHERE id = 3", [2]) == [(-3,)]
        assert sql("SELECT :n * big FROM gauge WHERE id = 3", {"n": 2}) == [(-6,)]


def test_a_quoted_name_is_never_a_string(databases: Databases) -> None:
    for way in WAYS.values():
        theirs, ours = databases.answers(lambda way=way: way('code = "zoe"', []))
        assert "does not exist" in str(theirs.error)
        assert isinstance(ours.error, ProgrammingError)
        assert "zoe" in str(ours.error)


@pytest.mark.parametrize("zone", ["UTC", "Asia/Tokyo"])
def test_the_clock_and_the_epoch_are_those_of_the_stored_times(databases: Databases, zone: str) -> None:
    def ask() -> Any:
        start = datetime.now(UTC) - timedelta(milliseconds=1)
        with rolled_back():
            Deal.objects.filter(id=2).update(sold=NOON)
            epoch = sql("SELECT date_part('epoch', sold) FROM deal WHERE id = 2")
            return ids("id = 1 AND CURRENT_TIMESTAMP BETWEEN %s AND %s", [start, start + timedelta(hours=1)]), epoch

    with storing_in(databases, zone, use_tz=False):
        assert databases.same(ask).value == [[[1]], [[NOON.timestamp()]]]


@pytest.mark.parametrize("value", ["random()", "abs(RANDOM())", "(SELECT random())", "coalesce(NULL, random())"])
def test_random_is_a_fraction(databases: Databases, value: str) -> None:
    def ask() -> Any:
        found = [each for (each,) in sql(f"SELECT {value} FROM deal ORDER BY random()")]
        found += Deal.objects.values_list(RawSQL(value, []), flat=True)
        return [isinstance(each, float) and 0 <= each < 1 for each in found]

    assert databases.same(ask).value == [True] * 2 * len(ROWS)


@pytest.mark.parametrize(
    "text",
    [
        "SELECT r, r FROM (SELECT random() AS r FROM deal) s",
        "SELECT r, r FROM (SELECT random() AS r FROM deal LIMIT 4) s",
        "SELECT r, r FROM (SELECT random() AS r FROM deal LIMIT 4 OFFSET 1) s",
        "SELECT r, r FROM (SELECT 0.5 AS r FROM deal UNION ALL SELECT abs(random()) FROM deal) s",
        "SELECT r, r FROM (SELECT abs(random()) AS r FROM deal UNION ALL VALUES (0.5)) s",
        "WITH s AS (SELECT random() AS r FROM deal) SELECT r, r FROM s",
    ],
)
def test_a_subquerys_random_column_has_one_value_in_a_row(databases: Databases, text: str) -> None:
    assert set(databases.same(lambda: [first == second for first, second in sql(text)]).value) == {True}


@pytest.mark.parametrize("draw", ["abs(random())", "rand() * 2", "uuidv4()", "gen_random_uuid()"])
@pytest.mark.parametrize(
    "rows",
    [
        "SELECT {} AS r FROM deal",
        "SELECT column1 AS r FROM (VALUES ({})) v",
        "SELECT {0} AS r FROM deal UNION ALL VALUES ({0})",
        "SELECT {} AS r FROM deal ORDER BY n LIMIT 3",
    ],
)
def test_each_random_column_of_a_cte_or_a_view_is_drawn_once(databases: Databases, rows: str, draw: str) -> None:
    with as_default(databases.here), rolled_back():
        assert sql(f"WITH s AS ({rows.format(draw)}) SELECT count(*) FROM s WHERE r <> r") == [(0,)]
        sql(f"CREATE VIEW own AS {rows.format(draw)};")
        assert sql("SELECT count(*) FROM own WHERE r <> r") == [(0,)]


@pytest.mark.parametrize("value", ["abs(random()) % 1000000 + 1", "(random()) & 1048575", "printf('%d', random())"])
def test_random_stays_an_integer_where_postgresql_rejects_a_float(databases: Databases, value: str) -> None:
    theirs, ours = databases.answers(lambda: {str(each) for (each,) in sql(f"SELECT {value} FROM deal")})
    assert "does not exist" in str(theirs.error)
    assert len(ours.value) > 1
    assert all(each.lstrip("-").isdigit() for each in ours.value)


@pytest.mark.parametrize(
    "rows",
    [
        "SELECT DISTINCT facts FROM gauge",
        'SELECT DISTINCT g."facts", id > 0 FROM gauge g',
        "SELECT DISTINCT facts -> 'a' facts FROM gauge",
        "SELECT DISTINCT facts, 7 AS k FROM gauge WHERE facts <> '[2]' ORDER BY k LIMIT 3;",
        "SELECT DISTINCT facts FROM gauge WHERE facts <> '[2]'",
        "SELECT DISTINCT facts, count(*) FROM gauge GROUP BY id",
        "SELECT DISTINCT facts, abs(1) FROM gauge",
        "SELECT facts FROM gauge GROUP BY facts",
        "SELECT facts FROM gauge GROUP BY 1",
        "SELECT facts FROM gauge WHERE facts IN (SELECT DISTINCT facts FROM gauge WHERE id = 1)",
        "SELECT count(DISTINCT facts) AS facts FROM gauge HAVING count(DISTINCT facts) = 2",
        "SELECT DISTINCT count(*) OVER (PARTITION BY facts ORDER BY id) AS facts FROM gauge",
        "SELECT facts FROM gauge UNION SELECT facts FROM gauge",
        "SELECT facts FROM gauge EXCEPT SELECT facts FROM gauge WHERE id = 1",
        "SELECT id, facts FROM gauge INTERSECT SELECT 2, facts FROM gauge WHERE id = 1 ORDER BY id",
    ],
)
def test_equal_json_values_are_one_and_the_column_keeps_its_name(databases: Databases, rows: str) -> None:
    def ask() -> Any:
        with connection.cursor() as cursor:
            cursor.execute(rows)
            return len(cursor.fetchall()), "facts" in [each[0] for each in cursor.description]

    assert databases.same(ask).value[1]


def test_nullif_keeps_the_floats_of_json(databases: Databases) -> None:
    found = databases.same(lambda: json.loads(sql("SELECT nullif(facts, '1') FROM gauge WHERE id = 1")[0][0]))
    assert found.text == "{'a': 1.0}"


def test_a_view_compares_json_by_value(databases: Databases) -> None:
    def ask() -> Any:
        with rolled_back():
            sql("CREATE VIEW own AS SELECT id FROM gauge WHERE facts -> 'a' = '1'")
            return sql("SELECT id FROM own ORDER BY id")

    assert databases.same(ask).value == [[1], [2]]


def test_distinct_json_keeps_its_floats(databases: Databases) -> None:
    found = databases.same(lambda: json.loads(sql("SELECT DISTINCT facts FROM gauge WHERE id = 1")[0][0]))
    assert found.text == "{'a': 1.0}"


@pytest.mark.parametrize(
    "value",
    [
        "weight * 1e308",
        "1e308 / weight",
        "weight * 1e-200 * 1e-200",
        "weight * 7e307 + 1e308",
        "degrees(weight * 1e307)",
    ],
)
def test_a_float_out_of_range_is_an_error(databases: Databases, value: str) -> None:
    assert databases.same(lambda: sql(f"SELECT {value} FROM gauge WHERE id < 3")).text == "raises DataError"


def test_infinity_and_long_sums_of_floats_are_no_overflow(databases: Databases) -> None:
    def ask() -> Any:
        with rolled_back():
            Gauge.objects.filter(id=1).update(weight=math.inf)
            total = " + ".join(["weight"] * 400)
            return sql(f"SELECT weight * 2, weight / %s, {total} FROM gauge ORDER BY id", [2])

    assert databases.same(ask).value[0] == [math.inf] * 3


@pytest.mark.parametrize("value", ["floor(big)", "ceil(big - 2 + 2)", "trunc(big * 1.0)", "floor(9007199254740993)"])
def test_an_integer_that_no_float_holds_is_rounded_as_on_postgresql(databases: Databases, value: str) -> None:
    assert databases.same(lambda: sql(f"SELECT {value} FROM tally ORDER BY id")).error is None


@pytest.mark.parametrize("value", ["floor(big - 2)", "floor(big / 10)", "floor(sum(big) OVER ())"])
def test_rounding_a_smaller_integer_or_a_sum_is_exact(databases: Databases, value: str) -> None:
    assert databases.same(lambda: int(sql(f"SELECT {value} FROM tally WHERE id = 1")[0][0])).error is None


@pytest.mark.parametrize("weight", [0.49999999999999994, 0.5, 1.5, -2.5, 2**51 + 0.5, 2**52 - 0.5, 2.0**52 + 1, 9e18])
def test_a_float_is_rounded_half_to_even(databases: Databases, weight: float) -> None:
    def ask() -> Any:
        with rolled_back():
            Gauge.objects.filter(id=1).update(weight=weight)
            return sql("SELECT round(weight) FROM gauge WHERE id = 1")[0][0].hex()

    assert databases.same(ask).value == round(weight, 0).hex()


@pytest.mark.parametrize("weight", [1e20, -1.7e308, math.inf])
def test_rounding_a_float_that_no_integer_holds_raises(databases: Databases, weight: float) -> None:
    def ask() -> Any:
        with rolled_back():
            Gauge.objects.filter(id=1).update(weight=weight)
            return sql("SELECT round(weight) FROM gauge WHERE id = 1")

    assert isinstance(databases.answers(ask)[1].error, DataError)


@pytest.mark.parametrize("function", ["round", "floor", "ceil", "trunc"])
def test_a_rounded_float_that_no_integer_holds_cannot_be_cast(databases: Databases, function: str) -> None:
    text = f"SELECT CAST({function}(weight * 1e20) AS bigint) FROM gauge"
    assert databases.same(lambda: sql(text)).text == "raises DataError"


def test_a_jsonb_column_without_a_model_is_compared_by_value(databases: Databases) -> None:
    def ask() -> Any:
        with rolled_back():
            sql("CREATE TABLE own (facts jsonb)")
            rows = """('{"b": 1, "a": 2}'), ('{"a":2.0,"b":1}'), ('[ "x" ]'), ('3')"""
            sql(f"INSERT INTO own VALUES {rows} /* sqlite */")
            wanted = ('{"a": 2, "b": 1}', '["x"]', "3.0")
            found = [sql("SELECT count(*) FROM own WHERE facts = %s", [each])[0][0] for each in wanted]
            found += sql("""SELECT count(*) FROM own WHERE facts = '["x"]'""")[0]
            for rows in ("facts FROM own GROUP BY 1", "1 FROM own GROUP BY facts", "DISTINCT facts FROM own"):
                found.append(len(sql(f"SELECT {rows}")))
            return found

    assert databases.same(ask).value == [2, 1, 1, 1, 3, 3, 3]


def test_marked_sql_has_sqlites_meaning_and_a_string_is_no_mark(databases: Databases) -> None:
    with as_default(databases.here):
        assert ids("/* sqlite */ code LIKE 'secret' AND price / 4 = 2") == [(1,)]
        assert ids("code <> '/* sqlite */' AND price / 4 = 2") == []


IN_THE_SHELL = """
from django.db import connection, models
from tests.queries.deals import Deal

class Matches(models.Func):
    def as_sql(self, compiler, connection):
        return compiler.compile(models.expressions.RawSQL("code LIKE 'secret'", []))

class Quarter(models.Func):
    template = "%(expressions)s / 4"

with connection.cursor() as cursor:
    cursor.execute("SELECT id FROM deal WHERE code LIKE 'secret' ORDER BY id")
    print(cursor.fetchall())
print(sorted(Deal.objects.filter(Matches(output_field=models.BooleanField())).values_list("id", flat=True)))
print([float(each) for each in Deal.objects.filter(id=1).values_list(Quarter("price"), flat=True)])
"""


def test_code_that_the_shell_runs_is_the_projects_own(databases: Databases, capsys: Any) -> None:
    def printed(database: Any) -> str:
        with as_default(database):
            call_command("shell", command=IN_THE_SHELL, verbosity=0)
        return capsys.readouterr().out

    theirs, ours = map(printed, databases)
    assert ours == theirs
    assert ours.endswith("[2.5]\n")


def test_sql_means_the_same_after_a_look_at_the_vendor(databases: Databases) -> None:
    def search() -> Any:
        assert connection.vendor in {"sqlite", "postgresql"}
        return ids("code LIKE 'secret'")

    assert databases.same(search).value == [[2]]


def test_sql_within_as_sqlite_keeps_its_meaning(databases: Databases) -> None:
    class Secret(models.Expression):
        def as_postgresql(self, compiler: Any, _connection: Any) -> Any:
            return compiler.compile(RawSQL("code ILIKE 'secret'", []))

        def as_sqlite(self, compiler: Any, _connection: Any) -> Any:
            return compiler.compile(RawSQL("code LIKE 'secret'", []))

    assert databases.same(Deal.objects.filter(Secret(models.BooleanField())).count).value == 2


def test_the_orms_sql_passes_through_wrappers_and_within_raw_sql(databases: Databases) -> None:
    def commented(execute: Any, text: str, *others: Any) -> Any:
        return execute(f"{text} /* view */", *others)

    def ask() -> Any:
        rows = Deal.objects.values("paid").annotate(x=Sum(F("price") * 3 / 4)).filter(x__gt=1).values_list("paid")
        with connection.execute_wrapper(commented):
            text, params = rows.query.sql_with_params()
            return list(rows), sql(f"SELECT count(*) FROM ({text}) AS part", params)

    assert databases.same(ask).error is None


def test_a_raw_write_stores_what_the_orm_finds(databases: Databases) -> None:
    def ask() -> Any:
        columns = "id, code, price, sold, day, clock, span, token, paid, facts"
        row = [D("1.50"), D("2.675"), NOON, NOON, time(1), timedelta(1), KEY, '{"b":1,"a":2}']
        with rolled_back(), connection.cursor() as cursor:
            insert = f"INSERT INTO deal ({columns}) VALUES (%s, %s, %s, %s, %s, %s, %s, %s, 'f', %s)"
            cursor.executemany(insert, [[8, *row], [9, *row]])
            cursor.execute("UPDATE deal SET sold = %(day)s, price = 1.005 WHERE id = 9", {"day": date(2026, 1, 2)})
            found = Deal.objects.filter(id__gt=7, token=KEY, facts={"a": 2, "b": 1}).order_by("id")
            return list(found.values_list()), found.get(sold=NOON, price="2.68").id, found.get(sold=MIDNIGHT).id

    assert databases.same(ask).error is None


@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO deal VALUES (9, 'a', '', 1.005, 2.6, %(day)s, '2026-1-2', '1:00', %(span)s, %(key)s, 't', '1')",
        "INSERT INTO deal (id, code, price, n, sold, day, clock, span, token, paid, facts) "
        "SELECT 9, code, 1.005 AS p, 2.6 AS n, %(day)s AS s, day, clock, span, %(key)s t, paid, facts "
        "FROM deal WHERE id = 1",
        "UPDATE deal SET (price, n, sold, token) = (1.005, '3', %(day)s, %(key)s) WHERE id = 4",
        "UPDATE deal SET price = s.column1, n = 2.5e0, sold = s.column2, token = %(key)s "
        "FROM (VALUES (%(price)s, %(day)s)) s WHERE id = 4",
    ],
)
def test_each_form_of_a_write_stores_what_the_orm_finds(databases: Databases, write: str) -> None:
    def ask() -> Any:
        with rolled_back():
            sql(write, {"price": D("1.005"), "day": MIDNIGHT.date(), "span": timedelta(1), "key": str(KEY)})
            return Deal.objects.filter(price="1.01", n=3, sold=MIDNIGHT, token=KEY).count()

    assert databases.same(ask).value == 1


def test_an_integers_column_gets_no_text_and_no_fraction(databases: Databases) -> None:
    assert databases.same(lambda: sql("UPDATE deal SET n = %s", [""])).text == "raises DataError"
    assert databases.same(lambda: outcome("UPDATE deal SET n = n * %s", [1.5])).error is None


@pytest.mark.parametrize(
    "change",
    [
        "n = n * 2000000000",
        "n = n * 9000000000000000000",
        "n = CAST(code AS integer)",
        "n = mod(n, 0)",
        "code = code || 'twelve signs'",
        "price = n * 1000000",
    ],
)
def test_a_computed_value_that_does_not_fit_is_an_error(databases: Databases, change: str) -> None:
    assert databases.same(lambda: outcome(f"UPDATE deal SET {change}", [])).text == "raises DataError"


def test_a_text_with_nul_is_not_stored(databases: Databases) -> None:
    assert databases.same(lambda: outcome("UPDATE deal SET note = %s", ["a\0b"])).text == "raises DataError"


def test_a_table_without_a_model_has_the_types_of_its_present_columns(databases: Databases) -> None:
    def ask() -> Any:
        found = []
        for kind in ("numeric(8, 2)", "numeric(8, 1)"):
            with rolled_back():
                sql(f"CREATE TABLE own (cost {kind}, at timestamp, name varchar(5))")
                sql("INSERT INTO own VALUES (1.049, %s, 'Zoe'), (1.049, '2026-01-02', 'adam')", [MIDNIGHT.date()])
                found += sql("SELECT name FROM own WHERE cost > 1 AND at = %s ORDER BY name", ["2026-01-02T00:00"])
                found += sql("SELECT count(*) FROM own WHERE cost = 1")
        return found

    assert databases.same(ask).value == [["adam"], ["Zoe"], [0], [2]]


def test_raw_sql_without_a_type_fits_the_query_around_it(databases: Databases) -> None:
    def ask() -> Any:
        orders = (
            Deal.objects.order_by(RawSQL("code", [])),
            Deal.objects.extra(order_by=["deal.code"]),
            Deal.objects.extra(select={"x": "code"}, order_by=["x"]),
        )
        with rolled_back():
            Deal.objects.filter(id=1).update(sold=RawSQL("%s", [MIDNIGHT.date()]))
            found = Deal.objects.filter(sold=RawSQL("%s", [MIDNIGHT.date()]), token=RawSQL("%s", [str(KEY)]))
            return found.count(), [[each.id for each in rows] for rows in orders]

    assert databases.same(ask).value == [1, [[5, 3, 2, 1, 4]] * 3]


def test_raw_sql_in_an_update_is_converted_to_its_column(databases: Databases) -> None:
    def ask() -> Any:
        with rolled_back():
            Deal.objects.update(sold=RawSQL("day", []))
            return Deal.objects.filter(sold=MIDNIGHT).count()

    assert databases.same(ask).value == 2


def test_a_batch_is_raw_sql_too(databases: Databases) -> None:
    with as_default(databases.here):
        (result,) = batches.execute([("UPDATE deal SET n = n WHERE code LIKE 's%%' AND sold >= %s", [MIDNIGHT])])
        assert result.rowcount == 1
        (result,) = batches.execute(["UPDATE deal SET n = n WHERE id = 1 RETURNING price / 4, sold"])
        assert result.rows == [(D("2.5"), NOON)]
        for refused in ("UPDATE deal SET n = 1 WHERE code SIMILAR TO 'a'", "CREATE TABLE own AS SELECT * FROM deal"):
            with pytest.raises(NotSupportedError):
                batches.send([refused])


def test_a_batch_knows_the_tables_that_it_creates_and_changes(databases: Databases) -> None:
    statements = [
        "CREATE TABLE own AS SELECT id FROM deal WHERE id = 1",
        "ALTER TABLE own ADD COLUMN cost numeric(5, 2)",
        "UPDATE own SET cost = 1.005 RETURNING cost",
        "DROP TABLE own",
    ]
    with as_default(databases.here):
        assert batches.execute(statements)[2].rows == [(D("1.01"),)]


def test_a_statement_that_cannot_be_read_fails_alone_unless_its_batch_is_atomic(databases: Databases) -> None:
    statements = ["DELETE FROM missing", "UPDATE deal SET n = n WHERE id = 1", "UPDATE deal SET n = 'x'"]
    with as_default(databases.here):
        missing, result, bad_value = batches.execute(statements, atomic=False)
        assert (type(missing), result.rowcount, type(bad_value)) == (ProgrammingError, 1, DataError)
        assert [type(each) for each in batches.execute(statements[:1], atomic=False)] == [ProgrammingError]
        with pytest.raises(DataError, match="The error is in statement 2"):
            batches.execute(statements[1:])


def test_a_serial_column_is_refused_where_no_check_would_find_it(databases: Databases) -> None:
    with as_default(databases.here), pytest.raises(NotSupportedError, match="gives no numbers"):
        sql("CREATE TABLE own (id serial PRIMARY KEY)")


def test_each_statement_of_a_migration_is_read_unless_the_text_is_marked(databases: Databases) -> None:
    halve = "UPDATE queries_row SET cost = cost / 2; UPDATE queries_row SET cost = cost / 2"
    with as_default(databases.here), tables() as state:
        cost = ops.AddField("Row", "cost", models.DecimalField(max_digits=5, decimal_places=2, null=True))
        applied(state, cost, ops.RunSQL(halve))
        sql("INSERT INTO queries_row (code, log_id, cost) VALUES ('a', 1, 10)")
        applied(state, ops.RunSQL(halve))
        assert sql("SELECT cost FROM queries_row") == [(D("2.50"),)]
        sql("UPDATE queries_row SET cost = 10")
        applied(state, ops.RunSQL(f"/* sqlite */ {halve}"))
        assert sql("SELECT cost FROM queries_row") == [(2,)]


def test_a_random_statement_gets_the_same_answer_or_a_refusal(databases: Databases) -> None:
    first = choose_seed()
    counts, faults = compared(databases, range(first, first + 1000))
    assert not faults, "\n".join(faults[:12])
    assert counts["answered"] > 2 * counts["refused"] > 0


# ---- a lock in a write's subquery


@pytest.mark.parametrize(
    ("write", "locked"),
    [
        (
            lambda rows: Deal.objects.filter(id=2, paid=False, id__lt=rows.filter(id=3).values("id")).update(n=1),
            [2, 3],
        ),
        (lambda rows: Deal.objects.filter(n__in=rows.filter(code="adam").values("n"), id=1).delete()[0], [1, 5]),
        (lambda rows: Deal.objects.filter(id__in=rows.order_by("-id")[:2]).update(note="x"), [4, 5]),
        (lambda rows: Deal.objects.filter(id=1).update(sold=rows.filter(id=3).values("sold")), [1, 3]),
        (lambda rows: Deal.objects.filter(id=1).update(clock=rows.filter(id=3).values("clock")), [1, 3]),
        (lambda rows: Deal.objects.filter(id__in=rows.filter(id=77)).update(n=1), []),
    ],
)
def test_a_writes_subquery_locks_its_rows(databases: Databases, write: Any, locked: list[int]) -> None:
    def ask(database: Any) -> Any:
        with as_default(database), rolled_back():
            count = write(Deal.objects.select_for_update())
            return locked_for_others(database), count, list(Deal.objects.order_by("id").values_list())

    theirs, ours = map(ask, databases)
    assert ours == theirs
    assert ours[0] == locked


def test_a_lock_that_a_writes_subquery_cannot_take_is_refused(databases: Databases) -> None:
    rows = Deal.objects.select_for_update()
    with as_default(databases.here):
        with pytest.raises(NotSupportedError, match="Lock the rows first"), transaction.atomic():
            Deal.objects.filter(Exists(rows.filter(n=OuterRef("id")))).update(n=1)
        with pytest.raises(TransactionManagementError):
            Deal.objects.filter(id__in=rows).update(n=1)

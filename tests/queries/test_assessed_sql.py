"""What `raft assess` says of a statement is what happens when it runs here and on PostgreSQL."""

from __future__ import annotations

import ast
from contextlib import closing
from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest
from django.db import connection, models

from django_raftsqlite.backend.configuration.sql import register_django_functions
from django_raftsqlite.ops.assessing.dialect import RULES, Dialect
from django_raftsqlite.ops.assessing.raw_sql import RawSql, Shape

from .databases import rolled_back

KEY = "12345678-1234-1234-1234-123456789abc"


class AssessedSale(models.Model):
    name = models.TextField()
    paid = models.BooleanField()
    day = models.DateField()
    price = models.DecimalField(max_digits=6, decimal_places=2)
    rank = models.IntegerField(null=True)
    key = models.UUIDField()

    class Meta:
        app_label, db_table = "queries", "sale"


REFUSED = [
    ("SELECT id::text FROM sale", "CAST", "SELECT CAST(id AS text) FROM sale"),
    ('UPDATE "sale" s SET rank = 1', "AS before", 'UPDATE "sale" AS s SET rank = 1'),
    ("DELETE FROM sale s WHERE s.id = 1", "AS before", "DELETE FROM sale AS s WHERE s.id = 1"),
    ("DELETE FROM sale USING sale AS o WHERE o.id < sale.id", "EXISTS", None),
    ("SELECT id FROM sale WHERE id = ANY('{1}')", "json_each", None),
    ("SELECT ARRAY[1, 2]", "json_array", None),
    ("SELECT * FROM unnest(ARRAY[1])", "json_each", None),
    ("SELECT day - INTERVAL '1 day' FROM sale", "datetime(", None),
    ("SELECT extract(year FROM day) FROM sale", "strftime", None),
    ("SELECT id FROM sale WHERE name ILIKE 'z%'", "icontains", None),
    ("SELECT id FROM sale WHERE name ~ '^Z'", "REGEXP", "SELECT id FROM sale WHERE name REGEXP '^Z'"),
    ("SELECT DISTINCT ON (paid) id FROM sale", "row_number", None),
    ("SELECT id FROM sale FOR UPDATE", "select_for_update", None),
    ("SELECT to_jsonb(id) @> '1' FROM sale", "json_extract", None),
    ("SELECT pg_advisory_xact_lock(1)", "locks", None),
    ("NOTIFY sales", "notices", None),
    ("SELECT reltuples FROM pg_class", "introspection", None),
    ("SELECT id FROM public.sale", "schema", "SELECT id FROM sale ORDER BY id"),
    ("CREATE INDEX hashed ON sale USING hash (name)", "Meta.indexes", None),
    ("TRUNCATE sale", "DELETE FROM", "DELETE FROM sale"),
    ("SET LOCAL statement_timeout = 0", "vendor", None),
    ("DO $$ BEGIN PERFORM 1; PERFORM 2; END $$", "in Python", None),
    ("SELECT pg_backend_pid()", 'OPTIONS["functions"]', None),
    ("SELECT string_agg(name, ',') FROM sale OFFSET 1", "SQLite's syntax", None),
    ("SELECT date_trunc('day', day, 'UTC') FROM sale", "For date_trunc()", None),
    ("SELECT greatest(id, 2) FROM sale", "max(a, b)", "SELECT max(id, 2) FROM sale ORDER BY id"),
    ("SELECT jsonb_set('{}', '{a}', '1') IS NULL", "pg2_jsonb_set", None),
    ("SELECT xmin FROM sale", "SQLite's syntax", None),
    ("(SELECT 1) UNION (SELECT 2)", "SQLite's syntax", "SELECT 1 UNION SELECT 2 ORDER BY 1"),
]
MISREAD = [
    ("SELECT count(*) FROM sale WHERE day >= date_trunc('day', day)", "/* sqlite */", None),
    ("SELECT date(date_trunc('month', day)) FROM sale", "gives text", None),
    ("SELECT coalesce(nullif(paid, paid), 'true') FROM sale", "without quotes", None),
    ("SELECT CAST('2020-01-02' AS date)", "gives a number", None),
    ("SELECT day + 1 FROM sale", "Dates are text", None),
    ("SELECT id, max(day) FROM sale GROUP BY id", "as text", None),
    ("SELECT price / 4 > 2 FROM sale", "decimals", None),
    ("SELECT abs(random() * 1) < 1", "rand()", None),
    ("SELECT name || paid FROM sale", "/* sqlite */", None),
]
FINE = [
    "SELECT id FROM sale WHERE name = 'true' OR name = 'a::b ILIKE now() -- ;' ORDER BY id",
    "SELECT count(*) FILTER (WHERE paid), max(id) FROM sale -- id::text",
    "WITH one(a) AS (SELECT 1), two(b) AS (SELECT 2) SELECT a + b FROM one, two",
    "UPDATE sale AS s SET rank = o.id FROM sale AS o WHERE o.id = s.id AND s.id = 1 RETURNING 1",
    "INSERT INTO sale(id, name, paid, day, price, key) SELECT id, name, paid, day, price, key FROM sale WHERE paid "
    "ON CONFLICT(id) DO UPDATE SET rank = 3",
    "SELECT CAST(id AS varchar(10)), row_number() OVER (ORDER BY id) FROM sale WHERE id IN (1, 2) ORDER BY id",
    "SELECT split_part(name, 'o', 1), char_length(name) FROM sale WHERE paid = '1'",
    "CREATE INDEX by_name ON sale(name)",
    "SELECT id FROM sale WHERE name LIKE '%1%' OR name LIKE 'z%'",
    "SELECT id FROM sale AS s WHERE paid = 'true' AND s.paid='t'",
    "SELECT lower(name) FROM sale ORDER BY rank",
    "SELECT count(*) FROM sale WHERE DATE_TRUNC ('month', day) = '2020-01-01'",
    f"SELECT id FROM sale WHERE key = '{KEY}' ORDER BY rank DESC LIMIT 1",
    "SELECT id / 4 FROM sale WHERE price * 2 = 20 /* sqlite */",
]


def run(sql):
    with rolled_back(), connection.cursor() as cursor:
        for name, rank in (("Zoe", None), ("Émile", 1)):
            AssessedSale.objects.create(
                name=name, paid=not rank, day=date(2020, 1, 2), price=Decimal(10), rank=rank, key=UUID(KEY)
            )
        cursor.execute(sql)
        return cursor.fetchall() if cursor.description else None


@pytest.fixture(scope="module")
def judge(databases):
    with closing(Dialect([register_django_functions], postgresql=True)) as dialect:
        yield lambda sql: list(dialect.judge(RawSql(ast.Constant(sql), sql, Shape.STATEMENTS), is_old=False))


@pytest.mark.parametrize(("sql", "advice", "instead"), REFUSED + MISREAD)
def test_a_finding_is_true_and_its_advice_cures_it(databases, judge, sql, advice, instead):
    (verdict,) = judge(sql)
    expected, seen = databases.answers(lambda: run(sql), AssessedSale)
    assert expected.error is None
    assert seen != expected
    assert verdict.refused == (seen.error is not None)
    assert advice in " ".join(verdict.advice)
    if instead:
        assert judge(instead) == []
        assert databases.answers(lambda: run(instead), AssessedSale)[1] == expected


@pytest.mark.parametrize("sql", FINE)
def test_sql_that_works_alike_is_no_finding(databases, judge, sql):
    assert databases.same(lambda: run(sql), AssessedSale).error is None
    assert judge(sql) == []


@pytest.mark.parametrize("kind", ["serial", "BIGSERIAL", "smallserial", "serial8"])
@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE post (id {})",
        'CREATE TABLE post (a text,\n "my id" {})',
        "ALTER TABLE sale ADD COLUMN number {}",
    ],
)
def test_a_serial_column_is_a_finding_but_a_column_of_that_name_is_not(judge, sql, kind):
    assert any("SERIAL" in advice for each in judge(sql.format(kind)) for advice in each.advice)
    for other in ("ADD COLUMN {} text", "RENAME name TO {}", "ADD x int REFERENCES {}(id)"):
        assert judge(f"ALTER TABLE sale {other.format(kind)}") == []


def test_a_constraint_with_the_name_serial_is_no_finding(judge):
    assert judge("CREATE TABLE post (a int, CONSTRAINT serial CHECK (a > 0))") == []
    assert judge("CREATE TABLE post (a int, CONSTRAINT serial PRIMARY KEY (a))") == []
    assert judge('CREATE TABLE post ("constraint" serial PRIMARY KEY, a varchar (9))') != []


def test_every_rule_applies_to_some_statement(judge):
    others = [
        "SELECT tags[1] FROM post",
        "CREATE TABLE post (id SERIAL)",
        "SELECT name COLLATE {language} FROM sale",
    ]
    statements = [sql for sql, *_ in REFUSED + MISREAD] + others
    assert {rule.advice for rule in RULES} <= {each for sql in statements for each in judge(sql)[0].advice}

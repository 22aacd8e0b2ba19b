"""What `raft assess` says of a statement is what happens when it runs here and on PostgreSQL."""

from __future__ import annotations

import ast
from contextlib import closing
from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest
from django.db import connection, models
from django.db.utils import ConnectionHandler

from django_raftsqlite.ops.assessing.advice import ADVICE
from django_raftsqlite.ops.assessing.dialect import Dialect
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
    ("SELECT pg_advisory_xact_lock(1)", "locks", None),
    ("NOTIFY sales", "notices", None),
    ("LISTEN sales", "notices", None),
    ("SELECT reltuples FROM pg_class", "introspection", None),
    ("CREATE INDEX hashed ON sale USING hash (name)", "Meta.indexes", None),
    ("TRUNCATE sale", "DELETE FROM", "DELETE FROM sale"),
    ("LOCK TABLE sale", "select_for_update", None),
    ("SET LOCAL statement_timeout = 0", "vendor", None),
    ("DO $$ BEGIN PERFORM 1; PERFORM 2; END $$", "in Python", None),
    (
        "CREATE TRIGGER t BEFORE UPDATE ON sale EXECUTE FUNCTION suppress_redundant_updates_trigger()",
        "SQLite's",
        None,
    ),
    ("SELECT pg_backend_pid()", 'OPTIONS["functions"]', None),
    ("SELECT xmin FROM sale", "docs/postgresql.md", None),
    ("SELECT id FROM sale WHERE name SIMILAR TO 'Z%'", "docs/postgresql.md", None),
    ("SELECT id::text FROM sale /* sqlite */", "SQLite's syntax", "SELECT id::text FROM sale ORDER BY id"),
    ("ALTER TABLE sale ALTER COLUMN rank TYPE bigint", "SQLite's syntax", None),
]
FINE = [
    "SELECT id::text FROM sale ORDER BY id",
    'UPDATE "sale" s SET rank = 1',
    "DELETE FROM sale s WHERE s.id = 1",
    "DELETE FROM sale USING sale AS o WHERE o.id < sale.id",
    "SELECT id FROM sale WHERE id = ANY('{1}')",
    "SELECT ARRAY[1, 2]",
    "SELECT * FROM unnest(ARRAY[1])",
    "SELECT day - INTERVAL '1 day', extract(year FROM day) FROM sale",
    "SELECT id FROM sale WHERE name ILIKE 'z%' AND name ~ '^Z'",
    "SELECT DISTINCT ON (paid) id FROM sale ORDER BY paid",
    "SELECT id FROM sale ORDER BY id FOR UPDATE",
    "SELECT to_jsonb(id) @> '1', greatest(id, 2) FROM public.sale ORDER BY id",
    "SELECT string_agg(name, ',') FROM sale OFFSET 1",
    "SELECT jsonb_set('{}', '{a}', '1') IS NULL",
    "(SELECT 1) UNION (SELECT 2) ORDER BY 1",
    "SELECT count(*) FROM sale WHERE day >= date_trunc('day', day)",
    "SELECT date(date_trunc('month', day)) FROM sale",
    "SELECT coalesce(nullif(paid, paid), 'true'), name || paid FROM sale ORDER BY id",
    "SELECT CAST('2020-01-02' AS date), abs(random() * 1) < 1",
    "SELECT day + 1, price / 4 > 2 FROM sale",
    "SELECT id, max(day) FROM sale GROUP BY id ORDER BY id",
    "CREATE VIEW named AS SELECT id::text FROM sale WHERE name ILIKE 'z%'",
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
def judge(databases, tmp_path_factory):
    settings = {"ENGINE": "django_raftsqlite", "NAME": tmp_path_factory.mktemp("unopened") / "db.sqlite3"}
    reading = ConnectionHandler({"default": settings | {"OPTIONS": {"compatibility": "postgresql"}}})["default"]
    with closing(Dialect(reading)) as dialect:
        yield lambda sql: list(dialect.judge(RawSql(ast.Constant(sql), sql, Shape.STATEMENTS), is_old=False))


@pytest.mark.parametrize(("sql", "advice", "instead"), REFUSED)
def test_a_finding_is_true_and_its_advice_cures_it(databases, judge, sql, advice, instead):
    (verdict,) = judge(sql)
    expected, seen = databases.answers(lambda: run(sql), AssessedSale)
    assert expected.error is None
    assert seen.error is not None
    assert verdict.what.partition("` is refused: ")[2] in str(seen.error)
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
    assert any("gives no numbers" in each.what for each in judge(sql.format(kind)))
    for other in ("ADD COLUMN {} text", "RENAME name TO {}", "ADD x int REFERENCES {}(id)"):
        assert judge(f"ALTER TABLE sale {other.format(kind)}") == []


def test_a_constraint_with_the_name_serial_is_no_finding(judge):
    assert judge("CREATE TABLE post (a int, CONSTRAINT serial CHECK (a > 0))") == []
    assert judge("CREATE TABLE post (a int, CONSTRAINT serial PRIMARY KEY (a))") == []
    assert judge('CREATE TABLE post ("constraint" serial PRIMARY KEY, a varchar (9))') != []


def test_each_piece_of_advice_applies_to_some_statement(judge):
    assert set(ADVICE) <= {each for sql, *_ in REFUSED for each in judge(sql)[0].advice}

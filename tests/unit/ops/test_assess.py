"""`raft assess` names what will not carry over, with file and line, while the site still runs on PostgreSQL."""

from __future__ import annotations

import re
from contextlib import closing
from textwrap import dedent

import pytest
from django.db.utils import ConnectionHandler

from django_raftsqlite.backend.configuration.setups import postgresql_setup, sqlite_setup
from django_raftsqlite.ops.assessing.comparisons import Guards, Unused, changed_comparisons
from django_raftsqlite.ops.assessing.dialect import Dialect
from django_raftsqlite.ops.assessing.raw_sql import fallbacks, raw_sql
from django_raftsqlite.ops.assessing.sources import Source
from tests.support.pages import setups
from tests.support.sites import Site


def register_own(registry):
    registry.create_function("own", 1, str)


def dialect_of(folder, **options):
    options["functions"] = f"{__name__}.register_own"
    settings = {"ENGINE": "django_raftsqlite", "NAME": folder / "db.sqlite3", "OPTIONS": options}
    connection = ConnectionHandler({"default": settings})["default"]
    with closing(Dialect(connection)) as found:
        yield found
    assert connection.connection is None
    assert list(folder.iterdir()) == []


@pytest.fixture(scope="module")
def dialect(tmp_path_factory):
    yield from dialect_of(tmp_path_factory.mktemp("unopened"), compatibility="postgresql")


@pytest.fixture(scope="module")
def sqlites(tmp_path_factory):
    yield from dialect_of(tmp_path_factory.mktemp("unopened"))


@pytest.fixture
def parse(tmp_path):
    def parse(code):
        (tmp_path / "code.py").write_text(dedent(code))
        return Source(tmp_path / "code.py")

    return parse


def verdicts(source, dialect):
    found = raw_sql(source, frozenset({"shop_item"}), postgresql=dialect.postgresql)
    return [(sql, each) for sql in found for each in dialect.judge(sql, is_old=False)]


@pytest.mark.parametrize(
    "code",
    [
        "cursor.execute('select a::money from t where b = %s', [1])",
        "connection.cursor().executemany(dedent('UPDATE t x SET a[1] = %(a)s').strip(), rows)",
        "SQL = 'LISTEN x'\ndef f(cursor): cursor.execute(SQL)",
        "for each in ['SELECT 1', 'VACUUM ANALYZE t']: schema_editor.execute(each)",
        "cursor.execute(f'UPDATE {table} x SET a = b::money')",
        "cursor.execute('UPDATE %s x SET a = b::money' % table)",
        "SQL = 'UPDATE {table} x SET a = b::money'; cursor.execute(SQL.format(table=table))",
        "cursor.execute('SELECT missing(a) FROM ' + table + ' WHERE b')",
        "sql = 'SELECT a FROM t'\nsql += ' WHERE b SIMILAR TO %s'\ncursor.execute(sql)",
        "sql = 'SELECT a FROM t WHERE c'\nsql += ' AND missing(b)'\ncursor.execute(sql)",
        "fetch_all('SELECT a FROM t WHERE b IN %s FOR SHARE', [ids])",
        "fetch_all('select a::money from shop_item')",
        "RunSQL([('ALTER INDEX a RENAME TO b', None)], RunSQL.noop)",
        "RunSQL(sql='CREATE FUNCTION f() RETURNS int AS $x$ SELECT 1; SELECT 2; $x$ LANGUAGE sql')",
        "Item.objects.raw('SELECT * FROM t TABLESAMPLE SYSTEM (3)')",
        "RawSQL('missing(a, %s)', [1])",
        "items.extra(where=['a SIMILAR TO %s'])",
        "items.extra({'b': 'missing(a)'})",
        "Func('a', function='MISSING')",
        "Func('a', 'b', function='split_part')",
        "Func('a', template='%(expressions)s::money')",
        "class A(models.Aggregate): pass\nclass B(A): function = 'missing'",
        "class A(Func): arg_joiner = ' <-> '; template = '%(expressions)s'",
        "class A(Lookup):\n def as_sql(self, *_): return '%s SIMILAR TO %s' % (left, right), []",
        "class A(Lookup):\n def as_postgresql(self, *_): return '%s SIMILAR TO %s' % (left, right), []",
        "class A(Func):\n def as_sql(self, *a): return super().as_sql(*a, function='missing')",
        "class A(Func):\n def as_sqlite(self, *a): return self.as_sql(*a, function='initcap_')",
        "class A(Func):\n def as_sqlite(self, *a): return self.as_sql(*a, template='(1::text)')",
        "cursor.execute('SELECT a::text FROM t /* sqlite */')",
        "cursor.execute('SELECT a::text, ifnull(b, 1) FROM t')",
    ],
)
def test_sql_is_found_wherever_a_project_writes_it(parse, dialect, code):
    assert [bool(each.advice) for _, each in verdicts(parse(code), dialect)] == [True]


@pytest.mark.parametrize(
    "code",
    [
        "'''SELECT a::money FROM t'''",
        "label = 'Select a file from the list (or drop it here)'",
        "logger.error('UPDATE of %s failed to SET a value', name)",
        "assert 'SELECT a::money FROM t' in captured",
        "action.execute('not sql')",
        "view(template='shop/item.html', function='missing')",
        "cursor.execute('SELECT own(a), value FROM t, json_each(%s) WHERE b = %s LIMIT %s', values)",
        "cursor.execute(f'SELECT {columns} FROM {table} WHERE a IN ({marks})')",
        "sql = 'UPDATE t'\nsql += ' SET a = 1'\ncursor.execute(sql)",
        "Func('a', function='own'), Func(*many, function='coalesce'), RawSQL('a DESC', [])",
        "Func(function='NOW'), Func('a', b, c, function='jsonb_set'), Func(*many, function='split_part')",
        "class A(Func):\n function = 'missing'\n def as_sqlite(self): pass",
        "class A(Func):\n function = 'missing'\n def as_postgresql(self, *a): return self.as_sql(*a, function='abs')",
        "cursor.execute(f'UPDATE {table} x SET a = b::text WHERE c ILIKE %s AND d = ANY(%s)', values)",
        "fetch_all('SELECT a FROM t WHERE b IN %s', [ids])",
        "cursor.execute(f'SELECT a::text FROM t {join} u ON u.a = t.a')",
        "sql = 'SELECT a FROM t'\nsql += ' WHERE b ILIKE %s'\ncursor.execute(sql)",
        "RawSQL('date_trunc(%s, at)', [unit]), RawSQL('a + b', []), items.extra(where=['a ILIKE %s'])",
        "Func('a', template='%(expressions)s::text'), Func(unit, 'at', function='DATE_TRUNC')",
        "class A(Func): arg_joiner = ' @> '; template = '%(expressions)s'",
        "class A(Lookup):\n def as_sql(self, *_): return '%s ILIKE %s' % (left, right), []",
        "cursor.execute('SELECT %s + %s, generate_series FROM generate_series(%s, %s, %s)', values)",
        "cursor.execute(f\"SELECT '{day}'::date, now() - interval '{n} days', now() - interval '%s days'\", [1])",
        "cursor.execute('SELECT a FROM (SELECT * FROM unknown) AS t')",
        "cursor.execute(f'SELECT a FROM (SELECT {columns} FROM shop_product) AS t')",
        "cursor.execute(f'SELECT a FROM shop_product {joins}')",
        "cursor.execute('SELECT array_append(%s, %s)', values), RawSQL('array_append(%s, %s)', values)",
        "cursor.execute('WITH pg_rows AS (SELECT 1) SELECT %s + %s FROM pg_rows', values)",
        "cursor.execute('EXPLAIN SELECT id::text FROM shop_product')",
    ],
)
def test_other_text_and_sql_that_works_are_no_findings(parse, dialect, code):
    assert [each for _, each in verdicts(parse(code), dialect) if each.advice] == []


@pytest.mark.parametrize(
    "code",
    [
        "def f(sql): cursor.execute(sql)",
        "RunSQL(path.read_text())",
        "cursor.execute(f'SELECT a FROM t {join} u ON u.a = t.a')",
        "RunSQL('CREATE VIEW v AS SELECT a + b, c::text FROM t UNION SELECT * FROM unknown')",
        "SQL = 'SELECT a FROM %s'; cursor.execute(SQL % table)",
    ],
)
def test_sql_that_is_put_together_at_run_time_is_named_as_unseen(parse, dialect, code):
    assert [each.advice for _, each in verdicts(parse(code), dialect)] == [[]]


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("SELECT missing FROM shop_product WHERE id = %s", 'column "missing" does not exist'),
        ("SELECT missing FROM shop_product WHERE {condition}", 'column "missing" does not exist'),
        ("UPDATE shop_product SET missing = %s", 'column "missing" of relation "shop_product" does not exist'),
        ("SELECT id FROM shop_product WHERE id = name", "operator does not exist: "),
        ("SELECT pg_sleep(1), %s + %s, pg_sleep(1)", "the function pg_sleep() is not supported"),
        ("SELECT %s + %s, pg_sleep(1)", "the function pg_sleep() is not supported"),
        ("SELECT %s + %s, 1::money", "a cast to the type money is not supported"),
        ("SELECT %s + %s, a <-> b FROM t", "the operator <-> is not supported"),
        ("SELECT %s + %s, (SELECT 1 FROM pg_class)", "PostgreSQL's catalog pg_class"),
        ("TRUNCATE {table}", "the statement TRUNCATE is not supported"),
    ],
)
def test_a_refusal_that_no_value_can_avoid_has_the_readers_reason(parse, dialect, sql, reason):
    ((_, verdict),) = verdicts(parse(f"cursor.execute(f{sql!r})"), dialect)
    assert f"` is refused: {reason}" in verdict.what


def test_old_sql_may_name_the_columns_of_the_past(parse, dialect):
    (sql,) = raw_sql(parse("RunSQL('UPDATE shop_product SET gone = name + 1')"), frozenset(), postgresql=True)
    assert [len(list(dialect.judge(sql, is_old=each))) for each in (False, True)] == [1, 0]


@pytest.mark.parametrize(
    ("code", "count"),
    [
        ("cursor.execute('select a::text from t where b = %s', [1])", 1),
        ("cursor.execute(f'UPDATE t x SET a = {value}')", 1),
        ("cursor.execute('SELECT missing(a) FROM ' + table + ' WHERE b')", 1),
        ("items.extra(where=['a ILIKE %s'])", 1),
        ("Func('a', 'b', function='own')", 1),
        ("class A(Func):\n function = 'missing'\n def as_postgresql(self): pass", 1),
        ("cursor.execute('SELECT own(name), id + name FROM shop_product WHERE id = %s', [1])", 0),
    ],
)
def test_in_the_sqlite_setup_only_sqlite_judges(parse, sqlites, code, count):
    assert [each.what[:14] for _, each in verdicts(parse(code), sqlites)] == ["SQLite refuses"] * count


@pytest.mark.parametrize(
    ("code", "found"),
    [
        ("class Mixin:\n def as_sqlite(self): pass", [(2, "Mixin")]),
        ("class A(Func):\n as_mysql = as_sqlite = rough", [(2, "A")]),
        ("def as_sqlite(self): pass\nA.as_sqlite = as_sqlite\nsetattr(B, 'as_sqlite', f)", [(2, "A"), (3, "B")]),
        ("class A(Func):\n def as_sqlite(self):  # raftsqlite\n  return super().as_sqlite()", []),
    ],
)
def test_each_fallback_for_sqlite_is_named_until_it_is_marked(parse, code, found):
    assert list(fallbacks(parse(code))) == found


def test_no_statement_is_run(parse, dialect, tmp_path):
    script = f"VACUUM INTO '{tmp_path}/a'; ATTACH '{tmp_path}/b' AS b; PRAGMA query_only = 1; SELECT 1 \0 \ud800"
    verdicts(parse(f"cursor.execute({script!a})"), dialect)
    assert list(tmp_path.iterdir()) == [tmp_path / "code.py"]


def test_each_statement_of_a_script_has_its_line(parse, dialect):
    source = parse("RunSQL('''\nDO $$ BEGIN\nEND $$;\nSELECT 1;\n-- why\nTRUNCATE t;\nTRUNCATE t;''')")
    assert [sql.node.lineno + each.lines for sql, each in verdicts(source, dialect)] == [2, 6, 7]


PREDICATE = "def on_pg(): return 'postgres' in settings.DATABASES['default']['ENGINE']\n"
DECORATOR = "def pg_only(f):\n def wrapper():\n  if on_pg(): f()\n return wrapper\n"


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("if connection.vendor == 'postgresql': RUN", Unused.GUARDED),
        ("if connection.vendor == 'sqlite': pass\nelse: RUN", Unused.GUARDED),
        ("def f():\n if connection.vendor != 'postgresql': return\n RUN", Unused.GUARDED),
        (PREDICATE + "if on_pg() and wanted: RUN", Unused.GUARDED),
        (PREDICATE + DECORATOR + "@pg_only\ndef f(): RUN", Unused.GUARDED),
        ("@skipUnless(connection.vendor == 'postgresql', '')\nclass T:\n def test(self): RUN", Unused.GUARDED),
        ("def undo(): RUN\nRunPython(do, undo)", Unused.BACKWARDS),
        ("UNDO = 'TRUNCATE TABLE t'\nRunSQL('', reverse_sql=UNDO)", Unused.BACKWARDS),
        ("class A:\n def as_postgresql(self): RUN\n def as_sqlite(self): pass", Unused.BACKWARDS),
        ("class A:\n def as_postgresql(self): RUN", None),
        ("def both(): RUN\nRunPython(both, both)", None),
        ("if connection.vendor != 'mysql': RUN", None),
        (PREDICATE + "if on_pg() or wanted: RUN", None),
        ("def f():\n RUN\n if connection.vendor != 'postgresql': return", None),
        ("if getattr(connection, 'compatibility', connection.vendor) == 'postgresql': RUN", None),
        ("if connection.vendor == 'postgresql' or connection.compatibility == 'postgresql': RUN", None),
    ],
)
def test_sql_that_does_not_run_here_is_told_apart(parse, dialect, code, expected):
    source = parse(re.sub(r"\bRUN\b", "cursor.execute('TRUNCATE t')", code))
    ((sql, _),) = verdicts(source, dialect)
    assert Guards([source], postgresql=True).unused(sql.node, source) is expected


@pytest.mark.parametrize(
    ("code", "count"),
    [
        ("connection.vendor == 'postgresql'", 1),
        ("vendor = connections[alias].vendor; vendor in {'sqlite', 'mysql'}", 1),
        ("connection.vendor in ('postgresql', 'sqlite')", 0),
        ("item.vendor == 'acme' or item.vendor == other", 0),
        ("getattr(connection, 'compatibility', connection.vendor) == 'postgresql'", 0),
    ],
)
def test_a_comparison_of_the_vendor_is_named_if_its_result_changes(parse, code, count):
    assert len(list(changed_comparisons(parse(code), postgresql=True))) == count


@pytest.mark.parametrize("page", ["../README.md", "quickstart.md"])
def test_the_manual_has_the_setups_that_commands_print(page):
    found = {re.sub(r"INSTALLED_APPS.*\n", "", dedent(each)).strip() for each in setups(page)}
    assert found == {postgresql_setup(), sqlite_setup()}


SITE = {
    "manage.py": "from django.core.management import *\nexecute_from_command_line()",
    "config.py": """
        import os
        BASE_DIR, SECRET_KEY, MIDDLEWARE = os.path.dirname(__file__), "x", []
        DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
        INSTALLED_APPS = ["django_raftsqlite", "django.contrib.postgres", "shop"]
        DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "HOST": BASE_DIR}}
        DATABASES["default"]["OPTIONS"] = {"sslmode": "require", "isolation_level": 4}
    """,
    "shop/__init__.py": "",
    "shop/models.py": """
        from django.db import models
        class Item(models.Model):
            name = models.TextField()
            class Meta:
                ordering = ["name"]
    """,
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_initial.py": """
        from django.db import migrations, models; TEXT = models.TextField()
        class Migration(migrations.Migration):
            operations = [
                migrations.CreateModel("Item", [("id", models.AutoField(primary_key=True)), ("name", TEXT)]),
                migrations.RunPython(lambda *_: open("ran", "w").close()),
                migrations.RunSQL("SELECT setval('shop_item_id_seq', 100)"),
                migrations.RunSQL("DROP COLLATION IF EXISTS old", "CREATE COLLATION old (LOCALE = 'C')"),
            ]
    """,
}
OBSTACLES = {
    "config.py": """
        DATABASES["reports"] = {**DATABASES["default"], "TEST": {"MIRROR": "default"}}
        ROOT_URLCONF = "shop.urls"
    """,
    "shop/urls.py": "from .models import Item; urlpatterns = list(Item.objects.all())",
    "shop/models.py": """
        from django.contrib.postgres.fields import HStoreField
        from django.contrib.postgres.functions import TransactionNow
        class Member(models.Model):
            profile = HStoreField()
        class Slug(models.Func):
            def as_postgresql(self): pass
        ORDERS = [
            models.functions.Collate("name", "und-x-icu"),
            models.functions.Collate("name", "sv-x-icu"),
        ]
    """,
    "shop/tools.py": """
        def on_postgresql():
            return "postgres" in settings.DATABASES["default"]["ENGINE"]
        raise SystemExit("no file is imported")
    """,
    "scripts/stock.py": """
        cursor.execute("UPDATE shop_item i SET name = name::money")
        cursor.execute("UPDATE shop_item i SET title = 'true'")
        if on_postgresql():
            cursor.execute("SELECT reltuples FROM pg_class")
        cursor.execute(sys.argv[1])
        cursor.execute("UPDATE shop_item i SET name = id::text WHERE name ILIKE %s", ["a%"])
    """,
    "scripts/old.py": "print 'Python 2'",
}


def add(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True, parents=True)
        with (folder / name).open("a") as file:
            file.write(dedent(text).lstrip("\n").rstrip() + "\n")


def manage(folder, *words):
    done = Site(folder, "config").manage(*words, status=None, PYTHONDONTWRITEBYTECODE="1")
    return done.status, done.with_stderr


@pytest.mark.slow
def test_each_obstacle_has_its_place_and_nothing_is_run_or_changed(tmp_path):
    add(tmp_path, SITE)
    add(tmp_path, OBSTACLES)
    before = sorted(tmp_path.rglob("*"))
    status, said = manage(tmp_path, "raft", "assess")
    for expected in (
        '(raftsqlite.E072) DATABASES["reports"]',
        "shop/models.py:9: (raftsqlite.E033)",
        "field__key__contains",
        'shop/tools.py:2: ENGINE will be "django_raftsqlite"',
        "scripts/stock.py:3: `on_postgresql()` will be False.",
        "shop/models.py:7: django.contrib.postgres's TransactionNow",
        "scripts/stock.py:1: `UPDATE shop_item i SET name = name::money` is refused: a cast to the type money",
        "scripts/stock.py:2: `UPDATE shop_item i SET title = ",
        "shop/migrations/0001_initial.py:7: SQLite refuses",
        "keep it behind its condition:\n  scripts/stock.py:4\n",
        "such as:\n  shop/models.py:5\n",
        "scripts/stock.py:5: this SQL is put together at run time",
        "scripts/old.py:1: the file cannot be read",
        "shop/models.py:14: The collation 'sv-x-icu'",
        "no such table: shop_item",
        "9 findings in 10 Python files.",
    ):
        assert expected in said, said
    assert status == 1
    assert "as_postgresql" not in said
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.slow
def test_a_sqlite_site_hears_of_its_options_and_of_the_packages_that_it_names(tmp_path):
    old = '{"ENGINE": "django.db.backends.sqlite3", "NAME": "old.db", "OPTIONS": {"check_same_thread": False}}'
    add(tmp_path, SITE | {"shop/migrations/0001_initial.py": "from django.db.migrations import Migration"})
    add(tmp_path, {"config.py": f"DATABASES['default'] = {old}; import sys; sys.path.append('site-packages')"})
    add(tmp_path, {"site-packages/library/__init__.py": "DATABASES['default']['ENGINE'].endswith('sqlite3')"})
    status, said = manage(tmp_path, "raft", "assess", "library")
    for expected in ("check_same_thread", "library/__init__.py:1: ENGINE", '["ENGINE"] = ', "2 findings"):
        assert expected in said, said
    assert (status, list(tmp_path.glob("old.db*"))) == (1, [])
    assert manage(tmp_path, "raft", "assess", "nowhere")[0] == 2


@pytest.mark.slow
def test_with_the_printed_lines_the_site_migrates_and_nothing_is_left_to_find(tmp_path):
    add(tmp_path, SITE)
    status, said = manage(tmp_path, "raft", "assess", "--try-migrations")
    assert (status, (tmp_path / "ran").exists()) == (1, True), said
    lines = re.findall(r'(?m)^  (DATABASES.*|MIDDLEWARE.*| +"shop\..*|\])$', said)
    add(tmp_path, {"config.py": "\n".join(lines)})
    assert '"isolation_level": "serializable"' in said
    assert manage(tmp_path, "migrate")[0] == 0
    status, said = manage(tmp_path, "raft", "assess")
    assert (status, said.splitlines()[-1]) == (0, "0 findings in 6 Python files."), said


SCRIPT = """/* Zoë's report */
\\timing
CREATE TRIGGER t AFTER UPDATE ON shop_item EXECUTE FUNCTION f();
SELECT name FROM shop_item WHERE id = %(id)s AND name <> '';
TRUNCATE shop_item;
"""


@pytest.mark.slow
def test_deep_folders_and_files_of_sql_are_read_and_what_is_left_out_is_named(tmp_path):
    refused, encodings = "cursor.execute('TRUNCATE t')", ("utf-8", "utf-8-sig")
    others = ("utf-16", "utf-16-le", "cp1252")
    add(tmp_path, SITE | dict.fromkeys(("a/b/c/d/e.py", ".ops/a.py", ".named/a.py", "env/a.py"), refused))
    add(tmp_path, {"env/pyvenv.cfg": "", "dump.sql": "SELECT 1;" * 200_000, "shop/old.sql": "TRUNCATE t"})
    add(tmp_path, {"shop/migrations/0001_initial.py": "FILE = 'shop/old.sql'"})
    add(tmp_path, {"shop/models.py": "class Median(models.Avg):\n    def as_sqlite(self): pass"})
    (tmp_path / "linked").symlink_to(".ops")
    (tmp_path / "circle.py").symlink_to("circle.py")
    for encoding in (*encodings, *others):
        (tmp_path / f"a/{encoding}.SQL").write_text(SCRIPT, encoding, newline="\r\n")
    _, said = manage(tmp_path, "raft", "assess", ".named")
    code, migrations = said.split("Raw SQL in migrations")
    scripts = {f"a/{encoding}.SQL:{line}" for encoding in encodings for line in (2, 3, 5)}
    assert set(re.findall(r"(\S+): (?:SQLite refuses|`.*` is refused)", code)) == {
        "a/b/c/d/e.py:1",
        ".named/a.py:1",
        *scripts,
    }
    assert "shop/models.py:7: Median.as_sqlite()" in code and "shop/old.sql:1" in migrations
    assert re.findall(r"as arguments: (.*)", said) == ["linked", ".ops", "env"]
    assert "dump.sql:1: the file cannot be read: it is taken for a dump" in said
    assert set(re.findall(r"a/(\S+)\.SQL:1: the file cannot be read: it is not text in UTF-8", said)) == set(others)

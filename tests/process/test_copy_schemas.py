"""``raft copy`` with schemas, settings and routers as teams have them."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.postgresql import running_postgresql

from .backed_up_site import Site, directory
from .cluster import wait_until

psycopg = pytest.importorskip("psycopg")

SETTINGS = """
INSTALLED_APPS = ["django_raftsqlite", "django.contrib.contenttypes", "store", "tests.process.arriving"]
del OPTIONS["archive"]
DATABASES["manual"] = {**DATABASES["pg"], "AUTOCOMMIT": False}
DATABASES["styled"] = {**DATABASES["pg"], "OPTIONS": {"options": "-c IntervalStyle=sql_standard -c DateStyle=German"}}
"""
WAITING = "SELECT FROM pg_locks WHERE NOT granted AND locktype = %s"
IN, OUT = "copy --from pg --to default --yes", "copy --from default --to pg --yes"


@pytest.fixture(scope="module")
def server():
    with running_postgresql(standbys=1) as server:
        yield server


@pytest.fixture(scope="module")
def database(server):
    return server.new_database()


@pytest.fixture(scope="module")
def started(tmp_path_factory, database):
    folder = tmp_path_factory.mktemp("schemas")
    with Site(folder, directory(folder / "kept"), f"DATABASES['pg'] = {database}{SETTINGS}") as site:
        site("from tests.process.arriving.models import *", "from unittest import mock", "migrate()")
        site("from django.test import override_settings", "from django_raftsqlite.copying import engines", "0")
        yield site


@pytest.fixture
def site(started):
    """The site, with new tables in "pg" that have a member, three invoices and a refund."""
    pg(started, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    started("call_command('migrate', database='pg', run_syncdb=True, verbosity=0)")
    started("[each.objects.using('pg').create() for each in (Member, Invoice, Invoice, Invoice, Refund)]")
    return started


def pg(site, statement):
    return site(f"sql('pg', {statement!r})")


def assert_equal(site):
    assert site("content('default')") == site("content('pg')")


def test_a_model_is_read_through_a_view_or_a_partition_and_refused_without_a_table(site):
    pg(site, "ALTER TABLE arriving_invoice RENAME TO v2; CREATE VIEW arriving_invoice AS SELECT * FROM v2")
    pg(site, "DELETE FROM v2 WHERE id = 3; CREATE TABLE sales (LIKE arriving_refund) PARTITION BY RANGE (id)")
    pg(site, "ALTER TABLE sales ATTACH PARTITION arriving_refund DEFAULT; CREATE VIEW report AS SELECT 1")
    assert "in default: report, sales, v2." in site.raft(IN)
    assert_equal(site)
    assert site("Invoice.objects.create().pk") == 4, "the sequence behind the view counts"
    assert "arriving.Invoice is managed and needs a table" in site.raft(OUT, status=1)
    pg(site, "DROP VIEW arriving_invoice")
    assert "pg has no table arriving_invoice for arriving.Invoice" in site.raft(IN, status=1)


def test_models_that_a_router_keeps_elsewhere_are_named_and_keep_their_rows(site):
    site(
        "class Router:",
        "    def db_for_write(self, model, **hints): return 'files' if model is Member else None",
        "    def allow_migrate(self, db, app_label, model_name=None, **hints):",
        "        return (db == 'files') == (model_name == 'member')",
        "call_command('migrate', database='files', verbosity=0)",
        "with connections['files'].schema_editor() as editor: editor.create_model(Member)",
        "sql('default', 'DELETE FROM arriving_member')",
    )
    for target, omitted in (("default", "arriving.Member"), ("files", "arriving.Invoice")):
        words = IN.replace("default", target).split()
        status, said = site(f"with override_settings(DATABASE_ROUTERS=[Router()]): ended = raft({words})", "ended")
        assert status == 0 and omitted in said.partition(f"a router keeps them out of {target}")[2]
    assert site("[Member.objects.using(each).count() for each in ('default', 'files')]") == [0, 1]


def test_each_value_arrives_in_the_form_that_its_field_reads(site):
    pg(site, "CREATE DOMAIN flag AS boolean; CREATE DOMAIN state AS flag; CREATE DOMAIN token AS uuid")
    pg(site, "ALTER TABLE arriving_member ALTER active TYPE state, ALTER id TYPE token")
    pg(site, "ALTER TABLE arriving_refund DROP gross, ADD gross int GENERATED ALWAYS AS (id * 7) STORED")
    before = site("content('pg')")
    pg(site, "ALTER TABLE arriving_member ALTER code TYPE uuid USING code::uuid")
    assert "styled computes arriving.Refund.gross, but default will not" in site.raft(IN.replace("pg", "styled"))
    assert site("content('default')") == before
    site.raft(OUT.replace("pg", "styled"))
    assert site("Member.objects.using('pg').get().period == Member().period")
    pg(site, "ALTER TABLE arriving_member ALTER active TYPE int USING 1")
    assert "arriving.Member.active needs a column of the type boolean" in site.raft(IN, status=1)
    pg(site, "ALTER TABLE arriving_member DROP active")
    assert "pg lacks the column arriving_member.active" in site.raft(IN, status=1)


def test_months_and_generated_values_that_differ_are_refused(site):
    pg(site, "UPDATE arriving_member SET period = '1 year -2 mons 3 days'")
    pg(site, "UPDATE arriving_invoice SET total = 10, pieces = 4 WHERE id = 2")
    said = site.raft(IN, status=1)
    assert "'10 mons 3 days' becomes datetime.timedelta(days=303)" in said
    assert "arriving.Invoice.price (key 2): Decimal('2.50') becomes Decimal('2') (1 in this field)" in said


def test_rows_are_committed_without_autocommit_and_no_other_table_or_sequence_suffers(site):
    site.raft(IN)
    pg(site, "CREATE SEQUENCE numbers; TRUNCATE arriving_invoice")
    for table in ("arriving_invoice", "arriving_refund"):
        pg(site, f"ALTER TABLE {table} ALTER id DROP IDENTITY, ALTER id SET DEFAULT nextval('numbers')")
    site.raft(OUT.replace("pg", "manual"))
    assert_equal(site)
    assert pg(site, "SELECT nextval('numbers'), setval('numbers', 50)") == [[4, 50]]
    site.raft(OUT)
    assert pg(site, "SELECT nextval('numbers')") == [[51]], "a table without a model may have used these numbers"
    pg(site, "CREATE TABLE archive () INHERITS (arriving_refund); INSERT INTO archive (text) VALUES ('old')")
    assert "archive in pg inherits from arriving_refund" in site.raft(OUT, status=1)
    assert pg(site, "SELECT text FROM archive") == [["old"]]


def test_rows_that_are_lost_at_the_commit_are_noticed(site):
    site.raft(IN)
    site(
        "from django_raftsqlite.copying.copy import Copy",
        "def run(copy, *arguments, run=Copy.run, **options):",
        "    run(copy, *arguments, **options)",
        "    sql('pg', 'DELETE FROM arriving_refund')",
        "0",
    )
    said = site(f"with mock.patch.object(Copy, 'run', run): ended = raft({OUT.split()})", "ended[1]")
    assert "arriving.Refund now differs" in said and "done" not in said


def test_a_table_that_is_refilled_while_the_copy_begins_arrives_whole(site, database):
    client = {key.lower(): database[key] for key in ("HOST", "PORT", "USER", "PASSWORD")}
    with ThreadPoolExecutor() as pool, psycopg.connect(dbname=database["NAME"], **client) as job:
        # The job begins after the command's first look at the schema.
        site(
            "def take_snapshot(engine, *arguments, take=engines.Postgresql.take_snapshot):",
            "    engine.run('SELECT pg_advisory_lock(1)')",
            "    return take(engine, *arguments)",
            "0",
        )
        job.execute("SELECT pg_advisory_lock(1)")
        patched = f"with mock.patch.object(engines.Postgresql, 'take_snapshot', take_snapshot): raft({IN.split()})"
        copying = pool.submit(site, patched, "0")
        for kind, then in (
            ("advisory", "TRUNCATE arriving_refund; SELECT pg_advisory_unlock(1)"),
            ("relation", "INSERT INTO arriving_refund (text) VALUES ('new')"),
        ):
            wait_until("the copy waits", lambda kind=kind: job.execute(WAITING, [kind]).rowcount or None)
            job.execute(then)
        job.commit()
        copying.result()
    assert site("Refund.objects.get().text") == "new"


def test_a_replica_is_named_and_refused_while_it_is_behind(site, server):
    site(f"connections.settings['replica'] = {{**connections.settings['pg'], 'PORT': {server.standby_port}}}", "0")
    ((written,),) = pg(site, "SELECT pg_current_wal_lsn()")
    replayed = f"SELECT pg_last_wal_replay_lsn() >= '{written}'"
    wait_until("the replica has the tables", lambda: site(f"sql('replica', {replayed!r})")[0][0] or None)
    site("sql('replica', 'SELECT pg_wal_replay_pause()')")
    paused = "sql('replica', 'SELECT pg_get_wal_replay_pause_state()') == [('paused',)] or None"
    wait_until("the replica pauses", lambda: site(paused))
    pg(site, "SET synchronous_commit = on; DELETE FROM arriving_refund")
    words = IN.replace("pg", "replica")
    impatient = "with mock.patch.object(engines, 'monotonic', side_effect=[0, 1e9]):"
    assert "replica that is behind" in site(f"{impatient} ended = raft({words.split()})", "ended[1]")
    site("sql('replica', 'SELECT pg_wal_replay_resume()')")
    assert "replica is a replica" in site.raft(words)
    assert_equal(site)


def test_a_large_value_adds_only_a_few_batches(site):
    pg(site, "ALTER TABLE arriving_refund DROP CONSTRAINT IF EXISTS covering; DROP INDEX covering")
    pg(site, "INSERT INTO arriving_refund (text) SELECT repeat('x', n % 2 * 99) FROM generate_series(1, 2500) n")
    pg(site, "UPDATE arriving_refund SET text = repeat('y', 5000000) WHERE id IN (7, 8)")
    for words, target in ((IN, "Sqlite"), (OUT, "Postgresql")):
        sizes = site(
            f"insert = engines.{target}.insert",
            f"with mock.patch.object(engines.{target}, 'insert', autospec=True, side_effect=insert) as spy:",
            f"    assert raft({words.split()})[0] == 0",
            "[len(each.args[3]) for each in spy.call_args_list if each.args[1] == 'arriving_refund']",
        )
        assert sum(sizes) == 2501 and len(sizes) == 4


def test_what_will_not_carry_over_is_said_before_the_question(site):
    pg(site, "ALTER TABLE arriving_invoice ADD CONSTRAINT few CHECK (pieces < 9)")
    pg(site, 'ALTER TABLE arriving_member ALTER code TYPE varchar(36) COLLATE "und-x-icu"')
    trigger = "BEFORE UPDATE ON arriving_member FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
    pg(site, f"CREATE TRIGGER quiet {trigger}")
    said = site.raft(IN.removesuffix(" --yes"), status=1)
    for part in (
        "does not enforce these constraints: few of arriving.Invoice, covering of arriving.Refund.\n",
        "lacks these triggers: quiet of arriving.Member.",
        "way of comparing text: arriving.Member.code.",
        'default lacks OPTIONS["compatibility"] = "postgresql"',
        "10.00 / 4 is 2: arriving.Invoice.total, arriving.Invoice.price.",
        "another order: arriving.Member.options.",
        "compares a UUID with text: arriving.Member.notes.",
        "add --yes",
    ):
        assert part in said


def test_the_order_of_text_is_named_unless_it_is_that_of_code_points(site):
    for name, locale, named in (("german", "LOCALE_PROVIDER icu ICU_LOCALE 'de'", True), ("c", "", False)):
        pg(site, f"CREATE DATABASE {name} TEMPLATE template0 ENCODING UTF8 LOCALE 'C' {locale}")
        site(f"connections.settings[{name!r}] = {{**connections.settings['pg'], 'NAME': {name!r}}}", "0")
        site(f"call_command('migrate', database={name!r}, run_syncdb=True, verbosity=0)")
        said = site.raft(f"copy --from {name} --to default", status=1)
        assert ("sorts text by the locale de," in said) == ("sorts text" in said) == named

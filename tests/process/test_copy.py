"""``raft copy`` between this backend, a real PostgreSQL and Django's SQLite backend."""

from __future__ import annotations

import pytest

from tests.support.marks import soak
from tests.support.postgresql import running_postgresql

from .backed_up_site import RunningStore, directory

SETTINGS = """
INSTALLED_APPS += ["django.contrib.contenttypes", "django.contrib.auth", "tests.process.copied"]
DATABASES["plain"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "plain.sqlite3"}
DATABASES["master"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "master.sqlite3"}
DATABASES["berlin"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "berlin.sqlite3", "TIME_ZONE": "Europe/Berlin"}
DATABASES["empty"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "empty.sqlite3"}
DATABASES["nameless"] = {"ENGINE": "django.db.backends.sqlite3"}
DATABASES["same"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "./db.sqlite3"}
SILENCED_SYSTEM_CHECKS = ["raftsqlite.E072"]  # so that raft copy itself must refuse "same"
OPTIONS["isolation_level"] = "read committed"
"""
IN, OUT = "copy --from pg --to default --yes", "copy --from default --to pg --yes"


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    folder = tmp_path_factory.mktemp("copy")
    with (
        running_postgresql() as server,
        RunningStore(
            folder, directory(folder / "kept"), f"{SETTINGS}DATABASES['pg'] = {server.new_database()}"
        ) as site,
    ):
        for alias in ("default", "pg", "plain", "master", "berlin"):
            site(f"call_command('migrate', database={alias!r}, run_syncdb=True, verbosity=0)")
        site("from tests.process.copied.models import *", "from unittest import mock", "fill('master')")
        site("from django_raftsqlite.ops.copying import copy as copying, engines", "0")
        run(site, "master", "UPDATE auth_permission SET id = id + 1000")
        yield site


@pytest.fixture
def site(started):
    """The site, with the rows of "master" in "default" and "pg"."""
    started.raft("copy --from master --to default --yes")
    started.raft(OUT)
    return started


def run(site, alias, statement):
    return site(f"sql({alias!r}, {statement!r})")


def test_every_value_survives_each_direction_and_no_code_of_the_models_runs(site):
    original = site("saved.clear()", "content('master')")
    assert site("content('default')") == site("content('pg')") == original
    run(site, "default", "UPDATE copied_thing SET name = 'replaced'")
    assert "done: " in site.raft(IN)
    site.raft("copy --from default --to plain --yes")
    assert site("content('default')") == site("content('plain')") == site("content('pg')") == original
    stored = "SELECT +data, +moment, +hour, +price, +span, favourite_id FROM copied_thing"
    assert run(site, "plain", stored) == run(site, "master", stored)
    assert site("saved") == []
    for alias in ("pg", "default", "plain"):
        assert site(f"Thing.objects.using({alias!r}).create().pk") == 5, "the deleted row's id is not used again"


def test_a_database_with_another_time_zone_gets_the_same_instants(site):
    site.raft("copy --from default --to berlin --yes")
    assert site("Thing.objects.using('berlin').get(pk=1).moment") == "2026-10-25 13:30:00.000001+01:00"


@pytest.mark.parametrize(
    ("source", "change", "message"),
    [
        ("pg", "price = 1234567890123456789.01", "copied.Thing.price (key 2)"),
        ("pg", "price = 123456789012345678.25", "copied.Thing.price (key 2)"),
        soak("pg", "price = 'NaN'", "copied.Thing.price (key 2)"),
        soak("pg", "ratio = 'NaN'", "copied.Thing.ratio (key 2)"),
        soak("pg", "moment = 'infinity'", "copied.Thing.moment (key 2)"),
        ("default", "name = 'longer than the column'", "copied.Thing.name (key 2)"),
        soak("default", "name = 'spaces            '", "copied.Thing.name (key 2)"),
        soak("default", "name = 'a' || char(0)", "copied.Thing.name (key 2)"),
        soak("default", "day = 'soon'", "copied.Thing.day (key 2)"),
        soak("default", "data = '\"\\u0000\"'", "copied.Thing.data (key 2)"),
    ],
)
def test_a_value_that_the_target_cannot_hold_is_named_and_nothing_changes(site, source, change, message):
    run(site, source, f"UPDATE copied_thing SET {change} WHERE id = 2")
    said = site.raft(IN if source == "pg" else OUT, status=1)
    assert message in said and "nothing was changed" in said and "done" not in said
    assert site(f"content({'default' if source == 'pg' else 'pg'!r})") == site("content('master')")


def test_inexact_accepts_rounded_values_and_counts_them(site):
    run(site, "pg", "UPDATE copied_thing SET price = 1234567890123456789.01")
    assert "(3 in this field)" in site.raft(f"{IN} --inexact")
    assert site("Thing.objects.get(pk=1).price") == "1234567890123460000.00"


def test_a_decimal_that_is_an_integer_of_64_bits_keeps_all_its_digits(site):
    run(site, "pg", "UPDATE copied_thing SET price = 123456789012345678")
    site.raft(IN)
    assert site("Thing.objects.get(pk=1).price") == "123456789012345678.00"


def test_wrong_aliases_and_different_schemas_are_refused(site):
    for words, message in {
        "--from typo --to default": "DATABASES has default, ",
        "--from nameless --to default": "supply the NAME",
        "--from default --to same": "the same database",
        "--from pg --to plain": 'ENGINE is "django_raftsqlite"',
        "--from default --to empty": "empty lacks 14 of the other database's migrations",
        "--from empty --to default": "empty lacks 14",
        "--from empty --to files": "share no model's table",
    }.items():
        assert message in site.raft(f"copy {words} --yes", status=1)
    run(site, "default", "ALTER TABLE copied_log ADD COLUMN extra")
    assert "pg lacks the column copied_log.extra" in site.raft(OUT, status=1)
    run(site, "default", "ALTER TABLE copied_log DROP COLUMN extra")
    run(site, "pg", "ALTER TABLE copied_log RENAME TO away")
    assert "pg has no table for copied.Log" in site.raft(OUT, status=1)
    run(site, "pg", "ALTER TABLE away RENAME TO copied_log")


def test_rows_are_replaced_only_after_the_alias_is_typed(site):
    words = OUT.removesuffix(" --yes")
    assert "add --yes" in site.raft(words, status=1)
    for answer, status in (("yes", 1), ("pg", 0)):
        typing = f"with mock.patch('sys.stdin'), mock.patch('builtins.input', return_value={answer!r}):"
        assert site(f"{typing} ended = raft({words.split()})", "ended[0]") == status


def test_other_tables_are_named_and_only_the_triggers_of_search_tables_fire(site):
    log = "INSERT INTO copied_log (thing_id) VALUES (new.id);"
    run(site, "pg", f"CREATE FUNCTION log() RETURNS trigger AS 'BEGIN {log} RETURN new; END' LANGUAGE plpgsql")
    run(site, "pg", "CREATE TRIGGER log AFTER INSERT ON copied_thing FOR EACH ROW EXECUTE FUNCTION log()")
    run(site, "pg", "CREATE TABLE legacy (thing int REFERENCES copied_thing)")
    run(site, "pg", "ALTER TABLE copied_log ADD COLUMN vector tsvector")
    run(site, "default", "CREATE VIRTUAL TABLE words USING fts5(name)")
    for name, body in (("log", log), ("search", "INSERT INTO words VALUES (new.name);")):
        run(site, "default", f"CREATE TRIGGER {name} AFTER INSERT ON copied_thing BEGIN {body} END")
    said = site.raft(IN)
    assert "default: legacy." in said and "Rebuild them: words." in said and "search index in copied.Log" in said
    assert run(site, "default", "SELECT name FROM words('007')") == [["007"]]
    site.raft(OUT)
    for alias in ("pg", "default"):
        assert site(f"Thing.objects.using({alias!r}).create()", f"Log.objects.using({alias!r}).count()") == 2
    run(site, "pg", "INSERT INTO legacy VALUES (1)")
    assert "legacy" in site.raft(OUT, status=1)
    run(site, "pg", "DROP TABLE legacy")


def test_a_dangling_foreign_key_is_refused(site):
    site.raft("copy --from default --to plain --yes")
    site("with connections['plain'].constraint_checks_disabled(): sql('plain', 'DELETE FROM copied_part')", "0")
    assert "refers to a row that copied_part lacks" in site.raft("copy --from plain --to default --yes", status=1)
    assert site("content('default')") == site("content('master')")


@pytest.mark.parametrize(("source", "target"), [("pg", "default"), ("default", "pg")])
def test_writes_to_the_source_during_the_copy_are_not_seen(site, source, target):
    words = IN if source == "pg" else OUT
    status = site(
        f"other, fill_table = connections.create_connection({source!r}), copying._fill",
        "def disturbed(*arguments):",
        "    other.cursor().execute('UPDATE copied_log SET thing_id = 99')",
        "    return fill_table(*arguments)",
        f"with mock.patch.object(copying, '_fill', disturbed): ended = raft({words.split()})",
        "other.close()",
        "ended[0]",
    )
    assert status == 0
    assert site(f"content({target!r})") == site("content('master')") != site(f"content({source!r})")


def test_rows_that_do_not_arrive_are_noticed_even_with_inexact(site):
    losing = f"with mock.patch.object(engines.Postgresql, 'insert'): ended = raft({[*OUT.split(), '--inexact']})"
    assert "has added or removed rows" in site(losing, "ended[1]")
    assert site("content('pg')") == site("content('master')")


def test_a_write_to_the_cluster_right_after_the_load_is_noticed(site):
    site("def write(alias, caches): return sql(alias, 'DELETE FROM copied_log') or []", "0")
    writing = "with mock.patch('django_raftsqlite.management.backup.backups.empty_caches', write):"
    assert "copied.Log now differs" in site(f"{writing} ended = raft({IN.split()})", "ended[1]")


@pytest.mark.parametrize(("source", "target"), [("pg", "default"), ("default", "berlin")])
def test_a_row_that_breaks_a_constraint_in_sqlite_is_named(site, source, target):
    run(site, target, "CREATE UNIQUE INDEX twins ON copied_thing (name) WHERE name = 'twin'")
    run(site, source, "UPDATE copied_thing SET name = 'twin'")
    assert f"{target} refuses copied.Thing (key 2)" in site.raft(
        f"copy --from {source} --to {target} --yes", status=1
    )
    run(site, target, "DROP INDEX twins")


def test_a_search_table_that_differs_by_backend_keeps_its_rows(site):
    run(site, "default", "ALTER TABLE copied_pair ADD COLUMN body text")
    run(site, "pg", "DELETE FROM copied_pair")
    run(site, "pg", "ALTER TABLE copied_pair ADD body tsvector NOT NULL, ADD body_text text NOT NULL")
    for words in (OUT, IN):
        assert "copied.Pair. Columns not copied: body, body_text." in site.raft(words)
    assert site("content('default')") == site("content('master')")


def test_local_times_stay_as_they_are_without_use_tz(site):
    site("from django.test import override_settings", "connections['pg'].close()")
    moments = "[list(Thing.objects.using(each).order_by('pk').values_list('moment')) for each in ('default', 'pg')]"
    lines = [
        "with override_settings(USE_TZ=False, TIME_ZONE='Asia/Tokyo'):",
        f"    found = [{moments}[0]]",
        f"    for words in {[OUT.split(), IN.split()]}:",
        "        assert raft(words)[0] == 0",
        f"        found += {moments}",
    ]
    before, *after = site(*lines, "found")
    assert after == [before] * 4

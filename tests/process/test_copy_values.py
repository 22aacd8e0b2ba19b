"""``raft copy`` keeps what a site with the PostgreSQL setup reads and finds, or names what is in the way."""

from __future__ import annotations

import pytest

from tests.support.postgresql import running_postgresql

from .backed_up_site import RunningStore, directory

SETTINGS = """
INSTALLED_APPS += ["tests.process.priced"]
del OPTIONS["archive"]
OPTIONS["compatibility"] = "postgresql"
DATABASES["plain"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "plain.sqlite3"}
"""
IN, OUT = "copy --from pg --to default --yes", "copy --from default --to pg --yes"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("values")
    with (
        running_postgresql() as server,
        RunningStore(
            folder, directory(folder / "kept"), f"DATABASES['pg'] = {server.new_database()}{SETTINGS}"
        ) as site,
    ):
        site("from tests.process.priced.models import *", "migrate()")
        site("[call_command('migrate', database=each, run_syncdb=True, verbosity=0) for each in ('pg', 'plain')]")
        yield site


def test_a_decimal_that_raw_sql_has_left_unrounded_arrives_as_the_site_reads_it(site):
    halve = "sql('default', 'UPDATE priced_item SET price = price / 2 /* sqlite */')"
    assert site("only('default', price='2.25')", halve, "1")
    site.raft(OUT)
    assert site("[str(Item.objects.using(each).get().price) for each in ('default', 'pg')]") == ["1.13", "1.13"]


@pytest.mark.parametrize("values", [{"serial": 2**62 + 1}, {"address": "::2:3"}])
def test_a_value_is_found_after_a_copy_in_each_direction(site, values):
    site(f"only('pg', **{values})")
    site.raft(IN)
    assert site(f"Item.objects.filter(**{values}).count()") == 1
    site.raft(OUT)


def test_values_from_plain_sqlite_that_the_setup_cannot_save_or_find_are_named(site):
    site("only('plain', name='too long', pieces=2**40)")
    said = site.raft("copy --from plain --to default --yes", status=1)
    assert "priced.Item.name, row" in said and "priced.Item.pieces, row" in said


def test_a_foreign_key_or_its_action_that_only_postgresql_has_is_named(site):
    site("only('pg')")
    assert "does not enforce" not in site.raft(IN)
    for name, column, action in (("unknown", "pieces", ""), ("acting", "parent_id", "ON DELETE CASCADE")):
        add = f"ALTER TABLE priced_item ADD CONSTRAINT {name} FOREIGN KEY ({column}) REFERENCES priced_item {action}"
        site(f"sql('pg', {add!r})")
    assert "constraints: acting of priced.Item, unknown of priced.Item." in site.raft(IN)

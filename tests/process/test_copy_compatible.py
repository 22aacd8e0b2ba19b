"""``raft copy`` between PostgreSQL and an alias with ``"compatibility": "postgresql"``."""

from __future__ import annotations

import pytest

from tests.support.postgresql import running_postgresql

from .backed_up_site import RunningStore, directory

SETTINGS = """
INSTALLED_APPS += ["django.contrib.contenttypes", "django.contrib.postgres"]
INSTALLED_APPS += ["tests.process.arriving", "tests.process.tagged"]
del OPTIONS["archive"]
OPTIONS["compatibility"] = "postgresql"
DATABASES["pg"]["TIME_ZONE"] = "Asia/Kolkata"
DATABASES["plain"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "plain.sqlite3"}
"""
IN, OUT = "copy --from pg --to default --yes", "copy --from default --to pg --yes"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("compatible")
    with (
        running_postgresql() as server,
        RunningStore(
            folder, directory(folder / "kept"), f"DATABASES['pg'] = {server.new_database()}{SETTINGS}"
        ) as site,
    ):
        site("from tests.process.arriving.models import *", "from tests.process.tagged.models import *", "migrate()")
        site("call_command('migrate', database='pg', run_syncdb=True, verbosity=0)", "fill_posts('pg')")
        yield site


def test_arrays_and_vectors_are_read_and_found_after_a_copy_in_each_direction(site):
    assert site("original = posts('pg')", "original[1]") == [[1]] * 13
    assert "default lacks" not in site.raft(IN)
    assert site("posts('default') == original")
    site("Post.objects.using('pg').all().delete()", "Post.objects.all().delete()", "0")
    site("fill_posts('default')", "sql('default', 'UPDATE tagged_post SET id = id - 3')")
    as_copied_earlier = "UPDATE tagged_post SET grid = '{{1,NULL},{-3,4}}' WHERE id = 1"
    site(f"sql('default', {as_copied_earlier!r})")
    assert "Not copied" not in site.raft(OUT)
    assert site("posts('pg') == original")


@pytest.mark.parametrize(
    "change", ["prices = '{123456789012345678.01}'", "spans = '{1 mon}'", "words = '[0:1]={a,b}'"]
)
def test_an_array_that_would_change_is_named(site, change):
    site(f"sql('pg', {f'UPDATE tagged_post SET {change} WHERE id = 3'!r})")
    assert f"tagged.Post.{change.split()[0]} (key 3)" in site.raft(IN, status=1)
    site(f"sql('pg', 'UPDATE tagged_post SET {change.split()[0]} = NULL WHERE id = 3')")


def test_json_generated_values_and_generic_relations_give_the_same_answers(site):
    site(
        "member = Member.objects.using('pg').create(options={'colour': 'é', 'size': 1.0})",
        "member.notes.create()",
        "Invoice.objects.using('pg').create(total=10, pieces=4).pk",
    )
    assert "does not enforce" not in site.raft(IN)
    assert site("content('default')") == site("content('pg')")
    assert site("Member.objects.filter(options={'colour': 'é', 'size': 1}, notes__id__gt=0).count()") == 1


def test_djangos_sqlite_finds_copied_json_by_an_exact_lookup(site):
    value = {"a": [1e-7, 10**23, "é, b: c"]}
    site("Invoice.objects.all().delete()", "0")  # Django's backend would compute other prices
    site(f"Member.objects.create(options={value})", "from unittest import mock", "0")
    without_arrays = "with mock.patch.object(Post._meta, 'managed', False):"
    site(f"{without_arrays} call_command('migrate', database='plain', run_syncdb=True, verbosity=0)", "0")
    words = ["copy", "--from", "default", "--to", "plain", "--yes"]
    status, said = site(f"{without_arrays} ended = raft({words})", "ended")
    assert status == 0, said
    assert "another order: arriving.Member.options." in said
    assert site(f"Member.objects.using('plain').filter(options={value}).count()") == 1


def test_stored_vectors_are_named_if_the_server_searches_differently(site):
    is_newer = site("connections['pg'].pg_version") >= 180000
    assert ("another version of the stemmer" in site.raft(IN)) == is_newer
    site("sql('pg', 'ALTER ROLE CURRENT_USER SET default_text_search_config = simple')")
    for direction in (IN, OUT):
        (note,) = (line for line in site.raft(direction).splitlines() if "search configuration simple" in line)
        assert note.endswith(": tagged.Post.stored.")
    site("sql('pg', 'ALTER ROLE CURRENT_USER RESET default_text_search_config')")


def test_rows_that_are_older_than_a_column_are_copied_with_its_default(site):
    add = "ALTER TABLE tagged_post ADD weight double precision DEFAULT ({}) NOT NULL"
    site(f"sql('default', {add.format(2)!r})", f"sql('pg', {add.format(7)!r})")
    site.raft(OUT)
    assert site("{row.weight for row in Post.objects.using('pg').raw('SELECT * FROM tagged_post')} == {2}")


def test_fields_that_cannot_work_are_refused(site):
    site("from unittest import mock", "from django_raftsqlite.backend.postgresql.agreement import converting", "0")
    for patch, message in {
        "connection, 'compatibility', 'sqlite'": "Post.words is an array, which needs OPTIONS",
        "Post._meta.get_field('title'), 'db_type', lambda _: 'int4range'": "Post.title has the type int4range",
    }.items():
        status, said = site(
            f"with mock.patch.object({patch}), converting('default'): ended = raft({IN.split()})", "ended"
        )
        assert status == 1 and "nothing was changed" in said and message in said

"""The backup commands on a running site that is several clusters."""

from __future__ import annotations

import json
import re
import shutil
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.nodes import eventually

from .backed_up_site import RunningStore, directory

pytestmark = pytest.mark.timeout(240)


@pytest.fixture
def kept(tmp_path):
    return tmp_path / "kept"


@pytest.fixture
def site(tmp_path, kept):
    with RunningStore(tmp_path / "site", directory(kept)) as made:
        made("migrate()")
        made.raft("backup")
        yield made


def backed_up(kept):
    return sorted(path.parent.name for path in kept.glob("raftsqlite/*/*.json"))


def test_the_commands_cover_every_archived_cluster_unless_they_name_one(site, kept):
    assert backed_up(kept) == ["default", "files"]
    assert "The database files was left out" in site.raft("backup --storage backups --keep 1")
    assert "The database default was left out" in site.raft("backup --database files")
    assert backed_up(kept) == ["default", "files", "files"]
    listed = json.loads(site.raft("backups --format json"))
    assert [each["manifest"]["alias"] for each in listed] == backed_up(kept)
    assert site.raft("drill").count("The drill passed") == 2
    for path in kept.glob("raftsqlite/files/*.sqlite3"):
        path.write_bytes(b"damaged")
    assert re.search("The drill passed: default.*files: the drill failed", site.raft("drill", status=1), re.S)
    site("order('Anna', 'a.jpg')")
    for time in re.findall(r"^default-\S+ +(\S+)", site.raft("backups"), re.M):
        site.raft(f"restore --to {time} --yes")
    assert site("photos()") == {}


def test_after_each_restore_every_row_finds_its_own_file(site):
    site("order('Anna', 'scan.pdf')", "order('Cleo', 'gone.pdf')")
    annas = site("now()")
    site("cancel('Anna')", "cancel('Cleo')", "order('Bert', 'scan.pdf')", "order('Dora', 'later.pdf')")
    assert site("Order.objects.get(customer__name='Bert').photo.name") == "scan.pdf"
    berts, lineage = site("now()"), site("node_status('files')['lineage']")
    first, second = {"Anna": "of Anna", "Cleo": "of Cleo"}, {"Bert": "of Bert", "Dora": "of Dora"}

    said = site.raft(f"restore --to {annas} --yes")
    assert "stay recoverable for 14 days: 'scan.pdf'" in said and "later log entries" in said
    assert (site("photos()"), site("files.exists('later.pdf')")) == (first, True)
    annas_again = site("now()")
    site.raft(f"restore --storage backups --to {berts} --yes")
    assert site("photos()") == second
    (cure,) = re.findall("raft (files restore .*)", site.raft(f"restore --database default --to {annas_again} --yes"))
    site.raft(cure)
    assert site("photos()") == first
    assert site("node_status('files')['lineage']") == lineage

    # A file that was swept is reported, and its row never gives the later file with that name.
    annas = site("files.keep_deleted = 0", "now()")
    site("from django_raftsqlite.storage import history", "history.SLACK_SECONDS = 0.0", "cancel('Anna')")
    site.raft("files sweep")
    site("order('Emil', 'scan.pdf')")
    assert re.search("files lacks files that rows refer to.*'scan.pdf'", site.raft(f"restore --to {annas} --yes"))
    assert site("photos()") == {**first, "Anna": None}


def test_a_restore_waits_for_the_archive_or_refuses(tmp_path, kept):
    with RunningStore(tmp_path / "site", directory(kept), "OPTIONS['archive']['interval'] = 1") as site:
        site("migrate()")
        site.raft("backup")
        site("archived()", "order('Anna', 'a.jpg')")
        site.raft(f"restore --to {site('now()')} --yes")
        assert site("photos()") == {"Anna": "of Anna"}
        site(
            "from django_raftsqlite.ops.backups.places import StoragePlace",
            "StoragePlace.write = lambda *_: 1 / 0",
            "order('Bert', 'b.jpg')",
        )
        assert "nothing was changed" in site.raft(f"restore --to {site('now()')} --yes --timeout 1", status=1)
        assert site("Order.objects.count()") == 2


@pytest.mark.parametrize(
    ("mistake", "named", "verbs"),
    [
        ("STORAGES['default']['OPTIONS']['database'] = 'nope'", "STORAGES.*'nope'", ["restore"]),
        ("STORAGES['default']['OPTIONS']['max_bytes'] = '1 GB'", "STORAGES.*max_bytes", ["restore", "load"]),
        ("CACHES['default']['LOCATION'] = 'nope'", "CACHES.*'nope'", ["restore", "load"]),
    ],
    ids=["the database of files", "an option of files", "the database of a cache"],
)
def test_a_wrong_setting_stops_a_restore_before_any_row_changes(tmp_path, kept, mistake, named, verbs):
    with RunningStore(tmp_path / "site", directory(kept)) as site:
        site("migrate()")
        site.raft("backup")
        before = site("now()")
        site.raft(f"restore --to {before} --into past.sqlite3")
        site("Customer.objects.create(name='Anna')", "archived()")
    lines = {"restore": f"restore --to {before} --yes", "load": "load past.sqlite3 --yes"}
    with RunningStore(tmp_path / "site", directory(kept), mistake) as site:
        for verb in verbs:
            with pytest.raises(AssertionError, match=f"ImproperlyConfigured: {named}"):
                site.raft(lines[verb])
            assert site("connection.cursor().execute('SELECT name FROM store_customer').fetchall()") == [["Anna"]]


def test_a_row_comes_back_with_what_was_deleted_along_with_it(site):
    key = site("order('Anna', 'scan.pdf')")
    site(
        f"Gift(order_ptr_id={key}, wish='soon').save_base(raw=True)",
        f"Line.objects.create(order_id={key})",
        f"Order.objects.get(pk={key}).watchers.add(Customer.objects.create(name='Cleo'))",
        "connection.cursor().execute('ALTER TABLE store_line DROP COLUMN note')",
    )
    placed, before = site("Order.objects.get().placed"), site("now()")
    site("connection.cursor().execute('ALTER TABLE store_line ADD COLUMN note')")
    site("cancel('Anna')", "order('Bert', 'scan.pdf')")

    assert "had no row 99" in site.raft(f"rows store.Order {key} 99 --to {before}", status=1)
    assert "such as shop.Order 4711" in site.raft(f"rows Order {key} --to {before}", status=1)
    site.raft(f"rows store.Order {key} --to {before}")
    assert site("photos()") == {"Anna": "of Anna", "Bert": "of Bert"}
    assert site("list(Gift.objects.values_list('wish', 'placed', 'line__note', 'watchers__name'))") == [
        ["soon", placed, "none", "Cleo"]
    ]
    site("Gift.objects.update(wish='damaged')")
    assert "Add --overwrite" in site.raft(f"rows store.Gift {key} --to {before}", status=1)
    site.raft(f"rows store.Gift {key} --to {before} --overwrite")
    assert (site("Gift.objects.get().wish"), site("photos()")["Anna"]) == ("soon", "of Anna")


def test_the_drill_runs_once_a_week_where_there_is_room_and_status_tells(site, kept):
    night = "backup --nightly 03:00 --drill"
    site(
        "from django_raftsqlite.core.node.log import archive_watch",
        "from django_raftsqlite.core.node.telemetry import measures",
        "archive_watch.READ_INTERVAL_SECONDS = measures.DISK_CHECK_INTERVAL_SECONDS = 0",
        "import shutil",
        "usage = shutil.disk_usage",
        "from django_raftsqlite.management.backup import drills",
        "drills.shutil = type('Full', (), {'disk_usage': lambda path: usage(path)._replace(free=10**6)})",
        "node_status('cache')",
    )
    assert "was skipped on this machine" in site.raft(night)
    eventually(lambda: "The weekly drill was skipped" in site.raft("status"), "status names the skipped drill")
    site("drills.shutil = shutil", "None")
    assert site.raft(night).count("The drill passed") == 2
    assert "drill" not in site.raft(night)
    eventually(lambda: site.raft("status").startswith("All is well"), "status is content")
    assert len(site.raft("status").splitlines()) <= 12

    (mark,) = kept.glob("raftsqlite/files/drills/*/*")
    mark.rename(mark.with_name(f"{datetime.now(UTC) - timedelta(days=7):%Y%m%dT%H%M%SZ}-passed"))
    next(kept.glob("raftsqlite/files/*.gz")).write_bytes(b"damaged")
    assert "files: the drill failed" in site.raft(night)
    assert "drill" not in site.raft(night)
    assert "(files): The last drill failed" in site.raft("status")


def test_status_names_a_database_that_has_data_and_no_archive(tmp_path, kept):
    with RunningStore(tmp_path / "site", directory(kept), "DATABASES['files']['OPTIONS']['archive'] = False") as site:
        site("migrate()")
        assert "no archive" not in site.raft("status")
        site("order('Anna', 'a.jpg')")
        assert "The database files has data and no archive" in site.raft("status")
        assert "The database files was left out: it has no archive" in site.raft("backup")
        assert backed_up(kept) == ["default"]


def test_rows_come_back_as_they_were_stored_and_cleared_references_are_set_again(tmp_path, kept):
    with RunningStore(tmp_path / "site", directory(kept), "INSTALLED_APPS += ['tests.process.copied']") as site:
        site("migrate()", "from tests.process.copied.models import *", "import time", "fill('default')")
        site.raft("backup")
        original, before = site("content('default')"), site("now()")
        site("Thing.objects.filter(pk=2).delete()")
        assert "again:\n  copied.Thing.favourite 1, 3" in site.raft(f"rows copied.Proxy 2 --to {before}")
        part = site("Pair.objects.all().delete()", "Part.objects.get().pk")
        site.raft(f'rows copied.Pair ["{part}","2026-01-01"] --to {before}')
        assert (site("content('default')"), site("saved")) == (original, [])


def test_an_inherited_row_comes_back_with_its_parent_and_the_defaults_of_newer_columns(tmp_path, kept):
    with RunningStore(tmp_path / "site", directory(kept), "INSTALLED_APPS += ['tests.process.copied']") as site:
        site("migrate()", "from tests.process.copied.models import *", "import time", "fill('default')")
        site("sql('default', 'ALTER TABLE copied_thing DROP COLUMN name')")
        site.raft("backup")
        before = site("now()")
        site("sql('default', 'ALTER TABLE copied_thing ADD COLUMN name')", "Special.objects.all().delete()")
        site.raft(f"rows copied.Special 3 --to {before}")
        assert site("list(Special.objects.values_list('pk', 'name'))") == [[3, ""]]


def test_a_damaged_backup_is_replaced_by_the_one_before_and_the_archive(site, kept):
    for name in ("Anna", "Bert"):
        site(f"order({name!r}, 'a.jpg')")
        site.raft("backup --compress")
    moment = site("order('Cleo', 'c.jpg')", "now()")
    for path in kept.glob("raftsqlite/default/*.gz"):
        path.write_bytes(path.read_bytes()[:100])
    assert site.raft(f"restore --to {moment} --yes").count("is damaged") == 2
    assert list(site("photos()")) == ["Anna", "Bert", "Cleo"]
    site.raft("restore --yes")
    assert list(site("photos()")) == ["Anna", "Bert"]
    assert "is damaged" in site.raft(f"restore {path} --yes", status=1), "a named backup has no substitute"
    assert "is damaged" in site.raft("drill", status=1)

    alone = shutil.copytree(kept / "raftsqlite/default", kept / "alone", ignore=shutil.ignore_patterns("log"))
    (alone / "log").mkdir()
    with RunningStore(kept.parent / "new", directory(kept.parent / "unused")) as new:
        assert "ends before the damaged" in new.raft(f"restore {alone} --into past/", status=1)
    assert "To accept the loss" in site.raft(f"restore {alone} --yes", status=1)
    assert list(site("photos()")) == ["Anna", "Bert"]
    site.raft(f"restore {min(alone.glob('*.sqlite3'))} --yes")
    assert site("photos()") == {}


def test_a_backup_leaves_the_node_its_reserve(site, kept):
    site(
        "import os, pathlib, shutil",
        "from django_raftsqlite.ops.backups.taking import RESERVE_BYTES",
        "from django_raftsqlite.core.sqlite.file import copying",
        "from types import SimpleNamespace",
        "connection.cursor().execute('CREATE TABLE noise AS SELECT randomblob(6000000)')",
        "def usage(_):",
        "    used = sum(path.stat().st_size for each in counted for path in pathlib.Path('..').glob(each))",
        "    return SimpleNamespace(free=RESERVE_BYTES + room - used)",
        "copying.shutil, room, counted = SimpleNamespace(disk_usage=usage), 9_000_000, ['site/*.raft/backup-*/*']",
        "0",
    )
    assert "stays uncompressed" in site.raft("backup --database default --compress")
    site.raft("drill --database default")
    assert "MiB are needed" in site.raft("backup named.gz --compress", status=1)
    before = sorted(kept.glob("raftsqlite/default/*"))
    site("counted.append('kept/raftsqlite/default/*.sqlite3')", "room += 6_000_000", "0")
    assert "cannot be written" in site.raft("backup --database default", status=1)
    assert sorted(kept.glob("raftsqlite/default/*")) == before
    site("room = 0", "0")
    assert "copying" not in site.raft("backup --database default", status=1)


def test_files_of_backups_are_private(tmp_path, kept):
    with RunningStore(tmp_path / "site", directory(kept)) as site:
        site("migrate()")
        site.raft("backup")
        site("archived()")
    assert {path.stat().st_mode & 0o777 for path in kept.rglob("*") if path.is_file() and path.stat().st_size} == {
        0o600
    }


def test_nothing_is_stored_among_the_uploads(tmp_path, kept):
    with RunningStore(tmp_path / "site", directory(kept), f"MEDIA_ROOT = {str(tmp_path)!r}") as site:
        assert "visitors could download" in site.raft("backup --database default", status=1)
    assert [path for path in kept.rglob("*") if path.is_file()] == []

"""``raft backup --nightly``, which ``raft serve`` runs: what it takes, what it removes, and when it holds back."""

from __future__ import annotations

import json
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.ops.backups.keeping import find_backups
from django_raftsqlite.ops.backups.places import Folder
from tests.support.sites import Site

SETTINGS = """
SECRET_KEY = "x" * 50
INSTALLED_APPS = ["django_raftsqlite"]
STORAGES = {"backups": {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": "../kept"}}}
CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}
ARCHIVE = {"archive": {"storage": "backups"}}
DATABASES = {
    "files": {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default"}},
    "default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3", "OPTIONS": ARCHIVE},
    "cache": {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default", "port_offset": 200}},
}
"""
PRELUDE = """
import django
django.setup()
from django.core.management import call_command
from django.db import connections
def raft(line): call_command("raft", *line.split())
def migrate():
    for connection in connections.all(): connection.cursor().execute("CREATE TABLE t(x)")
"""
NIGHTLY = "raft('backup --nightly 03:00 --keep 1')"


def run(machine: Path, *lines: str, status: int = 0) -> str:
    site = Site(machine, files={"settings.py": SETTINGS})
    return site.run("-c", "\n".join([PRELUDE, *lines]), status=status).with_stderr


def manifests(folder: Path, alias: str = "default") -> dict[Path, Any]:
    return {path: json.loads(path.read_text()) for path in (folder / "kept/raftsqlite" / alias).glob("*.gz.json")}


def a_day_passes(folder: Path) -> None:
    for path, manifest in manifests(folder).items():
        earlier = datetime.fromisoformat(manifest["time"]) - timedelta(hours=25)
        path.write_text(json.dumps({**manifest, "time": earlier.isoformat()}))


@pytest.mark.timeout(240)
def test_one_backup_is_taken_each_night_and_only_nightly_ones_displace_it(tmp_path: Path) -> None:
    machine, by_hand = tmp_path / "machine", "raft('backup --storage backups --compress --keep 1')"
    run(machine, NIGHTLY, status=75)
    assert manifests(tmp_path) == {}
    said = run(machine, "migrate()", NIGHTLY, NIGHTLY, by_hand)
    assert [line.split()[4].partition("-")[0] for line in said.splitlines() if "took" in line] == ["default", "files"]
    first = {manifest["schedule"]: path for path, manifest in manifests(tmp_path).items()}
    assert set(first) == {"nightly", None}

    a_day_passes(tmp_path)
    run(machine, NIGHTLY)
    second = {manifest["schedule"]: path for path, manifest in manifests(tmp_path).items()}
    assert len(manifests(tmp_path)) == 2
    assert second[None] == first[None]
    assert second["nightly"] != first["nightly"]
    (follower,) = manifests(tmp_path, "files").values()
    assert follower["time"] >= manifests(tmp_path)[second["nightly"]]["time"]


@pytest.mark.timeout(240)
def test_a_backup_that_an_older_release_took_in_the_same_second_is_not_taken_again(tmp_path: Path) -> None:
    run(tmp_path / "machine", "migrate()", NIGHTLY)
    ((site, newer),), ((files, older),) = manifests(tmp_path).items(), manifests(tmp_path, "files").items()
    second = datetime.fromisoformat(newer["time"]).replace(microsecond=0)
    site.write_text(json.dumps({**newer, "time": second.replace(microsecond=1000).isoformat()}))
    files.write_text(json.dumps({**older, "time": second.isoformat()}))
    assert "took" not in run(tmp_path / "machine", NIGHTLY)


@pytest.mark.timeout(240)
def test_backups_of_one_second_keep_their_order_if_an_older_release_took_the_later_one(tmp_path: Path) -> None:
    run(tmp_path / "machine", "migrate()", *["raft('backup --database default --compress')"] * 2)
    by_index = sorted(manifests(tmp_path).items(), key=lambda each: each[1]["index"])
    for (path, manifest), time in zip(by_index, ["03:00:00.100", "03:00:00"], strict=True):
        path.write_text(json.dumps({**manifest, "time": f"2026-11-20T{time}+00:00"}))
    found = find_backups(Folder(tmp_path / "kept/raftsqlite/default", 0o600))
    assert [each.name for each in found] == [manifest["file"] for _, manifest in by_index]


@pytest.mark.timeout(240)
def test_the_replacement_of_a_lost_database_is_not_backed_up_before_it_is_restored(tmp_path: Path) -> None:
    run(
        tmp_path / "lost",
        "migrate()",
        "connections['default'].cursor().execute('INSERT INTO t VALUES (42)')",
        NIGHTLY,
    )
    (real,) = manifests(tmp_path)
    assert "belong to another database" in run(tmp_path / "new", "migrate()", NIGHTLY, status=1)
    assert list(manifests(tmp_path)) == [real]
    assert real.stem in run(tmp_path / "new", "raft('restore --storage backups --yes')", status=1)

    read = "print('found', connections['default'].cursor().execute('SELECT x FROM t').fetchall())"
    first_of_files = "raft('backup --storage backups --database files')"
    said = run(
        tmp_path / "new", f"raft('restore {real.stem} --storage backups --yes')", read, first_of_files, NIGHTLY
    )
    assert "found [(42,)]" in said
    assert len(manifests(tmp_path)) == 2
    assert real.exists()

"""Backups and the archive when a site gets another SQLite, for which another name of the build stands in."""

from __future__ import annotations

import json
import shutil

from tests.support.sites import Site

SETTINGS = """
SECRET_KEY, INSTALLED_APPS = "x" * 50, ["django_raftsqlite"]
STORAGES = {"backups": {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": "../kept"}}}
ARCHIVE = {"archive": {"storage": "backups", "interval": 0.1}}
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3", "OPTIONS": ARCHIVE}}
"""
PRELUDE = """
import django, pathlib
django.setup()
from django.core.management import call_command
from django.db import connection
from django_raftsqlite.status import node_status
from tests.process.cluster import wait_until
def raft(line): call_command("raft", *line.split())
def sql(text): return connection.cursor().execute(text).fetchall()
"""
OLD_SQLITE = """
from django_raftsqlite.core.node import host
from django_raftsqlite.core.sqlite.replay import digest
host.sqlite_build, digest.by_key = lambda _: "3.1.4 (abacus, 0)", lambda changeset, _: changeset[::-1]
sql("CREATE TABLE t(x)")
raft("backup --nightly 03:00")
sql("INSERT INTO t VALUES ('old')")
"""
ARCHIVED = "wait_until('all is archived', lambda: node_status()['archive']['behind'] == 0)"
BACKED_UP = "wait_until('a second backup', lambda: len([*pathlib.Path('../kept').rglob('*.gz.json')]) == 2, 60)"


def run(machine, *lines, status=0):
    site = Site(machine, files={"settings.py": SETTINGS})
    return site.run("-c", "\n".join([PRELUDE, *lines]), status=status).with_stderr


def test_a_backup_follows_the_switch_and_until_then_the_error_says_what_to_install(tmp_path):
    machine, other = tmp_path / "machine", tmp_path / "other"
    run(machine, OLD_SQLITE, ARCHIVED)
    assert "run `pip install 'apsw==3.1.4.*'`" in run(other, "raft('restore --noinput')", status=1)
    shutil.rmtree(other)

    run(machine, "sql('SELECT 1 FROM t')", BACKED_UP, "sql(\"INSERT INTO t VALUES ('new')\")", ARCHIVED)
    manifests = [json.loads(path.read_text()) for path in (tmp_path / "kept").rglob("*.gz.json")]
    assert [each["schedule"] for each in manifests] == ["nightly"] * 2
    assert "[('old',), ('new',)]" in run(other, "raft('restore --noinput')", "print(sql('SELECT x FROM t'))")

"""django-dbbackup's commands, with the connector and the settings of the manual."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.support.projects import block
from tests.support.sites import Site

pytest.importorskip("dbbackup")

SETTINGS = """
SECRET_KEY, USE_TZ, DEFAULT_AUTO_FIELD = "invented", True, "django.db.models.BigAutoField"
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3"}}
INSTALLED_APPS = ["django_raftsqlite", "dbbackup", "shop"]
STORAGES = {"dbbackup": {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": "kept"}}}
"""
MODELS = """
from django.db import models

class Visible(models.Manager):
    def get_queryset(self):
        return super().get_queryset().filter(archived=False)

class Note(models.Model):
    archived = models.BooleanField(default=False)
    written = models.DateTimeField(default="2026-03-01T10:00:00.123456Z")
    objects, everything = Visible(), models.Manager()
"""
NOTES = "print([(note.pk, note.archived, note.written.microsecond) for note in Note.everything.order_by('pk')])"
REFUSED = """
from django.core.management import CommandError, call_command
for command in {!r}:
    try:
        call_command(*command.split(), "--noinput", verbosity=0)
    except CommandError as error:
        print(error)
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    settings = SETTINGS + block("backup.md", "DBBACKUP_CONNECTOR_MAPPING")
    with Site(tmp_path, files={"settings.py": settings, "shop/__init__.py": "", "shop/models.py": MODELS}) as site:
        site.manage("migrate", "--run-syncdb")
        site.shell("Note.everything.create(); Note.everything.create(archived=True)")
        yield site


def test_a_restore_brings_back_exactly_the_rows_of_the_backup_and_gives_out_no_id_again(site: Site) -> None:
    site.manage("dbbackup", "--compress")
    site.shell("Note.everything.all().delete(); Note.everything.create()")
    site.manage("dbrestore", "--uncompress", "--noinput")
    assert site.shell(f"Note.everything.create(); {NOTES}") == str(
        [(1, False, 123456), (2, True, 123456), (4, False, 123456)]
    )
    last = site.shell("from django_raftsqlite import node_status; Note.objects.count(); print(node_status())")
    assert "'last_backup': None" in last, "nobody here knows whether the dump has reached its storage"


def test_a_machine_without_a_database_restores_a_backup(site: Site) -> None:
    site.manage("dbbackup")
    site.use("new_machine", 'DATABASES["default"]["NAME"] = "new.sqlite3"')
    site.manage("dbrestore", "--noinput")
    assert site.shell(NOTES) == str([(1, False, 123456), (2, True, 123456)])


def test_a_part_of_the_database_and_a_wrong_file_are_refused_and_change_nothing(site: Site) -> None:
    site.manage("dbbackup", "--output-path", "whole.zip")
    site.write({"other.zip": "[]"})
    with ZipFile(site.folder / "whole.zip") as whole, ZipFile(site.folder / "changed.zip", "w") as changed:
        for name in whole.namelist():
            changed.writestr(name, whole.read(name).replace(b"10:00:00.123456", b"11:00:00.123456"))
    refusals = {
        "dbbackup --exclude-tables shop_note": "leave out --exclude-tables",
        "dbbackup --schema public": "leave out --schema",
        "dbrestore --input-path whole.zip --no-drop": "leave out --no-drop",
        "dbrestore --input-path other.zip": "did not write it",
        "dbrestore --input-path changed.zip": "does not match its manifest",
    }
    said = site.shell(f"Note.everything.filter(pk=1).delete()\n{REFUSED.format([*refusals])}\n{NOTES}")
    assert [each for each in refusals.values() if each not in said] == []
    assert said.endswith("[(2, True, 123456)]")
    assert not list(site.folder.glob("kept/*"))


def test_without_the_connector_a_check_stops_the_backup_and_names_the_setting(site: Site) -> None:
    site.use("without", "del DBBACKUP_CONNECTOR_MAPPING")
    assert block("backup.md", "DBBACKUP_CONNECTOR_MAPPING").strip() in site.manage("dbbackup", status=1).stderr
    assert not list(site.folder.glob("kept/*"))

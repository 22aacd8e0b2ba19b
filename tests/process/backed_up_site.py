"""A single-machine site with a database, a cache and uploads, whose process runs the code that a test sends."""

from __future__ import annotations

import json
import zlib
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.support.sites import Site

SETTINGS = """
SECRET_KEY, USE_TZ, TIME_ZONE = "x" * 50, True, "UTC"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = ["django_raftsqlite", "store"]
OPTIONS = {"timeout": 30, "archive": {"storage": "backups", "interval": 0.1}}
DATABASES = {
    "default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3", "OPTIONS": OPTIONS},
    "cache": {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default"}},
    "files": {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default", "port_offset": 200}},
}
CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}
STORAGES = {"default": {"BACKEND": "django_raftsqlite.storage.GroupStorage", "OPTIONS": {"reserve_bytes": 0}}}
"""
MODELS = """
from django.db import models
class Customer(models.Model):
    name = models.TextField()
class Order(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    photo = models.FileField()
    placed = models.DateTimeField(auto_now_add=True)
    watchers = models.ManyToManyField(Customer, related_name="+")
class Gift(Order):
    wish = models.TextField()
class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    note = models.TextField(default="none")
"""
SERVER = """
import io, json, sys, time, traceback
from datetime import UTC, datetime
import django
django.setup()
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage as files
from django.core.management import CommandError, call_command
from django.db import connection
from django_raftsqlite import node_status
from django_raftsqlite.ops.backups import archived_log
from store.models import *
archived_log.POLL_SECONDS = 0.05

def raft(words):
    said, status = io.StringIO(), 0
    try:
        call_command("raft", *words, stdout=said, stderr=said)
    except CommandError as error:
        status = error.returncode
        said.write(str(error))
    except SystemExit as end:
        status = end.code
    return status, said.getvalue()

def migrate():
    call_command("migrate", run_syncdb=True, verbosity=0)

def order(name, photo):
    made = Order(customer=Customer.objects.create(name=name))
    made.photo.save(photo, ContentFile(f"of {name}"))
    return made.pk

def cancel(name):
    for each in Order.objects.filter(customer__name=name):
        files.delete(each.photo.name)
    Customer.objects.filter(name=name).delete()

def photos():
    found = Order.objects.values_list("customer__name", "photo")
    return {name: files.open(photo, "r").read() if files.exists(photo) else None for name, photo in found}

def now():
    time.sleep(0.002)  # the log's clock counts milliseconds
    moment = datetime.now(UTC).isoformat()
    time.sleep(0.002)
    return moment

def archived():
    while any(node_status(alias)["archive"]["behind"] != 0 for alias in ("default", "files")):
        time.sleep(0.02)

for line in sys.stdin:
    *statements, last = json.loads(line)
    try:
        exec("\\n".join(statements))
        print(json.dumps([True, eval(last)], default=str), flush=True)
    except Exception:
        print(json.dumps([False, traceback.format_exc()]), flush=True)
"""
ALONE = """del DATABASES['cache'], DATABASES['files'], CACHES
STORAGES['default'] = {'BACKEND': 'django.core.files.storage.InMemoryStorage'}
"""
"""The settings that leave a site with only one database."""


def directory(path: Path) -> dict[str, Any]:
    """Return the entry of STORAGES for a directory."""
    return {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": str(path)}}


def readable(folder: Path, word: bytes) -> set[Path]:
    """Return the files in which somebody without a key finds the word, also if they are compressed and cut off."""
    found = set()
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            data = path.read_bytes()
            if word in (zlib.decompressobj(wbits=31).decompress(data) if data[:2] == b"\x1f\x8b" else data):
                found.add(path)
    return found


class RunningStore(Site):
    """A running site in ``folder``, with backups in ``storage``. ``settings`` is appended to the default settings."""

    def __init__(self, folder: Path, storage: dict[str, Any], settings: str = "") -> None:
        conf = f"{SETTINGS}STORAGES['backups'] = {storage!r}\n{settings}"
        super().__init__(folder, "conf", files={"store/__init__.py": "", "store/models.py": MODELS, "conf.py": conf})
        self._process = self.open_pipes("-c", SERVER)

    def __call__(self, *code: str) -> Any:
        """Run the statements in the site's process, and return the value of the last one, which is an expression."""
        assert self._process.stdin is not None and self._process.stdout is not None
        print(json.dumps(code), file=self._process.stdin, flush=True)
        worked, value = json.loads(self._process.stdout.readline())
        assert worked, value
        return value

    def raft(self, line: str, status: int = 0) -> str:
        """Run ``manage.py raft``, assert that the exit status is ``status``, and return the output."""
        ended, said = self(f"raft({line.split()!r})")
        print(f"$ raft {line}\n{said}")
        assert ended == status, said
        return said

"""A :mod:`.worker` that uses the cluster as the database "files", with verbs that save and read uploads."""

from __future__ import annotations

import hashlib
import json
import os
import random
import signal
import time
from types import SimpleNamespace

from django.conf import settings
from django.core.files import File
from django.core.files.storage import default_storage

from django_raftsqlite.backend.gateway import gateway

from .worker import main

PIECE = 64 * 1024


class Generated(File):
    """A file of incompressible bytes, generated in pieces so that the whole file is never in memory."""

    def __init__(self, seed, size):
        super().__init__(None)
        self.seed, self.size = seed, size

    def chunks(self, chunk_size=None):
        chance = random.Random(self.seed)
        return (chance.randbytes(min(PIECE, self.size - start)) for start in range(0, self.size, PIECE))


def checksum(file):
    digest = hashlib.sha256()
    for piece in file.chunks():
        digest.update(piece)
    return digest.hexdigest()


def save(name, size):
    return default_storage.save(name, Generated(name, size))


def read(name):
    """Return the file's checksum, or None if there is no such file."""
    try:
        with default_storage.open(name) as file:
            return checksum(file)
    except FileNotFoundError:
        return None


def kill_at(write, pid, answered):
    """Kill process ``pid`` at the ``write``-th write from now: after the reply if ``answered``, else in flight."""
    sender = gateway("files").batches
    send, count = sender.send, iter(range(1, 10**9))

    def deadly(*args, **options):
        future = send(*args, **options)
        if next(count) == write:
            del sender.send
            if answered:
                future.result()
            else:
                time.sleep(random.uniform(0, 0.01))  # the write is on the way to the majority's disks
            os.kill(pid, signal.SIGKILL)
        return future

    sender.send = deadly


def sweep(seconds_later):
    """Sweep as if ``seconds_later`` seconds had passed, and return the numbers of remaining files and chunks."""
    store = default_storage.store
    store.database.catch_up()
    store.database.write([("UPDATE raftsqlite_files SET expires = expires - ?", (seconds_later,))])
    store.sweep()
    return [len(store.database.rows(f"SELECT id FROM raftsqlite_files{end}", ())) for end in ("", "_chunks")]


def report_free(size):
    """Make this node report ``size`` bytes of free disk space to the other members."""
    os.statvfs = lambda _: SimpleNamespace(f_bavail=size, f_bfree=size, f_blocks=size, f_frsize=1)


VERBS = {
    "open": lambda: gateway("files").status()["node"],
    "save": save,
    "read": read,
    "kill_at": kill_at,
    "sweep": sweep,
    "report_free": report_free,
    "least_free": lambda: min(disk.free for disk in default_storage.store.database._disks().values()),
}


def finish():
    """Do nothing, because this worker has no background work to stop."""


def configure():
    """Configure Django to use the node described in RAFTSQLITE_DEFAULT as the database "files"."""
    settings.configure(
        DATABASES={
            "default": {},
            "files": {"ENGINE": "django_raftsqlite", **json.loads(os.environ.pop("RAFTSQLITE_DEFAULT"))},
        },
        INSTALLED_APPS=["django_raftsqlite"],
        STORAGES={"default": {"BACKEND": "django_raftsqlite.storage.GroupStorage", "OPTIONS": {"reserve_bytes": 0}}},
        SECRET_KEY="only for tests",
    )


if __name__ == "__main__":
    configure()
    main("tests.process.uploads")

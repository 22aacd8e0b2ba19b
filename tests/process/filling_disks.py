"""A worker process (see :mod:`.worker`) that fills the database "files" with rows or uploads, and frees the space."""

from __future__ import annotations

import io
import os
from concurrent.futures import ThreadPoolExecutor

from django.core.files.storage import default_storage
from django.core.management import call_command
from django.db import OperationalError, connections, transaction

from django_raftsqlite.backend.gateway import gateway
from django_raftsqlite.status import Demands, why_not_ready

from . import uploads
from .worker import main

INSERT = "INSERT INTO note(body) VALUES (%s)"


def sql(text, parameters=()):
    with connections["files"].cursor() as cursor:
        cursor.execute(text, parameters)
        return cursor.fetchall() if cursor.description else cursor.rowcount


def until_refused(write, threads):
    """Call ``write`` in several threads until each gets an error. Return the number of writes, and the errors."""

    def run(_):
        count = 0
        try:
            while True:
                write()
                count += 1
        except OperationalError as error:
            return count, f"{type(error).__name__}: {error}"
        finally:
            connections.close_all()

    with ThreadPoolExecutor(threads) as pool:
        counts, errors = zip(*pool.map(run, range(threads)), strict=True)
    return sum(counts), errors


def import_rows(rows, size):
    with transaction.atomic(using="files"):
        for _ in range(rows):
            sql(INSERT, [os.urandom(size)])


def delete_rows(rows):
    """Delete the oldest rows as Django's admin does, by first inserting a log row in the same transaction."""
    with transaction.atomic(using="files"):
        sql("INSERT INTO history VALUES ('deleted')")
        return sql("DELETE FROM note WHERE id IN (SELECT id FROM note ORDER BY id LIMIT %s)", [rows])


def delete_files(count):
    for name in default_storage.listdir("")[1][:count]:
        default_storage.delete(name)
    default_storage.store.database.catch_up()
    store = default_storage.store
    return sum(store._purge(file) for (file,) in sql("SELECT id FROM raftsqlite_files WHERE state = 'deleted'"))


def raft(words):
    """Run ``manage.py raft`` on the database "files", and return the output."""
    output = io.StringIO()
    call_command("raft", *words, "--database", "files", stdout=output, stderr=output)
    return output.getvalue()


VERBS = {
    **uploads.VERBS,
    "sql": sql,
    "raft": raft,
    "insert": lambda size: sql(INSERT, [os.urandom(size)]),
    "fill_by_inserts": lambda size, threads=4: until_refused(lambda: sql(INSERT, [os.urandom(size)]), threads),
    "fill_by_uploads": lambda size, threads=2: until_refused(
        lambda: uploads.save(os.urandom(8).hex(), size), threads
    ),
    "import_rows": import_rows,
    "delete_rows": delete_rows,
    "delete_files": delete_files,
    "lock": lambda: gateway("files").lock("cleanup", lease=30, wait=30).release(),
    "not_ready": lambda: why_not_ready("files", Demands()),
}
finish = uploads.finish

if __name__ == "__main__":
    uploads.configure()
    main("tests.process.filling_disks")

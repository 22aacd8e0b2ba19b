"""Raise TimeoutError under each ``except`` and ``suppress`` that would catch it while a project uses the services.

A time limit of that class is an OSError, which much code catches. This prints the places that lose it.
"""

import ast
import gc
import itertools
import logging
import os
import sys
import tempfile
from contextlib import suppress
from functools import cache
from pathlib import Path

import django
from django.conf import settings

from tests.support.setups import RECOMMENDED

from .points import Points

CATCHING = {kind.__name__ for kind in TimeoutError.__mro__}


@cache
def guarded_lines(module):
    """Return the line of the innermost statement that catches TimeoutError, for each line of a module under one."""
    found, file = {}, getattr(sys.modules.get(module), "__file__", None)
    for node in ast.walk(ast.parse(Path(file).read_text() if file else "")):
        if isinstance(node, ast.Try):
            caught = [each.type or ast.Name("BaseException") for each in node.handlers]
        elif isinstance(node, ast.With):
            caught = [each.context_expr for each in node.items if "suppress(" in ast.unparse(each)]
        else:
            continue
        if CATCHING & {name.id for each in caught for name in ast.walk(each) if isinstance(name, ast.Name)}:
            found |= dict.fromkeys(range(node.body[0].lineno, node.body[-1].end_lineno + 1), node.lineno)
    return found


class UnderHandlers(Points):
    """Names each point by the nearest handler above it, and by the line of ours from which that was reached."""

    def _point(self, frame):
        handler = None
        while frame is not None and frame.f_code is not Points.run.__code__:
            module = frame.f_globals.get("__name__", "")
            if handler is None and (line := guarded_lines(module).get(frame.f_lineno)):
                handler = f"{module}:{line}"
            if handler and module.startswith("django_raftsqlite"):
                return handler if handler.startswith(module) else f"{handler} < {module}:{frame.f_lineno}"
            frame = frame.f_back
        return None


def jobs():
    from django.core.cache import cache
    from django.core.files.base import ContentFile
    from django.core.files.storage import default_storage
    from django.db import connection, transaction
    from django.db.models import F

    from django_raftsqlite import locks, notices
    from django_raftsqlite.core.driver import spool
    from django_raftsqlite.core.node import process
    from django_raftsqlite.core.node.registry import close_nodes

    from .models import Item

    with connection.schema_editor() as editor:
        editor.create_model(Item)
    Item.objects.bulk_create(Item(name=str(n), open=True) for n in range(300))
    spool.MEMORY_BYTES, numbers = 0, itertools.count()
    process.FOLLOW_INTERVAL_MS = 0  # every run takes this path, not one now and then

    def request():
        connection.close()
        with transaction.atomic():
            Item.objects.filter(pk=1).update(count=F("count") + 1)
            notices.notify("changed")
        Item.objects.create(name=f"new {next(numbers)}")

    def iterate():
        with transaction.atomic():
            for item in Item.objects.filter(pk__lt=300).iterator(chunk_size=50):
                if item.pk == 1:
                    item.save()

    def use_services():
        with locks.lock(f"lock {next(numbers)}"):
            cache.set("key", 1)
            cache.get_or_set(f"key-{next(numbers)}", int)
            cache.delete("key")
        with default_storage.open(name := default_storage.save("a.txt", ContentFile(b"text"))) as file:
            file.read()
        default_storage.delete(name)

    def first_query():
        Item.objects.exists()

    yield from ((job, connection.close) for job in (request, iterate, use_services))
    yield first_query, lambda: (connection.close(), close_nodes())


def main(folder):
    dropped, lost, raised = [], 0, 0
    sys.unraisablehook = lambda unraisable: dropped.append(unraisable.exc_value)
    logging.disable()
    engine = {"ENGINE": "django_raftsqlite"}
    settings.configure(
        INSTALLED_APPS=[__package__],
        SECRET_KEY="invented",
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
        DATABASES={
            "default": engine | {"NAME": f"{folder}/db.sqlite3", "OPTIONS": {**RECOMMENDED["postgresql"]}},
            "cache": engine | {"OPTIONS": {"follows": "default"}},
            "files": engine | {"OPTIONS": {"follows": "default", "port_offset": 200}},
        },
        CACHES={"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}},
        STORAGES={"default": {"BACKEND": "django_raftsqlite.storage.GroupStorage", "OPTIONS": {"reserve_bytes": 0}}},
    )
    django.setup()
    gc.disable()
    for job, prepare in jobs():
        job()
        prepare()
        (rehearsal := UnderHandlers()).run(job)
        for target in filter(None, rehearsal.passed):
            prepare()
            points = UnderHandlers(target, 1, TimeoutError())
            with suppress(Exception):
                try:
                    points.run(job)
                except TimeoutError:
                    raised += 1
                    points.stack.clear()
            if points.stack and points.error not in dropped:  # Python drops what a finalizer raises
                lost += 1
                print(f"{job.__name__} loses it under {target}", flush=True)
    print(f"{raised} raised, {lost} lost", flush=True)
    return int(lost > 0 or not raised)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="interruptions-", ignore_cleanup_errors=True) as temporary:
        status = main(temporary)
    os._exit(status)

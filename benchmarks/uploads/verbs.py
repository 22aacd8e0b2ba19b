"""The processes of `benchmarks.uploads`: a node with more verbs, and a site that serves the same files two ways."""

from __future__ import annotations

import os
import time

from django.core.files.base import ContentFile
from django.core.files.storage import FileSystemStorage, default_storage
from django.core.management import call_command
from django.http import FileResponse
from django.urls import path

from django_raftsqlite import storage
from tests.process import uploads
from tests.process.uploads import finish
from tests.process.worker import main

__all__ = ["VERBS", "finish"]


def folder():
    return FileSystemStorage(os.environ["BENCH_MEDIA"])


urlpatterns = [
    path("group/<path:name>", storage.serve, {"public": [""]}),
    path("folder/<path:name>", lambda _request, name: FileResponse(folder().open(name).file)),
]


def site(interface):
    """Return the application, which attaches to the node."""
    from django.conf import settings
    from django.core.asgi import get_asgi_application
    from django.core.wsgi import get_wsgi_application

    uploads.configure()
    settings.ROOT_URLCONF, settings.ALLOWED_HOSTS = __name__, ["127.0.0.1"]
    return get_asgi_application() if interface == "asgi" else get_wsgi_application()


def asgi():
    return site("asgi")


def time_saves(place, size, count):
    """Return the seconds for each file."""
    target, content = default_storage if place == "group" else folder(), ContentFile(os.urandom(size))
    began = time.perf_counter()
    for number in range(count):
        target.save(f"{size}/{number}.bin", content)
    return (time.perf_counter() - began) / count


def raft(arguments):
    call_command("raft", *arguments, "--database", "files", verbosity=0)


VERBS = {**uploads.VERBS, "time_saves": time_saves, "raft": raft}

if __name__ == "__main__":
    uploads.configure()
    main("benchmarks.uploads.verbs")

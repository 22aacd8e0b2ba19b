"""A process of :mod:`.page`. It is run as a script, so that ``PYTHONPATH`` chooses the release."""

from __future__ import annotations

import io
import json
import sys
import time
from collections.abc import Callable
from typing import Any

import django
from django.conf import settings
from django.core.cache import cache
from django.core.handlers.wsgi import WSGIHandler
from django.db import connections
from django.http import HttpRequest, HttpResponse
from django.urls import path

KEYS = [f"key{number}" for number in range(10)]
VALUE = {"name": "x" * 100, "numbers": list(range(10))}


def page(request: HttpRequest) -> HttpResponse:
    found = sum(cache.get(key) is not None for key in KEYS)
    return HttpResponse(f"{request.session['user']} {found}")


urlpatterns = [path("", page)]


class Verbs:
    """What the benchmark asks of this process."""

    _request: Callable[[], None]

    def leader(self) -> object:
        from django_raftsqlite import node_status

        while (status := node_status("cache"))["leader"] is None or not status["ready"]:
            time.sleep(0.1)
        return status["leader"]

    def prepare(self) -> str:
        """Fill the cache, log in, and return the place of the package."""
        from django.contrib.sessions.backends.cache import SessionStore

        import django_raftsqlite

        session = SessionStore()
        session["user"] = "ann"
        session.save()
        cache.set_many(dict.fromkeys(KEYS, VALUE), 3600)
        handler = WSGIHandler()
        environ = {"REQUEST_METHOD": "GET", "HTTP_HOST": "localhost", "wsgi.input": io.BytesIO()}
        environ |= {"PATH_INFO": "/", "HTTP_COOKIE": f"sessionid={session.session_key}"}

        def request() -> None:
            response: Any = handler(dict(environ), lambda *_: None)  # type: ignore[arg-type]
            assert response.content == b"ann 10"
            response.close()

        self._request = request
        self.measure(200)
        return django_raftsqlite.__file__

    def measure(self, requests: int) -> tuple[float, float]:
        """Return the seconds and the processor time of one request."""
        began, used = time.perf_counter(), time.process_time()
        for _ in range(requests):
            self._request()
        return (time.perf_counter() - began) / requests, (time.process_time() - used) / requests


def main() -> None:
    settings.configure(
        SECRET_KEY="only for this",
        ALLOWED_HOSTS=["localhost"],
        ROOT_URLCONF="__main__",
        DATABASES=json.loads(sys.argv[1]),
        INSTALLED_APPS=["django_raftsqlite"],
        CACHES={"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        MIDDLEWARE=[
            "django_raftsqlite.middleware.SessionConsistencyMiddleware",  # which earlier releases need
            "django.contrib.sessions.middleware.SessionMiddleware",
        ],
    )
    django.setup()
    from django_raftsqlite import node_status

    for alias in connections:
        node_status(alias)  # which opens the node
    verbs = Verbs()
    for line in sys.stdin:
        verb, *arguments = json.loads(line)
        print(json.dumps(getattr(verbs, verb)(*arguments)), flush=True)


if __name__ == "__main__":
    main()

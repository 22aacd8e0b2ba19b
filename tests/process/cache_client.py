"""A process of a site with a cache. The process evaluates the expressions that a test sends, one per line."""

from __future__ import annotations

import ast
import io
import json
import sys
from pathlib import Path
from typing import Any

from tests.support.archives import unpacked
from tests.support.sites import ROOT, Site

CACHE = {"BACKEND": "django_raftsqlite.cache.GroupCache"}


class Client:
    """The test's handle on the process. ``hosts`` are the aliases whose nodes the process opens at startup.

    ``release`` is the checkout or the wheel that it runs.
    """

    def __init__(self, settings: dict[str, Any], hosts: tuple[str, ...] = (), release: Path = ROOT) -> None:
        self._site = Site(ROOT) if release == ROOT else Site(unpacked(release), path=[ROOT])
        self.process = self._site.open_pipes("-m", __name__, json.dumps(settings), *hosts)

    def __call__(self, code: str) -> Any:
        self.send(code)
        return self.receive()

    def send(self, code: str) -> None:
        print(code, file=self.process.stdin, flush=True)

    def receive(self) -> Any:
        """Return the value of the expression, or "raised" followed by the exception's class name."""
        assert self.process.stdout is not None
        return ast.literal_eval(self.process.stdout.readline())

    def close(self) -> None:
        self._site.close()


def sql(text: str) -> list[Any]:
    from django.db import connection

    with connection.cursor() as cursor:
        return cursor.execute(text).fetchall()


def price() -> int:
    from django.core.cache import cache

    return cache.get_or_set("price", lambda: sql("SELECT cents FROM price")[0][0], None)


def throttled(address: str) -> int:
    """Return the status code of a request to a view that allows ten requests per hour."""
    from django.test import RequestFactory
    from rest_framework.response import Response
    from rest_framework.throttling import AnonRateThrottle
    from rest_framework.views import APIView

    class TenAnHour(AnonRateThrottle):
        rate = "10/hour"

    class View(APIView):
        authentication_classes = ()
        throttle_classes = (TenAnHour,)

        def get(self, _request: Any) -> Any:
            return Response()

    return View.as_view()(RequestFactory().get("/", REMOTE_ADDR=address)).status_code


def view(request: Any, verb: str) -> Any:
    from django.http import HttpResponse

    if verb == "logout":
        request.session.flush()
    elif verb == "login":
        request.session["user"] = "ann"
    elif verb == "buy":
        request.session["cart"] = request.session.get("cart", 0) + 1
    return HttpResponse(request.session.get("user", "nobody"))


def visit(verb: str, cookies: str = "") -> tuple[str, str]:
    """Request a page, and return the response's text and cookies."""
    from django.test import Client

    response = Client(HTTP_COOKIE=cookies).get(f"/{verb}")
    return response.content.decode(), "; ".join(f"{name}={each.value}" for name, each in response.cookies.items())


def raft(*words: str) -> str:
    from django.core.management import call_command

    output = io.StringIO()
    call_command("raft", *words, stdout=output, stderr=output)
    return output.getvalue()


def load(path: str, backups: str) -> Any:
    """Send a SQLite file to the HTTP API's `/db/load`, and return the results."""
    from django_raftsqlite.backend.gateway import gateway
    from tests.support.http_client import Client, open_api

    client = Client(open_api(gateway("default").config, Path(backups)))
    return client.ask("POST", "/db/load", Path(path).read_bytes()).results


def attempt(code: str, names: dict[str, Any]) -> Any:
    try:
        return eval(code, names)
    except Exception as error:
        return f"raised {type(error).__name__}"


urlpatterns: list[Any] = []


def main() -> None:
    import django
    from django.conf import settings
    from django.db import connections, transaction
    from django.urls import path

    defaults = {
        "SECRET_KEY": "x" * 50,
        "ALLOWED_HOSTS": ["*"],
        "INSTALLED_APPS": ["django_raftsqlite", "django.contrib.auth", "django.contrib.contenttypes"],
        "ROOT_URLCONF": "__main__",
        "CACHES": {"default": CACHE},
        "SESSION_ENGINE": "django.contrib.sessions.backends.cache",
        "MIDDLEWARE": ["django.contrib.sessions.middleware.SessionMiddleware"],
    }
    settings.configure(**{**defaults, **json.loads(sys.argv[1])})
    django.setup()
    from django.core.cache import cache, caches

    from django_raftsqlite import node_status, reads

    urlpatterns.append(path("<verb>", view))
    for alias in sys.argv[2:]:
        connections[alias].cursor().close()
    names = {**globals(), "cache": cache, "caches": caches, "node_status": node_status, "atomic": transaction.atomic}
    names["reads"] = reads
    for line in sys.stdin:
        print(repr(attempt(line, names)), flush=True)


if __name__ == "__main__":
    main()

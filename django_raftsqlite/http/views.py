"""The API as a view of the project: ``path("rqlite/", include("django_raftsqlite.http.urls"))``.

Each request carries its own credentials, and cookies grant no access, so the view needs no CSRF token.
"""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path

from django.conf import settings
from django.contrib.auth.decorators import login_not_required
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.http import HttpRequest
from django.http.response import HttpResponseBase
from django.views.decorators.csrf import csrf_exempt

from ..backend.configuration import configure
from ..backend.configuration.engines import is_ours
from .api import Api
from .users import Users, UsersFault


@csrf_exempt
@login_not_required
@transaction.non_atomic_requests
def serve(request: HttpRequest, route: str, database: str = DEFAULT_DB_ALIAS) -> HttpResponseBase:
    """Answer a request. Raises ImproperlyConfigured without a file of users: these addresses are public."""
    return _api(database, getattr(settings, "RAFTSQLITE_HTTP_USERS", None))(request, f"/{route}")


@lru_cache
def _api(database: str, users: str | Path | None) -> Api:
    if users is None:
        raise ImproperlyConfigured(
            "RAFTSQLITE_HTTP_USERS is not set: set it to the path of a file that lists the API's users, such as"
            ' [{"username": "eva", "password": "...", "perms": ["query"]}]'
        )
    settings_dict = connections.settings.get(database, {})
    if not is_ours(settings_dict.get("ENGINE", "")):
        raise ImproperlyConfigured(
            f'the HTTP API needs a database with the ENGINE "django_raftsqlite", not {database!r}'
        )
    try:
        return Api(database, configure(database, settings_dict).node, Users(Path(users)))
    except UsersFault as error:
        raise ImproperlyConfigured(f"RAFTSQLITE_HTTP_USERS: {error}") from error

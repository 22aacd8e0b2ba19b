"""Helpers for the staff's pages on the cluster, which must answer even if there is no leader."""

from __future__ import annotations

from functools import wraps
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, transaction
from django.http import HttpRequest, HttpResponse

from ..consistency import reads
from ..status import aliases, has_leader, node_status
from .access import View


def needs_no_leader(view: View) -> View:
    """Make a view read its user from this node's file, whatever the settings demand."""

    @wraps(view)
    def local(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        if settings.SESSION_SAVE_EVERY_REQUEST and lacks_leader():
            keep_session(request)
        with reads("local"):
            return view(request, *args, **kwargs)

    return outside_transactions(local)


def outside_transactions(view: View) -> View:
    """Exempt a view from ATOMIC_REQUESTS, since a read-committed transaction needs a leader at every read level."""
    for alias in aliases() if settings.configured else ():
        view = transaction.non_atomic_requests(using=alias)(view)
    return view


def lacks_leader() -> bool:
    """Return whether the node of any alias is without a leader."""
    try:
        return not all(has_leader(node_status(alias)) for alias in aliases())
    except (Error, ImproperlyConfigured):
        return True


def keep_session(request: HttpRequest) -> None:
    """Skip saving the session: with SESSION_SAVE_EVERY_REQUEST, the response would wait for a leader and fail."""
    session: Any = getattr(request, "session", None)
    if session is not None:
        session.save = lambda must_create=False: None  # noqa: ARG005 - Django's signature

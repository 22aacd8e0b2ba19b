"""Helpers for the staff's pages on the cluster, which must answer even if there is no leader."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, transaction
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse

from ..consistency import reads
from ..status import aliases, has_leader, node_status
from .access import View

ADVICE = (
    "{why} To see what is wrong, run `manage.py raft status` on one of the machines, or request raft/status with the "
    "token in settings.RAFTSQLITE_STATUS_TOKEN.\n"
)


def needs_no_leader(view: View) -> View:
    """Make a view read its user from this node's file, whatever the settings demand."""

    @wraps(view)
    def local(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        if settings.SESSION_SAVE_EVERY_REQUEST and lacks_leader():
            keep_session(request)
        with reads("local"):
            return view(request, *args, **kwargs)

    return outside_transactions(local)


def seen_without_a_leader(view: View, may_see: Callable[[HttpRequest], bool]) -> View:
    """Wrap a view so that logged-in users see it even without a leader; others get advice.

    The view reads this node's own state, whatever the settings demand, runs outside of a transaction, and does not
    save the session. ``may_see`` decides whether a user can skip the login.
    """

    @wraps(view)
    def see(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        leaderless = lacks_leader()
        if leaderless:
            keep_session(request)
        with reads("local"):
            try:
                if not leaderless or may_see(request):
                    response = view(request, *args, **kwargs)
                    if isinstance(response, TemplateResponse):  # Django runs the context processors only later.
                        response.render = reads("local")(response.render)  # type: ignore[method-assign]
                    return response
                why = "The cluster has no leader at the moment, so you cannot log in."
            except Error as error:
                why = f"Your session cannot be read from the database at the moment: {error}."
        return HttpResponse(ADVICE.format(why=why), status=503, content_type="text/plain; charset=utf-8")

    return outside_transactions(see)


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

"""Helpers for the staff's pages on the cluster, which give advice if there is no leader.

The pages read the logged-in user at the site's own read level. So a machine that is cut off from the cluster does not
admit a user whose access was revoked meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import Error, transaction
from django.http import HttpRequest, HttpResponse

from ..backend.nodes import aliases
from ..backend.web.access import View
from ..status import has_leader, node_status

ADVICE = (
    "{why} To see what is wrong, run `manage.py raft status` on one of the machines, or request raft/status with the "
    "token in settings.RAFTSQLITE_STATUS_TOKEN.\n"
)


def needs_no_leader(view: View) -> View:
    """Wrap a view so that only the reading of its user may need a leader, and answer 503 if that fails.

    The view runs outside of a transaction, and saves the session only if there is a leader.
    """

    @wraps(view)
    def answer(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        if settings.SESSION_SAVE_EVERY_REQUEST and lacks_leader():
            keep_session(request)
        try:
            return view(request, *args, **kwargs)
        except Error as error:
            return _advice(f"Your session cannot be read from the database at the moment: {error}.")

    return outside_transactions(answer)


def offers_login(view: View, is_logged_in: Callable[[HttpRequest], bool]) -> View:
    """Wrap a view that sends strangers to a login page, so that they get advice while nobody can log in."""

    @wraps(view)
    def answer(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        if lacks_leader():
            keep_session(request)
            if not is_logged_in(request):
                return _advice("The cluster has no leader at the moment, so you cannot log in.")
        return view(request, *args, **kwargs)

    return answer


def _advice(why: str) -> HttpResponse:
    return HttpResponse(ADVICE.format(why=why), status=503, content_type="text/plain; charset=utf-8")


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

"""The page Raft is needed most when there is no leader; and then nothing can be written, no session and no login."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import Error, transaction
from django.http import HttpRequest, HttpResponse

from ..consistency import reads
from ..status import aliases, has_leader, node_status

View = Callable[..., HttpResponse]

ADVICE = (
    "{why} To see what is wrong, run `manage.py raft status` on one of the machines, or request raft/status with the "
    "token in settings.RAFTSQLITE_STATUS_TOKEN.\n"
)


def seen_without_a_leader(view: View, may_see: Callable[[HttpRequest], bool]) -> View:
    """Wrap a view so that logged-in users see it even without a leader; others get advice.

    The view reads this node's own state, whatever the settings demand, runs outside of a transaction, and does not
    save the session. ``may_see`` decides whether a user can skip the login.
    """

    @wraps(view)
    def see(request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponse:
        lacks_leader = _lacks_leader()
        if lacks_leader:
            _keep_session(request)
        with reads("local"):
            try:
                if not lacks_leader or may_see(request):
                    return view(request, *args, **kwargs)
                why = "The cluster has no leader at the moment, so you cannot log in."
            except Error as error:
                why = f"Your session cannot be read from the database at the moment: {error}."
        return HttpResponse(ADVICE.format(why=why), status=503, content_type="text/plain; charset=utf-8")

    for alias in aliases():
        see = transaction.non_atomic_requests(using=alias)(see)
    return see


def _lacks_leader() -> bool:
    try:
        return not all(has_leader(node_status(alias)) for alias in aliases())
    except (Error, ImproperlyConfigured):
        return True


def _keep_session(request: HttpRequest) -> None:
    """Skip saving the session: with SESSION_SAVE_EVERY_REQUEST, the response would wait for a leader and fail."""
    session: Any = getattr(request, "session", None)
    if session is not None:
        session.save = lambda must_create=False: None  # noqa: ARG005 - Django's signature

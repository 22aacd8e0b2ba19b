"""The page Raft is needed most when there is no leader; and then nothing can be written, no session and no login."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

from django.db import Error
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse

from ..consistency import reads
from ..web.access import View
from ..web.leaderless import keep_session, lacks_leader, outside_transactions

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

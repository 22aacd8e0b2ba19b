"""The page ``Raft`` in the Django admin: one glance at the group, and buttons.

The server draws the page: ``picture`` says in words what a status means, ``charts`` draws the curves, and ``actions``
has a row for each button. The page's script only replaces what differs, so that the focus stays where it is.
"""

from __future__ import annotations

from typing import Any

import django
from django.contrib import admin, messages
from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.contenttypes.models import ContentType
from django.core.exceptions import ImproperlyConfigured, PermissionDenied
from django.db import Error
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import path, reverse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_POST, require_safe

from ..backend.nodes import aliases
from ..backend.web.access import APP, MODEL
from ..backend.web.access import CHANGE as MAY_ACT
from ..backend.web.access import VIEW as MAY_LOOK
from ..core.node.status_types import NodeStatus, TransactionStatus
from ..models import Raft
from ..ops.leaderless import needs_no_leader, offers_login
from ..ops.verdict import Verdict, judge
from ..status import node_figures, node_status
from .actions import ACTIONS, Action, ActionFailed
from .picture import Picture, broken, picture

__all__ = ["Raft", "RaftAdmin"]


class RaftAdmin(admin.ModelAdmin):  # type: ignore[type-arg]
    """The page and its buttons. Each action is confirmed first, and recorded in the admin's log."""

    def check(self, **_kwargs: Any) -> list[Any]:
        return []  # of fields, of which there are none

    def has_module_permission(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request)

    def has_view_permission(self, request: HttpRequest, obj: Any = None) -> bool:  # noqa: ARG002
        user: Any = request.user
        return bool(user.has_perm(MAY_LOOK) or user.has_perm(MAY_ACT))

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:  # noqa: ARG002
        user: Any = request.user
        return bool(user.has_perm(MAY_ACT))

    def has_add_permission(self, request: HttpRequest) -> bool:  # noqa: ARG002
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:  # noqa: ARG002
        return False

    def get_urls(self) -> list[Any]:
        wrap = self.admin_site.admin_view
        name = f"{APP}_{MODEL}"

        def shown(view: Any) -> Any:
            for_staff = wrap(never_cache(require_safe(view)))
            return needs_no_leader(offers_login(for_staff, self.admin_site.has_permission))

        return [
            path("", shown(self.page), name=f"{name}_changelist"),
            path("<str:alias>/", shown(self.page), name=f"{name}_change"),
            path("<str:alias>/live/", shown(self.live), name=f"{name}_live"),
            path("<str:alias>/<slug:action>/", wrap(never_cache(require_POST(self.act))), name=f"{name}_act"),
        ]

    def page(self, request: HttpRequest, alias: str | None = None) -> HttpResponse:
        """Show the page of one alias, by default the first."""
        known = self._known(request, alias)
        chosen = alias or next(iter(known), None)
        context = {**self._context(request), "title": "Raft"}
        if chosen is not None:
            context |= self._shown(request, chosen)
        return TemplateResponse(request, "django_raftsqlite/page.html", context)

    def live(self, request: HttpRequest, alias: str) -> HttpResponse:
        """Return the part of the page that changes, for its script."""
        self._known(request, alias)
        return TemplateResponse(request, "django_raftsqlite/live.html", self._shown(request, alias))

    def act(self, request: HttpRequest, alias: str, action: str) -> HttpResponse:
        """Ask for confirmation; with ``confirmed``, run the action."""
        if not self.has_change_permission(request):
            raise PermissionDenied
        self._known(request, alias)
        found = next((each for each in ACTIONS if each.name == action), None)
        subjects = {about: request.POST[about] for about in ("member", "transaction") if request.POST.get(about)}
        if found is None or list(subjects) != ([found.about] if found.about else []):
            raise Http404
        subject = subjects.get(found.about, "")
        back = reverse(f"{self.admin_site.name}:{APP}_{MODEL}_change", args=[alias])
        if "confirmed" not in request.POST:
            context = {**self._context(request), "action": found, "alias": alias, "subject": subject, "back": back}
            context["title"] = f"{found.label}: {subject or alias}"
            context["transaction"] = _transaction(alias, subject) if found.about == "transaction" else None
            return TemplateResponse(request, "django_raftsqlite/confirm.html", context)
        self._do(request, found, alias, subject)
        return HttpResponseRedirect(back)

    def _do(self, request: HttpRequest, action: Action, alias: str, subject: str) -> None:
        missing = action.missing(alias)
        try:
            if missing is not None:
                raise ActionFailed(missing)
            told = action.run(alias, subject, request.user.get_username())
            level = messages.SUCCESS
        except (ActionFailed, Error) as error:
            told = f"{action.label}: not done. {error}"
            level = messages.ERROR
        self.message_user(request, told, level, fail_silently=True)
        what = " ".join(filter(None, [action.label, subject]))
        try:
            self._note(request, alias, f"{what}: {told}")
        except Error as error:
            warning = f"This action could not be recorded in the admin's log: {error}"
            self.message_user(request, warning, messages.WARNING, fail_silently=True)

    def _note(self, request: HttpRequest, alias: str, text: str) -> None:
        LogEntry.objects.create(
            user_id=request.user.pk,
            content_type=ContentType.objects.get_for_model(Raft),
            object_id=alias,
            object_repr=f"Raft cluster {alias}"[:200],
            action_flag=CHANGE,
            change_message=text,
        )

    def _known(self, request: HttpRequest, alias: str | None) -> list[str]:
        """Return all aliases, if the user may see them. Raises PermissionDenied, and Http404 if ``alias`` is none of
        them.
        """
        if not self.has_view_permission(request):
            raise PermissionDenied
        known = aliases()
        if alias is not None and alias not in known:
            raise Http404
        return known

    def _context(self, request: HttpRequest) -> dict[str, Any]:
        # base.html looks for an app's and a model's names.
        own = {"opts": self.opts, "media": self.media, "is_popup": False}
        return {**self.admin_site.each_context(request), **own, "breadcrumbs_are_a_list": django.VERSION >= (6, 1)}

    def _shown(self, request: HttpRequest, alias: str) -> dict[str, Any]:
        shown, status, verdict = _look(alias)
        allowed = ACTIONS if self.has_change_permission(request) else ()
        of_members = {} if status is None else _member_actions(status, allowed)
        return {
            "picture": shown,
            "tabs": _tabs(verdict),
            "buttons": [{"action": each, "missing": each.missing(alias)} for each in allowed if not each.about],
            "rows": [(row, of_members[row.address]) for row in shown.members],
            "acts_on_members": any(of_members.values()),
            "of_transactions": [action for action in allowed if action.about == "transaction"],
            "urls": f"{self.admin_site.name}:{APP}_{MODEL}",
            "alias": alias,
        }


def _member_actions(status: NodeStatus, allowed: tuple[Action, ...]) -> dict[str, list[Action]]:
    """Return the actions that are offered for each member, by its address."""
    return {
        member["address"]: [each for each in allowed if each.about == "member" and each.offered(status, member)]
        for member in status["members"]
    }


def _transaction(alias: str, name: str) -> TransactionStatus | None:
    """Describe the transaction, so that nobody ends the wrong one."""
    status = _status(alias)
    transactions = [] if isinstance(status, str) else status["transactions"]
    return next((each for each in transactions if each["id"] == name), None)


def _status(alias: str) -> NodeStatus | str:
    try:
        return node_status(alias)
    except (Error, ImproperlyConfigured) as error:
        return str(error)


def _look(alias: str) -> tuple[Picture, NodeStatus | None, Verdict]:
    groups = {each: _status(each) for each in aliases()}
    status = groups[alias]
    if not isinstance(status, str):
        try:
            recent = node_figures(alias)["recent"]
        except Error as error:
            groups[alias] = str(error)
        else:
            verdict = judge(groups)
            return picture(alias, status, recent, verdict=verdict), status, verdict
    verdict = judge(groups)
    return broken(alias, verdict), None, verdict


def _tabs(verdict: Verdict) -> list[tuple[str, str]]:
    """Return each alias with its mark: "error", "note" or none."""
    return [
        (alias, "error" if any(each.grave for each in findings) else "note" if findings else "")
        for alias, findings in verdict.findings.items()
    ]


admin.site.register(Raft, RaftAdmin)

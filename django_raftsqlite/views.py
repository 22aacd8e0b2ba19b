"""Probes for load balancers and orchestrators, and the state of the nodes for scripts and Prometheus."""

from __future__ import annotations

from django.contrib.auth.decorators import login_not_required
from django.core.exceptions import ImproperlyConfigured
from django.db import Error
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from .backend.nodes import aliases
from .backend.web.access import guarded
from .core.node.status_types import NodeStatus
from .ops.leaderless import needs_no_leader
from .status import Demands, node_status, why_not_ready

__all__ = ["PLAIN", "BadQuery", "livez", "metrics", "readyz", "status"]

PLAIN = "text/plain; charset=utf-8"


class BadQuery(ValueError):
    """A parameter of the query cannot be used; the text says why."""


@login_not_required
@require_safe
@never_cache
def livez(_request: HttpRequest) -> HttpResponse:
    """Answer 200 without looking at the cluster, since restarting this process would not repair it."""
    return HttpResponse("ok\n", content_type=PLAIN)


@login_not_required
@require_safe
@never_cache
def readyz(request: HttpRequest) -> HttpResponse:
    """Answer 200 if the nodes meet the query's :class:`~.status.Demands`, otherwise 503 with the reason."""
    try:
        demands = _demands(request)
        asked = _aliases(request)
    except BadQuery as error:
        return HttpResponse(f"{error}\n", status=400, content_type=PLAIN)
    faults = [f"{alias}: {why}" for alias in asked if (why := why_not_ready(alias, demands)) is not None]
    text = "".join(f"not ready: {fault}\n" for fault in faults) or "ok\n"
    return HttpResponse(text, status=503 if faults else 200, content_type=PLAIN)


@login_not_required
@require_safe
@never_cache
@needs_no_leader
@guarded
def status(request: HttpRequest) -> HttpResponse:
    """Answer with the status of each alias (or ``?database=``), as ``manage.py raft status --format json`` prints it.

    A node that does not answer has ``{"error": text}`` instead. If none answers, the status code is 503.
    """
    try:
        asked = _aliases(request)
    except BadQuery as error:
        return HttpResponse(f"{error}\n", status=400, content_type=PLAIN)
    told: dict[str, NodeStatus | dict[str, str]] = {}
    for alias in asked:
        try:
            told[alias] = node_status(alias)
        except (Error, ImproperlyConfigured) as error:
            told[alias] = {"error": str(error)}
    answered = any("error" not in each for each in told.values())
    return JsonResponse(told, status=200 if answered else 503, json_dumps_params={"indent": 2})


@login_not_required
@require_safe
@never_cache
@needs_no_leader
@guarded
def metrics(_request: HttpRequest) -> HttpResponse:
    """Answer with the metrics of all nodes in Prometheus's text format, or with 501 without prometheus_client."""
    try:
        from .metrics import exposition  # noqa: PLC0415 - an optional extra
    except ImportError:
        text = 'prometheus_client is not installed: pip install "prometheus_client>=0.20"\n'
        return HttpResponse(text, status=501, content_type=PLAIN)
    content, content_type = exposition()
    return HttpResponse(content, content_type=content_type)


def _aliases(request: HttpRequest) -> list[str]:
    known = aliases()
    asked = request.GET.getlist("database") or known
    if not set(asked) <= set(known):
        raise BadQuery("no such database")
    return asked


def _demands(request: HttpRequest) -> Demands:
    query = request.GET
    max_lag = query.get("max_lag")
    sync = query.get("sync")
    if max_lag is not None and not (max_lag.isascii() and max_lag.isdigit() and len(max_lag) < 19):
        raise BadQuery("max_lag: write a number of log entries, such as 100")
    timeout = None
    if sync:
        try:
            timeout = float(sync)
        except ValueError:
            timeout = 0.0
        if not 0 < timeout <= 60:
            raise BadQuery("sync: write a number of seconds from 0 to 60, or nothing")
    return Demands(
        leader="leader" in query,
        max_lag=None if max_lag is None else int(max_lag),
        sync=sync is not None,
        timeout=timeout,
        only_reads=not query.keys() & {"leader", "max_lag", "sync"},
    )

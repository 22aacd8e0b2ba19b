"""Finds what ``raft status`` must say about the children of ``raft serve``, unrun tasks and an unfinished switch."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta

from django.apps import apps
from django.db import Error, connections, router
from django.db.models import Count, Q
from django.utils import timezone

from ...checks.compatibility import mismatches
from ...jobs.worker import PREFIX
from ...node.status_types import NodeStatus
from ...status import aliases, has_leader
from ...verdict import Finding
from ..context import configuration_of
from .control import running_state
from .served import PAUSED

OVERDUE = timedelta(minutes=1)


def unattended(alias: str, status: NodeStatus) -> Iterator[Finding]:
    """Yield the findings that belong under ``alias``, whose node has just answered with ``status``."""
    if alias == aliases()[0]:
        state = running_state(configuration_of(alias).node)
        if state.get("paused"):
            yield Finding(f"On this machine, {PAUSED}.")
        for name, how in state.get("failing", {}).items():
            yield Finding(f'On this machine, the child "{name}" of raft serve keeps dying. It {how}', grave=True)
    if status.get("ready"):
        yield from map(Finding, mismatches(alias))
    if getattr(connections[alias], "compatibility", None) == "postgresql" and status.get("ready"):
        from ...postgresql.inverted.commands import findings  # noqa: PLC0415 - other aliases need none of it

        with suppress(Error):  # other findings name the node's troubles
            yield from map(Finding, findings(connections[alias]))
    if apps.is_installed("django_tasks_db") and has_leader(status) and status.get("ready"):
        try:
            waiting = _waiting_tasks(alias, status)
        except Error:  # there is no table before the first migrate, and other findings name the node's troubles
            return
        for queue, count in waiting.items():
            yield Finding(
                f'No worker runs the tasks of the queue "{queue}", where {count} have waited for over a minute. '
                "Start one with `raft serve --workers 1`."
            )


def _waiting_tasks(alias: str, status: NodeStatus) -> dict[str, int]:
    """Return the number of overdue tasks in each queue that no worker has served lately."""
    from django_tasks_db.models import DBTaskResult, get_date_max  # noqa: PLC0415 - needs the app

    if router.db_for_write(DBTaskResult) != alias:
        return {}
    tasks, since = DBTaskResult.objects.using(alias), timezone.now() - OVERDUE
    overdue = tasks.ready().filter(Q(run_after=get_date_max()) | Q(run_after__lt=since), enqueued_at__lt=since)
    waiting = dict(overdue.order_by("queue_name").values_list("queue_name").annotate(Count("pk")))
    alive = {lock["name"] for lock in status["locks"] if lock["holder"]}
    for queue, workers in tasks.running().values_list("queue_name", "worker_ids"):
        if workers and (workers[-1] in alive or not workers[-1].startswith(PREFIX)):
            waiting.pop(queue, None)
    return {
        queue: count
        for queue, count in waiting.items()
        if not tasks.filter(queue_name=queue, finished_at__gte=since).exists()
    }

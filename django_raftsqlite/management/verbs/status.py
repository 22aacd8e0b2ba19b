"""``manage.py raft status`` shows a node and its cluster."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError
from django.db import Error, connections, router
from django.db.models import Count, Q
from django.utils import timezone

from ...backend.configuration.following import with_followers
from ...backend.migrating.watches import read_consumers
from ...backend.nodes import aliases
from ...core.common.clock import monotonic
from ...core.common.waiting import pause_before
from ...core.node.status_types import NodeStatus
from ...jobs.worker import PREFIX
from ...ops.checks.compatibility import mismatches
from ...ops.verdict import Finding, judge
from ...status import Demands, Obstacle, awaits_founders, has_leader, obstacles
from ..arguments import Verbs, add_database, add_format
from ..context import Context, configuration_of
from ..planner import missing_statistics
from ..serve.control import running_state
from ..serve.served import PAUSED
from ..text import render, render_overview, render_verdict

WATCH_POLL_SECONDS = 1.0
WAIT_POLL_SECONDS = 0.2
BARRIER_SECONDS = 60.0
FOUNDING_SECONDS = 10.0
"""The seconds for which ``--wait`` waits for a following cluster to be founded, if all machines run it."""
OVERDUE = timedelta(minutes=1)


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "status",
        help="show whether all clusters are healthy, and the details of those that are not; exit status 1 if the "
        "cluster, or one that follows it, has no reachable leader",
    )
    add_format(parser)
    parser.add_argument(
        "--wait",
        type=float,
        metavar="SECONDS",
        help="wait until the node is ready, has joined its cluster, and has applied everything that is committed; "
        "exit status 1 if that takes longer. A following cluster that has never begun is skipped after 10 s",
    )
    parser.add_argument("--watch", action="store_true", help="show it again every second, until Ctrl-C")
    parser.add_argument("--details", action="store_true", help="show the details of healthy clusters, too")
    add_database(parser, "default; if you name one, its details are shown")


def run(context: Context) -> None:
    """Show the status. The exit status is 1 if the cluster, or one that follows it, has no reachable leader."""
    context.check_database()  # waiting does not help against a wrong alias
    deadline = monotonic() + (context.options["wait"] or 0)
    while context.options["wait"] is not None:
        for group in context.groups():
            if group is context or not group.is_idle():
                _wait(group, deadline, excused=group is not context)
        if context.options["watch"] or monotonic() >= deadline:
            break
        with suppress(CommandError):  # meanwhile, an election may have begun, or the host may have changed
            if _show(context, only_if_writable=True):
                return
        pause_before(deadline, WAIT_POLL_SECONDS)
    if context.options["watch"]:
        _watch(context)
    elif not _show(context):
        sys.exit(1)


def _show(context: Context, *, only_if_writable: bool = False) -> bool:
    """Show the cluster and its followers, below a verdict on all. Return whether those shown can write."""
    own = context.status()
    machine = with_followers(context.alias)
    as_json = context.options["format"] == "json"
    asked = machine if as_json else aliases()
    found = {alias: own if alias == context.alias else _status_of_other(context.of(alias)) for alias in asked}
    groups = {alias: status for alias, status in found.items() if status is not None}
    followers = {alias: groups[alias] for alias in machine[1:] if alias in groups}
    writable = has_leader(own) and all(
        not isinstance(each, str) and (has_leader(each) or awaits_founders(alias, each))
        for alias, each in followers.items()
    )
    if only_if_writable and not writable:
        return False
    if as_json:
        told = {alias: {"error": each} if isinstance(each, str) else each for alias, each in followers.items()}
        more = {"followers": told, "change_followers": read_consumers(context.alias, own)}
        context.write(json.dumps({**own, **{key: each for key, each in more.items() if each}}, indent=2))
    else:
        context.write(_text(context, groups, machine))
    return writable


def _text(context: Context, groups: Mapping[str, NodeStatus | str], machine: Sequence[str]) -> str:
    """Return the verdict, a line for each healthy cluster, and the details of the others among ``machine``."""
    asked = context.options.get("details") or context.options.get("database") is not None
    running = {alias: each for alias, each in groups.items() if not isinstance(each, str)}
    known = {
        alias: [*_unattended(alias, each), *missing_statistics(context.of(alias))] for alias, each in running.items()
    }
    verdict = judge(groups, known=known)
    detailed = [alias for alias in machine if alias in running and (asked or verdict.findings[alias])]
    brief = {} if asked else {alias: each for alias, each in running.items() if alias not in detailed}
    lags = "\n".join(
        f'The consumer "{name}" of {alias} is {each["lag"]:,} changes behind'
        + ("." if each["running"] else ", and does not run.")
        for alias, status in running.items()
        for name, each in read_consumers(alias, status).items()
    )
    overview = filter(None, [render_overview(brief, time.time()) if brief else "", lags])
    return "\n\n".join([render_verdict(verdict), *overview, *(render(alias, running[alias]) for alias in detailed)])


def _status_of_other(group: Context) -> NodeStatus | str | None:
    """Return the status, or why there is none; None for an idle standalone node."""
    try:
        return None if group.is_idle() else group.status()
    except (CommandError, ImproperlyConfigured) as error:
        return str(error)


def _watch(context: Context) -> None:
    with suppress(KeyboardInterrupt):
        while True:
            try:
                _show(context)
            except CommandError as error:  # the node may be restarting
                context.warn(str(error))
            time.sleep(WATCH_POLL_SECONDS)


def _wait(context: Context, deadline: float, *, excused: bool) -> None:
    """Wait until the node is ready, and has applied what is committed by then.

    ``excused`` is true for a following cluster. If that still lacks founders after FOUNDING_SECONDS, the wait ends
    without an error.
    """
    founded = min(monotonic() + FOUNDING_SECONDS, deadline)
    while True:
        try:
            with context.attach() as node:
                status = node.status()
                if excused and awaits_founders(context.alias, status) and monotonic() >= founded:
                    return
                if not (found := obstacles(status, Demands(sync=True, joined=True))):
                    node.read_barrier(timeout=min(max(deadline - monotonic(), 1.0), BARRIER_SECONDS))
                    return
            missing = _explain(found[0], status)
        except CommandError as error:
            missing = str(error)
        if not pause_before(deadline, WAIT_POLL_SECONDS):
            timeout = context.options["wait"]
            raise CommandError(f"{context.config.address} is not ready after {timeout:g} s: {missing}")


def _explain(obstacle: Obstacle, status: NodeStatus) -> str:
    """Return the details of an obstacle, which the public probes do not show."""
    return {
        "failed": status["reason"],
        "suspect": status.get("suspect"),
        "stuck": status.get("stuck"),
        "other results": "its SQLite keeps computing other results; `manage.py raft status` names the statement",
        "no leader": status.get("problem") or "it cannot reach a leader",
        "catching up": f"it is catching up with its cluster, and is at log index {status['applied_index']}",
        "joining": "it has not been promoted to a voter yet",
    }.get(obstacle) or obstacle


def _unattended(alias: str, status: NodeStatus) -> Iterator[Finding]:
    """Yield the findings on the children of ``raft serve``, on unrun tasks and on an unfinished switch."""
    if alias == aliases()[0]:
        state = running_state(configuration_of(alias).node)
        if state.get("paused"):
            yield Finding(f"On this machine, {PAUSED}.")
        for name, how in state.get("failing", {}).items():
            yield Finding(f'On this machine, the child "{name}" of raft serve keeps dying. It {how}', grave=True)
    if status.get("ready"):
        yield from map(Finding, mismatches(alias))
    if getattr(connections[alias], "compatibility", None) == "postgresql" and status.get("ready"):
        from ...backend.postgresql.inverted.commands import findings  # noqa: PLC0415 - other aliases need none of it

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
    tasks = DBTaskResult.objects.using(alias)
    since = timezone.now() - OVERDUE
    overdue = tasks.ready().filter(Q(run_after=get_date_max()) | Q(run_after__lt=since), enqueued_at__lt=since)
    waiting = dict(overdue.order_by("queue_name").values_list("queue_name").annotate(Count("pk")))
    alive = {lock["name"] for lock in status["locks"] if lock["holder"]}
    for queue, workers in tasks.running().values_list("queue_name", "worker_ids"):
        if workers and (workers[-1] in alive or not workers[-1].startswith(PREFIX)):
            waiting.pop(queue, None)
    finished = tasks.filter(finished_at__gte=since)
    return {queue: count for queue, count in waiting.items() if not finished.filter(queue_name=queue).exists()}

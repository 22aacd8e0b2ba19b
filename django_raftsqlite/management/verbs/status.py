"""``manage.py raft status`` shows a node and its group."""

from __future__ import annotations

import json
import sys
import time
from contextlib import suppress

from django.core.management.base import CommandError

from ...node.status_types import NodeStatus
from ...status import Demands, has_leader, obstacles
from ..arguments import Verbs, add_database, add_format
from ..context import Context
from ..text import render

WATCH_POLL = 1.0
WAIT_POLL = 0.2


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser("status", help="show the node and its group; exit status 1 if no leader is reachable")
    add_format(parser)
    parser.add_argument(
        "--wait",
        type=float,
        metavar="SECONDS",
        help="wait until the node serves, with everything that was committed when it found a leader; exit "
        "status 1 if that takes longer",
    )
    parser.add_argument("--watch", action="store_true", help="show it again every second, until Ctrl-C")
    add_database(parser)


def run(context: Context) -> None:
    """Show the status. The exit status is 1 if no leader is reachable."""
    context.check_database()  # waiting does not help against a wrong alias
    if context.options["wait"] is not None:
        _wait(context, context.options["wait"])
    if context.options["watch"]:
        _watch(context)
    elif not has_leader(_show(context)):
        sys.exit(1)


def _show(context: Context) -> NodeStatus:
    status = context.status()
    context.write(
        json.dumps(status, indent=2) if context.options["format"] == "json" else render(context.alias, status)
    )
    return status


def _watch(context: Context) -> None:
    with suppress(KeyboardInterrupt):
        while True:
            try:
                _show(context)
            except CommandError as error:  # the node may be restarting
                context.command.stderr.write(str(error))
            time.sleep(WATCH_POLL)


def _wait(context: Context, timeout: float) -> None:
    """Wait until the node serves, and has applied what was committed when it was first seen with a leader."""
    deadline = time.monotonic() + timeout
    sought: int | None = None
    while True:
        try:
            status = context.status()
        except CommandError as error:
            missing: str | None = str(error)
        else:
            if sought is None and has_leader(status):
                sought = status["commit_index"]
            missing = _missing(status, sought)
        if missing is None:
            return
        if time.monotonic() > deadline:
            raise CommandError(f"{context.config.address} does not serve after {timeout:g} s: {missing}")
        time.sleep(WAIT_POLL)


def _missing(status: NodeStatus, sought: int | None) -> str | None:
    """Return why the node does not serve the log index ``sought`` yet, or None if it does."""
    if sought is None:
        return status.get("problem") or "it knows no leader that it reaches"
    found = obstacles(status, Demands())
    if "suspect" in found:
        return status["suspect"]
    if "stuck" in found:
        return status["stuck"]
    if status["applied_index"] < sought:
        return f"it has applied log entries up to {status['applied_index']} of {sought}"
    return None

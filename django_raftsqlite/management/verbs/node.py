"""``manage.py raft node`` hosts the node without serving pages."""

from __future__ import annotations

import dataclasses
import signal

from django.core.management.base import CommandError

from ...node.process import ProcessNode
from ...node.registry import open_node
from ..arguments import Verbs, add_database
from ..context import Context, command_errors
from ..service import StopSignals

POLL = 1.0

REMOVED = 3
"""Exit status of a node that was removed from its group: restarting it will not help."""


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "node",
        help="host the node without serving pages, until SIGTERM or SIGINT; exit status 3 if it was removed from "
        "its group, 1 if it failed",
    )
    add_database(parser)


def run(context: Context) -> None:
    """Host until SIGTERM or SIGINT, even if OPTIONS["host"] keeps other processes from hosting."""
    config = context.config
    stop = StopSignals(signal.SIGTERM, signal.SIGINT)
    node = open_node(dataclasses.replace(config, host=True, reluctant=False))
    try:
        _serve(context, node, stop)
    finally:
        context.notify("STOPPING=1")
        node.close()
    context.write(f"stopped hosting {config.address}")


def _serve(context: Context, node: ProcessNode, stop: StopSignals) -> None:
    """Watch the node until a signal comes. Readiness does not wait for a leader, since all members start this way."""
    config = context.config
    waiting = hosting = False
    while not stop.within(POLL if hosting or waiting else 0.0):
        with command_errors():
            status = node.status()
        if not node.hosting:
            # A guest of the process that hosts; when that one ends, the next status() takes over.
            if not waiting:
                context.ready(f"process {status['host']['pid']} hosts {config.address}: waiting to take over")
            waiting = True
        else:
            if not hosting:
                context.ready(f"hosting {config.address} ({config.name})")
            hosting = True
            if status["role"] == "failed":
                raise CommandError(
                    f"the node stopped itself: {status['reason']}",
                    returncode=REMOVED if status.get("removed") else 1,
                )

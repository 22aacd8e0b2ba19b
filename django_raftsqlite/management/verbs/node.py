"""``manage.py raft node`` hosts this machine's nodes without serving pages."""

from __future__ import annotations

import signal

from ...backend.configuration.following import with_followers
from ...core.common.stop_signals import StopSignals
from ..arguments import Verbs, add_database
from ..context import Context
from ..serve.hosting import POLL_SECONDS, Hosting


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "node",
        help="host the nodes of a cluster and of those that follow it, without serving pages, until SIGTERM or "
        "SIGINT; exit status 3 if this machine was removed from the cluster, 1 if its node failed",
    )
    add_database(parser)


def run(context: Context) -> None:
    stop = StopSignals(signal.SIGTERM, signal.SIGINT)
    with Hosting(with_followers(context.alias), context.write) as hosting:
        told = ""
        try:
            while not stop.within(POLL_SECONDS if told else 0.0):
                hosting.check()
                if hosting.summary != told:
                    told = hosting.summary
                    context.notify(f"READY=1\nSTATUS={told}")
        finally:
            context.notify("STOPPING=1")
    context.write(f"stopped hosting {', '.join(hosting.addresses)}")

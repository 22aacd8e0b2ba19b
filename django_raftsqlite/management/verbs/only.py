"""``manage.py raft only`` runs a command on one machine of the cluster at a time.

The command and its children exit before another machine starts it, even if ``raft only`` is killed or the machine is
cut off. If the cluster does not confirm the lock for 60 % of ``--lease``, they get SIGTERM. At 90 %, they get
SIGKILL. A long transaction does not have that effect if the lease is 15 s or more.

The command can run twice when a suspended machine wakes up, and for up to a lease after ``raft unlock`` or a restore.
Its writes to this database then fail with ``LockLost``. In its environment, ``RAFT_FENCE`` names the lock, and
``RAFT_TOKEN`` is the lock's token.

The signals TERM, INT, QUIT, HUP, USR1 and USR2 are forwarded to the command. The first four also end the wait for the
lock.
"""

from __future__ import annotations

import sys
import time
from argparse import ArgumentParser, Namespace
from functools import partial
from typing import Any

from django.core.management.base import CommandError

from ...backend.gateway import MAX_LEASE_MS, MAX_NAME_LENGTH, Gateway
from ...jobs.only import PAUSE_SECONDS, CommandRunner
from ...locks import SHORTEST_LEASE
from ..arguments import Verbs, add_database
from ..context import Context

LEASE_SECONDS = 30.0


def add(verbs: Verbs) -> None:
    only = verbs.add_parser(
        "only",
        help="run a command on one machine of the cluster at a time: start this on all of them. It exits with the "
        "command's exit status; if its machine is lost, another one runs the command",
        usage="manage.py raft only NAME [--lease SECONDS] [--database ALIAS] -- COMMAND ...",
    )
    add_arguments(only)
    add_database(only)


def add_arguments(parser: ArgumentParser) -> None:
    """Add the arguments that ``raft only`` and ``raft once`` share."""
    parser.add_argument("name", metavar="NAME", help="the name of the lock; `raft locks` shows who has it")
    parser.add_argument("command", nargs="+", metavar="COMMAND", help="the command and its arguments, after --")
    parser.parse_known_args = partial(_parse, parser.parse_known_args)  # type: ignore[method-assign]
    parser.add_argument(
        "--lease",
        type=float,
        default=LEASE_SECONDS,
        metavar="SECONDS",
        help=f"another machine takes over about 1.5 leases after one is lost; default: {LEASE_SECONDS:g}",
    )


def _parse(parse: Any, words: list[str], namespace: Namespace | None = None) -> Any:
    """Hide each ``--`` of the command itself from argparse, which would remove one before Python 3.13."""
    start = words.index("--") + 1 if "--" in words else len(words)
    parsed, rest = parse([*words[:start], *("\0" if word == "--" else word for word in words[start:])], namespace)
    parsed.command = ["--" if word == "\0" else word for word in parsed.command]
    return parsed, rest


def make_runner(context: Context, *, verbose: bool) -> CommandRunner:
    """Return the runner for the command. Raises CommandError for bad arguments, and where this is not Linux."""
    config = context.config
    name = context.options["name"]
    lease = context.options["lease"]
    if sys.platform != "linux":
        raise CommandError("`raft only` and `raft once` need Linux: on this system, run the command without them")
    if not 1 <= len(name) <= MAX_NAME_LENGTH or not name.isprintable():
        raise CommandError(f"NAME must have 1 to {MAX_NAME_LENGTH} characters, all of them printable")
    check_lease(lease)
    return CommandRunner(Gateway.open(config), name, lease, context.command.stderr.write, verbose=verbose)


def check_lease(lease: float) -> None:
    """Raises CommandError for a ``--lease`` that is out of range."""
    if not SHORTEST_LEASE <= lease <= MAX_LEASE_MS / 1000:
        raise CommandError(f"--lease must be {SHORTEST_LEASE:g} to {MAX_LEASE_MS // 1000} seconds")


def run(context: Context) -> None:
    """Run the command when this machine has the lock, and exit with its status. Raises CommandError."""
    runner = make_runner(context, verbose=context.options["verbosity"] >= 1)
    while (held := runner.wait()) is not None:
        try:
            status = runner.run(held, context.options["command"])
        finally:
            held.release()
        if status is not None:
            sys.exit(status)
        time.sleep(PAUSE_SECONDS)
    sys.exit(runner.stop_status)

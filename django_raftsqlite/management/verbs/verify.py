"""``manage.py raft verify`` compares the full content of all members."""

from __future__ import annotations

import json
import sys
import time

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError

from ...node.status_types import VerificationStatus
from ..arguments import Verbs, add_database, add_format, add_timeout
from ..context import Context
from ..text import Found, outcome_of

POLL = 0.2


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "verify",
        help="compare the full content of all members at one log index while they keep running; exit status 1 "
        "if it differs, 2 if not all members answered or the command could not run",
    )
    add_format(parser)
    add_timeout(parser, 600.0)
    add_database(parser)


def run(context: Context) -> None:
    """Order a verification, and show what the members found. The help explains the exit statuses."""
    try:
        found = _verify(context)
    except (CommandError, ImproperlyConfigured) as error:
        raise CommandError(str(error), returncode=2) from error  # 1 would mean that the contents differ
    context.write(json.dumps(found.told, indent=2) if context.options["format"] == "json" else found.render())
    if found.status:
        sys.exit(found.status)


def _verify(context: Context) -> Found:
    with context.attach() as node:
        verification = node.verify(timeout=context.config.timeout)
        deadline = time.monotonic() + context.options["timeout"]
        seen: dict[str, VerificationStatus] = {}
        while True:
            found = outcome_of(verification, node.status()["members"], seen)
            if found.complete or time.monotonic() > deadline:
                return found
            time.sleep(POLL)

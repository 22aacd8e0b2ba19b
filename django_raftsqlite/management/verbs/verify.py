"""``manage.py raft verify`` compares the full content of all members."""

from __future__ import annotations

import json
import sys

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError

from ...core.common.clock import monotonic
from ...core.common.waiting import wait_until
from ...core.node.status_types import VerificationStatus
from ..arguments import Verbs, add_database, add_format, add_timeout
from ..context import Context, command_errors
from ..text import Found, outcome_of

POLL_SECONDS = 0.2


def add(verbs: Verbs) -> None:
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
    with command_errors(CommandError, ImproperlyConfigured, returncode=2):
        groups = [group for group in context.groups() if group is context or not group.is_idle()]
    found: dict[str, Found] = {}
    failures = []
    for group in groups:
        try:
            found[group.alias] = _verify(group)
        except (CommandError, ImproperlyConfigured) as error:
            failures.append(f"{group.alias}: {error}" if len(groups) > 1 else str(error))
    if found:
        _show(context, found, several=len(groups) > 1)
    statuses = {each.status for each in found.values()}
    if failures:  # 1 is reserved for contents that differ
        raise CommandError("; ".join(failures), returncode=1 if 1 in statuses else 2)
    if any(statuses):
        sys.exit(min(statuses - {0}))


def _show(context: Context, found: dict[str, Found], *, several: bool) -> None:
    if context.options["format"] == "json":
        answers = [{**answer, "database": alias} for alias, each in found.items() for answer in each.told]
        context.write(json.dumps(answers, indent=2))
    else:
        tables = (f"{alias}:\n{each.render()}" if several else each.render() for alias, each in found.items())
        context.write("\n\n".join(tables))


def _verify(context: Context) -> Found:
    with context.attach() as node:
        verification = node.verify(timeout=context.config.timeout)
        deadline = monotonic() + context.options["timeout"]
        seen: dict[str, VerificationStatus] = {}
        return wait_until(
            lambda: outcome_of(verification, node.status()["members"], seen),
            deadline,
            every=POLL_SECONDS,
            accept=lambda found: found.complete,
        )

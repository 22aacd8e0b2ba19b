"""``manage.py raft only`` runs a command on one machine of the cluster at a time."""

from __future__ import annotations

import sys

from ...jobs import only
from ..arguments import Verbs, add_database
from ..context import Context


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    add_database(only.add_verb(verbs))


def run(context: Context) -> None:
    """Run the command, and exit with its exit status."""
    sys.exit(only.run(context.command, context.config, {**context.options, "database": context.alias}))

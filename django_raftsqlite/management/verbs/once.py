"""``manage.py raft once`` runs a command on one machine of the cluster in each period.

The machines' clocks may differ by a few seconds. A machine that has waited for a whole period exits with status 1. A
failed command is started again only if ``raft once`` itself was told to stop. ``raft -v 2 once`` reports each step,
and the table ``raftsqlite_run`` records each name's last run.
"""

from __future__ import annotations

import sys

from ...jobs import once
from ..arguments import Verbs, add_database
from ..context import Context


def add(verbs: Verbs) -> None:
    add_database(once.add_verb(verbs))


def run(context: Context) -> None:
    sys.exit(once.run(context.command, context.config, {**context.options, "database": context.alias}))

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

from ...jobs import only
from ..arguments import Verbs, add_database
from ..context import Context


def add(verbs: Verbs) -> None:
    add_database(only.add_verb(verbs))


def run(context: Context) -> None:
    sys.exit(only.run(context.command, context.config, {**context.options, "database": context.alias}))

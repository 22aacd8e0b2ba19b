"""``manage.py raft worker`` runs the tasks of django-tasks-db."""

from __future__ import annotations

from ...jobs import worker
from ..arguments import Verbs, add_database
from ..context import Context


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    add_database(worker.add_verb(verbs))


def run(context: Context) -> None:
    """Run tasks until a signal comes."""
    context.check_database()
    worker.run({**context.options, "database": context.alias})

"""``manage.py raft worker`` runs the tasks of django-tasks-db.

- Each worker holds a lock, which shows that it is alive. It renews that lock three times per lease.
- A child process renews the lock while a task keeps Python's GIL. That works only if another process hosts the node,
  such as ``raft serve`` or ``raft node``.
- A second SIGTERM, SIGINT or SIGQUIT raises SystemExit in the task, and a third kills the worker.
- A task also fails if it leaves a transaction open, or returns something that cannot be stored.
- A task whose arguments do not fit its function waits, like one that cannot be imported.
- If a worker was cut off and its task taken over, its success is stored unless another worker has finished first. Its
  failure is discarded.
"""

from __future__ import annotations

from ...jobs import worker
from ..arguments import Verbs, add_database
from ..context import Context


def add(verbs: Verbs) -> None:
    add_database(worker.add_verb(verbs))


def run(context: Context) -> None:
    context.check_database()
    worker.run({**context.options, "database": context.alias})

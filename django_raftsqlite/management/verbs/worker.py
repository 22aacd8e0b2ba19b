"""``manage.py raft worker`` runs the tasks of django-tasks-db.

- Each worker holds a lock, which shows that it is alive. It renews that lock three times per lease.
- A child process renews the lock while a task keeps Python's GIL. That works only if another process hosts the node,
  such as ``raft serve`` or ``raft node``.
- A second SIGTERM, SIGINT or SIGQUIT raises SystemExit in the task, and a third kills the worker.
- A forked child ends where it leaves the task, without running ``atexit`` handlers.
- A task also fails if it leaves a transaction open, or returns something that cannot be stored.
- A task whose arguments do not fit its function waits, like one that cannot be imported.
- If a worker was cut off and its task taken over, its success is stored unless another worker has finished first. Its
  failure is discarded.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from importlib.metadata import version

from django.apps import apps
from django.core.management.base import CommandError
from django.db import router

from ...jobs.signals import WorkerSignals
from ...jobs.worker import Worker
from ..arguments import Verbs, add_database
from ..context import Context
from .only import check_lease

ATTEMPTS = 5


def add(verbs: Verbs) -> None:
    worker = verbs.add_parser(
        "worker", help="run the tasks of django-tasks-db, including those left by a worker that was lost"
    )
    worker.add_argument(
        "--queue-name",
        action="append",
        metavar="NAMES",
        help="only tasks of these queues, separated by commas; may be repeated; default: *, which is all",
    )
    worker.add_argument("--exclude-queues", action="append", metavar="NAMES", help="skip the tasks of these queues")
    worker.add_argument(
        "--attempts",
        type=int,
        default=ATTEMPTS,
        metavar="N",
        help=f"fail a task when this many workers have died while they ran it; default: {ATTEMPTS}",
    )
    worker.add_argument("--backend", default="default", metavar="ALIAS", help="a key of TASKS; default: default")
    worker.add_argument(
        "--lease",
        type=float,
        default=10.0,
        metavar="SECONDS",
        help="a lost worker's task runs again after about three leases; default: 10",
    )
    worker.add_argument("--batch", action="store_true", help="exit when no task is ready")
    worker.add_argument("--max-tasks", type=int, metavar="NUMBER", help="exit after this many tasks")
    add_database(worker, "the database of the tasks")


def run(context: Context) -> None:
    """Run tasks until a signal comes. Raises CommandError."""
    context.check_database()
    options = context.options
    check_lease(options["lease"])
    if options["max_tasks"] is not None and options["max_tasks"] < 1:
        raise CommandError("--max-tasks must be at least 1")
    if options["attempts"] < 1:
        raise CommandError("--attempts must be at least 1")
    if not apps.is_installed("django_tasks_db"):
        raise CommandError(
            'raft worker needs django-tasks-db: run `pip install django-tasks-db`, add "django_tasks_db" to '
            "INSTALLED_APPS, and set TASKS as in docs/jobs.md"
        )
    if tuple(map(int, (installed := version("django-tasks-db")).split(".")[:2])) < (0, 13):
        raise CommandError(
            f"raft worker needs django-tasks-db 0.13 or newer, not {installed}: run "
            "`pip install --upgrade django-tasks-db`, and then `manage.py migrate`"
        )
    from django_tasks_db import DatabaseBackend  # noqa: PLC0415 - an extra, for this command alone
    from django_tasks_db.compat import task_backends  # noqa: PLC0415
    from django_tasks_db.models import DBTaskResult  # noqa: PLC0415

    context = context.of(options["database"] or router.db_for_write(DBTaskResult))
    context.check_database()
    backend = options["backend"]
    if backend not in task_backends.settings or not isinstance(task_backends[backend], DatabaseBackend):
        raise CommandError(f'TASKS["{backend}"]["BACKEND"] must be "django_tasks_db.DatabaseBackend"')
    known = task_backends[backend].queues
    queues = _queue_names("--queue-name", options["queue_name"], known, backend)
    excluded = _queue_names("--exclude-queues", options["exclude_queues"], known, backend)
    if "*" in excluded:
        raise CommandError("--exclude-queues * would leave no queue: name the queues to leave out")
    signals = WorkerSignals()
    try:
        Worker(
            context.alias,
            backend,
            () if "*" in queues else queues,
            excluded=excluded,
            attempts=options["attempts"],
            lease=options["lease"],
            batch=options["batch"],
            most=options["max_tasks"],
            stopped=signals.within,
        ).run()
    finally:
        signals.restore()


def _queue_names(option: str, given: Sequence[str] | None, known: Collection[str], backend: str) -> list[str]:
    """Split an option's values at commas. Raises CommandError for a name that no task can have."""
    names = [name.strip() for text in given or () for name in ([text] if text in known else text.split(","))]
    for name in names:
        if known and name != "*" and name not in known:  # an empty QUEUES allows any name
            raise CommandError(
                f'{option}: there is no queue {name!r}. TASKS["{backend}"]["QUEUES"] has {", ".join(sorted(known))}.'
            )
    return names

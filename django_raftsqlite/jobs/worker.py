"""``manage.py raft worker``: runs the tasks that django-tasks-db keeps in the database."""

from __future__ import annotations

import logging
import random
import signal
import time
import uuid
from argparse import ArgumentParser
from collections.abc import Callable, Mapping, Sequence
from traceback import format_exception
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.core.management.base import CommandError
from django.db import OperationalError, close_old_connections, connections
from django.db.transaction import TransactionManagementError
from django.utils import timezone

from ..errors import LockLost
from ..gateway import gateway
from ..locks import Held, lock
from ..management.service import StopSignals
from ..retrying import retry
from .only import check_lease

if TYPE_CHECKING:
    from django_tasks_db.models import DBTaskResult, DBTaskResultQuerySet

logger = logging.getLogger("django_raftsqlite.worker")

PREFIX = "worker "
"""Of a worker's name, which is that of its lock, too. Of other workers, nobody knows whether they live."""
LOOK = 1.0
"""Seconds after which a task may be due, although nobody has written."""
PAUSE = 0.02, 0.1
"""Seconds between two looks, by chance: not all workers look at the same moment."""


def add_verb(verbs: Any) -> ArgumentParser:
    """Add the sub-command."""
    worker: ArgumentParser = verbs.add_parser(
        "worker",
        help="run the tasks of django-tasks-db, including those left by a worker that was lost",
    )
    worker.add_argument(
        "--queue", action="append", metavar="NAME", help="only tasks of this queue; may be repeated; default: all"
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
    return worker


def run(options: Mapping[str, Any]) -> None:
    """Run tasks until a signal comes. Raises CommandError."""
    check_lease(options["lease"])
    if options["max_tasks"] is not None and options["max_tasks"] < 1:
        raise CommandError("--max-tasks must be at least 1")
    if not apps.is_installed("django_tasks_db"):
        raise CommandError(
            'raft worker needs django-tasks-db: run `pip install django-tasks-db`, add "django_tasks_db" to '
            "INSTALLED_APPS, and set TASKS as in docs/jobs.md"
        )
    from django_tasks_db import DatabaseBackend  # noqa: PLC0415 - an extra, for this command alone
    from django_tasks_db.compat import task_backends  # noqa: PLC0415

    backend = options["backend"]
    if backend not in task_backends.settings or not isinstance(task_backends[backend], DatabaseBackend):
        raise CommandError(f'TASKS["{backend}"]["BACKEND"] must be "django_tasks_db.DatabaseBackend"')
    Worker(
        options["database"],
        backend,
        options["queue"] or (),
        lease=options["lease"],
        batch=options["batch"],
        most=options["max_tasks"],
        stopped=StopSignals(signal.SIGTERM, signal.SIGINT).within,
    ).run()


class Worker:
    """Claims one task after the other, under a lock that tells others whether it lives.

    What a task gives is stored under that lock, too. So a task whose worker was lost runs again, and only one of the
    two can say how it ended. Used by one thread.
    """

    def __init__(
        self,
        using: str,
        backend: str,
        queues: Sequence[str],
        *,
        lease: float,
        batch: bool,
        most: int | None,
        stopped: Callable[[float], bool],
    ) -> None:
        from django_tasks_db.models import DBTaskResult  # noqa: PLC0415 - needs the app

        self._tasks = DBTaskResult.objects.using(using).filter(backend_name=backend)
        self._queues = queues
        self._batch = batch
        self._left = most
        self._stopped = stopped
        self._using = using
        self._lease = lease
        self._looked = 0.0

    def run(self) -> None:
        """Return when it is told to stop, or when all is done that was asked for."""
        wrap_errors = connections[self._using].wrap_database_errors
        while not self._stopped(0):
            name = PREFIX + uuid.uuid4().hex
            try:
                with lock(name, lease=self._lease, using=self._using) as held, wrap_errors:
                    logger.info("%s is waiting for tasks", name)
                    self._work(name, held)
                return
            except LockLost as error:
                logger.warning("%s is restarting: another worker may have taken over its task (%s)", name, error)
            except OperationalError as error:
                logger.warning("cannot claim tasks, retrying: %s", error)
                self._stopped(LOOK)

    def _work(self, name: str, held: Held) -> None:
        node = gateway(self._using)
        while not self._stopped(0):
            close_old_connections()
            index = node.wait_for_entry(0, timeout=LOOK)  # at once, unless another process takes over the node
            if time.monotonic() - self._looked > self._lease:
                self._take_up(name, held)
            task = self._claim(name, held)
            if task is not None:
                self._execute(task, held)
                if self._left is not None:
                    self._left -= 1
                    if self._left <= 0:
                        return
            elif self._batch and not self._ready().exists():  # a long transaction makes a claim skip all tasks
                return
            else:
                node.wait_for_entry(index, timeout=LOOK)
                self._stopped(random.uniform(*PAUSE))

    def _ready(self) -> DBTaskResultQuerySet:
        ready = self._tasks.ready()
        return ready.filter(queue_name__in=self._queues) if self._queues else ready

    def _claim(self, name: str, held: Held) -> DBTaskResult[Any, Any] | None:
        ready = self._ready()
        task = None
        for attempt in retry(using=self._using):
            with attempt, held.atomic():
                task = ready.get_locked()
                if task is not None:
                    task.claim(name)
        return task

    def _take_up(self, name: str, held: Held) -> None:
        """Make ready again what nobody runs: its worker was lost, or did not hear that it had claimed it."""
        self._looked = time.monotonic()
        running = [task for task in self._tasks.running() if task.worker_ids]
        if not running:
            return
        alive = {each["name"] for each in gateway(self._using).status()["locks"] if each["holder"]}
        for task in running:
            owner = task.worker_ids[-1]
            if owner == name or (owner.startswith(PREFIX) and owner not in alive):
                with held.atomic():
                    again = self._mine(task).update(status="READY", started_at=None)
                if again:
                    logger.warning("task %s will run again: %s was lost", task.pk, owner)

    def _mine(self, task: DBTaskResult[Any, Any]) -> Any:
        """The task's row, as long as nobody else has taken it up."""
        return self._tasks.filter(pk=task.pk, status="RUNNING", worker_ids=task.worker_ids)

    def _execute(self, stored: DBTaskResult[Any, Any], held: Held) -> None:
        """Whatever a task does must fail only that task: it would otherwise end every worker that takes it up."""
        try:
            value = self._call(stored)
        except BaseException as error:  # sys.exit(), too
            # Within the handler, where receivers of task_finished look for the exception.
            self._finish(stored, held, _failure(error))
            return
        try:
            self._finish(stored, held, {"status": "SUCCESSFUL", "return_value": value})
        except OperationalError:
            raise
        except Exception as error:  # the database refuses the value
            self._finish(stored, held, _failure(error))

    def _call(self, stored: DBTaskResult[Any, Any]) -> Any:
        from django_tasks_db.compat import TaskContext, normalize_json, task_started  # noqa: PLC0415

        task, result = stored.task, stored.task_result
        task_started.send(sender=type(task.get_backend()), task_result=result)
        context: list[Any] = [TaskContext(task_result=result)] if task.takes_context else []
        connection = connections[self._using]
        try:
            return normalize_json(task.call(*context, *result.args, **result.kwargs))
        finally:
            if not connection.get_autocommit():
                connection.close()
                connection.connect()
                raise TransactionManagementError("The task left a transaction open, which has been rolled back.")

    def _finish(self, stored: DBTaskResult[Any, Any], held: Held, outcome: dict[str, Any]) -> None:
        from django_tasks_db.compat import task_finished  # noqa: PLC0415

        ended = {"exception_class_path": "", "traceback": "", "return_value": None, "finished_at": timezone.now()}
        ended |= outcome
        if not self._store(stored, ended, held):
            logger.warning(
                "task %s finished, but its result was discarded: it no longer belongs to this worker", stored.pk
            )
            return
        for field, value in ended.items():
            setattr(stored, field, value)
        try:
            task_finished.send(sender=type(stored.task.get_backend()), task_result=stored.task_result)
        except Exception:
            logger.exception("could not send task_finished for task %s", stored.pk)

    def _store(self, stored: DBTaskResult[Any, Any], ended: dict[str, Any], held: Held) -> bool:
        """Store how it ended, for as long as it takes; False where the task is somebody else's by now."""
        tried = False
        while True:
            try:
                with held.atomic():
                    changed = self._mine(stored).update(**ended)
            except LockLost:
                raise
            except OperationalError as error:
                logger.warning("cannot store the result of task %s, retrying: %s", stored.pk, error)
                tried = True
                if self._stopped(LOOK):
                    raise
            else:
                return bool(changed) or (tried and self._tasks.filter(pk=stored.pk, status=ended["status"]).exists())


def _failure(error: BaseException) -> dict[str, Any]:
    kind = type(error)
    return {
        "status": "FAILED",
        "exception_class_path": f"{kind.__module__}.{kind.__qualname__}",
        "traceback": "".join(format_exception(error)).encode(errors="backslashreplace").decode(),
    }

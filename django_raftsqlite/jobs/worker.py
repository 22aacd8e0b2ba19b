"""``manage.py raft worker``: runs the tasks that django-tasks-db keeps in the database."""

from __future__ import annotations

import inspect
import logging
import os
import random
import re
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from math import inf
from traceback import clear_frames, format_exception, walk_tb
from typing import TYPE_CHECKING, Any

from django.core.cache import close_caches
from django.db import OperationalError, close_old_connections, connections
from django.db.models import Q
from django.db.transaction import TransactionManagementError
from django.utils import timezone

from ..backend.consistency import reads
from ..backend.gateway import NodeConfig, close_nodes, gateway, installed_release, is_outdated
from ..backend.gateway.connections import in_own_transaction, serializable
from ..backend.gateway.keeper import Keeper
from ..backend.retrying import retry
from ..core.common import logs
from ..core.common.clock import monotonic
from ..errors import LockLost, TransactionConflict, WriteAborted
from ..locks import Held
from .pacing import is_due, make_due

if TYPE_CHECKING:
    from django_tasks_db.models import DBTaskResult, DBTaskResultQuerySet

logger = logging.getLogger("django_raftsqlite.worker")

PREFIX = "worker "
"""The start of a worker's name, which also names its lock. Workers of other commands have no such lock."""
POLL_SECONDS = 1.0
"""The seconds after which an idle worker polls even without a new write, since a deferred task may be due."""
PAUSE = 0.02, 0.1
"""The range of the random pause between two polls, in seconds, so that workers do not all poll at once."""
LONGEST_PAUSE_SECONDS = 1.0
"""The upper limit of the pause between two polls. The pause grows while other workers here poll the same queues."""
LOST = " was lost while it ran this task."
"""The end of the line that records a lost attempt. An unfinished task keeps these lines in its ``traceback``."""
TRACEBACK_END = 100_000
"""The characters that are kept of each end of a long traceback, so that the failure fits into a transaction."""
UNKNOWN_SECONDS = 900.0
"""The seconds for which a task waits for a worker whose code can import it, and accepts its arguments."""
UNKNOWN_SINCE = "unknown_since="
"""Precedes the Unix time at which that wait began, in the task's ``traceback``."""


class WorkerLost(Exception):
    """The recorded error of a task whose workers died in all of its attempts."""


_WORKER_LOST = "django_raftsqlite.jobs.worker.WorkerLost"  # stored in the rows of tasks
_UNFINISHED = Q(status__in=["READY", "RUNNING"]) | Q(status="FAILED", exception_class_path=_WORKER_LOST)
"""Tasks for which no worker has stored a result."""


@dataclass(eq=False)
class Worker:
    """Claims and runs one task after the other. It holds a lock, which tells the other workers that it is alive.

    If a worker loses its lock, another worker puts its task back in the queue, and records a lost attempt. After
    ``attempts`` of those, the task fails. A worker that has lost its lock but is still alive takes a new lock under a
    new name, and removes the lost attempts of its former names. So only workers that have died make a task fail. One
    thread uses the object.
    """

    using: str
    backend: str
    queues: Sequence[str]
    _: KW_ONLY
    excluded: Sequence[str]
    attempts: int
    lease: float
    batch: bool
    most: int | None
    stopped: Callable[[float], bool]

    def __post_init__(self) -> None:
        from django_tasks_db.models import DBTaskResult  # noqa: PLC0415 - needs the app

        self._tasks = DBTaskResult.objects.using(self.using).filter(backend_name=self.backend)
        self._former_names: set[str] = set()
        self._unstored: tuple[DBTaskResult[Any, Any], dict[str, Any]] | None = None
        self._tasks_left = inf if self.most is None else self.most
        self._orphans_checked = 0.0

    def run(self) -> None:
        """Run tasks until the worker is stopped, or until ``--batch`` or ``--max-tasks`` ends it."""
        while not self.stopped(0):
            name = PREFIX + uuid.uuid4().hex
            try:
                with connections[self.using].wrap_database_errors, self._lock(name) as (held, keeper):
                    logger.info("%s is waiting for tasks", name)
                    self._work(name, held, keeper)
                return
            except LockLost as error:
                logger.warning("%s is restarting: another worker may have taken over its task (%s)", name, error)
            except WriteAborted:
                raise  # each further attempt would hold up the whole cluster
            except OperationalError as error:
                logger.warning("cannot claim tasks, retrying: %s", error)
                self.stopped(POLL_SECONDS)

    @contextmanager
    def _lock(self, name: str) -> Iterator[tuple[Held, Keeper]]:
        node = gateway(self.using)
        held = node.lock(name, lease=self.lease, wait=node.config.timeout)
        try:
            with closing(Keeper(node.config, held)) as keeper:
                yield Held(held, self.using), keeper
        finally:
            self._former_names.add(name)
            held.release()

    @contextmanager
    def _atomic(self, held: Held) -> Iterator[None]:
        with serializable(connections[self.using]), held.atomic():
            yield

    def _work(self, name: str, held: Held, keeper: Keeper) -> None:
        node = gateway(self.using)
        # raft serve stops the workers of a machine that has missed a deploy, but may notice that a second later.
        while (release := installed_release()) and is_outdated(release, node.status()):
            if self.stopped(POLL_SECONDS) or self.batch:
                return
        self._resume(held)
        if was_idle := not self.batch:
            self._pause(node.config)
        while not self.stopped(0) and self._tasks_left != 0:
            close_old_connections()
            # Returns at once, unless another process takes over the node.
            index = node.wait_for_entry(0, timeout=POLL_SECONDS)
            if monotonic() - self._orphans_checked > self.lease and (
                self.batch or is_due(node.config, f"orphans of {self.backend!r}", POLL_SECONDS)
            ):
                self._requeue_orphans(name, held)
            task = self._claim(name, held)
            if was_idle:
                make_due(node.config, self._poll, PAUSE[0])
            was_idle = task is None
            if task is not None:
                self._tasks_left -= 1
                keeper.wait_until_ready()
                self._execute(task, held)
            elif self.batch and not self._ready().exists():  # a long transaction makes a claim skip all tasks
                return
            else:
                node.wait_for_entry(index, timeout=POLL_SECONDS)
                self._pause(node.config)

    @property
    def _poll(self) -> str:
        return repr((self.backend, sorted(self.queues), sorted(self.excluded)))

    def _pause(self, config: NodeConfig) -> None:
        """Wait for this worker's turn to poll.

        The idle workers of a machine take turns, because otherwise all of them would try to claim each new task.
        """
        shortest, longest = PAUSE
        while not self.stopped(random.uniform(shortest, longest)) and not is_due(config, self._poll, POLL_SECONDS):
            longest = min(longest * 1.5, LONGEST_PAUSE_SECONDS)

    def _ready(self) -> DBTaskResultQuerySet:
        ready = self._tasks.ready().exclude(queue_name__in=self.excluded)
        return ready.filter(queue_name__in=self.queues) if self.queues else ready

    def _claim(self, name: str, held: Held) -> DBTaskResult[Any, Any] | None:
        ready = self._ready()
        with reads("local", using=self.using):  # an idle worker asks nothing of the leader, not even a read lease
            if not ready.exists():
                return None
        task = None
        for attempt in retry(using=self.using):
            with attempt, self._atomic(held):
                task = ready.get_locked()
                if task is not None:
                    task.claim(name)
        return task

    def _requeue_orphans(self, name: str, held: Held) -> None:
        """Requeue each running task whose worker was lost, or never learned that its claim had succeeded."""
        self._orphans_checked = monotonic()
        with reads("local", using=self.using):
            running = [task for task in self._tasks.running() if task.worker_ids]
        if not running:
            return
        alive = {each["name"] for each in gateway(self.using).status()["locks"] if each["holder"]}
        for task in running:
            owner = task.worker_ids[-1]
            if owner.startswith(PREFIX) and owner not in alive:
                self._note_loss(task, owner, held)
            elif owner == name:
                with self._atomic(held):
                    self._mine(task).update(status="READY", started_at=None)

    def _note_loss(self, task: DBTaskResult[Any, Any], owner: str, held: Held) -> None:
        """Count an attempt, and make the task ready again or fail it."""
        lines = [*_losses(task), owner + LOST]
        failed = len(lines) >= self.attempts
        changes: dict[str, Any] = {"status": "READY", "started_at": None}
        if failed:
            lines.append(f"{_WORKER_LOST}: {len(lines)} workers died while they ran this task; see --attempts")
            changes = {"status": "FAILED", "exception_class_path": _WORKER_LOST, "finished_at": timezone.now()}
        changes["traceback"] = "\n".join(lines)
        with self._atomic(held):
            changed = self._mine(task).filter(traceback=task.traceback).update(**changes)
        if changed and failed:
            logger.error("task %s has failed: %s", task.pk, lines[-1])
            try:
                raise WorkerLost(lines[-1].partition(": ")[2])
            except WorkerLost:  # receivers of task_finished look for the exception
                self._announce(task, changes)
        elif changed:
            logger.warning("task %s will run again: %s was lost", task.pk, owner)

    def _resume(self, held: Held) -> None:
        """After a lost lock or an outage, store the result that is left over, and withdraw this worker's attempts."""
        if self._unstored is not None:
            self._finish(*self._unstored, held=held)
        if not self._former_names:
            return
        with self._atomic(held):
            for task in self._tasks.filter(_UNFINISHED).exclude(worker_ids=[]):
                if self._former_names.isdisjoint(task.worker_ids):
                    continue
                lines = [line for line in _losses(task) if line.removesuffix(LOST) not in self._former_names]
                changes: dict[str, Any] = {"traceback": "\n".join(lines)}
                if task.status == "FAILED" or task.worker_ids[-1] in self._former_names:
                    changes.update(status="READY", started_at=None, finished_at=None, exception_class_path="")
                self._tasks.filter(pk=task.pk).update(**changes)
        self._former_names.clear()

    def _mine(self, task: DBTaskResult[Any, Any]) -> Any:
        """Return a queryset with the task's row, which is empty once another worker has taken the task over."""
        return self._tasks.filter(pk=task.pk, status="RUNNING", worker_ids=task.worker_ids)

    def _execute(self, stored: DBTaskResult[Any, Any], held: Held) -> None:
        """Run a task, and store its result. No exception of the task may escape, or it would end every worker."""
        try:
            value = self._call(stored)
        except BaseException as error:  # sys.exit(), too
            # Within the handler, where receivers of task_finished look for the exception.
            if not (_needs_other_code(stored, error) and self._postpone(stored, error, held)):
                self._finish(stored, _failure(error), held=held)
        else:
            self._finish(stored, {"status": "SUCCESSFUL", "return_value": value}, held=held)

    def _postpone(self, stored: DBTaskResult[Any, Any], error: BaseException, held: Held) -> bool:
        """Leave a task to a worker of another release. Return False if the task has waited too long for one."""
        found = re.search(rf"^{UNKNOWN_SINCE}(\d+)$", stored.traceback, re.MULTILINE)
        since = int(found[1] if found else time.time())
        if (waited := time.time() - since) > UNKNOWN_SECONDS:
            return False
        logger.warning("task %s waits for a worker with other code: %r", stored.pk, error)
        with self._atomic(held):
            self._mine(stored).update(
                status="READY",
                started_at=None,
                worker_ids=stored.worker_ids[:-1],
                run_after=timezone.now() + timedelta(seconds=min(max(waited / 2, 2.0), 60.0)),
                traceback="\n".join([*_losses(stored), f"{UNKNOWN_SINCE}{since}"]),
            )
        return True

    def _call(self, stored: DBTaskResult[Any, Any]) -> Any:
        from django_tasks_db.compat import TaskContext, normalize_json, task_started  # noqa: PLC0415

        task = stored.task
        result = stored.task_result
        task_started.send(sender=type(task.get_backend()), task_result=result)
        context: list[Any] = [TaskContext(task_result=result)] if task.takes_context else []
        try:
            return normalize_json(_ending_children(lambda: task.call(*context, *result.args, **result.kwargs)))
        finally:
            close_caches()  # as after a request: this task's misses must not affect the next one
            if left_open := [*filter(_is_in_transaction, connections.all(initialized_only=True))]:
                for connection in left_open:
                    connection.close()
                    connection.connect()
                raise TransactionManagementError("The task left a transaction open, which has been rolled back.")

    def _finish(self, stored: DBTaskResult[Any, Any], outcome: dict[str, Any], *, held: Held) -> None:
        """Store how a task ended. If the lock is lost first, :meth:`_resume` tries again under the next one."""
        ended = {"exception_class_path": "", "traceback": "", "return_value": None, "finished_at": timezone.now()}
        ended |= outcome
        self._unstored = stored, ended
        try:
            kept = self._store(stored, ended, held)
        except Exception as error:  # unless it is an outage, the database refuses the value
            outage = isinstance(error, OperationalError) and not isinstance(error, WriteAborted | TransactionConflict)
            if outage or ended["status"] == "FAILED":
                raise
            self._finish(stored, _failure(error), held=held)
            return
        self._unstored = None
        if kept:
            self._announce(stored, ended)
        else:
            logger.warning(
                "task %s finished, but its result was discarded: it no longer belongs to this worker", stored.pk
            )

    def _announce(self, stored: DBTaskResult[Any, Any], ended: dict[str, Any]) -> None:
        from django_tasks_db.compat import task_finished  # noqa: PLC0415

        for field, value in ended.items():
            setattr(stored, field, value)
        try:
            task_finished.send(sender=type(stored.task.get_backend()), task_result=stored.task_result)
        except Exception:
            logger.exception("could not send task_finished for task %s", stored.pk)

    def _store(self, stored: DBTaskResult[Any, Any], ended: dict[str, Any], held: Held) -> bool:
        """Store a task's result, retrying during an outage. Return False if the result is discarded.

        The first success is stored even if another worker has taken the task over. Otherwise a task that always makes
        its worker lose the lock would be repeated for ever. A failure is then discarded, because it may have the same
        cause as the loss of the lock.
        """
        row = self._tasks.filter(pk=stored.pk)
        unfinished = row.filter(_UNFINISHED) if ended["status"] == "SUCCESSFUL" else self._mine(stored)

        @retry(using=self.using)
        def store() -> bool:
            with self._atomic(held):
                # An earlier try may have been committed without an answer.
                return bool(unfinished.update(**ended)) or row.filter(finished_at=ended["finished_at"]).exists()

        while True:
            try:
                return store()
            except (LockLost, WriteAborted, TransactionConflict):
                raise
            except OperationalError as error:
                logger.warning("cannot store the result of task %s, retrying: %s", stored.pk, error)
                if self.stopped(POLL_SECONDS):
                    raise


def _ending_children(call: Callable[[], Any]) -> Any:
    """Call a task. If the task forks, and the child returns or raises out of it, end that child.

    Otherwise the child would store a result too, and go on as a second worker.
    """
    parent = os.getpid()
    status = 0
    try:
        value = call()
        if os.getpid() == parent:
            return value
    except BaseException as error:
        if os.getpid() == parent:
            raise
        status = (error.code or 0) if isinstance(error, SystemExit) and isinstance(error.code, int | None) else 1
        if not isinstance(error, SystemExit) or isinstance(error.code, str):
            logger.exception("a child of the task has failed")
        clear_frames(error.__traceback__)  # which closes the task's files
    for close in (logs.close, close_nodes, lambda: sys.stdout.flush()):  # noqa: PLW0108 - stdout may be None
        with suppress(BaseException):
            close()  # a node first sends its queued writes
    os._exit(status & 255)


def _needs_other_code(stored: DBTaskResult[Any, Any], error: BaseException) -> bool:
    """Return whether a task never began, because this process cannot import it or bind its arguments."""
    try:
        task = stored.task
    except BaseException:  # importing a module can raise anything
        return True
    code = getattr(inspect.unwrap(task.func), "__code__", None)
    began = any(frame.f_code is code for frame, _ in walk_tb(error.__traceback__))
    # The signature cannot tell: a decorator may add arguments, or fail after the function has returned.
    return isinstance(error, TypeError) and not began and str(error).startswith(f"{task.func.__qualname__}() ")


def _is_in_transaction(connection: Any) -> bool:
    """Return whether a connection is not in its usual autocommit mode. Django does not notice a raw BEGIN."""
    is_open = in_own_transaction(connection) or getattr(connection.connection, "in_transaction", False)
    return bool(is_open and connection.settings_dict["AUTOCOMMIT"])


def _losses(task: DBTaskResult[Any, Any]) -> list[str]:
    return [line for line in task.traceback.splitlines() if line.endswith(LOST)]


def _failure(error: BaseException) -> dict[str, Any]:
    kind = type(error)
    text = "".join(format_exception(error)).replace("\0", "\\x00")  # which the PostgreSQL setup refuses
    if len(text) > 2 * TRACEBACK_END:
        text = f"{text[:TRACEBACK_END]}\n[...]\n{text[-TRACEBACK_END:]}"
    return {
        "status": "FAILED",
        "exception_class_path": f"{kind.__module__}.{kind.__qualname__}",
        "traceback": text.encode(errors="backslashreplace").decode(),
    }

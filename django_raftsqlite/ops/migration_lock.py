"""Makes Django's ``migrate`` and its executor work under a lock of the cluster, whatever apps are installed.

Django tells a backend neither when a run ends nor where a migration begins, so :func:`install` wraps its methods.
The wrappers leave other backends and test databases alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import cache, wraps
from types import MappingProxyType
from typing import Any, NamedTuple

from django.core.management.base import CommandError
from django.core.management.commands.migrate import Command
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections, transaction
from django.db.migrations.executor import MigrationExecutor

from ..backend.configuration import TEST
from ..backend.configuration.read_only import is_read_only
from ..backend.consistency import reads
from ..backend.gateway import gateway
from ..backend.gateway.connections import fenced, has_node
from ..core.common.clock import monotonic
from ..core.common.waiting import pause_before
from ..errors import CommitOutcomeUnknown, HostLost, LeaseTimeout, LockTimeout, Unavailable
from ..locks import Held, lock

LOCK = "django_raftsqlite.migrate"
LEASE_SECONDS = 10.0
"""The lock's lease. If the migrating process is killed, the next one begins after about this long."""
WAIT_SECONDS = 3600.0
POLL_SECONDS = 1.0


class Turn(NamedTuple):
    """A caller's turn to migrate. ``held`` is the lock. Without a leader it is None, and ``no_leader`` says why."""

    held: Held | None = None
    no_leader: str | None = None


_turns: ContextVar[Mapping[str, Turn]] = ContextVar("turns", default=MappingProxyType({}))
"""The turns that the caller has, by alias.

A migration, or a receiver of its signals, may call ``migrate`` again. That inner call uses the same turn.
"""


@cache
def install() -> None:
    """Wrap Django's command and executor, once in each process."""
    command: Any = Command
    executor: Any = MigrationExecutor
    command.handle = _handling_in_turn(command.handle)
    executor.migrate = _migrating_in_turn(executor.migrate)
    executor.apply_migration = _stepping_in_turn(executor.apply_migration, forwards=True)
    executor.unapply_migration = _stepping_in_turn(executor.unapply_migration, forwards=False)


@contextmanager
def turn_of_command(command: Any, options: Mapping[str, Any]) -> Iterator[Turn | None]:
    """Hold the lock for a ``migrate`` with these options. Yield None if this call takes no turn of its own."""
    connection = connections[options.get("database") or DEFAULT_DB_ALIAS]
    if options.get("plan") or options.get("check_unapplied") or not _begins_run(connection):
        yield None
        return

    def say_waiting() -> None:
        if options.get("verbosity", 1):
            command.stdout.write("Waiting for another migrate, or for a long transaction.")
            command.stdout.flush()

    with _turn(connection, options.get("lock_wait", WAIT_SECONDS), say_waiting) as turn:
        yield turn


def _handling_in_turn(handle: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(handle)
    def wrapper(command: Any, *args: Any, **options: Any) -> Any:
        with turn_of_command(command, options):
            return handle(command, *args, **options)

    return wrapper


def _migrating_in_turn(migrate: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(migrate)
    def wrapper(executor: Any, *args: Any, **kwargs: Any) -> Any:
        with ExitStack() as stack:
            if _begins_run(executor.connection):
                stack.enter_context(_turn(executor.connection))
            return migrate(executor, *args, **kwargs)

    return wrapper


def _stepping_in_turn(step: Callable[..., Any], *, forwards: bool) -> Callable[..., Any]:
    @wraps(step)
    def wrapper(executor: Any, state: Any, migration: Any, *args: Any, **kwargs: Any) -> Any:
        connection = executor.connection
        if not _needs_lock(connection):
            return step(executor, state, migration, *args, **kwargs)
        with _turn(connection) as turn, _reporting_last(executor), _one_migration(connection, turn, migration):
            _refuse_repetition(executor, migration, forwards=forwards)
            return step(executor, state, migration, *args, **kwargs)

    return wrapper


def _needs_lock(connection: Any) -> bool:
    settings_dict = connection.settings_dict
    return has_node(connection) and not settings_dict.get(TEST) and not is_read_only(settings_dict)


def _begins_run(connection: Any) -> bool:
    """Return whether to take the lock for a whole run. Within a transaction, only each single migration takes it."""
    return _needs_lock(connection) and not connection.in_atomic_block and connection.alias not in _turns.get()


@contextmanager
def _turn(
    connection: Any, wait: float = WAIT_SECONDS, say_waiting: Callable[[], None] = lambda: None
) -> Iterator[Turn]:
    """Hold the lock, unless the caller does already.

    Without a leader, the block runs without the lock and with local reads. So a ``migrate`` that has nothing to do
    succeeds, and :func:`_one_migration` refuses any other.
    """
    alias = connection.alias
    turns = _turns.get()
    with ExitStack() as stack:
        turn = turns[alias] if alias in turns else _take_lock(stack, connection, wait, say_waiting)
        stack.callback(_turns.reset, _turns.set({**turns, alias: turn}))
        if turn.no_leader is not None:
            stack.enter_context(reads("local", using=alias))
        yield turn


def _take_lock(stack: ExitStack, connection: Any, wait: float, say_waiting: Callable[[], None]) -> Turn:
    """Take the lock, and hold it until ``stack`` ends. ``wait`` is in seconds.

    This function asks repeatedly instead of queueing, so that it notices a loss of the quorum. The quorum can be lost
    during the wait if another machine's ``migrate`` was the host of that machine's node, and has ended.
    """
    deadline = monotonic() + wait
    has_waited = False
    while True:
        try:
            with connection.wrap_database_errors:
                node = gateway(connection.alias)
                node.read_barrier(timeout=node.config.timeout)
            return Turn(stack.enter_context(lock(LOCK, lease=LEASE_SECONDS, wait=0, using=connection.alias)))
        except (LockTimeout, LeaseTimeout, CommitOutcomeUnknown, HostLost, Unavailable) as error:
            if isinstance(error, Unavailable) and error.reason != "too slow":
                return Turn(no_leader=str(error))
            if not pause_before(deadline, POLL_SECONDS):
                raise CommandError(
                    f"Nothing was migrated after a wait of {wait:g} s: {error}. Try again, or raise --lock-wait."
                ) from error
        if not has_waited:
            say_waiting()
        has_waited = True


@contextmanager
def _one_migration(connection: Any, turn: Turn, migration: Any) -> Iterator[None]:
    """Commit a migration only while the lock is held, and together with its row in ``django_migrations``.

    Django commits the two separately if the migration has deferred SQL, or is reversed.
    """
    held = turn.held
    if turn.no_leader is not None:
        raise Unavailable(
            f"Nothing is migrated, since another machine may be migrating: {turn.no_leader}. "
            "Run migrate again when `manage.py raft status` shows a leader."
        )
    if not migration.atomic or connection.in_atomic_block or not connection.get_autocommit():
        with ExitStack() as stack:
            if held is not None:
                held.check()
                stack.enter_context(fenced(connection, held._held))
            yield
        return
    # The schema editor needs foreign keys off, and cannot turn them off within a transaction.
    block = transaction.atomic(connection.alias) if held is None else held.atomic()
    with connection.constraint_checks_disabled(), block:
        connection.connection.keep_turn()
        transaction.on_commit(connection.enable_constraint_checking, connection.alias)  # for the other callbacks
        yield


@contextmanager
def _reporting_last(executor: Any) -> Iterator[None]:
    """Hold back the executor's report of success until the block has committed."""
    report = executor.progress_callback
    successes = []

    def hold_back(action: str, *others: Any) -> None:
        if action.endswith("apply_success"):
            successes.append((action, *others))
        else:
            report(action, *others)

    executor.progress_callback = report and hold_back
    try:
        yield
    finally:
        executor.progress_callback = report
    for each in successes:
        report(*each)


def _refuse_repetition(executor: Any, migration: Any, *, forwards: bool) -> None:
    """Raise OperationalError if the migration has run since the executor made its plan.

    That can happen because an executor may make its plan before it has the lock.
    """
    keys = {*map(tuple, migration.replaces)} or {(migration.app_label, migration.name)}
    planned = set(executor.loader.applied_migrations)
    recorded = set(executor.recorder.applied_migrations())
    if keys & (recorded - planned if forwards else planned - recorded):
        raise OperationalError(
            f"The migration {migration} was {'applied' if forwards else 'reversed'} after this run had made its "
            "plan, so it is not repeated. Run migrate again."
        )

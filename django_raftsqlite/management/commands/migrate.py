"""``manage.py migrate`` for a cluster. All machines may run it at once: one migrates, and the others wait."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.core.management import find_commands, load_command_class
from django.core.management.base import CommandError
from django.core.management.commands.migrate import Command as DjangoCommand
from django.db import DEFAULT_DB_ALIAS, Error, NotSupportedError, connections, transaction

from ...backups.progress import Progress
from ...checks.migrations import before_migrating, of_tables
from ...common.clock import monotonic
from ...common.wording import escape_unencodable
from ...configuration import TEST
from ...consistency import reads
from ...errors import CommitOutcomeUnknown, HostLost, LeaseTimeout, LockTimeout, Unavailable
from ...gateway import gateway
from ...gateway.connections import fenced, has_node
from ...locks import Held, lock
from ...migrating.advice import advice_for, announcer
from ...migrating.skipping import skipped_in
from ...postgresql.marker import look_up, stored_compatibility
from ..context import Context
from ..planner import update_statistics

LOCK = "django_raftsqlite.migrate"
LEASE_SECONDS = 10.0
"""The lock's lease. If the migrating process is killed, the next one begins after about this long."""
WAIT_SECONDS = 3600.0
POLL_SECONDS = 1.0
_NULLABLE_KEYS = """
SELECT 1 FROM pragma_table_list AS t, pragma_table_info(t.name) AS c
WHERE t.type = 'table' AND t.name NOT GLOB '_raftsqlite*' AND NOT c."notnull"
AND iif(c.pk, c.type NOT LIKE 'integer', c.name = 'id')
"""

_migrating: ContextVar[frozenset[str]] = ContextVar("migrating", default=frozenset())
"""The aliases whose lock the caller holds. A migration or a receiver of its signals may call this command."""


@contextmanager
def _setting(variable: ContextVar[Any], value: object) -> Iterator[None]:
    before = variable.set(value)
    try:
        yield
    finally:
        variable.reset(before)


def _overridden_command() -> type:
    """Return the command that would run without this one: that of a later application, or Django's."""
    configs = list(apps.get_app_configs())
    names = [config.name for config in configs]
    for config in configs[names.index("django_raftsqlite") + 1 :] if "django_raftsqlite" in names else ():
        if "migrate" in find_commands(str(Path(config.path, "management"))):
            return type(load_command_class(config.name, "migrate"))
    return DjangoCommand


if TYPE_CHECKING:
    Overridden = DjangoCommand
else:
    Overridden = _overridden_command()


class Command(Overridden):
    """Migrates under a lock of the cluster, then updates the planner's statistics.

    A migration and its row in ``django_migrations`` are committed together, and only while the lock is held.
    Django commits them separately if the migration has deferred SQL, or is reversed.
    """

    _connection: Any = None
    _held: Held | None = None
    _no_leader: str | None = None

    def add_arguments(self, parser: Any) -> None:
        super().add_arguments(parser)
        parser.add_argument(
            "--lock-wait",
            type=float,
            default=WAIT_SECONDS,
            metavar="SECONDS",
            help=f"How long to wait while another process migrates this database. Defaults to {WAIT_SECONDS:g}.",
        )

    def execute(self, *args: Any, **options: Any) -> Any:
        escape_unencodable()
        try:
            with _setting(announcer, self._announce if options.get("verbosity", 1) else announcer.get()):
                return super().execute(*args, **options)
        except Error as error:
            # A program that calls the command gets the database's error, with the advice as its note.
            if getattr(self, "_called_from_command_line", False) and (advice := advice_for(error)):
                raise CommandError(advice) from error
            raise

    def check(self, *args: Any, **kwargs: Any) -> None:
        with _setting(before_migrating, True):
            super().check(*args, **kwargs)

    def _announce(self, _level: int, text: str) -> None:
        self.stdout.write(f"\n    {text}", ending="")  # between "Applying ..." and "OK"
        self.stdout.flush()

    def handle(self, *args: Any, **options: Any) -> Any:
        alias = options.get("database") or DEFAULT_DB_ALIAS
        connection = connections[alias]
        only_looks = options.get("plan") or options.get("check_unapplied")
        nested = connection.in_atomic_block or alias in _migrating.get()
        if only_looks or nested or not has_node(connection) or connection.settings_dict.get(TEST):
            with self._comparing(connection, is_new=False):
                return super().handle(*args, **options)
        self._connection, self._held = connection, None
        self._transaction = ExitStack()
        verbose = bool(options.get("verbosity", 1))
        with _setting(_migrating, _migrating.get() | {alias}), ExitStack() as stack:
            stack.callback(setattr, self, "_connection", None)
            self._lock(stack, options.get("lock_wait", WAIT_SECONDS), verbose=verbose)
            if self._no_leader is not None:
                stack.enter_context(reads("local", using=alias))
            may_be_new = self._no_leader is None and getattr(connection, "compatibility", None) == "postgresql"
            is_new = may_be_new and stored_compatibility(connection) is None
            with self._comparing(connection, is_new=is_new), self._transaction:
                output = super().handle(*args, **options)
            if self._no_leader is None:
                self._finish(Context(self, alias, options), verbose=verbose)
        return output

    def migration_progress_callback(self, action: str, migration: Any = None, fake: bool = False) -> None:
        if self._connection is not None and action in {"apply_success", "unapply_success"}:
            self._transaction.close()
        super().migration_progress_callback(action, migration, fake)
        if self._connection is not None and action in {"apply_start", "unapply_start"}:
            self._transaction.enter_context(self._one_migration(atomic=migration.atomic))

    @contextmanager
    def _comparing(self, connection: Any, *, is_new: bool) -> Iterator[None]:
        """Name the tables that differ from their models, after a first build, skipped SQL or a nullable key."""
        with _setting(skipped_in, aliases := set[str]()):
            yield
        has_null_key = self._held is not None and look_up(connection, _NULLABLE_KEYS)
        for message in of_tables(connection) if is_new or has_null_key or connection.alias in aliases else ():
            if not message.is_silenced():
                self.stderr.write(f"({message.id}) {message.msg}\n{message.hint or ''}", self.style.WARNING)

    def _lock(self, stack: ExitStack, wait: float, *, verbose: bool) -> None:
        """Hold the lock until ``stack`` ends. Without a leader, the command may still find nothing to do.

        It asks repeatedly instead of queueing, to notice if the quorum is lost: the other machines' nodes may have
        been hosted by their own ``migrate``.
        """
        connection, deadline, self._no_leader = self._connection, monotonic() + wait, None
        while True:
            try:
                with connection.wrap_database_errors:
                    node = gateway(connection.alias)
                    node.read_barrier(timeout=node.config.timeout)
                self._held = stack.enter_context(lock(LOCK, lease=LEASE_SECONDS, wait=0, using=connection.alias))
            except (LockTimeout, LeaseTimeout, CommitOutcomeUnknown, HostLost, Unavailable) as error:
                if isinstance(error, Unavailable) and error.reason != "too slow":
                    self._no_leader = str(error)
                    return
                if not monotonic() < deadline:
                    raise CommandError(
                        f"Nothing was migrated after a wait of {wait:g} s: {error}. Try again, or raise --lock-wait."
                    ) from error
                if verbose:
                    self.stdout.write("Waiting for another migrate, or for a long transaction.")
                    self.stdout.flush()
                    verbose = False
                time.sleep(POLL_SECONDS)
                continue
            except NotSupportedError:
                self.stderr.write("A member's release is too old for locks, so run migrate on one machine only.")
            return

    @contextmanager
    def _one_migration(self, *, atomic: bool) -> Iterator[None]:
        connection, held = self._connection, self._held
        if self._no_leader is not None:
            raise Unavailable(
                f"Nothing is migrated, since another machine may be migrating: {self._no_leader}. "
                "Run migrate again when `manage.py raft status` shows a leader."
            )
        if not atomic:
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

    def _finish(self, context: Context, *, verbose: bool) -> None:
        if self._connection.compatibility == "postgresql":
            from ...postgresql.inverted.commands import finish_builds  # noqa: PLC0415 - only for this setting

            finish_builds(self._connection, Progress(context.write if verbose else None))
        try:
            update_statistics(context)
        except CommandError as error:
            self.stderr.write(str(error))

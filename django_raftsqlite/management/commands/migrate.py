"""``manage.py migrate`` for a cluster. All machines may run it at once: one migrates, and the others wait."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.core.management import find_commands, load_command_class
from django.core.management.base import CommandError
from django.core.management.commands.migrate import Command as DjangoCommand
from django.db import DEFAULT_DB_ALIAS, Error, connections

from ...backend.migrating.advice import advice_for, announcer
from ...backend.migrating.skipping import skipped_in
from ...backend.postgresql.marker import look_up, stored_compatibility
from ...core.common.progress import Progress
from ...core.common.wording import escape_unencodable
from ...ops.checks.migrations import before_migrating, of_tables
from ...ops.migration_lock import WAIT_SECONDS, turn_of_command
from ..context import Context
from ..planner import update_statistics

_NULLABLE_KEYS = """
SELECT 1 FROM pragma_table_list AS t, pragma_table_info(t.name) AS c
WHERE t.type = 'table' AND t.name NOT GLOB '_raftsqlite*' AND NOT c."notnull"
AND iif(c.pk, c.type NOT LIKE 'integer', c.name = 'id')
"""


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
    """Migrates under the cluster's lock, says what is kept or differs, and then updates the planner's statistics."""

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
        connection: Any = connections[alias]
        # Django's own handle() takes the lock too, but another application's command may do more around it.
        with turn_of_command(self, options) as turn:
            may_change = turn is not None and turn.no_leader is None
            with self._comparing(connection, may_change=may_change):
                output = super().handle(*args, **options)
            if may_change:
                self._finish(connection, Context(self, alias, options), verbose=bool(options.get("verbosity", 1)))
        return output

    @contextmanager
    def _comparing(self, connection: Any, *, may_change: bool) -> Iterator[None]:
        """Warn of tables that differ from their models.

        They are compared only after the first migration in the PostgreSQL setup, after skipped SQL, or if a table has
        a nullable key.
        """
        is_new = may_change and connection.compatibility == "postgresql" and stored_compatibility(connection) is None
        with _setting(skipped_in, aliases := set[str]()):
            yield
        has_null_key = may_change and look_up(connection, _NULLABLE_KEYS)
        for message in of_tables(connection) if is_new or has_null_key or connection.alias in aliases else ():
            if not message.is_silenced():
                self.stderr.write(f"({message.id}) {message.msg}\n{message.hint or ''}", self.style.WARNING)

    def _finish(self, connection: Any, context: Context, *, verbose: bool) -> None:
        if connection.compatibility == "postgresql":
            from ...backend.postgresql.inverted.commands import finish_builds  # noqa: PLC0415 - only for this setting

            finish_builds(connection, Progress(context.write if verbose else None))
        try:
            update_statistics(context)
        except CommandError as error:
            self.stderr.write(str(error))

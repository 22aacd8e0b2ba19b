"""Tells the person who migrates what is kept, dropped or skipped, and why SQL for PostgreSQL has failed."""

from __future__ import annotations

import inspect
import logging
import traceback
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType

import apsw
from django.db import NotSupportedError, ProgrammingError
from django.db.migrations import Migration, RunPython, RunSQL, SeparateDatabaseAndState
from django.db.migrations.state import ProjectState

from ...core.common.authorship import is_djangos

OPTION = "skip_postgresql_sql"

_OLD = f"""\
If this is an old migration from PostgreSQL, and a new database does not need that SQL, add "{{migration}}" to the \
list OPTIONS["{OPTION}"]. `manage.py raft assess --try-migrations` prints the whole list.
"""
_RAW = """\
If that SQL is meant for PostgreSQL, run it only there. Edit {file}:
  put the SQL under `if schema_editor.connection.vendor == "postgresql":`, in a function for RunPython.
If the migration belongs to an installed package, edit a copy of the package's migrations, and name the copy in \
MIGRATION_MODULES.
`migrate --fake` is not enough, because `manage.py test` runs every migration again."""
_NEW = """\
In a new migration, write SQL that SQLite understands. If the SQL is meant for PostgreSQL, run it only there: in \
{file}, put it under `if schema_editor.connection.vendor == "postgresql":`, in a function for RunPython."""
_DECLARED = """\
If a field, index or expression there is PostgreSQL's, set OPTIONS["compatibility"] = "postgresql" for this database.
`manage.py check` names what django.contrib.postgres cannot do here."""

announcer: ContextVar[Callable[[int, str], None]] = ContextVar(
    "announcer", default=logging.getLogger("django_raftsqlite.migrations").log
)
"""The function that shows an announcement. Its arguments are a log level and the text."""


def inform(text: str) -> None:
    """Announce something that needs no action."""
    announcer.get()(logging.INFO, text)


def warn(text: str) -> None:
    """Announce something that may need action, such as an index that was dropped without being asked for."""
    announcer.get()(logging.WARNING, text)


def warn_of_drop(kind: str, name: str, table: str, reason: str) -> None:
    warn(f"Dropped the {kind} {name} of {table}, {reason}. If you need it, add it in a later migration.")


def is_refusal(error: BaseException) -> bool:
    """Return whether one of Django's errors says that SQLite did not understand a statement."""
    return getattr(error.__cause__, "sqlite_errorcode", None) == apsw.SQLITE_ERROR


def is_foreign(error: BaseException) -> bool:
    """Return whether an error is about a statement's text or the types of its parameters, and not about the data."""
    if is_refusal(error) or getattr(error, "is_about_text", False):
        return True
    if isinstance(error, ProgrammingError):
        return str(error).startswith(("You can only execute one", "Error binding", "Incorrect number of bindings"))
    return isinstance(error, NotSupportedError) and str(error).startswith("There is no function")


def callers() -> list[FrameType]:
    """Return the running frames, from the innermost."""
    return [frame for frame, _ in traceback.walk_stack(inspect.currentframe())]


def migration_in(frame: FrameType) -> Migration | None:
    """Return the migration that is running an operation in a stack frame, or None.

    Django tells a schema editor neither the migration nor the operation, so they are found on the stack.
    """
    migration = frame.f_locals.get("self")
    # Not isinstance(), which would evaluate a lazy object.
    return migration if issubclass(type(migration), Migration) and "operation" in frame.f_locals else None


def present_state() -> ProjectState | None:
    """Return the models as the innermost running operation has found them, if a migration runs one."""
    operations = (each for each in callers() if each.f_code.co_name in {"database_forwards", "database_backwards"})
    states = (each.f_locals.get("from_state") for each in operations)
    return next((each for each in states if issubclass(type(each), ProjectState)), None)


def file_of(migration: Migration) -> str:
    return getattr(inspect.getmodule(migration), "__file__", None) or "the migration"


def advice_for(error: BaseException) -> str | None:
    """Return what to do if SQLite did not understand a statement of a migration, and None for other errors."""
    for frame, _ in traceback.walk_tb(error.__traceback__) if is_foreign(error) else ():
        if migration := migration_in(frame):
            operation = frame.f_locals["operation"]
            editor = frame.f_locals.get("schema_editor")
            raw = isinstance(operation, RunPython | RunSQL | SeparateDatabaseAndState)
            if raw or "syntax error" in str(error) or "unrecognized token" in str(error):
                raw = raw or not is_djangos(type(operation))
                can_skip = getattr(editor, "skips_foreign_sql", False)
                advice = (_OLD + _NEW if can_skip else _RAW) if raw else _DECLARED
                advice = advice.format(file=file_of(migration), migration=migration)
                return f'SQLite cannot run the migration {migration} ("{operation.describe()}"): {error}\n{advice}'
    return None

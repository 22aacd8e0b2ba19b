"""Explains the failure of a migration whose SQL was written for PostgreSQL."""

from __future__ import annotations

import inspect
import traceback

import apsw
from django.db.migrations import Migration, RunPython, RunSQL, SeparateDatabaseAndState

_RAW = """\
If that SQL is meant for PostgreSQL, run it only there. Edit {file}:
  put the SQL under `if schema_editor.connection.vendor == "postgresql":`, in a function for RunPython.
If the migration belongs to an installed package, edit a copy of the package's migrations, and name the copy in \
MIGRATION_MODULES.
`migrate --fake` is not enough, because `manage.py test` runs every migration again."""
_DECLARED = """\
If a field, index or expression there is PostgreSQL's, set OPTIONS["compatibility"] = "postgresql" for this database.
`manage.py check` names what django.contrib.postgres cannot do here."""


def is_refusal(error: BaseException) -> bool:
    """Return whether one of Django's errors says that SQLite did not understand a statement."""
    return getattr(error.__cause__, "sqlite_errorcode", None) == apsw.SQLITE_ERROR


def advice_for(error: BaseException) -> str | None:
    """Return what to do if SQLite did not understand a statement of a migration, and None for other errors."""
    if not is_refusal(error):
        return None
    for frame, _ in traceback.walk_tb(error.__traceback__):
        # Django tells a schema editor neither the migration nor the operation.
        migration, operation = frame.f_locals.get("self"), frame.f_locals.get("operation")
        if isinstance(migration, Migration) and operation is not None:
            raw = isinstance(operation, RunPython | RunSQL | SeparateDatabaseAndState)
            if raw or "syntax error" in str(error) or "unrecognized token" in str(error):
                file = getattr(inspect.getmodule(migration), "__file__", "the migration")
                advice = _RAW.format(file=file) if raw else _DECLARED
                return f'SQLite cannot run the migration {migration} ("{operation.describe()}"): {error}\n{advice}'
    return None

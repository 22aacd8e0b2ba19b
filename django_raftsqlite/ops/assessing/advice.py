"""What to write in place of SQL that is refused. The advice follows from the items of PostgreSQL's parse tree."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ...backend.own_sql import MARK
from ...backend.postgresql.reader.sqlites import postgresqls_functions
from ...core.common.authorship import is_djangos
from .raw_sql import expression_classes

ADVICE: Final = {
    "Use django_raftsqlite.locks; see docs/locks.md.": tuple(
        f"function {name}" for name in postgresqls_functions() if "advisory" in name
    ),
    "Use django_raftsqlite.notices.": (
        "node ListenStmt",
        "node UnlistenStmt",
        "node NotifyStmt",
        "function pg_notify",
    ),
    "PostgreSQL's catalogs do not exist. Use connection.introspection, or remove the query.": ("catalog",),
    "Write DELETE FROM.": ("node TruncateStmt",),
    "Use select_for_update().": ("node LockStmt",),
    "Declare the index in Meta.indexes.": ("node IndexStmt",),
    'Run it only if connection.vendor == "postgresql".': ("node VariableSetStmt", "node VariableShowStmt"),
    "Write the logic in Python, or as a trigger in SQLite's syntax.": (
        "node DoStmt",
        "node CallStmt",
        "node CreateFunctionStmt",
        "node CreateTrigStmt",
    ),
}
"""Each piece of advice, with the items that call for it."""

FOR_THE_READER: Final = (
    f"Use the ORM, or SQL that docs/postgresql.md allows. To run SQLite's SQL instead, put {MARK} into it."
)
FOR_SQLITE: Final = "Use the ORM, or SQLite's syntax (https://sqlite.org/lang.html)."

_EXPLAINED: Final = frozenset(item for items in ADVICE.values() for item in items)


def advice_for(items: set[str], missing_functions: Iterable[str]) -> list[str]:
    """Return the advice for the items of a text, and for each missing function that has none of its own."""
    found = [advice for advice, its_items in ADVICE.items() if not items.isdisjoint(its_items)]
    return found + [_instead_of(name) for name in missing_functions if f"function {name}" not in _EXPLAINED]


def _instead_of(function: str) -> str:
    djangos = [
        each.__name__
        for each in expression_classes()
        if is_djangos(each)
        and not each.__module__.endswith(".statistics")
        and function in {str(vars(each).get("function")).lower(), each.__name__.lower()}
    ]
    instead = f"use Django's {djangos[0]}" if djangos else "compute it in Python"
    return f'For {function}(), {instead}, or register it with OPTIONS["functions"]; see docs/functions.md.'

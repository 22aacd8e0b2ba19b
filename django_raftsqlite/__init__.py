"""A Django database backend: SQLite, replicated by a Raft cluster that runs inside the Django processes.

``ENGINE = "django_raftsqlite"``. Applications can import from here before settings are configured.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from .common import logs as _logs  # noqa: F401 - before any module has a logger

if TYPE_CHECKING:
    from .consistency import reads
    from .errors import (
        CommitOutcomeUnknown,
        HostLost,
        LeaseTimeout,
        LockLost,
        LockTimeout,
        TransactionConflict,
        Unavailable,
        WriteAborted,
    )
    from .retrying import retry
    from .status import node_status
    from .tokens import session_token
    from .transactions import concurrent

__version__ = "0.4.0"

__all__ = [
    "CommitOutcomeUnknown",
    "HostLost",
    "LeaseTimeout",
    "LockLost",
    "LockTimeout",
    "TransactionConflict",
    "Unavailable",
    "WriteAborted",
    "__version__",
    "concurrent",
    "node_status",
    "reads",
    "retry",
    "session_token",
]

_HOME = {
    "CommitOutcomeUnknown": "errors",
    "HostLost": "errors",
    "LeaseTimeout": "errors",
    "LockLost": "errors",
    "LockTimeout": "errors",
    "TransactionConflict": "errors",
    "Unavailable": "errors",
    "WriteAborted": "errors",
    "concurrent": "transactions",
    "node_status": "status",
    "reads": "consistency",
    "retry": "retrying",
    "session_token": "tokens",
}


def _import_name(name: str) -> Any:
    # Imported on first use: the layers below live in this package too, and must not import Django.
    try:
        home = _HOME[name]
    except KeyError:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}") from None
    value = getattr(import_module(f".{home}", __name__), name)
    globals()[name] = value
    return value


if not TYPE_CHECKING:  # a type checker would accept every misspelled name
    __getattr__ = _import_name


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOME})

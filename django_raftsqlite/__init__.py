"""A Django database backend: SQLite, replicated by a Raft cluster that runs inside the Django processes.

``ENGINE = "django_raftsqlite"``. Applications can import from here before settings are configured.

Three folders hold the design: ``core``, ``backend`` and ``ops``. Django or users name the other entries, so their
paths are fixed. Each row imports only from itself and from the rows below it.

1. What Django loads: ``base`` (the database wrapper), ``apps``, ``models``, ``admin`` and ``management``.
2. What answers HTTP requests: ``http``, ``health_check``, ``metrics``, ``urls`` and ``views``.
3. ``ops`` has the operators' work: backups, moves and checks.
4. The services: ``batches``, ``cache``, ``changes``, ``channels``, ``jobs``, ``keys``, ``later``, ``locks``,
   ``middleware``, ``notices``, ``statistics`` and ``storage``.
5. ``status`` says whether a node is ready.
6. ``backend`` adapts Django to the core.
7. Names with little logic: ``dbapi``, ``errors`` and ``signals``, and ``sqlite`` for the deploy steps.
8. ``core`` is the replicated database, and never imports Django.

docs/design.md follows a read, a write and a transaction through the files.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from .core.common import logs as _logs  # noqa: F401 - before any module has a logger
from .core.version import __version__

if TYPE_CHECKING:
    from .backend.consistency import reads
    from .backend.retrying import retry
    from .backend.tokens import session_token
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
    from .status import node_status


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
    "node_status",
    "reads",
    "retry",
    "session_token",
]

_HOME = {
    **{name: "errors" for name in __all__ if name[0].isupper()},
    "node_status": "status",
    "reads": "backend.consistency",
    "retry": "backend.retrying",
    "session_token": "backend.tokens",
}


def _import_name(name: str) -> Any:
    # Imported on first use: the layers below live in this package too, and must not import Django.
    if name not in _HOME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(import_module(f".{_HOME[name]}", __name__), name)
    globals()[name] = value
    return value


if not TYPE_CHECKING:  # a type checker would accept every misspelled name
    __getattr__ = _import_name


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOME})

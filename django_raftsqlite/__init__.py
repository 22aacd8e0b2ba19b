"""A Django database backend: SQLite, replicated by a Raft cluster that runs inside the Django processes.

``ENGINE = "django_raftsqlite"``. Applications can import from here before settings are configured.

The package has four parts. The modules in this folder are those that Django or users name, so their paths are fixed.

**The core** is the replicated database, and knows nothing of Django. Each layer imports only those after it.

- ``dbapi`` is the PEP 249 driver, ``node`` is one member of a cluster, ``raft`` orders log entries, and ``sqlite``
  replays them. ``common`` and ``exceptions`` serve every layer.

**The backend** connects Django to the core.

- Django's own names: ``apps``, ``base``, ``client``, ``compiler``, ``creation``, ``features``, ``introspection``,
  ``models``, ``operations``, ``schema`` (with ``migrating``) and ``validation`` (with ``checks``).
- ``configuration`` reads the settings, ``web`` opens the nodes in a web server, and ``statistics`` runs ANALYZE.
- ``postgresql`` gives PostgreSQL's answers, if the settings ask for them.
  ``lossless`` borrows those of its translations without which SQLite would lose a value.
- For applications: ``consistency``, ``errors``, ``middleware``, ``retrying``, ``signals`` and ``tokens``.

**The services** are optional, and reach the core only through ``gateway``.

- ``batches``, ``cache``, ``channels``, ``http``, ``jobs``, ``keys``, ``later``, ``locks``, ``notices`` and
  ``storage``.

**Operation** is what an operator runs or looks at.

- ``management`` has the commands, ``backups`` takes and restores backups, ``copying`` copies rows between databases,
  ``assessing`` finds what a move would lose, and ``machines`` changes the members.
- ``admin``, ``health_check``, ``metrics``, ``status``, ``urls``, ``verdict`` and ``views`` show a cluster's state.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from .core.common import logs as _logs  # noqa: F401 - before any module has a logger
from .core.common import removed as _removed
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
    if name == "concurrent":  # `from ... import` would replace the message of an AttributeError
        raise ImportError(_removed.instead_of_concurrent("concurrent()", "Use django.db.transaction.atomic()"))
    if name not in _HOME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(import_module(f".{_HOME[name]}", __name__), name)
    globals()[name] = value
    return value


if not TYPE_CHECKING:  # a type checker would accept every misspelled name
    __getattr__ = _import_name


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOME})

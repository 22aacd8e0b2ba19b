"""SQLite connections that other libraries cannot alter through APSW's connection hooks."""

from __future__ import annotations

import threading
from collections import UserList
from collections.abc import Iterator
from typing import Any

import apsw


class _Opening(threading.local):
    """Whether this thread is opening a connection of the package's own."""

    own = False


_opening = _Opening()


class _Hooks(UserList[Any]):
    """A replacement for `apsw.connection_hooks`, which looks empty to a thread that opens an UnhookedConnection."""

    def __init__(self, hooks: Any) -> None:
        # Share the list instead of copying it, since a library may have kept a reference to it.
        self.data = hooks

    def __iter__(self) -> Iterator[Any]:
        return iter(() if _opening.own else self.data)


class UnhookedConnection(apsw.Connection):
    """An APSW connection that ignores `apsw.connection_hooks`.

    Any library in the process may add functions there, which APSW calls with each new connection: to run ANALYZE, or
    to change the meaning of double quotes. On one node of a cluster, that would produce other rows from the same log.
    """

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        module: Any = apsw
        if not isinstance(module.connection_hooks, _Hooks):
            module.connection_hooks = _Hooks(module.connection_hooks)
        _opening.own = True
        try:
            super().__init__(*arguments, **keywords)
        finally:
            _opening.own = False

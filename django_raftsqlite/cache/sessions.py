"""Sessions in the cache: which keys are sessions, and errors that Django's session engines must not hide.

Django's cache engine takes a session that cannot be read for one that has ended. The user would be logged out in the
browser, and a real logout would leave the session valid. ``cached_db`` only logs a failed write, and then serves the
older copy. No setting changes that, so the engines' methods are wrapped. With other caches they work as before.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import cache
from importlib import import_module
from typing import Any, NamedTuple

from ..core.common.decorators import wrapped

SESSIONS = "django.contrib.sessions."
"""The key prefix of Django's own session engines."""

_errors: ContextVar[list[Exception] | None] = ContextVar("django_raftsqlite.cache.session_errors", default=None)


class SessionKeys(NamedTuple):
    """The key prefixes of sessions. ``every`` covers all sessions.

    ``created_by_add`` covers the sessions that their engine creates with ``add()``. For those, ``set()`` only ever
    changes an existing session.
    """

    every: tuple[str, ...]
    created_by_add: tuple[str, ...]


@cache
def prepare_engine(engine: str) -> SessionKeys:
    """Make a ``SESSION_ENGINE`` raise the errors of this cache, and return the prefixes of its keys."""
    standard = import_module(f"{SESSIONS}backends.cache").SessionStore
    store = import_module(engine).SessionStore
    _wrap(standard, "load", "aload")
    prefix = getattr(store, "cache_key_prefix", None)
    if not prefix:
        return SessionKeys((SESSIONS,), ())
    if not issubclass(store, standard):
        _wrap(store, "save", "asave")
        return SessionKeys((SESSIONS, prefix), ())
    _wrap(store, "load", "aload")
    return SessionKeys((SESSIONS, prefix), (prefix,) if store.save is standard.save else ())


def report(error: Exception) -> None:
    """Have the engine's running method raise an error, even if it catches the error first."""
    if (errors := _errors.get()) is not None:
        errors.append(error)


class _Reported:
    """A context manager that raises the first error reported within it, and lets the session keep its key."""

    __slots__ = ("_key", "_reported", "_session", "_token")

    def __init__(self, session: Any) -> None:
        self._session = session
        self._key = session._session_key
        self._reported: list[Exception] = []

    def __enter__(self) -> None:
        self._token = _errors.set(self._reported)

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        _errors.reset(self._token)
        if self._reported and kind is None:
            self._session._session_key = self._session._session_key or self._key
            raise self._reported[0]


def _wrap(store: type, *names: str) -> None:
    for name in names:
        method = getattr(store, name, None)
        if method is not None and getattr(method, "raftsqlite_wrapper", None) is not method:
            setattr(store, name, _raising(method))


def _raising(method: Callable[..., Any]) -> Callable[..., Any]:
    def plain(session: Any, *arguments: Any, **options: Any) -> Any:
        with _Reported(session):
            return method(session, *arguments, **options)

    async def asynchronous(session: Any, *arguments: Any, **options: Any) -> Any:
        with _Reported(session):
            return await method(session, *arguments, **options)

    wrapper = wrapped("GroupCache", method, plain, asynchronous)
    wrapper.__dict__["raftsqlite_wrapper"] = wrapper
    return wrapper

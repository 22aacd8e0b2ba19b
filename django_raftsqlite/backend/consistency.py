"""How fresh the reads of a block of code must be: ``with reads("leader"): ...``."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from types import MappingProxyType
from typing import Any, NamedTuple, overload

from django.utils.connection import ConnectionDoesNotExist

from ..core.common.decorators import F, wrapped
from ..core.common.wording import listed
from ..core.driver.freshness import LEVELS, LOCAL, Freshness, Level, SeenState
from ..core.node.api import NodeConfig
from .retrying import note_commit

__all__ = ["AliasUsage", "UserSession", "before_read", "reads", "used_databases", "user_session"]


class _Setting(NamedTuple):
    """The arguments of one ``reads()`` block.

    If ``max_staleness`` is None, the alias's option applies. If ``seen`` is None, the UserSession's states apply.
    """

    level: Level
    max_staleness: float | None
    seen: Mapping[str, SeenState] | None


class _Frame(NamedTuple):
    """The settings of a block by alias (None: every other alias), and the block around it."""

    settings: Mapping[str | None, _Setting]
    outer: _Frame | None


_current: ContextVar[_Frame | None] = ContextVar("django_raftsqlite.reads", default=None)


class reads:
    """Set the read level of a block or a function, sync or async. docs/reads.md lists the levels.

    ``"session"`` waits for the request's token, or for ``session``; without either, it is ``"local"``.
    ``"bounded"`` takes ``max_staleness`` (seconds), and also waits for the request's token.

    ``using`` names one alias; None means all of them, or those that the token covers. The innermost block wins. A
    transaction keeps the level it began with. Threads may share one instance. Sessions in the cache follow only a
    block whose ``using`` names the cache's database.

    Raises ValueError for wrong arguments or a token that this project has not signed, and ConnectionDoesNotExist for
    an unknown alias. A query raises Unavailable if the node cannot catch up within ``OPTIONS["timeout"]``.
    """

    @overload
    def __init__(
        self, level: Level, *, using: str | None = None, max_staleness: float | None = None, session: None = None
    ) -> None: ...

    @overload
    def __init__(self, level: Level | None = None, *, using: str | None = None, session: str) -> None: ...

    def __init__(
        self,
        level: Level | None = None,
        *,
        using: str | None = None,
        max_staleness: float | None = None,
        session: str | None = None,
    ) -> None:
        if level is None and session is not None:
            level = "session"
        if level not in LEVELS:
            raise ValueError(f"reads({level!r}): there is no such level; write one of {listed(LEVELS)}.")
        if max_staleness is not None:
            if level != "bounded":
                raise ValueError(f'reads({level!r}, max_staleness=...): max_staleness needs the level "bounded".')
            if not isinstance(max_staleness, int | float) or not max_staleness > 0:
                raise ValueError(
                    f'reads("bounded", max_staleness={max_staleness!r}): not a number of seconds above 0.'
                )
        if session is not None and level != "session":
            raise ValueError(f'reads({level!r}, session=...): session needs the level "session".')
        self.level: Level = level
        self.using = using
        self.max_staleness = max_staleness
        self._seen = None if session is None else self._decoded(session)

    def _decoded(self, token: str) -> Mapping[str, SeenState]:
        from .tokens import decode, with_mirrors  # noqa: PLC0415 - needs settings

        seen = with_mirrors(decode(token))
        if self.using is not None and self.using not in seen:
            raise ValueError(
                f"reads(session=..., using={self.using!r}): the token belongs to database {listed(seen)}."
            )
        return seen

    def __enter__(self) -> None:
        if self.using is not None:
            _require_alias(self.using)
        outer = _current.get()
        setting = _Setting(self.level, self.max_staleness, self._seen)
        aliases: tuple[str | None, ...] = (self.using,)
        if self.using is None and self._seen is not None:
            aliases = tuple(self._seen)
        settings: dict[str | None, _Setting] = dict.fromkeys(aliases, setting)
        if aliases != (None,) and outer is not None:
            settings = {**outer.settings, **settings}
        _current.set(_Frame(MappingProxyType(settings), outer))

    def __exit__(self, *exc_info: object) -> None:
        # The frame links to the outer one. A ContextVar's token on self would break if threads share the instance.
        frame = _current.get()
        assert frame is not None, "left a block that was never entered in this context"
        _current.set(frame.outer)

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *exc_info: object) -> None:
        self.__exit__()

    def __call__(self, function: F) -> F:
        """Decorate; raises TypeError for a generator function, whose body would run after the block ended."""

        async def in_block(*args: Any, **kwargs: Any) -> Any:
            with self:
                return await function(*args, **kwargs)

        async def awaited(coroutine: Any) -> Any:
            with self:
                return await coroutine

        def in_block_sync(*args: Any, **kwargs: Any) -> Any:
            with self:
                result = function(*args, **kwargs)
            return awaited(result) if inspect.iscoroutine(result) else result

        return wrapped("reads", function, in_block_sync, in_block)

    def __repr__(self) -> str:
        arguments = [repr(self.level)]
        if self.using is not None:
            arguments.append(f"using={self.using!r}")
        if self.max_staleness is not None:
            arguments.append(f"max_staleness={self.max_staleness!r}")
        if self._seen is not None:
            arguments.append("session=...")
        return f"reads({', '.join(arguments)})"


class UserSession:
    """A context manager that tracks the database states that a request's user has seen, and the request's writes.

    Inside it, every read that is not ``"local"`` is at least as new as its alias's state in ``seen``, unless a block
    requires something else. ``used`` has the nodes of the aliases that were read or written, and ``wrote`` has the
    written aliases. ``queued`` says that the request has queued a write, which may still commit. The request's
    threads and tasks share the object, which may be entered repeatedly.

    ``failure`` is the exception that Django has answered with a 500.
    """

    def __init__(self, seen: Mapping[str, SeenState] | None = None) -> None:
        self.seen: Mapping[str, SeenState] = seen or {}
        self.used: dict[str, NodeConfig] = {}
        self.wrote: set[str] = set()
        self.queued = False
        self.failure: BaseException | None = None
        self._outer: UserSession | None = None

    @property
    def missed(self) -> bool:
        """Whether a read gave up waiting for what the user has seen."""
        return any(seen.missed for seen in self.seen.values())

    def __enter__(self) -> None:
        self._outer = _session.get()
        _session.set(self)

    def __exit__(self, *exc_info: object) -> None:
        _session.set(self._outer)


_session: ContextVar[UserSession | None] = ContextVar("django_raftsqlite.session", default=None)


def user_session() -> UserSession | None:
    """Return the current request's UserSession, if there is one."""
    return _session.get()


used_databases: dict[str, NodeConfig] = {}
"""The aliases that this process has read or written, with their nodes."""

before_read: list[Callable[[str, Level], None]] = []
"""Functions that are called before each read, with its alias and its level."""


class AliasUsage:
    """Gives a connection its read level, and records its writes. ``default`` is the level from the settings.

    For a read-only alias, ``original`` is the alias whose node it uses. The read-only alias has its own read level,
    but session tokens and the cache know its database under the name ``original``.
    """

    def __init__(self, alias: str, default: Freshness, node: NodeConfig, original: str | None = None) -> None:
        self._alias = alias
        self._database = original or alias
        self._default = default if default.level != "local" else LOCAL
        self._node = node
        self._max_staleness = default.max_staleness

    def level(self, *, by_name: bool = False) -> Level:
        """Return the read level in the current context. With ``by_name``, only blocks that name the alias count."""
        setting = self._setting(by_name)
        return self._default.level if setting is None else setting.level

    def _setting(self, by_name: bool) -> _Setting | None:
        frame = _current.get()
        if frame is None:
            return None
        return frame.settings.get(self._alias) or (None if by_name else frame.settings.get(None))

    def freshness(self, *, by_name: bool = False) -> Freshness:
        """Return the freshness that a read requires in the current context. :meth:`level` explains ``by_name``."""
        alias = self._database
        session = _session.get()
        setting = self._setting(by_name)
        if session is not None:
            session.used.setdefault(alias, self._node)
        used_databases[alias] = self._node
        for prepare in before_read:
            prepare(alias, self._default.level if setting is None else setting.level)
        if setting is not None and setting.level == "local":
            return LOCAL
        given = setting.seen if setting is not None and setting.seen is not None else session and session.seen
        seen = given.get(alias) if given else None
        if setting is not None:
            return Freshness(setting.level, setting.max_staleness or self._max_staleness, seen)
        if seen is None:
            return self._default
        return Freshness("session" if self._default is LOCAL else self._default.level, self._max_staleness, seen)

    def committed(self) -> None:
        """Record that a write was, or may have been, committed."""
        note_commit()
        used_databases[self._database] = self._node
        self.wrote()

    def wrote(self) -> None:
        """Record a write that this request's user must see on every node."""
        session = _session.get()
        if session is not None:
            session.used.setdefault(self._database, self._node)
            session.wrote.add(self._database)


def _require_alias(alias: str) -> None:
    from django.db import connections  # noqa: PLC0415 - this module needs no settings

    if alias not in connections.settings:
        raise ConnectionDoesNotExist(
            f"reads(using={alias!r}): there is no such database; DATABASES has {listed(connections.settings)}."
        )

"""Tells who wrote a statement. Django gives a cursor only the text, so the answer comes from the running frames."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import lru_cache
from types import CodeType, FrameType
from typing import Final

from django.db.backends.utils import CursorWrapper
from django.db.models.sql import compiler

from ....core.common.authorship import is_djangos_module

_COMPILERS: Final = vars(compiler)
_DISPATCH: Final = CursorWrapper._execute_with_wrappers.__code__  # type: ignore[attr-defined]
_PASSING_ON: Final = frozenset(("execute", "executemany", "_record"))
"""The methods of cursors' wrappers and of schema editors, which only pass a statement on."""
_FOR_PROJECTS: Final = frozenset(("django.db.models.sql.query", "django.db.migrations.operations.special"))
"""The modules that run a project's SQL: that of ``raw()`` and that of ``RunSQL``."""
_MOST_WRAPPERS: Final = 15
_USUAL_DEPTH: Final = 5
"""How many frames lie between :func:`is_raw` and a compiler, if nothing wraps Django's cursor."""


def is_raw() -> bool:
    """Return whether the calling cursor's statement is one that a project or a library wrote for any database."""
    try:
        if _is_compiler(sys._getframe(_USUAL_DEPTH)):
            return False
    except ValueError:  # the program has fewer frames
        pass
    return _is_from_project(sys._getframe(2))


def _is_compiler(frame: FrameType) -> bool:
    return frame.f_globals is _COMPILERS and frame.f_code.co_name == "execute_sql"


def _is_from_project(caller: FrameType) -> bool:
    author = _author_beyond_wrappers(caller)
    if _is_compiler(author):
        return False
    module = str(author.f_globals.get("__name__"))
    if is_djangos_module(module) or module.startswith("django_raftsqlite."):
        return module in _FOR_PROJECTS
    return not _chooses_by_vendor(author.f_code)


def _author_beyond_wrappers(caller: FrameType) -> FrameType:
    """Return the compiler that has called Django's cursor, or else the first frame that does more than pass on."""
    frame: FrameType | None = caller
    while frame is not None and frame.f_code is not _DISPATCH:
        frame = frame.f_back
    author = None
    for _ in range(_MOST_WRAPPERS):
        frame = frame and frame.f_back
        if frame is None or frame.f_code is _DISPATCH:  # a wrapper may run a statement of its own, within the ORM's
            break
        if _is_compiler(frame):
            return frame
        if author is None and frame.f_code.co_name not in _PASSING_ON:
            author = frame
    return author or caller


def is_within_as_sqlite() -> bool:
    """Return whether a project's or a library's ``as_sqlite()`` is the expression's method that is running."""
    methods = (each for each in _outwards(sys._getframe()) if each.f_code.co_name in {"as_sql", "as_sqlite"})
    method = next(methods, None)
    if method is None or method.f_code.co_name != "as_sqlite":
        return False
    return not is_djangos_module(method.f_globals.get("__name__"))


def _outwards(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


@lru_cache(maxsize=1024)
def _chooses_by_vendor(function: CodeType) -> bool:
    """Return whether a function reads the vendor, and has a case for SQLite or gives only PostgreSQL an ILIKE."""
    groups = (each if isinstance(each, tuple | frozenset) else (each,) for each in function.co_consts)
    texts = [each for group in groups for each in group if isinstance(each, str)]
    return "vendor" in function.co_names and any(each == "sqlite" or "ILIKE" in each for each in texts)

"""The warning about a transaction or statement that has kept other writers waiting."""

from __future__ import annotations

import logging
import sys
import sysconfig
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, lru_cache
from types import FrameType
from typing import Any

from ...common.authorship import is_djangos_module
from ...exceptions import OperationalError
from ...node.api import Node
from ...sqlite.text import shortened, without_literals

logger = logging.getLogger("django_raftsqlite.statements")

WARN_AFTER_SECONDS = 1.0
"""A warning is logged if other writers have waited for longer than this."""

_FRAMEWORKS = sys.stdlib_module_names | {"django_raftsqlite", "asgiref"}


def caller() -> str:
    """Return the file and line of the project's innermost call, or else those of a library's."""
    library = ""
    for frame in _frames():
        if not _is_framework(frame.f_globals.get("__name__")):
            place = f"{frame.f_code.co_filename}:{frame.f_lineno}"
            if not _is_installed(frame.f_code.co_filename):
                return place
            library = library or place
    return library or "a thread without the project's code"


def _frames() -> Iterator[FrameType]:
    """Yield this thread's frames, innermost first, and then those of the task that awaits this thread."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None:
        yield frame
        frame = frame.f_back
    sync = sys.modules.get("asgiref.sync")  # this layer also runs without Django
    task = sync and getattr(sync.SyncToAsync.threadlocal, "current_task", None)  # older releases do not record it
    coroutine: Any = task and task.get_coro()
    awaiting = []
    while frame := getattr(coroutine, "cr_frame", None):
        awaiting.append(frame)
        coroutine = coroutine.cr_await
    yield from reversed(awaiting)


@lru_cache(maxsize=4096)
def _is_framework(module: str | None) -> bool:
    return is_djangos_module(module) or str(module).partition(".")[0] in _FRAMEWORKS


@cache
def _is_installed(file: str) -> bool:
    return "/site-packages/" in file or "/dist-packages/" in file or file.startswith(sysconfig.get_path("scripts"))


def warn_if_others_waited(
    node: Node, sql: str, place: str, *, transaction: str = "", sent: bool = True, why: str = ""
) -> None:
    """Warn if others waited long for a ``transaction``, or for the request that this thread has just ``sent``.

    ``why`` is the reason why the transaction did not let them pass.
    """
    with suppress(OperationalError):  # the write has ended, and its outcome must reach the application
        if (seconds := node.kept_waiting(transaction, sent=sent)) > WARN_AFTER_SECONDS:
            logger.warning(
                "%s kept other writers waiting for %.1f s%s; split the work into shorter transactions: %s",
                place,
                seconds,
                why and f", and could not let them pass because {why}",
                shortened(without_literals(sql)),
            )

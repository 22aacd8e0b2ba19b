"""The injection of a lack of descriptors, threads or memory into this process."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest import mock

from .nodes import eventually

NO_THREAD = RuntimeError("can't start new thread")


def without_threads() -> AbstractContextManager[object]:
    """Return a block in which no thread can be started."""
    return mock.patch.object(threading.Thread, "start", side_effect=NO_THREAD)


@contextmanager
def fails_once(owner: object, name: str, error: Exception, *, thread: str = "") -> Iterator[None]:
    """Make one call fail on a thread whose name begins with ``thread``. The block's end waits for that call."""
    original, failed = getattr(owner, name), threading.Lock()

    def call(*arguments: Any, **keywords: Any) -> Any:
        if threading.current_thread().name.startswith(thread) and failed.acquire(blocking=False):
            raise type(error)(*error.args)
        return original(*arguments, **keywords)

    with mock.patch.object(owner, name, call):
        yield
        eventually(failed.locked, f"{name} is called")

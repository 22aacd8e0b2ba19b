"""gevent and eventlet: they replace threads by greenlets, which share one thread, and so cannot host a node."""

from __future__ import annotations

import _thread


def who_replaced_threads() -> str | None:
    """The library that did so in this process; None where threads are threads."""
    library = _thread.start_new_thread.__module__.partition(".")[0]
    return None if library == _thread.__name__ else library

"""The detection of gevent and eventlet, whose greenlets share one thread and therefore cannot host a node."""

import _thread


def who_replaced_threads() -> str | None:
    """Return the name of the library that replaced this process's threads by greenlets, or None."""
    library = _thread.start_new_thread.__module__.partition(".")[0]
    return None if library == _thread.__name__ else library

"""A web server takes part in its group from its start, not from its first query.

Otherwise, after a restart of all machines, there would be no quorum until each of them got a request that reads the
database. A process counts as a web server when it creates a WSGI or ASGI handler, as ``get_wsgi_application()`` does.
"""

from __future__ import annotations

import atexit
import functools
import logging
import os
import sys
import threading
from collections.abc import Callable
from typing import Any

from django.core import mail
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.db import connections

from ...core.common.interruptions import Event
from ...core.common.shortages import outlives_shortages, start_thread
from ...core.exceptions import OperationalError
from ...core.node.process import ProcessNode
from ...core.node.registry import open_node
from ...core.node.start.greenlets import who_replaced_threads
from ..configuration import configure
from ..nodes import aliases

logger = logging.getLogger("django_raftsqlite.node")

DELAY_SECONDS = 1.0
"""Seconds. Servers that load the application before they fork their workers (gunicorn --preload) fork within them."""

MAX_PAUSE_SECONDS = 60.0
"""Seconds between two attempts to open a node."""


class Opening:
    """Opens the nodes of this process in a thread, ``DELAY`` after :meth:`begin`.

    If the process forks before that, it leaves the nodes to its children. ``_mutex`` protects this decision.
    """

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        self._mutex = threading.Lock()
        self._cancelled = Event()
        self._thread: threading.Thread | None = None
        self._opens = False  # the delay is over

    def begin(self) -> None:
        """This process is a web server. Further calls have no effect."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="raftsqlite-opening", daemon=True)
            start_thread(self._thread)

    def before_fork(self) -> None:
        """During the delay: open nothing here, and end the thread, so that the child does not inherit its locks."""
        with self._mutex:
            if self._thread is None or self._opens:
                return
            self._cancelled.set()
        self._thread.join()

    def in_child(self) -> None:
        """After a fork: begin here if the parent left the nodes to its children."""
        left = self._thread is not None and self._cancelled.is_set() and not self._opens
        self._reset()
        if left:
            self.begin()

    def end(self) -> None:
        """The process ends: open no more nodes."""
        self._cancelled.set()

    @outlives_shortages
    def _run(self) -> None:
        self._cancelled.wait(DELAY_SECONDS)
        with self._mutex:
            if _only_forks():  # so that its workers begin, however long the application takes to load
                self._cancelled.set()
            if self._cancelled.is_set():
                return
            self._opens = True
        left = awaited_nodes()
        pause = DELAY_SECONDS
        while not self._cancelled.is_set():
            left = [node for node in left if not _is_open(node)]
            if not left:
                return
            self._cancelled.wait(pause)
            pause = min(2 * pause, MAX_PAUSE_SECONDS)


def awaited_nodes() -> list[ProcessNode]:
    """The nodes that other machines wait for, or may join. The checks and the first query report wrong settings."""
    found = []
    testing = hasattr(mail, "outbox")  # Django's test environment sets it
    if not testing and not _only_forks() and who_replaced_threads() is None:
        for alias in aliases():
            try:
                config = configure(alias, connections.settings[alias]).node
            except ImproperlyConfigured:
                continue
            if config.host and not config.reluctant and not config.closed:
                found.append(open_node(config))
    return found


def _only_forks() -> bool:
    """Whether this is uWSGI's master, which need not tell Python that it forks."""
    uwsgi: Any = sys.modules.get("uwsgi")
    return uwsgi is not None and uwsgi.masterpid() == os.getpid()


def _is_open(node: ProcessNode) -> bool:
    """Try to open it. True also if it was closed meanwhile: then nothing is left to do."""
    try:
        node.backend()
    except OperationalError as error:
        if not node.closed:
            logger.warning("node %s is not taking part in its cluster yet: %s", node.config.address, error)
        return node.closed
    return True


def open_nodes_of_servers() -> None:
    """Open the nodes as soon as this process creates a request handler. Django has no signal for that."""
    for kind in (WSGIHandler, ASGIHandler):
        _call_after(kind, _opening.begin)


def _call_after(kind: type[Any], called: Callable[[], None]) -> None:
    make = kind.__init__

    @functools.wraps(make)
    def made(self: Any, *args: Any, **kwargs: Any) -> None:
        make(self, *args, **kwargs)
        called()

    kind.__init__ = made


_opening = Opening()
atexit.register(_opening.end)
os.register_at_fork(before=_opening.before_fork, after_in_child=_opening.in_child)

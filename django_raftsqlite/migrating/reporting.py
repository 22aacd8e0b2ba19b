"""Tells the person who migrates what is kept, dropped or skipped."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextvars import ContextVar

announcer: ContextVar[Callable[[int, str], None]] = ContextVar(
    "announcer", default=logging.getLogger("django_raftsqlite.migrations").log
)
"""The function that gets each sentence, after its log level."""


def inform(text: str) -> None:
    """Announce something that needs no action."""
    announcer.get()(logging.INFO, text)


def warn(text: str) -> None:
    """Announce something that nobody has asked for."""
    announcer.get()(logging.WARNING, text)


def warn_of_drop(kind: str, name: str, table: str, reason: str) -> None:
    warn(f"Dropped the {kind} {name} of {table}, {reason}. If you need it, add it in a later migration.")

"""Gives a node's archive its storage, and the work that only the backups can do for it."""

from __future__ import annotations

from ...core.node.api import ArchiveConfig
from .archived_log import unopened_in_archive
from .places import OpenStorage
from .taking import back_up_after_switch


def archive_in_storage(storage: str, alias: str, interval: float, hold: int) -> ArchiveConfig:
    """Return the settings of an archive that keeps the log of ``alias`` in ``STORAGES[storage]``."""
    return ArchiveConfig(OpenStorage(storage, alias), interval, hold, unopened_in_archive, back_up_after_switch)

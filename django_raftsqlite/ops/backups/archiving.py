"""Builds the settings of a node's archive: its storage, and the functions of ``ops/`` that the node calls."""

from __future__ import annotations

from ...core.node.api import ArchiveConfig
from .mounts import require_mounted
from .places import OpenStorage
from .survey import survey_archive
from .taking import back_up_after_switch


def archive_in_storage(storage: str, alias: str, interval: float, hold: int) -> ArchiveConfig:
    """Return the settings of an archive that keeps the log of ``alias`` in ``STORAGES[storage]``."""
    return ArchiveConfig(
        OpenStorage(storage, alias), interval, hold, survey_archive, back_up_after_switch, require_mounted
    )

"""``archive``: where the leader keeps the log besides, how often, and how much may wait for it."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import cast

from django.conf import settings
from django.db.utils import load_backend

from ...core.common.encryption import NO_KEY, KeyFile
from ...core.common.wording import kind, listed, suggest
from ...core.node.api import ArchiveConfig
from .given import Given

KEYS = ("storage", "interval", "hold", "key")
INTERVAL_SECONDS = 10.0
INTERVALS = (0.1, 3600.0)
"""Seconds."""
HOLD = 1024 * 1024 * 1024
"""Bytes."""


def read_archive(given: Given) -> ArchiveConfig | None:
    """Return the settings of the archive, or None if the log is not archived."""
    archive = given.option("archive")
    if archive is None or archive is False:
        return None
    advice = (
        'Write {"storage": alias, "interval": seconds}, with an alias of STORAGES that all nodes share, such as '
        '{"storage": "backups", "interval": 10}, or False for no archive.'
    )
    if not isinstance(archive, Mapping):
        given.problem("E005", "archive", f"is {kind(archive)}.", advice)
        return None
    unknown = [key for key in archive if key not in KEYS]
    storage = archive.get("storage")
    interval = archive.get("interval", INTERVAL_SECONDS)
    hold = archive.get("hold", HOLD)
    least, most = INTERVALS
    if unknown:
        where = ""
        fault = f"has the unknown key {unknown[0]!r}.{suggest(str(unknown[0]), KEYS)}"
    elif storage is None:
        where = '["storage"]'
        fault = "is missing."
    elif not isinstance(storage, str) or storage not in settings.STORAGES:
        where = '["storage"]'
        fault = f"is {storage!r}; STORAGES has {listed(settings.STORAGES)}."
    elif isinstance(interval, bool) or not isinstance(interval, int | float) or not least <= interval <= most:
        where = '["interval"]'
        fault = f"is {interval!r}."
        advice = f"Write a number of seconds from {least:g} to {most:g}, such as {INTERVAL_SECONDS:g}."
    elif isinstance(hold, bool) or not isinstance(hold, int) or hold < 0:
        where = '["hold"]'
        fault = f"is {hold!r}."
        advice = f"Write a number of bytes, 0 or more, such as {HOLD}."
    else:
        wrapper = load_backend("django_raftsqlite").DatabaseWrapper
        return cast("ArchiveConfig", wrapper.make_archive(storage, given.alias, float(interval), hold))
    given.problem("E005", f'["OPTIONS"]["archive"]{where}', fault, advice)
    return None


def read_backup_key(given: Given) -> KeyFile:
    """Return the file of keys that the archive's settings name. It is not read here, so its loss stops no site."""
    archive = given.option("archive")
    if not isinstance(archive, Mapping) or "key" not in archive:
        return NO_KEY
    key = archive["key"]
    if not isinstance(key, str | os.PathLike) or not key:  # None may come from a variable that is not set
        problem = "is not a path."
    elif "AGE-SECRET-KEY-" in str(key).upper():
        problem = "is a secret key, not the path of its file."
    else:
        return KeyFile(Path(key).absolute())
    advice = "Name a file that `age-keygen -o FILE` has written. For plain backups, leave the entry out."
    given.problem("E005", '["OPTIONS"]["archive"]["key"]', problem, advice)
    return NO_KEY

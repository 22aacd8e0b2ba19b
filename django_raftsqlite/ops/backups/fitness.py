"""Finds storages that are unfit for backups: visitors could download from them, or they are lost with the cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.files.storage import FileSystemStorage, Storage, storages

from ...core.common.interruptions import raise_if_interruption

_GROUP_STORAGE = "django_raftsqlite.storage."


def why_unfit(storage: Storage) -> str | None:
    """Return why nothing may be backed up to a storage, and what to do, as a sentence without its subject."""
    if any(each.__module__.startswith(_GROUP_STORAGE) for each in type(storage).__mro__):
        return "is a GroupStorage, which would be lost together with the machines: name a storage outside the cluster"
    if _is_in_served_folder(storage) or _is_in_served_bucket(storage):
        return (
            "is among the uploads or static files, where visitors could download the database: give that storage a "
            "bucket, container or directory of its own, and move the directory raftsqlite/ there"
        )
    return None


def _is_in_served_folder(storage: Storage) -> bool:
    """Return whether the files lie below ``MEDIA_ROOT``, ``STATIC_ROOT``, or a served storage's own location."""
    if not isinstance(storage, FileSystemStorage):
        return False
    own = _served_places(lambda each: each.base_location if isinstance(each, FileSystemStorage) else None)
    roots = filter(None, (settings.MEDIA_ROOT, settings.STATIC_ROOT, *own))
    return any(Path(storage.location).resolve().is_relative_to(Path(root).resolve()) for root in roots)


def _is_in_served_bucket(storage: Storage) -> bool:
    """Return whether the files share a bucket with uploads or static files. Its policy cannot be seen from here."""
    return bool(bucket := _bucket(storage)) and bucket in _served_places(_bucket)


def _served_places(place_of: Callable[[Storage], Any]) -> Iterator[Any]:
    """Yield the folders or buckets of the storages whose files are served."""
    for alias in ("default", "staticfiles"):
        try:
            yield place_of(storages[alias])
        except Exception as error:  # a fault in another storage must not stop a backup
            raise_if_interruption(error, foreign=True)


def _bucket(storage: Any) -> str | None:
    return getattr(storage, "bucket_name", None) or getattr(storage, "azure_container", None)

"""Keeps a cluster from using a folder of uploads that its machines do not share.

Otherwise two machines would give one name to different files, and a row would lead to another user's file.

A folder on a known network file system counts as shared. Any other must show that it is: each member leaves a mark
in its folders, and a folder is shared if it has the marks of a majority of the voters. Only one can have those.

Django has no hook before a storage is used, so two methods of FileSystemStorage are wrapped.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Iterator
from functools import cache, wraps
from pathlib import Path
from typing import Any, NamedTuple, cast

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.core.files.storage import FileSystemStorage, Storage, default_storage
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.models import FileField

from ...core.common.clock import monotonic
from ...core.common.disks import HOST_FILE_SYSTEMS, NETWORK_FILE_SYSTEMS, file_system_of
from ...core.node.api import NodeConfig
from ...core.node.start import members_file
from ...signals import leader_changed, member_changed
from ..configuration import configure
from ..nodes import aliases

logger = logging.getLogger("django_raftsqlite.node")

MARKS = ".raftsqlite-members"
RECHECK_SECONDS = 2.0
"""How long a folder stays accepted. A cluster can grow, and a shared folder can be unmounted."""
SHARING_ADVICE = (
    "Give it a storage that all machines share: GroupStorage (docs/files.md), S3, or a network file system. "
    "`manage.py raft files import` moves the existing files into a GroupStorage."
)

_accepted_until: dict[str, float] = {}
"""By a storage's location. All threads share it."""


class UploadFolder(NamedTuple):
    """A local folder, with the alias whose rows name its files. ``field`` is None for the default storage."""

    path: Path
    alias: str
    field: str | None

    def takes_marks(self) -> bool:
        """Return False for the working directory of a project that shows no sign of having uploads."""
        return self.field is not None or bool(cast("FileSystemStorage", default_storage).base_location)

    def fault(self) -> str | None:
        """Return why this machine must not use the folder, or None if it may."""
        node = configure(self.alias, connections.settings[self.alias]).node
        if members_file.is_alone(node) or _is_on_the_network(self.path):
            return None
        if not self.takes_marks():
            return (
                f'MEDIA_ROOT is not set, so STORAGES["default"] keeps its files in {self.path}. The cluster\'s other '
                "machines would lack each upload. If they share a folder, set MEDIA_ROOT to it."
            )
        _leave_mark(self.path, node.address)
        voters = _voters(node)
        absent = sorted(voter for voter in voters if not _has_mark(self.path, voter))
        if 2 * len(absent) < len(voters):
            return None
        user = 'STORAGES["default"]' if self.field is None else f"The field {self.field}"
        return (
            f"{user} keeps its files in {self.path}, which a majority of the cluster's machines does not share "
            f"(no sign of {', '.join(absent) or 'any member'} is there). They would lack each upload, or serve "
            "another file of the same name. If you have replaced a shared folder by a copy, restart those members."
        )


def upload_folders() -> Iterator[UploadFolder]:
    """Yield the local folders of the FileFields in this backend's databases, and of the default storage."""
    ours = aliases()
    for model in apps.get_models():
        for field in model._meta.local_fields:
            path = _local_folder(field.storage) if isinstance(field, FileField) else None
            if path is not None and (alias := router.db_for_write(model)) in ours:
                yield UploadFolder(path, alias, str(field))
    path = _local_folder(default_storage)
    if DEFAULT_DB_ALIAS in ours and path is not None:
        yield UploadFolder(path, DEFAULT_DB_ALIAS, None)


def _local_folder(storage: Storage) -> Path | None:
    try:
        return Path(storage.location) if isinstance(storage, FileSystemStorage) else None
    except (ImproperlyConfigured, TypeError):  # the default storage is made only now, and its users get this error
        return None


@cache
def guard_storages() -> None:
    """Make this process mark its folders when it hosts a node, and refuse those that are not shared."""
    leader_changed.connect(_mark_folders_of_cluster)
    member_changed.connect(_mark_folders)
    for name in ("path", "url"):  # the other methods call path()
        setattr(FileSystemStorage, name, _guarded(getattr(FileSystemStorage, name)))


def _guarded(method: Callable[..., str]) -> Callable[..., str]:
    @wraps(method)
    def guarded(storage: FileSystemStorage, *args: Any, **kwargs: Any) -> str:
        location = str(storage.location)
        if apps.ready and monotonic() >= _accepted_until.get(location, 0.0):
            _require_shared(Path(location))
            _accepted_until[location] = monotonic() + RECHECK_SECONDS
        return method(storage, *args, **kwargs)

    return guarded


def _require_shared(path: Path) -> None:
    folders = [folder for folder in upload_folders() if folder.path == path]
    for folder in [each for each in folders if each.takes_marks()] or folders:
        if (fault := folder.fault()) is not None:
            raise ImproperlyConfigured(f"{fault} {SHARING_ADVICE}")


def _mark_folders_of_cluster(using: str, node: str, **_signal: Any) -> None:
    if not members_file.is_alone(configure(using, connections.settings[using]).node):
        _mark_folders(using, node)


def _mark_folders(using: str, node: str, **_signal: Any) -> None:
    for path in {folder.path for folder in upload_folders() if folder.alias == using and folder.takes_marks()}:
        if not _is_on_the_network(path):
            _leave_mark(path, node)


def _voters(node: NodeConfig) -> frozenset[str]:
    roster = members_file.read(node.folder)
    return roster.voters if roster is not None and roster.voters else frozenset(node.peers)


def _is_on_the_network(path: Path) -> bool:
    return file_system_of(path) in NETWORK_FILE_SYSTEMS


def _mark_of(path: Path, member: str) -> Path:
    """Return a member's mark. Its name depends on the inode of the marks' folder, so a copy of it does not count."""
    marks = path / MARKS
    inode = marks.stat().st_ino if _has_lasting_inodes(path) else 0
    return marks / hashlib.sha256(f"{inode} {member}".encode()).hexdigest()


def _has_lasting_inodes(path: Path) -> bool:
    """Return False for the file systems on which each machine may make up its own numbers."""
    kind = file_system_of(path) or ""
    return kind not in HOST_FILE_SYSTEMS and kind.partition(".")[0] != "fuse"


def _has_mark(path: Path, member: str) -> bool:
    try:
        return _mark_of(path, member).exists()
    except OSError:
        return False


def _leave_mark(path: Path, member: str) -> None:
    if _has_mark(path, member):
        return
    try:
        (path / MARKS).mkdir(parents=True, exist_ok=True)
        _mark_of(path, member).touch()
    except OSError as error:
        logger.warning("the other members cannot tell whether they share %s with %s: %s", path, member, error)

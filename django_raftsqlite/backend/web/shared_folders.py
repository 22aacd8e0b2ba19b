"""Keeps a cluster from using a folder of uploads that its machines do not share.

Otherwise two machines would give one name to different files, and a row would lead to another user's file.

A folder on a known network file system counts as shared. Any other must show that it is, by the marks of
:mod:`.folder_marks`.

Django has no hook before a storage is used, so methods of FileSystemStorage and FieldFile are wrapped. The folders
that the models and settings name are guarded at every use. Any other is guarded when a field or an upload is saved
there, since its storage may be chosen only then.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextvars import ContextVar
from functools import cache, wraps
from pathlib import Path
from typing import Any, NamedTuple, cast

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.files.storage import FileSystemStorage, Storage, default_storage
from django.core.files.uploadedfile import UploadedFile
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.models import FileField, Model
from django.db.models.fields.files import FieldFile

from ...core.common.clock import monotonic
from ...core.common.disks import NETWORK_FILE_SYSTEMS, file_system_of
from ...core.common.files import is_mount_point, real_path
from ...core.node.api import NodeConfig
from ...core.node.start import members_file
from ...signals import leader_changed, member_changed
from ..configuration import configure
from ..gateway.connections import in_tests
from ..nodes import aliases
from .folder_marks import keep_marks, lacking, leave_mark

RECHECK_SECONDS = 2.0
"""The seconds for which a folder stays accepted. A cluster can grow, and a shared folder can be unmounted."""
SHARING_ADVICE = (
    "Uploads need a storage that all machines share: GroupStorage (docs/files.md), S3, or a network file system. "
    "`manage.py raft files import` moves the existing files into a GroupStorage."
)

_accepted_until: dict[str, float] = {}
"""The monotonic time until which a storage's location needs no new check. All threads share it."""
_takes_uploads_until: dict[tuple[str, str], float] = {}
"""The same by location and alias, for the storages that are chosen at run time. All threads share it."""
_saving: ContextVar[tuple[str, str] | None] = ContextVar("raftsqlite_saving_field", default=None)
"""The alias and the description of the field whose file is being saved."""


class UploadFolder(NamedTuple):
    """A local folder, with the alias whose rows name its files.

    ``field`` says who uses it, as the beginning of a sentence. It is None for the default storage.
    """

    path: Path
    alias: str
    field: str | None

    def takes_marks(self) -> bool:
        """Return False for the working directory of a project that shows no sign of having uploads."""
        return self.field is not None or bool(cast("FileSystemStorage", default_storage).base_location)

    def fault(self) -> str | None:
        """Return why this machine must not use the folder, or None if it may."""
        node = configure(self.alias, connections.settings[self.alias]).node
        if members_file.is_alone(node) or in_tests() or _is_on_the_network(self.path):
            return None
        if not self.takes_marks():
            return (
                f'MEDIA_ROOT is not set, so STORAGES["default"] keeps its files in {self.path}. The cluster\'s other '
                "machines would lack each upload. If they share a folder, set MEDIA_ROOT to it."
            )
        if _is_within_shared_folder(self.path, node):
            return None
        leave_mark(self.path, node.address)
        if (absent := lacking(self.path, node)) is None:
            return None
        user = 'STORAGES["default"]' if self.field is None else self.field
        return (
            f"{user} keeps its files in {self.path}, which a majority of the cluster's machines does not share "
            f"(no sign of {', '.join(absent) or 'any member'} is there). They would lack each upload, or serve "
            "another file of the same name."
        )


def upload_folders() -> Iterator[UploadFolder]:
    """Yield the local folders of the FileFields in this backend's databases, and of the default storage."""
    ours = aliases()
    for model in apps.get_models():
        for field in model._meta.local_fields:
            path = _local_folder(field.storage) if isinstance(field, FileField) else None
            if path is not None and (alias := router.db_for_write(model)) in ours:
                yield UploadFolder(path, alias, f"The field {field}")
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
    for name in ("save", "_save"):  # a subclass may replace one of them
        setattr(FileSystemStorage, name, _guarded_save(getattr(FileSystemStorage, name)))
    FieldFile.save = _naming_the_field(FieldFile.save)  # type: ignore[method-assign]


def _guarded(method: Callable[..., str]) -> Callable[..., str]:
    @wraps(method)
    def guarded(storage: FileSystemStorage, *args: Any, **kwargs: Any) -> str:
        location = str(storage.location)
        if apps.ready and monotonic() >= _accepted_until.get(location, 0.0):
            _require_shared(Path(location))
            _accepted_until[location] = monotonic() + RECHECK_SECONDS
        return method(storage, *args, **kwargs)

    return guarded


def _naming_the_field(save_file: Callable[..., None]) -> Callable[..., None]:
    @wraps(save_file)
    def named(file: FieldFile, name: str, content: Any, save: bool = True) -> None:
        row = file.instance
        alias = router.db_for_write(type(row), instance=row) if isinstance(row, Model) else DEFAULT_DB_ALIAS
        token = _saving.set((alias, f"The field {file.field}"))
        try:
            save_file(file, name, content, False)
        finally:
            _saving.reset(token)
        if save:  # only now, since the receivers of the row's signals may write local files of their own
            row.save()

    return named


def _guarded_save(save: Callable[..., str]) -> Callable[..., str]:
    @wraps(save)
    def guarded(storage: FileSystemStorage, name: str, content: Any, *args: Any, **kwargs: Any) -> str:
        saver = _saving.get()
        if saver is None and isinstance(content, UploadedFile):
            saver = DEFAULT_DB_ALIAS, f"A {type(storage).__name__} for uploads"
        if saver is not None and apps.ready:
            _require_shared_for(UploadFolder(Path(storage.location), *saver))
        return save(storage, name, content, *args, **kwargs)

    return guarded


def _require_shared_for(folder: UploadFolder) -> None:
    key = str(folder.path), folder.alias
    if folder.alias in aliases() and monotonic() >= _takes_uploads_until.get(key, 0.0):
        if (fault := folder.fault()) is not None:
            raise ImproperlyConfigured(f"{SHARING_ADVICE} {fault}")
        _takes_uploads_until[key] = monotonic() + RECHECK_SECONDS


def _require_shared(path: Path) -> None:
    folders = [folder for folder in upload_folders() if folder.path == path]
    for folder in [each for each in folders if each.takes_marks()] or folders:
        if (fault := folder.fault()) is not None:
            raise ImproperlyConfigured(f"{SHARING_ADVICE} {fault}")


def _mark_folders_of_cluster(using: str, node: str, **_signal: Any) -> None:
    if not members_file.is_alone(configure(using, connections.settings[using]).node):
        _mark_folders(using, node)


def _mark_folders(using: str, node: str, **_signal: Any) -> None:
    local = [path for path in _marked_folders(using) if not _is_on_the_network(path)]
    for path in local:
        leave_mark(path, node)
    keep_marks(local, configure(using, connections.settings[using]).node)


def _marked_folders(alias: str | None = None) -> set[Path]:
    """Return the folders that the members of a cluster, or of all clusters, mark.

    An existing MEDIA_ROOT is among them also if no storage uses it, since one may be chosen below it at run time.
    """
    named = {each.path for each in upload_folders() if alias in {None, each.alias} and each.takes_marks()}
    media = Path(settings.MEDIA_ROOT or "")
    has_media = settings.MEDIA_ROOT and alias in {None, DEFAULT_DB_ALIAS} and media.is_dir()
    return named | {media.absolute()} if has_media else named


def _is_within_shared_folder(path: Path, node: NodeConfig) -> bool:
    """Return whether one of the folders that the members mark is shared, and has this one on the same mount."""
    inner = real_path(path)
    for outer in _marked_folders():
        if (top := real_path(outer)) in inner.parents and lacking(outer, node) is None:
            between = (each for each in (inner, *inner.parents) if top in each.parents)
            return not any(map(is_mount_point, between))
    return False


def _is_on_the_network(path: Path) -> bool:
    return file_system_of(path) in NETWORK_FILE_SYSTEMS

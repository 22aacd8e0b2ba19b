"""Django's storage interface, on the files of a cluster."""

from __future__ import annotations

import errno
import io
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import IO, Any
from urllib.parse import urljoin

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured, ValidationError
from django.core.files import File
from django.core.files.storage import Storage, storages
from django.db import DEFAULT_DB_ALIAS
from django.template.defaultfilters import filesizeformat
from django.utils.deconstruct import deconstructible
from django.utils.encoding import filepath_to_uri

from ..core.common.interruptions import suppress
from .database import database_of
from .files import Draft, GroupFile, Reader
from .store import Entry, Store, clean_name

_requested: ContextVar[tuple[str, int | None]] = ContextVar("django_raftsqlite.storage")
"""The name and ``max_length`` of the present ``save()``. Django does not pass them on to ``_save()``, which
needs them if another machine takes the name first."""


@deconstructible(path="django_raftsqlite.storage.GroupStorage")
class GroupStorage(Storage):
    """Keeps files in a replicated database of their own; see docs/files.md.

    The methods raise ``django.db.OperationalError`` if the cluster does not answer.

    A name is case-sensitive, and has up to 1,024 bytes of UTF-8. Storages with the same database share their files.
    Reads have the read level of that database. At a weaker level than ``"current"``, a machine
    that lacks a file still catches up, and looks again.

    ``open()`` takes Python's modes. Text is UTF-8, unless you reopen the file with ``file.open("r", encoding=...)``.
    Changes are saved by ``close()``, not by ``flush()``. If somebody else has changed, created or deleted the file
    meanwhile, the mode decides:

    - ``"w"`` replaces their file.
    - ``"a"`` appends to their file, or begins a new one.
    - ``"r+"`` raises FileChanged, and saves nothing.
    - ``"x"`` raises FileExistsError.
    """

    def __init__(
        self,
        *,
        database: str = "files",
        base_url: str | None = None,
        allow_overwrite: bool = False,
        max_bytes: int = 100 * 2**20,
        reserve_bytes: int = 2**30,
        keep_deleted: float | timedelta = timedelta(days=14),
    ) -> None:
        seconds = keep_deleted.total_seconds() if isinstance(keep_deleted, timedelta) else keep_deleted
        for option, value in (("max_bytes", max_bytes), ("reserve_bytes", reserve_bytes), ("keep_deleted", seconds)):
            if type(value) not in {int, float} or not 0 <= value < 2**63:
                unit = "seconds, or a timedelta" if option == "keep_deleted" else "bytes"
                raise ImproperlyConfigured(
                    f'STORAGES: OPTIONS["{option}"] of a GroupStorage is {value!r}: use a number of {unit}.'
                )
        if database == DEFAULT_DB_ALIAS:
            raise ImproperlyConfigured(
                'STORAGES: OPTIONS["database"] of a GroupStorage is "default", where an upload would wait for the '
                'transaction that saves it. Give the files a database of their own, such as "files".'
            )
        self.database = database
        self.allow_overwrite = allow_overwrite
        self.max_bytes = int(max_bytes)
        self.reserve_bytes = int(reserve_bytes)
        self.keep_deleted = seconds
        self._base_url = base_url

    @property
    def base_url(self) -> str:
        """The URL that the files' names are appended to."""
        return settings.MEDIA_URL if self._base_url is None else self._base_url.removesuffix("/") + "/"

    @property
    def store(self) -> Store:
        """The tables of the files, for this package's view and commands."""
        return Store(database_of(self.database), self.max_bytes, self.keep_deleted, self.reserve_bytes)

    @property
    def _shared_store(self) -> Store:
        store = self.store
        store.database.require_shared()
        return store

    def _open(self, name: str, mode: str = "rb") -> GroupFile:
        name = clean_name(name)
        return GroupFile(name, mode, partial(self._stream, name))

    def _stream(self, name: str, kind: str) -> io.BufferedReader | Draft:
        store = self._shared_store
        if kind == "r":
            return io.BufferedReader(Reader(store, self._entry(name)))
        store.database.catch_up()  # a new node has no file until then
        base = self._entry(name) if kind == "r+" else None if kind[0] == "w" else store.find(name, ask_leader=False)
        return Draft(store, name, kind[0], base)

    def save(self, name: str | None, content: IO[Any], max_length: int | None = None) -> str:
        """Save a file, and return its name. Raises FileTooLarge and NoRoom, and then keeps nothing."""
        token = _requested.set((content.name if name is None else name, max_length))
        try:
            return super().save(name, content, max_length)
        finally:
            _requested.reset(token)

    def _save(self, name: str, content: File[Any]) -> str:
        def rename() -> str:
            return clean_name(self.get_available_name(*_requested.get((name, None))))

        size = 0
        file = getattr(content, "file", None)
        # Django measures other streams by seeking to their end, from which a GzipFile of a download cannot return.
        if "size" in vars(content) or isinstance(getattr(file, "raw", file), io.BytesIO | io.FileIO):
            with suppress(AttributeError, OSError):  # a pipe does not know its size
                size = content.size or 0
        pieces = (piece.encode() if isinstance(piece, str) else piece for piece in content.chunks())
        store = self._shared_store
        return store.save(clean_name(name), pieces, size=size, rename=None if self.allow_overwrite else rename)

    def is_name_available(self, name: str, max_length: int | None = None) -> bool:
        if self.allow_overwrite:
            return not (max_length and len(name) > max_length)
        return super().is_name_available(name, max_length)

    def get_alternative_name(self, file_root: str, file_ext: str) -> str:
        return file_root + file_ext if self.allow_overwrite else super().get_alternative_name(file_root, file_ext)

    def delete(self, name: str) -> None:
        if not name:
            raise ValueError("The name must be given to delete().")
        self._shared_store.delete(clean_name(name))

    def exists(self, name: str) -> bool:
        name = clean_name(name)
        return not name or self.find(name) is not None or any(self.store.below(name, page=1))

    def listdir(self, path: str) -> tuple[list[str], list[str]]:
        directory = clean_name(path)
        store = self._shared_store
        store.database.honor_read_level()
        return store.children(directory)

    def size(self, name: str) -> int:
        return self._entry(name).size

    def url(self, name: str | None) -> str:
        # "./" keeps a name with a colon from being taken for a scheme.
        return urljoin(self.base_url, "./" + (filepath_to_uri(name) or "").lstrip("/"))

    def get_modified_time(self, name: str) -> datetime:
        return datetime.fromtimestamp(self._entry(name).modified, UTC if settings.USE_TZ else None)

    get_created_time = get_accessed_time = get_modified_time

    def find(self, name: str) -> Entry | None:
        """Return the stored file with this name, at the caller's read level."""
        store = self._shared_store
        store.database.honor_read_level()
        return store.find(clean_name(name), ask_leader=store.database.may_lag())

    def _entry(self, name: str) -> Entry:
        entry = self.find(name)
        if entry is None:
            raise FileNotFoundError(errno.ENOENT, f"No such file in the database {self.database!r}", str(name))
        return entry


def group_storage(storage: str | Storage) -> GroupStorage:
    """Return a GroupStorage, given as an object or by its alias in STORAGES. Raises ImproperlyConfigured."""
    found = storages[storage] if isinstance(storage, str) else storage
    if not isinstance(found, GroupStorage):
        raise ImproperlyConfigured(
            f"The storage {storage!r} is a {found.__class__.__name__}. Set its BACKEND in STORAGES to "
            '"django_raftsqlite.storage.GroupStorage", or name another storage.'
        )
    return found


def validate_size(file: File[Any]) -> None:
    """Validate a FileField, so that a form reports a file above the limit before anything is saved."""
    storage = getattr(file, "storage", None) or storages["default"]
    if isinstance(storage, GroupStorage) and not getattr(file, "_committed", False) and file.size > storage.max_bytes:
        raise ValidationError(
            "This file has %(size)s. The limit is %(limit)s.",
            code="file_too_large",
            params={"size": filesizeformat(file.size), "limit": filesizeformat(storage.max_bytes)},
        )

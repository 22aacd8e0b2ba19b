"""Adapters that make Django storages keep files private and unchanged, and transfer them in bounded memory.

On its own, django-storages downloads a whole file into memory, or into the folder for temporary files, before the
first byte can be read, and keeps up to 100 MB of an upload in memory. It stores names that end in ``.gz`` with a
Content-Encoding, so some stores and clients decompress such files. On Azure it lists everything below a
folder, with full names.

A storage also inherits the project's settings for uploads, which often make files public. Backups ignore those.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from functools import partial
from pathlib import Path
from posixpath import join, normpath
from typing import IO, Any

from django.core.files.base import File
from django.core.files.storage import Storage

PIECE = 4 * 1024 * 1024
"""Bytes per request; Google requires a multiple of 256 KiB."""
S3_PART = 5 * 1024 * 1024
"""The smallest part of an upload that S3 accepts. boto3 enlarges it if a file would have too many."""
TRIES = 3
"""How often a piece is requested. The clients retry failed requests, but boto3 does not retry a truncated answer."""

_PRIVATE_ACLS = {
    "private",
    "bucket-owner-read",
    "bucket-owner-full-control",
    "bucketOwnerRead",
    "bucketOwnerFullControl",
}
"""The ACLs that are sent with an upload. Any other ACL is left out.

It is not replaced by a private one, because a bucket without ACLs may refuse every ACL.
"""
_FOR_VISITORS = re.compile(r"cache_?control|expires|content_?encoding", re.IGNORECASE)


class Store:
    """Any Django storage, used as it is."""

    def __init__(self, storage: Any) -> None:
        self.storage = storage

    def folders(self, path: str) -> list[str]:
        """Return the names of the folders in a folder."""
        found: list[str] = self.storage.listdir(path)[0]
        return found

    def names(self, path: str, behind: str) -> list[str]:
        """Return the names of the files in a folder that sort after ``behind``."""
        return [name for name in self.storage.listdir(path)[1] if name > behind]

    def open(self, path: str) -> IO[bytes] | io.BufferedIOBase:
        """Open a file for reading."""
        file: IO[bytes] = self.storage.open(path, "rb")
        return file

    def save(self, path: str, content: Any) -> str:
        """Store an open file, and return the name it was given."""
        saved: str = self.storage.save(path, File(content, path))
        return saved

    def directory(self, _path: str, /) -> Path | None:
        """Return where a folder is in this machine's file system, if it is there."""
        return None

    def _key(self, path: str) -> str:
        """Return the file's full name in the store."""
        return normpath(join(self.storage.location, path)).lstrip("/")


class FileSystem(Store):
    """Django's ``FileSystemStorage``. Only its own option sets the files' mode, not ``FILE_UPLOAD_PERMISSIONS``."""

    def __init__(self, storage: Any) -> None:
        storage = copy(storage)
        storage.file_permissions_mode = storage._file_permissions_mode or 0o600
        super().__init__(storage)

    def directory(self, path: str, /) -> Path:
        return Path(self.storage.location, path)

    def save(self, path: str, content: Any) -> str:
        file = Path(self.storage.path(path))
        mode = self.storage.file_permissions_mode

        class Private(File):  # type: ignore[type-arg]
            def chunks(self, chunk_size: int | None = None) -> Iterator[bytes]:
                with suppress(FileNotFoundError):  # a subclass may store the file elsewhere
                    file.chmod(mode)  # Django does this only after it has written everything
                yield from super().chunks(chunk_size)

        saved: str = self.storage.save(path, Private(content, path))
        return saved


def _private_copy(original: Any, **parameters: str | None) -> Any:
    """Return a copy of a storage that sends no public ACL or grant, and no headers meant for browsers and CDNs.

    It sends the ``parameters`` with each object.
    """

    def is_private(name: str, value: Any) -> bool:
        if name.lower() == "acl":
            return value in _PRIVATE_ACLS
        return "/groups/global/" not in value if name.startswith("Grant") else not _FOR_VISITORS.fullmatch(name)

    storage = copy(original)
    storage.gzip = False
    storage.cache_control = None
    if getattr(storage, "default_acl", None) not in _PRIVATE_ACLS:
        storage.default_acl = None
    inherited = storage.get_object_parameters
    storage.get_object_parameters = lambda path: (
        {name: value for name, value in inherited(path).items() if value is None or is_private(name, value)}
        | parameters
    )
    return storage


class S3(Store):
    """``storages.backends.s3``."""

    def __init__(self, storage: Any) -> None:
        storage = _private_copy(
            storage, ContentType="application/octet-stream"
        )  # with a type, no encoding is guessed
        storage.transfer_config = copy(storage.transfer_config)
        storage.transfer_config.use_threads = False  # each thread would hold parts of its own
        storage.transfer_config.multipart_threshold = storage.transfer_config.multipart_chunksize = S3_PART
        super().__init__(storage)

    def names(self, path: str, behind: str) -> list[str]:
        folder = f"{self._key(path)}/"
        found = self.storage.bucket.objects.filter(Prefix=folder, Delimiter="/", Marker=folder + behind)
        return [each.key.removeprefix(folder) for each in found]

    def open(self, path: str) -> io.BufferedIOBase:
        kept = self.storage.open(path, "rb").obj
        given = self.storage.get_object_parameters(path)
        secret = {name: value for name, value in given.items() if name.startswith("SSECustomer")}

        def get(first: int, size: int) -> bytes:
            answer = kept.get(Range=f"bytes={first}-{first + size - 1}", **secret)
            data: bytes = answer["Body"].read()
            return data

        return _Pieces(get, kept.content_length)


class Google(Store):
    """``storages.backends.gcloud``."""

    def __init__(self, storage: Any) -> None:
        storage = _private_copy(storage, content_encoding=None)
        storage.blob_chunk_size = PIECE
        super().__init__(storage)

    def names(self, path: str, behind: str) -> list[str]:
        folder = f"{self._key(path)}/"
        found = self.storage.bucket.list_blobs(prefix=folder, delimiter="/", start_offset=folder + behind)
        return [name for each in found if (name := each.name.removeprefix(folder)) > behind]

    def open(self, path: str) -> io.BufferedIOBase:
        blob = self.storage.open(path, "rb").blob

        def get(first: int, size: int) -> bytes:
            data: bytes = blob.download_as_bytes(start=first, end=first + size - 1, raw_download=True, checksum=None)
            return data

        return _Pieces(get, blob.size)


class Azure(Store):
    """``storages.backends.azure_storage``."""

    def __init__(self, storage: Any) -> None:
        storage = _private_copy(storage)
        storage.object_parameters = {**storage.object_parameters, "content_encoding": None}
        storage.timeout = None  # the default of 20 s is for a whole upload; Azure's own limits grow with the size
        super().__init__(storage)

    def folders(self, path: str) -> list[str]:
        return [name[:-1] for name in self._list(path) if name.endswith("/")]

    def names(self, path: str, behind: str) -> list[str]:
        return [name for name in self._list(path) if name > behind and not name.endswith("/")]

    def save(self, path: str, content: Any) -> str:
        # Up to 64 MiB would be read at once, and django-storages ignores client_options with a connection string.
        self.storage.client._config.max_single_put_size = PIECE
        return super().save(path, content)

    def _list(self, path: str) -> list[str]:
        folder = f"{self._key(path)}/"
        return [each.name.removeprefix(folder) for each in self.storage.client.walk_blobs(name_starts_with=folder)]

    def open(self, path: str) -> io.BufferedIOBase:
        blob = self.storage.client.get_blob_client(self._key(path))
        return _Pieces(lambda first, size: blob.download_blob(first, size).readall(), blob.get_blob_properties().size)


_STORES: dict[str, type[Store]] = {
    "django.core.files.storage.filesystem": FileSystem,
    "storages.backends.s3": S3,
    "storages.backends.gcloud": Google,
    "storages.backends.azure_storage": Azure,
}


def store_of(storage: Storage) -> Store:
    """Return the adapter for a storage's class, or for its nearest known base class."""
    for base in type(storage).__mro__:
        if base.__module__ in _STORES:
            return _STORES[base.__module__](storage)
    return Store(storage)


class _Pieces(io.BufferedIOBase):
    """A file of ``size`` bytes, fetched by ``get(offset, size)``."""

    def __init__(self, get: Callable[[int, int], bytes], size: int) -> None:
        self._get = get
        self._left = size
        self._next = 0
        self._piece = io.BytesIO()

    def readable(self) -> bool:
        return True

    def read(self, size: int | None = -1, /) -> bytes:
        """Return up to ``size`` bytes, fewer at the end of a piece."""
        if size is None or size < 0:
            return b"".join(iter(partial(self.read, PIECE), b""))
        data = self._piece.read(size)
        if not data and size and self._left:
            self._piece = io.BytesIO()  # frees its memory before the next one arrives
            self._piece = io.BytesIO(self._fetch(min(PIECE, self._left)))
            data = self._piece.read(size)
        return data

    def _fetch(self, size: int) -> bytes:
        for tried in range(1, TRIES + 1):
            try:
                data = self._get(self._next, size)
                break
            except Exception:
                if tried == TRIES:
                    raise
        self._next += size
        self._left -= size
        return data

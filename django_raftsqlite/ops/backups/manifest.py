"""The manifest beside a backup. A data file without one is not a backup, since it may be incomplete."""

from __future__ import annotations

import hashlib
import json
import re
from dataclasses import asdict, dataclass, fields
from datetime import datetime
from typing import Any

FORMAT = 1
SUFFIX = ".json"
LARGEST = 64 * 1024
"""The maximum size of a manifest, in bytes."""


class ManifestError(ValueError):
    """This is not a manifest that this version can use. The text has the reason."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """The description of a backup. ``lineage``, ``digest``, ``archive``, ``id`` and ``database`` are hexadecimal.

    - ``file`` is the name of the data file, which lies beside the manifest.
    - ``time`` is when the database was read, in ISO 8601 and UTC.
    - ``index`` and ``term`` are those of the last log entry that the backup includes.
    - ``archive`` names the archive of the Raft log, or is None if there was none.
    - ``size`` (in bytes) and ``sha256`` describe the stored file, and ``database_size`` and ``database_sha256`` the
      SQLite file in it.
    - ``compression`` is "gzip" or None.
    - ``id`` names the backup, and ``database`` names the database by the first id that it recorded. Manifests of
      older releases have neither.
    - ``schedule`` is "nightly" if ``raft serve`` took the backup, and otherwise None.
    - ``key`` is the public key for which the file was encrypted, after any compression, or None.
    - ``edits`` has the log index after each change that another program may have made. The archive lacks such
      changes.
    """

    file: str
    alias: str
    time: str
    index: int
    term: int
    lineage: str
    version: int
    digest: str
    archive: str | None
    size: int
    sha256: str
    database_size: int
    database_sha256: str
    compression: str | None
    node: str
    package: str
    sqlite: str
    format: int = FORMAT
    id: str | None = None
    database: str | None = None
    schedule: str | None = None
    key: str | None = None
    edits: tuple[int, ...] = ()

    @property
    def moment(self) -> datetime:
        """``time`` as a datetime."""
        return datetime.fromisoformat(self.time)

    @property
    def identity(self) -> str:
        """Return ``id``, or what replaces it in manifests that have none."""
        return self.id or hashlib.sha256(f"{self.file} {self.time} {self.sha256}".encode()).hexdigest()[:32]

    @property
    def origin(self) -> str:
        """Sixteen hexadecimal digits that the backups of one database share, as far as their manifests tell."""
        return hashlib.sha256((self.database or self.archive or self.alias).encode()).hexdigest()[:16]

    def encode(self) -> bytes:
        """Return the content of the manifest's file."""
        return json.dumps(asdict(self), indent=2).encode() + b"\n"


_NAMED_TYPES: dict[str, tuple[type, ...]] = {
    "str": (str,),
    "int": (int,),
    "str | None": (str, type(None)),
    "tuple[int, ...]": (list,),
}
_TYPES = {field.name: _NAMED_TYPES[str(field.type)] for field in fields(Manifest)}
_ADDED = frozenset({"id", "database", "schedule", "key"})
_ID = re.compile("[0-9a-f]{32}")


def decode_manifest(data: bytes) -> Manifest:
    """Parse what :meth:`Manifest.encode` returned. Raises ManifestError."""
    if len(data) > LARGEST:
        raise ManifestError("it is too large")
    try:
        value: Any = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise ManifestError(f"it is not JSON: {error}") from error
    if not isinstance(value, dict):
        raise ManifestError("it is not a JSON object")
    if value.get("format") != FORMAT:
        raise ManifestError(f"its format is {value.get('format')!r:.40}, and this version reads {FORMAT}")
    value = dict.fromkeys(_ADDED) | {"edits": []} | value
    for name, types in _TYPES.items():
        if name not in value or not isinstance(value[name], types) or isinstance(value[name], bool):
            raise ManifestError(f"{name} is missing, or has the wrong type")
    value["edits"] = tuple(value["edits"])
    manifest = Manifest(**{name: value[name] for name in _TYPES})
    _check_values(manifest)
    return manifest


def _check_values(manifest: Manifest) -> None:
    """Raise ManifestError for a value that has the right type, but that no backup can have."""
    if not manifest.file.strip(".") or not manifest.file.isprintable() or "/" in manifest.file:
        raise ManifestError(f"its file name {manifest.file!r:.80} is invalid")
    if any(each is not None and not _ID.fullmatch(each) for each in (manifest.id, manifest.database)):
        raise ManifestError("its id, or that of its database, is invalid")
    if any(type(each) is not int for each in manifest.edits):
        raise ManifestError("its edits are not log indexes")
    if manifest.compression not in (None, "gzip"):
        raise ManifestError(f"its compression {manifest.compression!r:.40} is unknown")
    try:
        aware = manifest.moment.tzinfo is not None
    except ValueError as error:
        raise ManifestError(f"its time {manifest.time!r:.40} is invalid") from error
    if not aware or min(manifest.index, manifest.size, manifest.database_size) < 0:
        raise ManifestError("a number or the time is out of range")

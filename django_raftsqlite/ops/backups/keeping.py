"""Lists, prunes and fetches the backups in a place."""

from __future__ import annotations

import gzip
import re
import zlib
from collections.abc import Callable, Collection, Iterable
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from fnmatch import fnmatchcase
from pathlib import Path

from ...core.common.encryption import NO_KEY, KeyFile, Undecryptable
from .manifest import LARGEST, SUFFIX, Manifest, ManifestError, decode_manifest
from .ownership import Owner, OwnerDescription
from .places import BLOCK, Place, digest_of

UNFINISHED_KEPT = timedelta(hours=24)
"""How long a data file without a manifest is kept, because its backup may still be running."""

STAMP = "%Y%m%dT%H%M%SZ"
_DEFAULT_NAME = re.compile(r".+-(\d{8}T\d{6}Z)-\d+-([0-9a-f]{8})\.sqlite3(?:\.gz)?(?:\.age)?")


class NoBackup(Exception):
    """There is no such backup, or it does not match its manifest. The text has the reason."""


class DamagedBackup(NoBackup):
    """The data file of the backup ``manifest`` is not what was backed up."""

    def __init__(self, manifest: Manifest, place: Place, problem: str) -> None:
        super().__init__(f"{manifest.file} in {place} {problem}")
        self.manifest = manifest


@dataclass(frozen=True, slots=True)
class Found:
    """A data file of a place. ``manifest`` is None if it is not a backup; ``problem`` has the reason."""

    name: str
    manifest: Manifest | None
    problem: str | None = None


def find_backups(place: Place) -> list[Found]:
    """Return the data files of a place: backups, oldest first, then the other files. Raises PlaceError."""
    names = set(place.names())
    found = []
    unfinished = []
    for name in sorted({each.removesuffix(SUFFIX) for each in names}):  # all machines must get the same order
        if name + SUFFIX not in names:
            if ".sqlite3" in name:
                unfinished.append(Found(name, None, "it has no manifest: it was not finished, or is being written"))
        elif name in names:
            try:
                found.append(read_manifest(place, name))
            except NoBackup as error:
                unfinished.append(Found(name, None, str(error)))
        elif ".sqlite3" in name:  # this user may not be allowed to read the files of other programs
            with suppress(NoBackup):
                unfinished.append(Found(read_manifest(place, name).file, None, "its data file is missing"))
    complete = [Found(each.file, each) for each in _oldest_first(found)]
    return [*complete, *sorted(unfinished, key=lambda each: each.name)]


def _oldest_first(manifests: list[Manifest]) -> list[Manifest]:
    """Sort backups by time, and those of one log by their place in it: a clock may be wrong, or a member behind."""
    logs: dict[str, list[Manifest]] = {}
    log_of = {each: logs.setdefault(each.archive or each.database or each.file, []) for each in manifests}
    for each in sorted(manifests, key=lambda each: (each.term, each.index, each.moment)):
        log_of[each].append(each)
    return [log_of[each].pop(0) for each in sorted(manifests, key=lambda each: (each.moment, each.index))]


def read_manifest(place: Place, name: str) -> Manifest:
    """Return the manifest of a data file. Raises NoBackup and PlaceError."""
    with closing(place.open(name + SUFFIX)) as file:
        data = file.read(LARGEST + 1)
    try:
        manifest = decode_manifest(data)
    except ManifestError as error:
        raise NoBackup(f"the manifest of {name} in {place} cannot be used: {error}") from error
    if manifest.file != name:
        raise NoBackup(f"the manifest of {name} in {place} belongs to {manifest.file}")
    return manifest


def prune(
    place: Place,
    found: Collection[Found],
    owner: Owner,
    keep: int,
    now: datetime | None = None,
    *,
    schedule: str | None = None,
    taken: Manifest | None = None,
) -> list[str]:
    """Remove the owner's oldest backups beyond ``keep``, and old unfinished ones. Returns their names.

    ``found`` is the content of the place. Only backups of that ``schedule`` are counted and removed, so the nightly
    ones and those that people take never displace each other. The one just ``taken`` stays, as the newest does.

    The manifest is removed first, so that a half-removed backup does not count as one. Raises PlaceError.
    """
    kept = owner.removable(each.manifest for each in found if each.manifest is not None)
    kept = [each for each in kept if each.schedule == schedule]
    gone = [each.file for each in kept[: max(len(kept) - keep, 0)] if each != taken]
    before = (now or datetime.now(UTC)) - UNFINISHED_KEPT
    names = set(place.names())
    unusable = [each.name for each in found if each.manifest is None]
    gone += [name for name in unusable if not {name, name + SUFFIX} <= names and _is_abandoned(name, owner, before)]
    for name in gone:
        place.delete(name + SUFFIX)
        place.delete(name)
    return gone


def _is_abandoned(name: str, owner: Owner, before: datetime) -> bool:
    """Return whether an unfinished file is one of the owner's, by its name, and was begun before that time."""
    made = _DEFAULT_NAME.fullmatch(name)
    return bool(made and is_begun_before(name, before) and any(each.startswith(made[2]) for each in owner.backups))


def is_begun_before(name: str, moment: datetime) -> bool:
    """Return whether a file's name shows that its backup was begun in an earlier second."""
    made = _DEFAULT_NAME.fullmatch(name)
    return made is not None and made[1] < f"{moment.astimezone(UTC):{STAMP}}"


def name_for(alias: str, moment: datetime, index: int, identity: str, *, compress: bool) -> str:
    """Return the default file name for a backup."""
    return f"{alias}-{moment:{STAMP}}-{index}-{identity[:8]}.sqlite3{'.gz' if compress else ''}"


def fetch(
    place: Place,
    manifest: Manifest,
    target: Path,
    advance: Callable[[int], object] = lambda _: None,
    key: KeyFile = NO_KEY,
) -> None:
    """Write the SQLite file of a backup to ``target``, and verify its checksums.

    ``target`` is overwritten. Raises DamagedBackup, UnusableKey, PlaceError, OSError.
    """
    name = manifest.file
    if manifest.key is not None:
        key.require(manifest.key, f"{name} in {place}")
    kept = target if manifest.compression is None else target.with_name(f"{target.name}.kept")
    with closing(place.open(name)) as file, kept.open("wb") as copy:
        found = digest_of(file, advance, copy.write, manifest.size)
    if found != (manifest.sha256, manifest.size):
        raise DamagedBackup(manifest, place, "is damaged: it does not match its manifest")
    if manifest.key is not None:
        try:
            found = _decrypt(kept, key)
        except Undecryptable as error:
            raise DamagedBackup(manifest, place, f"cannot be decrypted: {error}") from error
    if manifest.compression is not None:
        try:
            with gzip.open(kept) as file, target.open("wb") as copy:
                found = digest_of(file, write=copy.write, most=manifest.database_size)
        except (gzip.BadGzipFile, zlib.error, EOFError) as error:
            raise DamagedBackup(manifest, place, f"cannot be unpacked: {error}") from error
        kept.unlink()
    if found != (manifest.database_sha256, manifest.database_size):
        raise DamagedBackup(manifest, place, "does not contain the database that its manifest describes")


def _decrypt(path: Path, key: KeyFile) -> tuple[str, int]:
    """Replace a file by its decrypted content, and return the SHA-256 and size of that."""
    with path.open("rb", BLOCK) as source:
        path.unlink()
        with path.open("w+b", BLOCK) as target:
            key.decrypt(source.read, target.write)
            target.seek(0)
            return digest_of(target)


def choose(found: Collection[Found], place: Place, owner: Owner, name: str | None) -> Manifest:
    """Return the backup with that name, of any database, or else the owner's newest. Raises NoBackup."""
    if name is not None:
        for each in found:
            if each.name == name.removesuffix(SUFFIX):
                if each.manifest is None:
                    raise NoBackup(f"{each.name} in {place} is not a backup: {each.problem}")
                return each.manifest
        raise NoBackup(f"there is no backup {name} in {place}; `manage.py raft backups` lists them")
    complete = [each.manifest for each in found if each.manifest is not None]
    if not complete:
        raise NoBackup(f"there is no backup in {place}")
    own = owner.restorable(complete)
    if not own:
        raise NoBackup(f"no backup in {place} is known to belong to {owner.alias}; `raft backups` lists them")
    return own[-1]


def adopt(place: Place, owner: Owner, patterns: Iterable[str]) -> list[Manifest]:
    """Return the backups that match the glob patterns and are not yet the owner's. Raises NoBackup.

    A backup of another alias needs its full name.
    """
    chosen: list[Manifest] = []
    found = [each.manifest for each in find_backups(place) if each.manifest is not None]
    for pattern in (each.removesuffix(SUFFIX) for each in patterns):
        matching = (each for each in found if fnmatchcase(each.file, pattern))
        if not (named := [each for each in matching if each.alias == owner.alias or each.file == pattern]):
            raise NoBackup(f"there is no backup {pattern} of {owner.alias} in {place}; `raft backups` lists them")
        chosen += named
    return [each for each in dict.fromkeys(chosen) if owner.whose(each) is not OwnerDescription.OWN]

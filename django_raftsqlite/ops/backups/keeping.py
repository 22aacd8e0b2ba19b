"""Lists, chooses and fetches the backups in a place."""

from __future__ import annotations

import enum
import gzip
import re
import zlib
from collections.abc import Callable, Collection, Iterable
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from pathlib import Path

from ...core.common.encryption import NO_KEY, KeyFile, Undecryptable
from .manifest import LARGEST, SUFFIX, Manifest, ManifestError, decode_manifest
from .ownership import Owner, OwnerDescription
from .places import BLOCK, Place, PlaceError, digest_of

STAMP = "%Y%m%dT%H%M%SZ"
_DEFAULT_NAME = re.compile(r".+-(\d{8}T\d{6}Z)-(\d+)-([0-9a-f]{8})\.sqlite3(?:\.gz)?(?:\.age)?")


class NoBackup(Exception):
    """There is no such backup, or it does not match its manifest. The text has the reason."""


class DamagedBackup(NoBackup):
    """The data file of the backup ``manifest`` is not what was backed up."""

    def __init__(self, manifest: Manifest, place: Place, problem: str) -> None:
        super().__init__(f"{manifest.file} in {place} {problem}")
        self.manifest = manifest


class Fault(enum.Enum):
    """Why a stored object cannot be used."""

    UNFINISHED = "it has no manifest"
    MISSING = "its data file is missing"
    NOT_UNDERSTOOD = "its manifest is damaged, or has a later format"
    UNREADABLE = "the storage does not give it out"
    DAMAGED = "it is not what was stored"
    LOCKED = "its key is missing"


BROKEN_MANIFEST = frozenset({Fault.NOT_UNDERSTOOD, Fault.UNREADABLE})


@dataclass(frozen=True, slots=True)
class Found:
    """A data file of a place. If it is not a backup, it has no ``manifest``, and ``problem`` words its ``fault``."""

    name: str
    manifest: Manifest | None
    problem: str | None = None
    fault: Fault | None = None


def find_backups(place: Place) -> list[Found]:
    """Return the data files of a place: backups, oldest first, then the other files. Raises PlaceError."""
    names = set(place.names())
    stems = sorted({each.removesuffix(SUFFIX) for each in names})  # all machines must get the same order
    # The files of other programs stay unopened: this user may not be allowed to read them.
    found = [_examine(place, name, names) for name in stems if ".sqlite3" in name or {name, name + SUFFIX} <= names]
    complete = _oldest_first([each.manifest for each in found if each.manifest is not None])
    # On some disks, macOS keeps each file's attributes in another, whose name has "._" in front.
    faulty = [each for each in found if each.fault and not (each.name.startswith("._") and each.name[2:] in stems)]
    return [*(Found(each.file, each) for each in complete), *faulty]


def _examine(place: Place, name: str, names: Collection[str]) -> Found:
    """Return what a data file is, by its manifest. ``names`` has all files of the place."""
    if name + SUFFIX not in names:
        return Found(name, None, "it has no manifest: it was not finished, or is being written", Fault.UNFINISHED)
    try:
        manifest = read_manifest(place, name)
    except NoBackup as error:
        return Found(name, None, str(error), Fault.NOT_UNDERSTOOD)
    except (PlaceError, OSError) as error:
        return Found(name, None, str(error), Fault.UNREADABLE)
    return Found(name, manifest) if name in names else Found(name, None, Fault.MISSING.value, Fault.MISSING)


def doubtful_files(found: Iterable[Found], owner: Owner) -> list[Found]:
    """Return the finished backups that cannot be used, unless their names show that they are not the owner's.

    A default name has the beginning of the backup's id. If no file has one of the owner's ids, the names exclude
    nothing, and all such backups are returned.
    """
    found = list(found)
    has_own = any(is_named_by(each.name, owner) for each in found)
    return [
        each
        for each in found
        if each.fault not in {None, Fault.UNFINISHED} and ".sqlite3" in each.name
        if is_named_by(each.name, owner) or index_in_name(each.name) is None or not has_own
    ]


def _oldest_first(manifests: list[Manifest]) -> list[Manifest]:
    """Sort backups by time, but those of the same log by term and index.

    The times alone could mislead: a clock may be wrong, or a member that lags may take a later backup of an older
    state.
    """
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


def is_named_by(name: str, owner: Owner) -> bool:
    """Return whether a file's name shows that it is one of the owner's backups."""
    made = _DEFAULT_NAME.fullmatch(name)
    return made is not None and any(each.startswith(made[3]) for each in owner.backups)


def index_in_name(name: str) -> int | None:
    """Return the log index that a file's name shows, if it has a backup's default name."""
    made = _DEFAULT_NAME.fullmatch(name)
    return None if made is None else int(made[2])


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

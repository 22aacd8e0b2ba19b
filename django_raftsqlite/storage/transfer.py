"""Copies files between a directory and the store. Both directions skip equal files, so they can be repeated."""

from __future__ import annotations

import hashlib
import os
import stat
import unicodedata
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from django.core.exceptions import SuspiciousFileOperation

from ..backend.web.folder_marks import MARKS
from ..core.common.files import replacing, sync_descriptor
from ..core.common.progress import Progress
from .store import CHUNK, Entry, FileTooLarge, Store, clean_name

_DIFFERS = "a different file has this name. Add --overwrite to replace it"


@dataclass
class Transfer:
    """One import or export. A file that cannot be copied is reported through ``warn``, and the others continue."""

    store: Store
    directory: Path
    overwrite: bool
    progress: Progress
    warn: Callable[[str], object]
    copied: int = 0
    present: int = 0
    failed: int = 0

    def import_files(self) -> None:
        """Copy the directory's files into the store, under their paths and with their modification times."""
        self.store.database.catch_up()
        found = list(self._walk(self.directory, ()))
        with self.progress.step(f"importing {len(found)} files", sum(size for _, size in found)) as advance:
            for name, size in found:
                self._attempt(name, partial(self._import, name))
                advance(size)
        decomposed = [name for name, _ in found if not unicodedata.is_normalized("NFC", name)]
        if decomposed:
            self.warn(
                f"Names such as {decomposed[0]!r} ({len(decomposed)} in all) have accents as separate characters, as "
                "copies made on macOS may. If the site does not find them, rename them with "
                "`convmv -r -f utf8 -t utf8 --nfc --notest DIR`, and import again."
            )

    def export_files(self) -> None:
        """Copy all stored files into the directory."""
        self.store.database.catch_up()
        total = sum(entry.size for entry in self.store.below(""))
        with self.progress.step("exporting", total) as advance:
            for entry in self.store.below(""):
                self._attempt(entry.name, partial(self._export, entry))
                advance(entry.size)

    def _attempt(self, name: str, copy: Callable[[], bool]) -> None:
        try:
            if copy():
                self.copied += 1
            else:
                self.present += 1
        except (OSError, SuspiciousFileOperation, FileTooLarge) as error:
            self._fail(name, error)

    def _fail(self, name: str, reason: object) -> None:
        self.failed += 1
        self.warn(f"skipped {name!r}: {getattr(reason, 'strerror', None) or reason}")

    def _walk(self, path: Path, parents: tuple[tuple[int, int], ...]) -> Iterator[tuple[str, int]]:
        """Yield the name and size of each file. Links are followed, as FileSystemStorage follows them."""
        name = path.relative_to(self.directory).as_posix()
        if name == MARKS:
            return
        try:
            found = path.stat()
            identity = found.st_dev, found.st_ino
            if stat.S_ISREG(found.st_mode):
                yield name, found.st_size
            elif not stat.S_ISDIR(found.st_mode):
                self._fail(name, "it is neither a file nor a directory")
            elif identity in parents:
                self._fail(name, "it is a link to a directory that contains it")
            else:
                for child in sorted(path.iterdir()):
                    yield from self._walk(child, (*parents, identity))
        except OSError as error:
            self._fail(name, error)

    def _import(self, name: str) -> bool:
        def refuse() -> str:
            raise FileExistsError(_DIFFERS)

        path = self.directory / name
        entry = self.store.find(clean_name(name), ask_leader=False)
        if entry is not None and not self._may_replace(path, entry):
            return False
        with path.open("rb") as file:
            found = os.fstat(file.fileno())
            pieces = iter(partial(file.read, CHUNK), b"")
            rename = None if self.overwrite else refuse
            self.store.save(name, pieces, size=found.st_size, rename=rename, modified=found.st_mtime)
        return True

    def _export(self, entry: Entry) -> bool:
        path = self.directory / clean_name(entry.name)
        if not Path(os.path.realpath(path)).is_relative_to(self.directory.resolve()):
            raise SuspiciousFileOperation(f"a symbolic link points outside {self.directory}")
        if path.exists() and not self._may_replace(path, entry):
            return False
        path.parent.mkdir(parents=True, exist_ok=True)
        with replacing(path, draft=path.with_name(f".{entry.id:x}.part")) as partial_file:
            with partial_file.open("xb") as file:
                file.writelines(self.store.read(entry, 0, entry.size))
                file.flush()
                sync_descriptor(file.fileno())
            if not _equals(partial_file, entry):
                raise OSError("its content does not match its checksum. Run `manage.py raft verify` on its database")
            os.utime(partial_file, (entry.modified, entry.modified))
        return True

    def _may_replace(self, path: Path, entry: Entry) -> bool:
        """Return False if both sides are equal. Raises FileExistsError if they differ and nothing may be replaced."""
        if _equals(path, entry):
            return False
        if not self.overwrite:
            raise FileExistsError(_DIFFERS)
        return True


def _equals(path: Path, entry: Entry) -> bool:
    if not path.is_file() or path.stat().st_size != entry.size:
        return False
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest() == entry.sha256

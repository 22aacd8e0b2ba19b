"""Changes a machine's files so that the change can be undone, and recognizes files that were edited there."""

from __future__ import annotations

import hashlib
import json
import os
import pwd
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Unpack

from .commands import STAGE, Failure, sync
from .state import State


@dataclass(frozen=True)
class File:
    """What a path should hold: these bytes, a copy of that file, or a symbolic link to that text."""

    content: bytes | Path | str
    mode: int = 0o644
    owned_by_service: bool = False

    def digest(self) -> str | None:
        """Return what :func:`digest_of` will return for the path."""
        if isinstance(self.content, Path):
            return digest_of(self.content)
        return f"link {self.content}" if isinstance(self.content, str) else hashlib.sha256(self.content).hexdigest()


def digest_of(path: Path) -> str | None:
    """Return a text that identifies the content of a file or the target of a link, or None if there is neither."""
    if path.is_symlink():
        return f"link {path.readlink()}"
    if not path.is_file():
        return None
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def text_of(path: Path) -> str:
    """Return the text of a file in UTF-8, or an empty text if there is no such file. Raises Failure."""
    data = path.read_bytes() if path.exists() else b""
    if b"\0" in data:  # UTF-16 without a byte-order mark can be valid UTF-8
        raise Failure(f"{path} has null bytes, as UTF-16 does: save the file as UTF-8")
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise Failure(f"{path}, line {line}, has another encoding: save the file as UTF-8") from None
    return "".join(f"{line}\n" for line in re.split(r"\r\n?|\n", text.rstrip("\r\n")) if text)


def lines_of(text: str) -> set[str]:
    """Return the lines that are neither empty nor comments."""
    return {line for line in map(str.strip, text.splitlines()) if line[:1] not in ("", "#")}


class Files:
    """The files that deploys have installed, and the journal that undoes an unfinished deploy, even after a crash."""

    def __init__(self, project: Path, user: str) -> None:
        self._project = project
        self._user = user
        self.state: State = {"files": {}, "texts": {}, "undo": {}, "written": {}}
        with suppress(FileNotFoundError):
            self.state |= json.loads((STAGE / "state.json").read_bytes())

    def save(self, **changes: Unpack[State]) -> None:
        """Change the state, durably."""
        self.state |= changes
        with self._replacing(STAGE / "state.json") as draft, draft.open("w") as file:
            json.dump(self.state, file)
            file.flush()
            os.fsync(file.fileno())

    def changes(self, wanted: dict[Path, File]) -> dict[Path, File | None]:
        """Return the paths that have to change. None marks a file that only an earlier deploy shipped."""
        gone = [path for path in map(Path, {*self.state["files"], *self.state["written"]}) if path not in wanted]
        changed = {path: file for path, file in wanted.items() if self._differs(path, file)}
        return {**{path: None for path in sorted(gone) if self._digest(path)}, **changed}

    def is_new(self, path: Path) -> bool:
        """Return whether the unfinished deploy has created the path."""
        return str(path) in self.state["undo"] and self.state["undo"][str(path)] is None

    def is_edited(self, path: Path, file: File | None) -> bool:
        """Return whether the path holds something that no deploy has put there, and that ``file`` lacks."""
        name = str(path)
        present = self._digest(path)
        if present in (None, self.state["files"].get(name), file and file.digest()):
            return False
        if present in self.state["written"].get(name, ()):
            return False
        if file is not None and isinstance(file.content, bytes):
            before = lines_of(self.state["texts"].get(name, ""))
            now = lines_of(text_of(path))
            new = lines_of(file.content.decode())
            return not (now - before <= new and (before - now).isdisjoint(new))
        return bool(self.state["files"])  # before the first deploy, the files came by plain rsync

    def apply(self, changes: dict[Path, File | None]) -> None:
        """Keep a copy of each path, and then change them all."""
        undo = self.state["undo"]
        written = self.state["written"]
        if changes and not undo:
            shutil.rmtree(STAGE / "previous", ignore_errors=True)
            (STAGE / "previous").mkdir()
        for path, file in changes.items():
            if str(path) not in undo:
                copy = STAGE / "previous" / f"{len(undo)}-{path.name}"[:200] if self._digest(path) else None
                if copy is not None:
                    self._copy(path, copy)
                undo[str(path)] = None if copy is None else str(copy)
            written.setdefault(str(path), []).append(file.digest() if file else None)
        sync(self._project)
        self.save()
        for path, file in changes.items():
            if file is None:
                self._remove(path)
            else:
                self._put(path, file)

    def commit(self, wanted: dict[Path, File], **changes: Unpack[State]) -> None:
        """Record the files as installed, and close the journal."""
        files = {str(path): file.digest() for path, file in wanted.items()}
        texts = {str(path): text_of(path) for path, file in wanted.items() if isinstance(file.content, bytes)}
        sync(self._project)
        self.state |= changes
        self.save(files=files, texts=texts, undo={}, written={})

    def restore(self) -> None:
        """Put the previous files back, and close the journal."""
        undo = self.state["undo"]
        for name in [name for name in undo if undo[name] is None]:
            self._remove(Path(name))
        for path, copy in [(Path(name), Path(copy)) for name, copy in undo.items() if copy is not None]:
            if digest_of(path) != digest_of(copy) or path.lstat().st_mode != copy.lstat().st_mode:
                with self._replacing(path) as draft:
                    self._copy(copy, draft)
        sync(self._project)
        with suppress(OSError):  # on a full disk, the next deploy closes the journal
            self.save(undo={}, written={})

    def _digest(self, path: Path) -> str | None:
        """Return :func:`digest_of`, or None behind a link that was shipped, since that leads to another file."""
        files = self.state["files"]
        written = self.state["written"]
        is_behind = any((str(each) in files or str(each) in written) and each.is_symlink() for each in path.parents)
        return None if is_behind else digest_of(path)

    def _differs(self, path: Path, file: File) -> bool:
        if self._digest(path) != file.digest():
            return True
        return not path.is_symlink() and path.stat().st_mode & 0o777 != file.mode

    def _put(self, path: Path, file: File) -> None:
        user = pwd.getpwnam(self._user)
        with self._replacing(path) as draft:
            if isinstance(file.content, str):
                draft.symlink_to(file.content)
                return
            draft.touch(0o600)
            if isinstance(file.content, bytes):
                draft.write_bytes(file.content)
            else:
                shutil.copy2(file.content, draft)
            os.chown(draft, user.pw_uid if file.owned_by_service else 0, user.pw_gid)
            draft.chmod(file.mode)

    @staticmethod
    @contextmanager
    def _replacing(path: Path) -> Iterator[Path]:
        path.parent.mkdir(parents=True, exist_ok=True)
        draft = path.with_name(".deploy-draft")
        draft.unlink(missing_ok=True)
        try:
            yield draft
            draft.replace(path)
        finally:
            draft.unlink(missing_ok=True)

    @staticmethod
    def _copy(source: Path, target: Path) -> None:
        target.unlink(missing_ok=True)
        shutil.copy2(source, target, follow_symlinks=False)
        os.lchown(target, source.lstat().st_uid, source.lstat().st_gid)

    def _remove(self, path: Path) -> None:
        if self._digest(path) is not None:
            path.unlink()
        with suppress(OSError):  # the first directory that is not empty stays
            for folder in path.parents:
                if self._project in folder.parents:
                    folder.rmdir()

"""A storage in memory that fails as it is told to."""

from __future__ import annotations

import io
import threading
from typing import Any

from django.core.files.base import File
from django.core.files.storage import Storage

PREFIX = "raftsqlite/default/"


class Bucket(Storage):
    """Files by their names. ``lock`` guards the ``files``, which the nodes' threads use too.

    - ``bad`` says of a file that it is "unreadable", "damaged" or "missing".
    - ``uploads`` is "work", "fail", or "are cut", as on a full disk, which leaves half a file.
    - ``lies`` makes every segment seem damaged.
    - ``deleted`` lists each file that was deleted.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.reset()

    def reset(self) -> None:
        self.files: dict[str, bytes] = {}
        self.bad: dict[str, str] = {}
        self.halves: set[str] = set()
        self.deleted: list[str] = []
        self.uploads = "work"
        self.lies = False

    def listed(self) -> list[str]:
        with self.lock:
            return sorted(name for name in self.files if self.bad.get(name) != "missing")

    def is_sound(self, name: str) -> bool:
        return name in self.files and name not in self.bad and name not in self.halves

    def exists(self, name: str) -> bool:
        return name in self.files and self.bad.get(name) != "missing"

    def listdir(self, path: str) -> tuple[list[str], list[str]]:
        inside = [name[len(path) + 1 :] for name in self.listed() if name.startswith(f"{path}/")]
        folders = {name.partition("/")[0] for name in inside if "/" in name}
        return sorted(folders), [name for name in inside if "/" not in name]

    def _open(self, name: str, mode: str = "rb") -> File:
        with self.lock:
            if not self.exists(name):
                raise FileNotFoundError(name)
            if self.bad.get(name) == "unreadable":
                raise PermissionError("403 Forbidden")
            data = self.files[name]
            is_wrong = name in self.bad or (self.lies and "/log/" in name)
        return File(io.BytesIO(data[:-9] if is_wrong else data))

    def _save(self, name: str, content: Any) -> str:
        data = content.read()
        with self.lock:
            if self.uploads == "fail":
                raise ConnectionError("the storage is down")
            self.bad.pop(name, None)
            if self.uploads == "are cut":
                self.files[name] = data[: len(data) // 2]
                self.halves.add(name)
                raise OSError("No space left on device")
            self.files[name] = data
        return name

    def delete(self, name: str) -> None:
        with self.lock:
            if self.exists(name):
                del self.files[name]
                if name not in self.halves:
                    self.deleted.append(name)
                self.halves.discard(name)
                self.bad.pop(name, None)

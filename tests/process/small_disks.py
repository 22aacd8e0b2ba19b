"""A file system that a test can fill."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

SIZE = "3m"


class SmallDisk:
    """A tmpfs of a few MiB where a node has its log."""

    def __init__(self, folder: Path, size: str = SIZE) -> None:
        self.folder = folder
        folder.mkdir(mode=0o700)
        command = ["mount", "-t", "tmpfs", "-o", f"size={size},mode=0700", "tmpfs", str(folder)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            pytest.skip(f"no tmpfs can be mounted here (root and CAP_SYS_ADMIN are needed): {done.stderr.strip()}")

    @property
    def filler(self) -> Path:
        return self.folder / "filler"

    def fill(self) -> None:
        """Take all the space that is left."""
        descriptor = os.open(self.filler, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        try:
            while True:
                try:
                    os.write(descriptor, b"x" * 4096)
                except OSError:
                    return
        finally:
            os.close(descriptor)

    @property
    def free(self) -> int:
        return shutil.disk_usage(self.folder).free

    def make_room(self, size: str = "64m") -> None:
        """Give it much more space."""
        subprocess.run(["mount", "-o", f"remount,size={size}", str(self.folder)], check=True)

    def unmount(self) -> None:
        subprocess.run(["umount", "--lazy", str(self.folder)], check=False)

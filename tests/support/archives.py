"""Unpacking tar files and wheels."""

from __future__ import annotations

import atexit
import shutil
import tarfile
import tempfile
from functools import cache
from pathlib import Path

PREVIOUS = Path(__file__).parents[1] / "fixtures/format12/django_raftsqlite-0.11.0-py3-none-any.whl"
"""The release from which a running cluster upgrades."""


def extract_all(archive: tarfile.TarFile, folder: Path | str) -> None:
    """Extract all files into a folder. Python has the filter for unsafe members only since 3.11.4."""
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(folder)


def unpack(wheel: Path, folder: Path) -> None:
    """Extract a release into a folder."""
    shutil.unpack_archive(wheel, folder, "zip")


@cache
def unpacked(release: Path) -> Path:
    """Return a folder for PYTHONPATH with a release's code. From a wheel, each process would compile it again."""
    if release.is_dir():
        return release
    folder = Path(tempfile.mkdtemp(prefix="raftsqlite-release-"))
    atexit.register(shutil.rmtree, folder)
    unpack(release, folder)
    return folder

"""Unpacking tar files on every supported version of Python."""

from __future__ import annotations

import tarfile
from pathlib import Path


def extract_all(archive: tarfile.TarFile, folder: Path | str) -> None:
    """Extract all files into a folder. Python has the filter for unsafe members only since 3.11.4."""
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(folder)

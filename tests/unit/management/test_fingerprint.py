"""The fingerprint by which ``raft serve --reload`` notices that a running node has other code than the disk."""

from __future__ import annotations

from pathlib import Path

import pytest

from django_raftsqlite.core.sqlite import entry
from django_raftsqlite.management.serve import fingerprint


def test_a_change_in_the_core_changes_the_fingerprint(monkeypatch: pytest.MonkeyPatch) -> None:
    before, read = fingerprint.fingerprint(), Path.read_bytes
    monkeypatch.setattr(Path, "read_bytes", lambda path: read(path) + b"#" * (path == Path(entry.__file__)))
    assert fingerprint.differences(before, fingerprint.fingerprint()) == ["the version of django-raftsqlite"]


def test_a_stemmer_that_was_installed_meanwhile_changes_the_fingerprint(monkeypatch: pytest.MonkeyPatch) -> None:
    before = fingerprint.fingerprint()
    monkeypatch.setattr(fingerprint, "stemmer_version", lambda: "another")
    assert fingerprint.differences(before, fingerprint.fingerprint()) == ["the version of snowballstemmer"]

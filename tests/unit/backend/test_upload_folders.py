"""Which folders of uploads count as shared, for the default storage. tests/process has real members."""

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.files.storage import default_storage
from django.test import override_settings

from django_raftsqlite.backend.web import shared_folders
from django_raftsqlite.core.common import disks
from django_raftsqlite.core.node.start import members_file


@pytest.fixture(autouse=True)
def _one_of_three(monkeypatch):
    shared_folders.guard_storages()
    monkeypatch.setattr(members_file, "is_alone", lambda _node: False)
    monkeypatch.setattr(shared_folders, "_voters", lambda node: frozenset({node.address, "b:1", "c:1"}))
    monkeypatch.setattr(shared_folders.apps, "get_models", list)


@pytest.mark.parametrize("kind", ["ext4", "fuse", "fuse.fuse-overlayfs", "fuse.gocryptfs", "9p"])
def test_a_file_system_that_may_be_local_needs_the_marks_of_a_majority(tmp_path, monkeypatch, kind):
    (tmp_path / "mounts").write_text(f"x / {kind} rw 0 0\n")
    monkeypatch.setattr(disks, "MOUNTS", tmp_path / "mounts")
    with override_settings(MEDIA_ROOT=tmp_path):
        with pytest.raises(ImproperlyConfigured, match="no sign of b:1, c:1"):
            default_storage.exists("a")
        shared_folders._mark_folders("default", "b:1")
        assert not default_storage.exists("a")


def test_the_default_storage_is_refused_without_media_root_and_leaves_no_mark(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with override_settings(MEDIA_ROOT=""), pytest.raises(ImproperlyConfigured, match="MEDIA_ROOT is not set"):
        shared_folders._mark_folders("default", "b:1")
        default_storage.exists("a")
    assert not (tmp_path / shared_folders.MARKS).exists()

"""Which folders of uploads count as shared. tests/process has real members."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.files.base import ContentFile
from django.core.files.storage import FileSystemStorage, Storage, default_storage
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db.models import FileField
from django.db.models.fields.files import FieldFile
from django.test import override_settings
from django.test import utils as test_utils

from django_raftsqlite.backend.web import folder_marks, shared_folders
from django_raftsqlite.core.common import disks
from django_raftsqlite.core.node.start import members_file


@pytest.fixture(autouse=True)
def _one_of_three(monkeypatch, tmp_path):
    shared_folders.guard_storages()
    monkeypatch.setattr(members_file, "is_alone", lambda _node: False)
    monkeypatch.setattr(folder_marks, "_voters", lambda node: frozenset({node.address, "b:1", "c:1"}))
    monkeypatch.setattr(shared_folders.apps, "get_models", list)
    monkeypatch.setattr(folder_marks, "NOTE", tmp_path / "note")
    monkeypatch.setattr(shared_folders, "RECHECK_SECONDS", 0.0)
    monkeypatch.setattr(shared_folders, "keep_marks", lambda _paths, _node: None)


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
    assert not (tmp_path / folder_marks.MARKS).exists()


class ByTenant(Storage):
    """A storage that chooses a folder when it saves."""

    def __init__(self, folder):
        self.folder = folder

    def save(self, name, content, max_length=None):
        return FileSystemStorage(self.folder).save(name, ContentFile(content.read()))


class WritingItself(FileSystemStorage):
    def _save(self, name, content):
        Path(self.location).mkdir(exist_ok=True)
        Path(self.path(name)).write_bytes(content.read())
        return name


def save_by_field(storage, saved=list):
    field = FileField()
    field.set_attributes_from_name("scan")
    file = FieldFile(SimpleNamespace(save=saved), field, None)
    file.storage = storage
    file.save("a", ContentFile(b"Ada's"))


SAVES = {
    "a field with another storage": lambda folder: save_by_field(FileSystemStorage(folder)),
    "a storage that writes its files itself": lambda folder: save_by_field(WritingItself(folder)),
    "a storage that delegates": lambda folder: save_by_field(ByTenant(folder)),
    "an upload": lambda folder: FileSystemStorage(folder).save("a", SimpleUploadedFile("a", b"Ada's")),
}


@pytest.fixture
def media(tmp_path):
    """A MEDIA_ROOT that a majority shares."""
    with override_settings(MEDIA_ROOT=tmp_path / "media"):
        shared_folders._mark_folders("default", "b:1")
        assert not default_storage.exists("a")
        yield tmp_path / "media"


@pytest.mark.parametrize("save", SAVES.values(), ids=SAVES)
def test_a_folder_that_is_chosen_at_run_time_must_be_shared_too(tmp_path, media, save):
    (media / "link").symlink_to(tmp_path / "own")
    (tmp_path / "own").mkdir()
    for folder in (tmp_path / "own", media / "link"):
        with pytest.raises(ImproperlyConfigured, match=r"GroupStorage.*no sign of b:1, c:1"):
            save(folder)
    assert not (tmp_path / "own/a").exists()
    save(media / "tenant")
    assert [each.name for each in (media / "tenant").iterdir()] == ["a"]


def test_a_shared_media_root_counts_also_if_no_storage_of_the_settings_uses_it(tmp_path):
    elsewhere = {"default": {"BACKEND": "django.core.files.storage.InMemoryStorage"}}
    with override_settings(MEDIA_ROOT=tmp_path, STORAGES=elsewhere):
        for member in ("b:1", "c:1"):
            shared_folders._mark_folders("default", member)
        SAVES["an upload"](tmp_path / "wizard")
    assert (tmp_path / "wizard/a").exists()


def test_a_projects_tests_may_save_uploads_anywhere(tmp_path, monkeypatch):
    monkeypatch.setattr(test_utils._TestState, "saved_data", None, raising=False)
    SAVES["an upload"](tmp_path)
    assert (tmp_path / "a").exists()


def test_the_sites_own_files_may_stay_on_one_machine(tmp_path, media):
    save_by_field(default_storage, lambda: FileSystemStorage(tmp_path / "own").save("log", ContentFile(b"saved")))
    assert (tmp_path / "own/log").read_bytes() == b"saved"


def test_a_folder_stays_shared_without_its_marks_but_a_copy_of_it_does_not(tmp_path, media):
    shutil.rmtree(media / folder_marks.MARKS)
    assert not default_storage.exists("a")
    shutil.copytree(media.rename(tmp_path / "former"), media)
    with pytest.raises(ImproperlyConfigured, match="no sign of b:1, c:1"):
        default_storage.exists("a")

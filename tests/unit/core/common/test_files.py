"""Files have the mode that was asked for, whatever the umask, and are replaced whole or not at all."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from django_raftsqlite.core.common import files


@pytest.fixture(autouse=True, params=[0o000, 0o077])
def umask(request: pytest.FixtureRequest) -> Iterator[None]:
    before = os.umask(request.param)
    yield
    os.umask(before)


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


@pytest.mark.parametrize("wanted", [0o600, 0o660, 0o644])
def test_a_file_has_its_mode_and_is_never_created_in_the_place_of_another(tmp_path: Path, wanted: int) -> None:
    path = tmp_path / "secret"
    os.close(files.create(path, wanted))
    assert mode(path) == wanted
    with pytest.raises(FileExistsError):
        files.create(path, wanted)


def test_a_file_that_cannot_be_given_its_mode_is_not_left_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_descriptor: int, _mode: int) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "fchmod", refuse)
    with pytest.raises(PermissionError):
        files.create(tmp_path / "secret", 0o600)
    assert list(tmp_path.iterdir()) == []


def test_a_note_is_for_whoever_may_enter_its_folder_unless_a_mode_is_named(tmp_path: Path) -> None:
    folder, path = tmp_path / "node", tmp_path / "node" / "note.json"
    files.make_folder(folder, 0o660)
    files.put(path, "one", durable=True)
    assert mode(path) == 0o660
    files.put(path, "two", durable=False, mode=0o600)
    assert (mode(path), path.read_text(), list(folder.iterdir())) == (0o600, "two", [path])


def test_a_write_that_fails_leaves_the_old_file_and_no_draft(tmp_path: Path) -> None:
    (path := tmp_path / "note").write_text("old")
    with pytest.raises(KeyboardInterrupt), files.replacing(path, draft=tmp_path / "draft") as draft:
        draft.write_text("half")
        raise KeyboardInterrupt
    assert (path.read_text(), list(tmp_path.iterdir())) == ("old", [path])


def test_the_draft_of_a_killed_process_is_no_obstacle(tmp_path: Path) -> None:
    (tmp_path / "draft").write_text("half")
    with files.replacing(tmp_path / "note", draft=tmp_path / "draft") as draft, draft.open("x") as file:
        file.write("new")
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"note": "new"}


def test_whoever_may_read_the_files_may_enter_the_folder(tmp_path: Path) -> None:
    folder = tmp_path / "data" / "node"
    files.make_folder(folder, 0o640)
    assert mode(folder) == 0o750
    files.make_folder(folder, 0o600)
    assert mode(folder) == 0o750, "one that exists stays as it is"


def test_a_file_in_the_place_of_a_folder_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "node").touch()
    with pytest.raises(FileExistsError):
        files.make_folder(tmp_path / "node", 0o600)


def test_a_new_folder_is_not_lost_with_the_power(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    files.make_folder(tmp_path / "node", 0o600)
    assert synced == [tmp_path.stat().st_ino]

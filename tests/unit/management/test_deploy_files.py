"""How a step of ``deploy.sh`` changes a machine's files: what it deletes, what it refuses, and what it puts back."""

from __future__ import annotations

import getpass
import os
from pathlib import Path

import pytest

from django_raftsqlite.management.deploy_steps.commands import Failure
from django_raftsqlite.management.deploy_steps.files import File, Files, text_of
from django_raftsqlite.management.deploy_steps.machine import PINNED


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr("django_raftsqlite.management.deploy_steps.files.STAGE", tmp_path)
    monkeypatch.setattr("django_raftsqlite.management.deploy_steps.files.sync", lambda _: None)
    monkeypatch.setattr(os, "chown", lambda *_: None)
    return tmp_path / "project"


def files(project: Path) -> Files:
    """Each step is a new process, which knows only what was saved."""
    return Files(project, getpass.getuser())


def release(project: Path, **texts: str) -> dict[Path, File]:
    return {project / name.replace("_", "/"): File(text.encode()) for name, text in texts.items()}


def install(project: Path, wanted: dict[Path, File]) -> None:
    files(project).apply(files(project).changes(wanted))


def deploy(project: Path, wanted: dict[Path, File]) -> None:
    install(project, wanted)
    files(project).commit(wanted)


def content(project: Path) -> dict[str, str | None]:
    return {
        str(each.relative_to(project)): each.read_text() if each.is_file() else None for each in project.rglob("*")
    }


def test_only_files_that_were_shipped_are_deleted(project: Path) -> None:
    deploy(project, release(project, a="1", media_b="1", app_c="1"))
    (project / "media/upload").write_text("mine")
    deploy(project, release(project, a="2"))
    assert content(project) == {"a": "2", "media": None, "media/upload": "mine"}


def test_the_last_finished_release_comes_back_even_after_several_unfinished_ones(project: Path) -> None:
    deploy(project, release(project, a="1", b="1", c_d="1"))
    before = content(project)
    install(project, release(project, a="2", b_inner="2", c="2"))
    assert content(project) == {"a": "2", "b": None, "b/inner": "2", "c": "2"}
    assert not files(project).is_edited(project / "a", File(b"3"))
    install(project, release(project, a="3", e="3"))
    assert content(project) == {"a": "3", "e": "3"}
    files(project).restore()
    assert content(project) == before


@pytest.mark.parametrize("first", ["link", "directory"])
@pytest.mark.parametrize("text", ["1", "2"])
def test_a_link_and_a_directory_replace_each_other_and_the_links_target_stays(
    project: Path, first: str, text: str
) -> None:
    releases = {
        "link": release(project, theme_a="1") | {project / "pages": File("theme")},
        "directory": release(project, theme_a="1", pages_a=text),
    }
    deploy(project, releases.pop(first))
    before, ((second, wanted),) = content(project), releases.items()
    for _ in range(2):  # as after a deploy that was killed
        assert not any(files(project).is_edited(*change) for change in files(project).changes(wanted).items())
        install(project, wanted)
        assert (project / "pages/a").read_text() == ("1" if second == "link" else text)
        assert (project / "theme/a").read_text() == "1"
    files(project).restore()
    assert content(project) == before


@pytest.mark.parametrize(
    ("on_machine", "new", "edited"),
    [
        ("A=1\nB=2\n", "A=5\n", False),
        ("A=1\nB=2\nC=3\n", "A=1\nB=2\n", True),
        ("A=1\nB=2\nC=3\n", "C=3\nA=5\n", False),
        ("A=1\n", "A=1\nB=2\n", True),
        ("A=1\nB=2\n# a note\n", "A=5\n", False),
    ],
)
def test_an_edit_on_the_machine_counts_until_the_release_has_it(
    project: Path, on_machine: str, new: str, edited: bool
) -> None:
    deploy(project, release(project, environment="A=1\nB=2\n"))
    (project / "environment").write_text(on_machine)
    assert files(project).is_edited(project / "environment", File(new.encode())) is edited


def test_a_file_of_the_project_that_was_edited_or_created_on_the_machine_counts(project: Path) -> None:
    source = project.with_name("source")
    source.write_text("shipped")
    deploy(project, {project / "a": File(source)})
    for name in ("a", "b"):
        (project / name).write_text("mine")
        assert files(project).is_edited(project / name, File(source))
    assert files(project).is_edited(project / "a", None)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_variables_are_read_as_an_editor_saves_them(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "environment").write_bytes("A=é\r\nB=2".encode(encoding))
    assert text_of(tmp_path / "environment") == "A=é\nB=2\n"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "cp1252"])
def test_a_file_in_another_encoding_is_named_and_not_quoted(tmp_path: Path, encoding: str) -> None:
    (path := tmp_path / "environment").write_bytes("A=s3creté".encode(encoding))
    with pytest.raises(Failure, match=f"{path}.*save the file as UTF-8") as caught:
        text_of(path)
    assert "s3cret" not in str(caught.value)


def test_only_a_requirement_that_cannot_change_lets_a_virtualenv_be_used_again() -> None:
    pinned = ["Django==5.2.1", "uvicorn[standard]==0.30 \\", "--hash=sha256:ab", f"a @ git+https://b/c@{'0f' * 20}"]
    loose = ["Django", "Django>=5", "Django==5.*", "a @ git+https://b/c@main", "-r base.txt", "./a.whl"]
    assert [line for line in (*pinned, *loose) if PINNED.fullmatch(line)] == pinned

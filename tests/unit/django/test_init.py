"""``manage.py raft init``: what it writes, what it never replaces, and what it refuses."""

from __future__ import annotations

import errno
import io
import json
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.core.management import call_command
from django.core.management.base import CommandError
from django.test import override_settings

from django_raftsqlite.common import files
from django_raftsqlite.configuration import configure
from django_raftsqlite.management.hosting import REMOVED

THREE = ("10.0.0.1", "db2.example.com", "fd00::3")


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings")
    monkeypatch.delenv("RAFTSQLITE_DEFAULT", raising=False)
    return tmp_path / "machines"


def init(*words: str) -> str:
    said = io.StringIO()
    call_command("raft", "init", "--name", "shop", *words, stdout=said, stderr=said)
    return said.getvalue()


def content(folder: Path) -> dict[str, bytes | None]:
    return {
        str(path.relative_to(folder)): path.read_bytes() if path.is_file() else None for path in folder.rglob("*")
    }


def node_of(machine: Path) -> Any:
    """The configuration that a machine's environment gives, as the shell reads it."""
    script = '. ./environment; printf %s "$RAFTSQLITE_DEFAULT"'
    text = subprocess.run(["sh", "-c", script], cwd=machine, capture_output=True, text=True, check=True).stdout
    text = text.replace("/etc/shop", str(machine)).replace("/var/lib/shop", str(machine))
    return configure("default", {"ENGINE": "django_raftsqlite", **json.loads(text)}).node


def test_each_machine_gets_valid_settings_and_only_its_own_key(folder: Path) -> None:
    said = init(*THREE)
    peers = ("10.0.0.1:7100", "db2.example.com:7100", "[fd00::3]:7100")
    for stem, address in zip(("10.0.0.1", "db2.example.com", "fd00--3"), peers, strict=True):
        node = node_of(folder / stem)
        assert (node.address, node.peers, node.host) == (address, peers, False)
        assert list((folder / stem).glob("*.key")) == [node.tls.key]
        assert f"sh /srv/shop/{stem}/install.sh" in said
    for secret in (*folder.rglob("*.key"), *folder.rglob("environment")):
        assert secret.stat().st_mode & 0o777 == 0o600
    assert "'root@[fd00::3]:/srv/shop'" in said


def test_a_later_machine_joins_and_nothing_that_was_edited_is_replaced(folder: Path) -> None:
    init(*THREE)
    for name in ("10.0.0.1/environment", "nginx.conf"):
        with (folder / name).open("a") as file:
            file.write("# mine\n")
    before = content(folder)
    init(*THREE)
    assert content(folder) == before

    said = init("10.0.0.1", "fd00::3", "10.0.0.4")
    after = content(folder)
    assert {name for name in before if after[name] != before[name]} == {"haproxy.cfg", "site.json"}
    assert "nginx.conf was edited" in said
    for name in ("haproxy.cfg", "nginx.conf.new"):
        assert "10.0.0.4:8000" in (folder / name).read_text()
        assert "db2" not in (folder / name).read_text()
    assert node_of(folder / "10.0.0.4").join == ("10.0.0.1:7100", "[fd00::3]:7100")
    assert "raft add 10.0.0.4:7100" in said
    assert "raft remove db2.example.com:7100" in said


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("a.example", "A.example."), "a.example is named twice"),
        (("fd00::3", "[fd00:0::3]"), "named twice"),
        (("10.0.0.1:7100",), "has a port"),
        (("10.0.0.256",), "not a host name"),
        (("10.0.0.1,10.0.0.2",), "not a host name"),
        (("a\n    server evil",), "not a host name"),
        (("../a",), "not a host name"),
        (("0.0.0.0",), "not an address at which"),
        (("fe80::1%$(id)",), "not an address at which"),
        (("10.0.0.1", "--name", "my shop"), "cannot be the name"),
        (("10.0.0.1", "--archive", "nowhere"), "not a key of STORAGES"),
        (("10.0.0.1", "--dir", "missing/machines"), "missing/machines cannot be written: No such file"),
    ],
)
def test_bad_input_is_refused_and_nothing_is_written(tmp_path: Path, words: list[str], message: str) -> None:
    with pytest.raises(CommandError, match=message):
        init(*words)
    assert content(tmp_path) == {}


@pytest.mark.parametrize("earlier", [(), THREE])
def test_a_failure_at_any_file_leaves_the_folder_as_it_was(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, earlier: tuple[str, ...]
) -> None:
    if earlier:
        init(*earlier)
    before, create, left = content(tmp_path), files.create, 0

    def until_full(path: Path, mode: int) -> int:
        nonlocal left
        if (left := left - 1) < 0:
            raise OSError(errno.ENOSPC, "No space left on device", str(path))
        return create(path, mode)

    monkeypatch.setattr(files, "create", until_full)
    for room in range(9):
        left = room
        with pytest.raises(CommandError, match="No space left"):
            init(*THREE, "10.0.0.4")
        assert content(tmp_path) == before


def test_the_folder_of_one_site_is_not_used_for_another_or_without_its_authority(folder: Path) -> None:
    init(*THREE)
    with pytest.raises(CommandError, match="together with those that stay"):
        init("10.0.0.4")
    (folder / "authority.key").unlink()
    init(*THREE)
    with pytest.raises(CommandError, match=r"authority\.key is needed"):
        init(*THREE, "10.0.0.4")
    assert not (folder / "10.0.0.4").exists()


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
def test_systemd_accepts_the_unit_whatever_the_folder_of_a_storage_is_called(folder: Path) -> None:
    location = '/mnt/100% "safe" it\'s'
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": location}}
    with override_settings(STORAGES={**settings.STORAGES, "backups": storage}):
        init("10.0.0.1", "--archive", "backups")
    unit = folder / "10.0.0.1" / "shop.service"
    assert f"\nRestartPreventExitStatus={REMOVED}\n" in unit.read_text()
    assert '"-/mnt/100%% \\"safe\\" it\'s"' in unit.read_text()
    assert shlex.quote(location) in unit.with_name("install.sh").read_text()
    unit.write_text(unit.read_text().replace("/srv/shop/venv/bin/python", sys.executable))
    done = subprocess.run(
        ["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=60, check=False
    )
    assert [line for line in done.stderr.splitlines() if "shop" in line] == []
    assert done.returncode == 0

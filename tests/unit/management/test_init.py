"""``manage.py raft init``: what it writes, what it never replaces, and what it refuses."""

from __future__ import annotations

import errno
import io
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.conf import settings
from django.core.files.storage import FileSystemStorage
from django.core.management import call_command
from django.core.management.base import CommandError
from django.test import override_settings

from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.core.common import files
from django_raftsqlite.management.serve.hosting import REMOVED

pytestmark = pytest.mark.slow

THREE = ("10.0.0.1", "db2.example.com", "fd00::3")


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings")
    monkeypatch.delenv("RAFTSQLITE_DEFAULT", raising=False)
    return tmp_path / "machines"


@pytest.fixture(autouse=True)
def lasting_backups() -> Iterator[None]:
    """The other tests keep their backups in a temporary folder, which raft init refuses."""
    storage = {**settings.STORAGES["backups"], "OPTIONS": {"location": "/mnt/backups"}}
    with override_settings(STORAGES={**settings.STORAGES, "backups": storage}):
        yield


def init(*words: str) -> str:
    said = io.StringIO()
    call_command("raft", "init", "--name", "shop", *words, stdout=said, stderr=said)
    return said.getvalue()


def content(folder: Path) -> dict[str, bytes | None]:
    return {
        str(path.relative_to(folder)): path.read_bytes() if path.is_file() else None for path in folder.rglob("*")
    }


def node_of(machine: Path, role: str = "founder") -> Any:
    """The configuration that a machine's environment gives, as the shell reads it."""
    script = '. ./$0.env; printf %s "$RAFTSQLITE_DEFAULT"'
    text = subprocess.run(["sh", "-c", script, role], cwd=machine, capture_output=True, text=True, check=True).stdout
    text = text.replace("/etc/shop", str(machine)).replace("/var/lib/shop", str(machine))
    return configure("default", {"ENGINE": "django_raftsqlite", **json.loads(text)}).node


def test_each_machine_gets_valid_settings_and_only_its_own_key(folder: Path) -> None:
    said = init(*THREE)
    peers = ("10.0.0.1:7100", "db2.example.com:7100", "[fd00::3]:7100")
    for stem, address in zip(("10.0.0.1", "db2.example.com", "fd00--3"), peers, strict=True):
        node = node_of(folder / stem)
        assert (node.address, node.peers, node.host) == (address, peers, False)
        assert list((folder / stem).glob("*.key")) == [node.tls.key]
    for secret in (*folder.rglob("*.key"), *folder.rglob("environment")):
        assert secret.stat().st_mode & 0o777 == 0o600
    assert "sh machines/deploy.sh" in said
    assert [path.parent for name in ("environment", "shop.service") for path in folder.rglob(name)] == [folder] * 2


def test_a_later_machine_joins_and_nothing_that_was_edited_is_replaced(folder: Path) -> None:
    init(*THREE)
    for name in ("environment", "shop.service", "nginx.conf"):
        with (folder / name).open("a") as file:
            file.write("# mine\n")
    before = content(folder)
    init(*THREE)
    assert content(folder) == before

    said = init("10.0.0.1", "fd00::3", "10.0.0.4")
    after = content(folder)
    assert {name for name in before if after[name] != before[name]} == {
        *(
            "haproxy.cfg",
            "site.json",
            "deploy.sh",
            *(f"{stem}/{role}.env" for stem in ("10.0.0.1", "fd00--3") for role in ("founder", "member")),
        )
    }
    assert "nginx.conf was edited" in said
    for name in ("haproxy.cfg", "nginx.conf.new"):
        assert "10.0.0.4:8000" in (folder / name).read_text()
        assert "db2" not in (folder / name).read_text()
    assert node_of(folder / "10.0.0.4", "member").join == ("10.0.0.1:7100", "[fd00::3]:7100")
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


def test_the_settings_module_is_named_and_changes_only_on_request(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "use the settings shop.settings." in init(*THREE)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.dev")
    with pytest.raises(CommandError, match=r"Add --settings shop\.settings,"):
        init(*THREE)
    init(*THREE, "--settings", "shop.dev")
    assert "=shop.dev\n" in (folder / "10.0.0.1/member.env").read_text()


def test_a_folder_that_git_ignored_entirely_stays_ignored(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as earlier:
        earlier.setattr("django_raftsqlite.management.init.site_plan.GITIGNORE", "*\n")
        init(*THREE)
    init(*THREE)
    assert (folder / ".gitignore").read_text() == "*\n"


def test_all_machines_can_be_replaced_and_the_edits_stay(folder: Path) -> None:
    init(*THREE)
    (folder / "environment").write_text("MINE=1")
    assert "raft remove" not in init("10.0.2.1", "--replace")
    assert (folder / "environment").read_text() == "MINE=1"


def test_a_machines_own_files_stay_as_they_are(folder: Path) -> None:
    init(*THREE)
    own = {f"10.0.0.1/{name}": name.encode() for name in ("environment", "shop.service")}
    for name, data in own.items():
        (folder / name).write_bytes(data)
    init(*THREE, "10.0.0.4")
    assert own.items() <= content(folder).items()


def test_a_record_of_an_earlier_release_is_refused_with_the_way(folder: Path) -> None:
    init(*THREE)
    record = {"name": "shop", "archive": None, "founders": THREE, "hosts": THREE, "digests": {}}
    (folder / "site.json").write_text(json.dumps(record))
    before = content(folder)
    with pytest.raises(CommandError, match=r"site\.json is not as .* run raft init with 0\.10\.0 first"):
        init(*THREE)
    assert content(folder) == before


def test_one_haproxy_serves_another_site_only_under_a_domain_of_its_own(folder: Path) -> None:
    with override_settings(ALLOWED_HOSTS=["localhost", "staging.example.com"]):
        init("10.9.0.1", "--dir", "staging")
        with pytest.raises(CommandError, match="no domain of its own"):
            init(*THREE, "--beside", "staging")
    with override_settings(ALLOWED_HOSTS=["localhost", "shop.example.com"]):
        init(*THREE, "--beside", "staging")
        init(*THREE, "10.0.0.4")
    text = (folder / "haproxy.cfg").read_text()
    assert "backend members-shop_staging" in text
    assert set(re.findall(r"server (\S+) .* resolvers dns", text)) == {"db2.example.com"}


@pytest.mark.skipif(shutil.which("rsync") is None, reason="rsync is not installed")
def test_a_deploy_copies_no_other_key_no_database_and_no_upload(tmp_path: Path) -> None:
    """Here, ssh runs rsync's other end in a folder, and fails at the first step, which ends the deploy."""
    project, machine = tmp_path / "project", tmp_path / "machine"
    shipped = [
        "manage.py",
        "requirements.txt",
        "static/a.css",
        "shop/fixtures/site.json",
        "shop/media/a.js",
        "shop/templates/travel-journal/a.html",
        "ca.pem",
    ]
    secret = [".git/HEAD", ".env", "db.sqlite3", "db.sqlite3.raft/log", "media/a.png", "env/pyvenv.cfg", "old/a.key"]
    for name in (*shipped, *secret, "db.sqlite3-journal"):
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text("[]")
    (project / "private.pem").write_text("-----BEGIN PRIVATE KEY-----")
    os.chdir(project)
    with override_settings(BASE_DIR=project, MEDIA_ROOT=project / "media"):
        init(*THREE)
        init("10.9.0.1", "10.9.0.2", "--dir", "[staging] site")
    (tmp_path / "ssh").write_text(
        f"""#!/bin/sh
        case $* in *"-m deploy_steps"*) exit 9 ;; *"rsync --server"*) ;; *) echo locked; exit 0 ;; esac
        exec $(echo "$*" | sed 's|.*rsync --server|rsync --server|; s|/var/lib/shop-deploy|{machine}|')
        """
    )
    (tmp_path / "ssh").chmod(0o755)
    machine.mkdir()
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    done = subprocess.run(
        ["sh", "[staging] site/deploy.sh"], env=environment, capture_output=True, text=True, timeout=60, check=False
    )
    assert (done.returncode, done.stdout.count("was not changed")) == (1, 2), done
    assert {name for name, data in content(machine / "project").items() if data} == set(shipped)
    assert [path.name for path in machine.rglob("*.key")] == ["10.9.0.1.key"]


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
def test_systemd_accepts_the_unit_whatever_the_folder_of_a_storage_is_called(folder: Path) -> None:
    location = '/mnt/100% "safe" it\'s'
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": location}}
    with override_settings(STORAGES={**settings.STORAGES, "backups": storage}):
        init("10.0.0.1", "--archive", "backups")
    unit = folder / "shop.service"
    assert f"\nRestartPreventExitStatus={REMOVED}\n" in unit.read_text()
    assert '"-/mnt/100%% \\"safe\\" it\'s"' in unit.read_text()
    assert json.loads((folder / "10.0.0.1/machine.json").read_text())["archive"] == location
    unit.write_text(unit.read_text().replace("/srv/shop/venv/bin/python", sys.executable))
    done = subprocess.run(
        ["systemd-analyze", "verify", unit], capture_output=True, text=True, timeout=60, check=False
    )
    assert [line for line in done.stderr.splitlines() if "shop" in line] == []
    assert done.returncode == 0


class Shelf(FileSystemStorage):
    def __init__(self) -> None:
        super().__init__(location="/mnt/shelf")


def test_the_service_may_write_to_the_folder_of_a_storages_subclass(folder: Path) -> None:
    with override_settings(STORAGES={**settings.STORAGES, "backups": {"BACKEND": f"{__name__}.Shelf"}}):
        init("10.0.0.1", "--archive", "backups")
    assert "-/mnt/shelf" in (folder / "shop.service").read_text()
    assert json.loads((folder / "10.0.0.1/machine.json").read_text())["archive"] == "/mnt/shelf"


@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize("location", ["/tmp/pears", "/var/tmp/pears", "/srv/../tmp"])
def test_a_storage_that_the_service_would_lose_at_its_stop_is_refused(location: str) -> None:
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": location}}
    with (
        override_settings(STORAGES={**settings.STORAGES, "default": storage}),
        pytest.raises(CommandError, match=r'STORAGES\["default"\] is in .* systemd deletes'),
    ):
        init("10.0.0.1")


def test_a_new_site_gets_a_backup_key_that_is_never_replaced(folder: Path) -> None:
    assert "Keep a copy away from the machines" in init("10.0.0.1", "--archive", "default")
    key = folder / "backups.age.key"
    assert key.stat().st_mode & 0o777 == 0o600
    assert node_of(folder / "10.0.0.1").backup_key.path.name == key.name
    secret = key.read_text()
    key.unlink()  # as in a checkout without the secrets
    assert "put your copy there" in init("10.0.0.1", "10.0.0.2")
    assert not key.exists()
    shutil.rmtree(folder)  # all is lost, but for the copy
    folder.mkdir()
    key.write_text(secret)
    init("10.0.0.3", "--archive", "default", "--replace")
    assert key.read_text() == secret and node_of(folder / "10.0.0.3").backup_key


def test_a_site_with_plain_backups_gets_a_key_only_on_request(folder: Path) -> None:
    init("10.0.0.1", "--archive", "default", "--no-encrypt")
    assert "will not be encrypted" in init("10.0.0.1", "--archive", "default")
    assert not node_of(folder / "10.0.0.1").backup_key
    init("10.0.0.1", "--encrypt")
    assert node_of(folder / "10.0.0.1").backup_key


@pytest.mark.parametrize(("media", "there"), [("media", "/srv/shop/shop/media"), ("../../media", "/srv/media")])
def test_the_project_is_the_directory_of_manage_py_whatever_base_dir_is(folder: Path, media: str, there: str) -> None:
    Path("manage.py").touch()
    inner = Path("shop").absolute()
    with override_settings(BASE_DIR=inner, MEDIA_ROOT=inner / media):
        init("10.0.0.1")
    assert f'"-{there}"' in (folder / "shop.service").read_text()
    assert ("\n/shop/media\n" in (folder / "exclude").read_text()) == (media == "media")


def test_the_machines_trust_the_authorities_that_the_folder_has_now(folder: Path) -> None:
    init("10.0.0.1")
    call_command("raft", "cert", "init", "--dir", "new", stdout=io.StringIO())
    old, new = (folder / "authority.pem").read_text(), Path("new/authority.pem").read_text()
    for trusted in (new + old, new):
        (folder / "authority.pem").write_text(trusted)
        init("10.0.0.1")
        assert (folder / "10.0.0.1/authority.pem").read_text() == trusted


def test_a_new_site_does_not_run_as_root() -> None:
    with pytest.raises(CommandError, match="--name shop"):
        init("10.0.0.1", "--name", "root")

"""A site whose backups and archive are encrypted."""

from __future__ import annotations

import gzip
import re
import shutil
import subprocess

import pytest

from django_raftsqlite.common.encryption import MAGIC, KeyFile, new_key
from tests.support.object_stores import s3
from tests.support.pages import DOCS

from .backed_up_site import Site, directory

pytestmark = pytest.mark.timeout(240)

KEY = "backups.age.key"
NIGHTLY = "backup --nightly 03:00 --keep 1"
BOTH = {name: f"of {name}" for name in ("MARKER-1", "MARKER-2")}


def site(folder, name, more="", storage=None):
    option = f"OPTIONS['archive']['key'] = {str(folder / KEY)!r}\n"
    return Site(folder / name, storage or directory(folder / "kept"), option + more)


def fill(running):
    """Write one order before a backup and one after it, and return a time between them."""
    running("migrate()", "order('MARKER-1', 'a.jpg')")
    running.raft(NIGHTLY)
    between = running("now()")
    running("order('MARKER-2', 'b.jpg')", "archived()")
    return between


def with_marker(folder):
    files = {path: path.read_bytes() for path in (folder / "kept").rglob("*") if path.is_file()}
    plain = {path: gzip.decompress(data) if data[:2] == b"\x1f\x8b" else data for path, data in files.items()}
    return {path for path, data in plain.items() if b"MARKER" in data}


@pytest.fixture(scope="module")
def lost(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lost")
    (folder / KEY).write_text(new_key())
    own_archive = "DATABASES['files']['OPTIONS']['archive'] = {'storage': 'backups', 'interval': 0.1}"
    with site(folder, "site", own_archive) as running:
        between = fill(running)
    shutil.rmtree(folder / "site")
    return folder, between


@pytest.fixture
def left(lost, tmp_path):
    """A folder with only the storage and the key of a lost site."""
    return shutil.copytree(lost[0], tmp_path / "left")


def test_no_row_and_no_upload_is_readable_in_the_storage(left):
    assert not with_marker(left)
    stored = [path for path in (left / "kept").rglob("*.*") if path.suffix != ".json"]
    assert len(stored) >= 4 and all(path.read_bytes().startswith(MAGIC) for path in stored)


@pytest.mark.skipif(not (shutil.which("age") and shutil.which("sqlite3")), reason="age or sqlite3 is not installed")
def test_the_standard_tools_open_a_backup_as_the_manual_says(left):
    shutil.copy(*left.glob("kept/raftsqlite/default/*.age"), left)
    script = re.search(r"^age -d[^`]+", (DOCS / "backup.md").read_text(), re.M)[0]
    script += "sqlite3 copy.sqlite3 'SELECT name FROM store_customer'; age-keygen -o new; age-keygen -y new"
    said = subprocess.check_output(["sh", "-ec", script], cwd=left, text=True)
    assert said.split() == ["ok", "MARKER-1", *KeyFile(left / "new").public_keys()]


def test_a_site_is_rebuilt_from_its_storage_and_its_key_and_from_nothing_less(lost, left):
    key, (backup,) = left / KEY, left.glob("kept/raftsqlite/default/*.age")
    secret, (public,), whole = key.read_text(), KeyFile(key).public_keys(), backup.read_bytes()
    key.unlink()
    with site(left, "new") as new:
        assert f"{key} cannot be read" in new.raft("restore", status=1)
        key.write_text(new_key())
        assert f"for the key {public}. Add that key to {key}" in new.raft("restore", status=1)
        key.write_text(key.read_text() + secret)
        for damaged in (whole[:-1], whole[:500] + bytes(8) + whole[508:]):
            backup.write_bytes(damaged)
            assert "is damaged" in new.raft("restore", status=1)
        assert new("connection.introspection.table_names(), files.exists('a.jpg')") == [[], False]
        backup.write_bytes(whole)
        new.raft("restore")
        assert new("photos()") == BOTH
        new.raft(f"restore --to {lost[1]} --yes")
        assert list(new("photos()")) == ["MARKER-1"]


def test_a_laptop_needs_the_key_to_read_but_not_to_list(left):
    with site(left, "laptop", "del OPTIONS['archive']") as laptop:
        assert ".sqlite3.gz.age" in laptop.raft("backups --storage backups")
        assert "--key" in laptop.raft("restore --storage backups --into production/", status=1)
        laptop.raft(f"restore --storage backups --into production/ --key {left / KEY}")
        laptop.raft(f"drill --storage backups --key {left / KEY}")
        laptop.raft("load production/ --yes")
        assert laptop("photos()") == BOTH


def test_plain_backups_and_those_of_two_keys_work_together(tmp_path):
    with Site(tmp_path / "site", directory(tmp_path / "kept")) as running:
        between = fill(running)
    plain, key = with_marker(tmp_path), tmp_path / KEY
    assert len(plain) >= 4
    with site(tmp_path, "site") as running:
        third = running("order('MARKER-3', 'c.jpg')")
        assert f"{key} cannot be read" in running.raft("backup", status=1)
        assert "can neither write nor read backups" in running("raft(['status'])")[1]
        with pytest.raises(AssertionError, match=KEY):
            running("call_command('check', databases=['default'])")
        key.write_text(new_key())
        running.raft("backup")
        moment = running("archived()", "now()")
        key.write_text(new_key() + key.read_text())
        running("cancel('MARKER-3')")
        assert KeyFile(key).public_keys()[0] in running.raft("backup")
        running.raft("drill")
        running.raft(f"rows store.Order {third} --to {moment}")
        assert running("photos()")["MARKER-3"] == "of MARKER-3"
        running.raft(f"restore --to {between} --yes")
        assert list(running("archived()", "photos()")) == ["MARKER-1"]
        assert running.raft("backups").count("is not encrypted") == 2
        assert running.raft("backup --keep 1").count("removed default-") == 2
        assert "SECRET" not in running("raft(['status', '--format=json'])")[1]
    assert with_marker(tmp_path) <= plain


@pytest.mark.soak
def test_a_site_is_rebuilt_from_an_object_store(left):
    with s3() as bucket:
        storage = bucket("backups")
        with site(left, "old", storage=storage) as old:
            fill(old)
        with site(left, "new", storage=storage) as new:
            new.raft("restore")
            assert new("photos()") == BOTH

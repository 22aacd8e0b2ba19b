"""A site whose backups and archive are encrypted."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import threading
from pathlib import Path

import pytest

from django_raftsqlite.core.common.encryption import MAGIC, OPTION, KeyFile, new_key
from django_raftsqlite.core.node.log.archive_keys import TURNED_OFF
from tests.support.nodes import eventually
from tests.support.object_stores import s3
from tests.support.pages import DOCS, blocks, commands

from .backed_up_site import ALONE, RunningStore, directory, readable

pytestmark = pytest.mark.timeout(240)

KEY = "backups.age.key"
NIGHTLY = "backup --nightly 03:00 --keep 1"
BOTH = {name: f"of {name}" for name in ("MARKER-1", "MARKER-2")}


def site(folder, name, more="", storage=None):
    option = f"OPTIONS['archive']['key'] = {str(folder / KEY)!r}\n"
    return RunningStore(folder / name, storage or directory(folder / "kept"), option + more)


def fill(running):
    """Write one order before a backup and one after it, and return a time between them."""
    running("migrate()", "order('MARKER-1', 'a.jpg')")
    running.raft(NIGHTLY)
    between = running("now()")
    running("order('MARKER-2', 'b.jpg')", "archived()")
    return between


def with_marker(folder):
    return readable(folder / "kept", b"MARKER")


def problem(running):
    return eventually(lambda: running("node_status()['archive']['problem']"), "the archive has a problem")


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
def test_the_manuals_commands_work_with_a_key_a_watch_and_several_backups(tmp_path):
    def shell(script, folder):
        return subprocess.run(["sh", "-c", script], cwd=folder, capture_output=True, text=True, input="", check=False)

    def run(words):
        """Run a command as printed, but for this site's paths, times and names, and the answer to its question."""
        line = " ".join(here.get(word, word) for word in words[words.index("raft") + 1 :])
        running.raft(line + " --yes" * (line.startswith(("restore", "load")) and "--into" not in line))

    subprocess.run(["age-keygen", "-o", tmp_path / KEY], check=True, capture_output=True)
    home, srv, kept = tmp_path / "site", tmp_path / "srv", tmp_path / "kept/raftsqlite/default"
    srv.mkdir()
    with site(tmp_path, "site") as running:
        watch = "Watch('Customer').database_forwards('store', editor, None, Customer._meta)"
        running("from django_raftsqlite.changes import Watch", "migrate()")
        running(f"with connection.schema_editor() as editor: {watch}", "order('MARKER-0', 'z.jpg')")
        running.raft("backup --compress")
        order = running(
            "order('MARKER-1', 'a.jpg')", "time.sleep(1)", "Order.objects.last().pk"
        )  # names count seconds
        running.raft(NIGHTLY)
        moment, index = running("archived()", "now(), node_status()['applied_index']")
        here = dict.fromkeys(["2026-11-20T14:03:00Z", "2026-11-20 14:03 UTC"], moment)
        here |= {"/srv/backups": str(srv), "/var/tmp": str(srv), "/var/tmp/mine.sqlite3": str(srv / "mine.sqlite3")}
        here |= {"shop.Order": "store.Order", "4711": str(order), "81233": str(index)}

        (script,) = (each for each in blocks("backup.md", "") if each.startswith("age "))
        (downloaded := tmp_path / "downloaded").mkdir()
        shutil.copy(tmp_path / KEY, downloaded)
        assert (done := shell(script, downloaded)).returncode and not done.stdout
        shutil.copytree(kept, downloaded, dirs_exist_ok=True)
        assert shell(script, downloaded).stdout == "ok\n"
        assert shell("sqlite3 copy.sqlite3 'SELECT max(name) FROM store_customer'", downloaded).stdout == "MARKER-1\n"
        (downloaded / KEY).write_text(new_key())
        assert (done := shell(script, downloaded)).returncode and not done.stdout

        runbook = [each for each in commands("runbook.md") if {"backup", "backups", "restore", "rows"} & {*each[2:3]}]
        for words in [each for each in commands("backup.md") if each[0] == "manage.py"] + runbook:
            if words[2] == "rows":
                running("cancel('MARKER-1')", "archived()")
            here |= {word: str(min(srv.glob("default-*.age"))) for word in words if "/default-2026" in word}
            here |= {word: str(srv / word[9:]) for word in words if word.startswith("/var/tmp/")}
            (home / "past.sqlite3").unlink(missing_ok=True)
            run(words)
            assert running("photos()") == {name: f"of {name}" for name in ("MARKER-0", "MARKER-1")}, words
        decrypt = re.search(r"`(age -d[^`]+)`", (DOCS / "runbook.md").read_text())[1]
        shutil.copy(tmp_path / KEY, srv)
        assert shell(f"{decrypt} && sqlite3 one.sqlite3 'PRAGMA quick_check'", srv).stdout == "ok\n"

        for words in commands("moving.md"):
            if words[2:3] in (["backup"], ["restore"]):
                run(words)
    query = "SELECT count(*) FROM store_customer; SELECT count(*) FROM sqlite_master WHERE type = 'trigger'"
    assert shell(f'sqlite3 plain.sqlite3 "{query}"', home).stdout.split() == ["2", "0"]
    assert not with_marker(tmp_path)


@pytest.mark.parametrize("left_over", ["all", "segments of 0.9.0", "backups", "another database"])
def test_a_new_site_without_the_key_stores_nothing_plain(left, left_over):
    gone = {"all": [], "segments of 0.9.0": ["*/key-*", "*/*.age*"], "backups": ["*/key-*", "*/log/*/*/*"]}
    for pattern in gone.get(left_over, ["default/key-*", "default/*.age*", "default/log/*/*/*"]):
        for path in (left / "kept/raftsqlite").glob(pattern):
            path.unlink()
    with RunningStore(left / "new", directory(left / "kept"), ALONE) as new:
        assert "--stop-encrypting" in new.raft(f"restore --key {left / KEY}", status=1)
        new("migrate()", "Customer.objects.create(name='MARKER')")
        assert "--stop-encrypting" in new.raft("backup", status=1)
        assert OPTION in problem(new) and OPTION in new.raft("status")
    assert not with_marker(left)


def test_encrypted_rows_are_not_restored_into_a_site_with_another_plain_storage(left):
    with RunningStore(left / "new", directory(left / "elsewhere")) as new:
        restore = f"restore {left / 'kept'} --key {left / KEY}"
        assert OPTION in new.raft(restore, status=1)
        new.raft("backup --stop-encrypting")
        new.raft(restore)


def test_an_independent_database_takes_the_key_of_the_site(tmp_path):
    (tmp_path / KEY).write_text(new_key())
    second = "DATABASES['b'] = {**DATABASES['default'], 'NAME': 'b', 'OPTIONS': {'archive': {'storage': 'backups'}}}"
    with site(tmp_path, "site", ALONE + second) as running:
        running("call_command('migrate', run_syncdb=True, database='b', verbosity=0)")
        running("Customer.objects.using('b').create(name='MARKER')")
        assert "It is encrypted" in running.raft("backup --database b")
    assert not with_marker(tmp_path)


def test_two_sites_with_their_own_keys_share_a_storage_without_a_warning(tmp_path):
    for name in (KEY, "other.key"):
        (tmp_path / name).write_text(new_key())
    other = f"{ALONE}OPTIONS['archive']['key'] = '{tmp_path}/other.key'"
    with site(tmp_path, "one", ALONE) as one, site(tmp_path, "two", other) as two:
        for running in (one, two, one):
            running("migrate()")
            running.raft("backup")
        for running in (one, two):
            assert "cannot open" not in running.raft("backups")
            running.raft("drill")


def test_only_the_command_turns_encryption_off_and_a_key_turns_it_on_again(tmp_path):
    (tmp_path / KEY).write_text(new_key())
    with site(tmp_path, "site") as running:
        fill(running)
        assert "first remove" in running.raft("backup --stop-encrypting", status=1)
    with RunningStore(tmp_path / "site", directory(tmp_path / "elsewhere")) as running:  # only the node remembers
        running("order('MARKER-3', 'c.jpg')")
        assert "--stop-encrypting" in problem(running)
        for place in ("", tmp_path, "file.sqlite3"):
            assert "--stop-encrypting" in running.raft(f"backup {place}", status=1)
    assert not readable(tmp_path / "elsewhere", b"MARKER")
    with RunningStore(tmp_path / "site", directory(tmp_path / "kept")) as running:
        running.raft("backup --stop-encrypting")
        running("order('MARKER-4', 'd.jpg')", "archived()")
        running.raft("backup file.sqlite3")
        running.raft("restore --into plain.sqlite3")
        assert b"MARKER-4" in (tmp_path / "site/plain.sqlite3").read_bytes()
        assert ".sqlite3.gz.age needs the key age1" in running.raft("backups")
    with site(tmp_path, "site") as running:
        running("order('MARKER-5', 'e.jpg')", "archived()")
        running.raft("drill")
    with RunningStore(tmp_path / "new", directory(tmp_path / "kept")) as new:
        new.raft(f"restore --key {tmp_path / KEY}", status=1)
    assert not readable(tmp_path / "kept", b"MARKER-5")


def test_a_database_without_an_archive_remembers_the_key_too(tmp_path):
    (tmp_path / KEY).write_text(new_key())
    unarchived, backup = "DATABASES['files']['OPTIONS']['archive'] = False", f"backup --database files {tmp_path}"
    with site(tmp_path, "site", unarchived) as running:
        running("migrate()", "order('MARKER', 'a.jpg')")
    with RunningStore(tmp_path / "site", directory(tmp_path / "kept"), unarchived) as running:
        assert "--stop-encrypting" in running.raft(backup, status=1)
        running.raft("backup --stop-encrypting")
        running.raft(backup)


def test_a_process_without_the_archives_settings_follows_its_node(tmp_path):
    (tmp_path / KEY).write_text(new_key())
    (tmp_path / TURNED_OFF).touch()  # before the site encrypted again
    with site(tmp_path, "site", ALONE) as running:
        running("migrate()")
        with RunningStore(tmp_path / "site", directory(tmp_path / "kept"), f"{ALONE}del OPTIONS['archive']") as cron:
            assert OPTION in cron.raft(f"backup {tmp_path}", status=1)
            assert "first remove" in cron.raft("backup --storage backups --stop-encrypting", status=1)


def test_a_new_site_stores_nothing_plain_beside_its_encrypted_storage_and_the_advice_helps(left):
    with RunningStore(
        left / "new", directory(left / "kept"), f"{ALONE}STORAGES['b'] = {directory(left / 'b')}"
    ) as new:
        new("migrate()")
        for place in ("--storage b", left / "kept"):
            assert "--stop-encrypting`, with the same DEST" in new.raft(f"backup {place}", status=1)
        new.raft(f"backup {left / 'kept'} --stop-encrypting")
        new.raft(f"backup {left / 'kept'}")


def test_raft_init_turns_encryption_on_but_cannot_turn_it_off(tmp_path):
    def deployed(option):
        """Return the site with the archive that raft init gives its machine, whose /etc is the folder itself."""
        with RunningStore(tmp_path / "laptop", directory(Path("/mnt/backups")), project) as laptop:
            laptop.raft(f"init 127.0.0.1 --name shop --archive backups --dir {tmp_path}/machines {option}")
        text = (tmp_path / "machines/127.0.0.1/member.env").read_text().replace("/etc/shop", f"{tmp_path}/machines")
        archive = json.loads(re.search("RAFTSQLITE_DEFAULT='(.*)'", text)[1])["OPTIONS"]["archive"]
        return RunningStore(tmp_path / "site", storage, f"{ALONE}OPTIONS['archive'] |= {archive}")

    storage = directory(tmp_path / "kept")
    project = f"{ALONE}del OPTIONS['archive']; ROOT_URLCONF, WSGI_APPLICATION = 'conf', 'wsgi.app'; urlpatterns = []"
    with deployed("--no-encrypt") as running:
        running("migrate()")
        running.raft("backup")
    with deployed("--encrypt") as running:
        running("Customer.objects.create(name='MARKER')")
        assert "It is encrypted" in running.raft("backup")
        running.raft("drill")
    with deployed("--no-encrypt") as running:
        running("Customer.objects.create(name='MARKER')")
        assert "--stop-encrypting" in problem(running)
    assert not with_marker(tmp_path)


def test_a_key_comes_from_a_pipe_only_on_the_command_line(left):
    os.mkfifo(pipe := left / "pipe")
    with site(left, "laptop", f"OPTIONS['archive']['key'] = '{pipe}'") as laptop:
        for line in ("restore --into production/", "drill"):
            writer = threading.Thread(target=pipe.write_text, args=[(left / KEY).read_text()], daemon=True)
            writer.start()
            laptop.raft(f"{line} --key {pipe}")
            writer.join()
        assert "is empty" in laptop("raft(['drill', '--key', ''])")[1]
        laptop("migrate()", "order('MARKER-3', 'c.jpg')")
        assert f"{pipe} is not a regular file" in problem(laptop)


def test_writes_continue_while_the_keys_file_blocks_and_the_status_says_so(left):
    hangs = (  # as on a network file system whose server is gone
        "import pathlib, threading; opened = pathlib.Path.open\n"
        "pathlib.Path.open = lambda path, *a, **k: "
        "threading.Event().wait() if path.suffix == '.key' else opened(path, *a, **k)"
    )
    with site(left, "new", ALONE + hangs) as new:
        new("migrate()", "Customer.objects.create(name='MARKER')")
        assert f"waiting to read the backup key {left / KEY}" in new.raft("status")
    assert not with_marker(left)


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
    with RunningStore(tmp_path / "site", directory(tmp_path / "kept")) as running:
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
        listed = running.raft("backups")
        assert listed.count("is not encrypted") == 2
        assert "are not encrypted" in listed  # the segments from before the key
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
        with RunningStore(
            left / "third", storage, f"{ALONE}DATABASES['b'] = DATABASES['default'] | {{'NAME': 'b'}}"
        ) as third:
            assert "--stop-encrypting" in third.raft(f"restore --key {left / KEY}", status=1)
            third("migrate()", "call_command('migrate', run_syncdb=True, database='b', verbosity=0)")
            for alias in ("default", "b"):
                assert "--stop-encrypting" in third.raft(f"backup --database {alias}", status=1)
            assert "--stop-encrypting" in problem(third)
            listed = third.raft("backups")
            assert ".gz.age needs the key age1" in listed and "need the key age1" in listed
            eventually(lambda: ".gz.age needs the key" in third.raft("status"), "the status names the backup")

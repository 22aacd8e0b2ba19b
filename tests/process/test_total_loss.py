"""All machines are lost, and one command brings the database and the uploads back."""

from __future__ import annotations

import re
import shutil
from contextlib import ExitStack

import pytest

from tests.support.marks import soak
from tests.support.object_stores import s3
from tests.support.pages import DOCS

from .backed_up_site import RunningStore, directory

pytestmark = pytest.mark.timeout(240)

NIGHTLY = "backup --nightly 03:00 --keep 1"
YESTERDAY = {"Anna": "of Anna"}
TODAY = {**YESTERDAY, "Bert": "of Bert"}


def lose_a_site(folder, storage):
    """Return a time between the last backup and the last order."""
    with RunningStore(folder, storage) as lost:
        lost("migrate()", "order('Anna', 'a.jpg')")
        lost.raft(NIGHTLY)
        before = lost("now()")
        lost("order('Bert', 'b.jpg')", "archived()")
    return before


@pytest.fixture(scope="module")
def lost(tmp_path_factory):
    folder = tmp_path_factory.mktemp("lost")
    return folder / "kept", lose_a_site(folder / "site", directory(folder / "kept"))


@pytest.fixture
def kept(lost, tmp_path):
    return shutil.copytree(lost[0], tmp_path / "kept")


def stored(kept):
    return {path for path in kept.rglob("*") if path.is_file()}


@pytest.mark.parametrize("kind", ["directory", soak("s3")])
def test_all_is_lost_as_the_runbook_prints_it(kind, lost, kept, tmp_path):
    section = re.search(r"^## All is lost\n(.*?)^## ", (DOCS / "runbook.md").read_text(), re.M | re.S)[1]
    assert 1 <= len(re.findall(r"^\d+\. ", section, re.M)) <= 3
    lines = re.findall(r"^ *(?:ssh \S+ )?shop-manage raft ([^#\n]+)", section, re.M)
    with ExitStack() as stack:
        storage, before = directory(kept), lost[1]
        if kind == "s3":
            storage = stack.enter_context(s3())("backups")
            before = lose_a_site(tmp_path / "lost", storage)
        new = stack.enter_context(RunningStore(tmp_path / "new", storage))
        time_of_the_loss = new("now()")
        new("[node_status(alias) for alias in ('default', 'cache', 'files')]")  # the service has started
        said = "".join(new.raft(line) for line in lines)
        assert new("photos()") == TODAY

        said += new.raft(NIGHTLY) + new.raft("backups") + new.raft("drill")
        said += new.raft(f"restore --to {before} --yes")
        assert new("photos()") == YESTERDAY
        said += new.raft(f"restore --to {time_of_the_loss} --yes")
        assert new("photos()") == TODAY
        assert not re.search("owner|adopt|lineage", said + section, re.I)


def test_an_interrupted_restore_continues_and_overwrites_nothing(kept, tmp_path):
    with RunningStore(tmp_path / "new", directory(kept)) as new:
        new.raft("restore --database files")
        new("files.save('since.jpg', ContentFile('since'))")
        assert "files is not empty, and was left as it is" in new.raft("restore")
        new("order('Cleo', 'c.jpg')")
        assert "default is not empty, and was left as it is" in new.raft("restore --yes")
        assert new("photos()") == {**TODAY, "Cleo": "of Cleo"}
        assert new("files.exists('since.jpg')")
        assert "no backup leads to" in new.raft(f"restore --to {new('now()')} --yes", status=1)


def test_a_file_that_was_replaced_after_the_last_archived_row_is_named(tmp_path):
    kept, rows = tmp_path / "kept", tmp_path / "kept/raftsqlite/default"
    with RunningStore(tmp_path / "lost", directory(kept)) as lost:
        lost("migrate()", "order('Anna', 'a.jpg')")
        lost.raft("backup")
        lost("order('Carl', 'c.jpg')", "archived()")
        uploaded = shutil.copytree(rows, tmp_path / "uploaded")
        lost("now()", "cancel('Anna')", "order('Bert', 'a.jpg')", "archived()")
    shutil.rmtree(rows)
    uploaded.rename(rows)  # the next upload of the rows never came
    with RunningStore(tmp_path / "new", directory(kept)) as new:
        new.raft(re.search(r"last write: 'a.jpg'\. .* raft (files restore .*)", new.raft("restore"))[1])
        assert new("photos()") == {"Anna": "of Anna", "Carl": "of Carl"}


def test_staging_never_removes_productions_backups_and_the_next_site_must_choose(kept, tmp_path):
    production = stored(kept)
    with RunningStore(tmp_path / "staging", directory(kept)) as staging:
        staging.raft("restore")
        staging("order('a tester', 't.jpg')")
        staging.raft(NIGHTLY)
        staging.raft("backup --keep 1")
        assert "removed" in staging.raft("backup --keep 1")
    assert production < stored(kept)
    with RunningStore(tmp_path / "new", directory(kept)) as new:
        said = new.raft("restore --yes", status=1)
        first, _, files, _ = re.findall(r"^ +(--from \w+)", said, re.M)
        assert "files is empty, and several" in new.raft(f"restore {first}", status=1)
        assert "that database has no backups" in new.raft(f"restore {first} --from 00000000", status=1)
        new.raft(f"restore {first} {files}")
        assert new("photos()") == TODAY


def test_no_cluster_is_changed_unless_all_can_be_restored(kept, tmp_path):
    with RunningStore(tmp_path / "new", directory(kept)) as new:
        (backup,) = kept.glob("raftsqlite/default/*.gz")
        whole = backup.read_bytes()
        backup.write_bytes(whole[:-1])
        assert "is damaged" in new.raft("restore", status=1)
        backup.write_bytes(whole)
        new("migrate()")  # by mistake
        (choice,) = re.findall(r"^ +(--from \w+)", new.raft("restore --yes", status=1), re.M)
        assert "add --yes" in new.raft(f"restore {choice}", status=1)
        assert not new("files.exists('a.jpg')")
        new.raft(f"restore {choice} --yes")
        assert new("photos()") == TODAY


def test_a_restore_that_names_a_place_says_what_it_left_behind(kept, tmp_path):
    with RunningStore(tmp_path / "new", directory(kept)) as new:
        said = new.raft("restore --storage backups")
        assert "The database files was left out" in said
        assert new("photos()") == {"Anna": None}
        new.raft("backup --database default --keep 1")
        new.raft(f"restore {re.search(r'(--to [^ ]+) restores them', said)[1]} --yes")
        assert new("photos()") == TODAY


def test_two_commands_bring_production_onto_a_laptop(kept, tmp_path):
    production = stored(kept)
    with RunningStore(tmp_path / "laptop", directory(kept), "del OPTIONS['archive']") as laptop:
        laptop("migrate()", "order('a developer', 'a.jpg')")
        laptop.raft("restore --storage backups --into production/")
        assert "add --yes" in laptop.raft("load production/", status=1)
        laptop.raft("load production/ --yes")
        assert laptop("photos()") == TODAY
    assert stored(kept) == production

"""After `raft load`, no row leads to a later upload of the same name."""

import os
import shutil
import sqlite3
from contextlib import closing

import pytest

from .backed_up_site import RunningStore, directory

ANNAS = {"Anna": "of Anna"}


@pytest.fixture
def site(tmp_path):
    """A site whose backup has Anna's a.jpg. Then Bert has uploaded a file of that name."""
    with RunningStore(tmp_path / "site", directory(tmp_path / "storage")) as site:
        site("migrate()", "order('Anna', 'a.jpg')")
        site.raft("backup saved.sqlite3")
        site.saved = site("now()")
        shutil.copy2(site.folder / "saved.sqlite3", site.folder / "copy.sqlite3")
        site("cancel('Anna')", "order('Bert', 'a.jpg')")
        yield site


def test_the_sites_own_backup_gets_its_uploads_back(site):
    assert "these files are back: 'a.jpg'" in site.raft("load saved.sqlite3 --yes")
    assert site("photos()") == ANNAS


def test_a_file_of_unknown_age_is_loaded_only_with_a_choice_of_uploads(site):
    assert "or may be others now: 'a.jpg'" in site.raft("load copy.sqlite3 --yes", status=1)
    assert site("photos()") == {"Bert": "of Bert"}
    assert "left as they are" in site.raft("load copy.sqlite3 --yes --keep-files")
    assert site("photos()") == {"Anna": "of Bert"}
    site.raft(f"load copy.sqlite3 --yes --files-to {site.saved}")
    assert site("photos()") == ANNAS


def test_an_upload_after_the_files_last_change_is_doubted_also_when_the_earlier_one_is_swept(site):
    site("files.store.database.write([(\"DELETE FROM raftsqlite_files WHERE state = 'deleted'\", ())])")
    os.utime(site.folder / "copy.sqlite3", (1e9, 1e9))
    assert "'a.jpg'" in site.raft("load copy.sqlite3 --yes", status=1)


def test_a_deleted_upload_is_doubted_too_since_the_next_one_would_get_its_name(site):
    site("cancel('Bert')", "order('Cy', 'c.jpg')")
    site.raft("backup later.sqlite3")
    assert "'a.jpg'" in site.raft("load copy.sqlite3 --yes", status=1)
    shutil.copy2(site.folder / "later.sqlite3", site.folder / "copy.sqlite3")
    assert "left as they are" in site.raft("load copy.sqlite3 --yes")
    assert site("photos()") == {"Cy": "of Cy"}


def test_a_name_is_doubted_also_in_a_table_that_has_been_renamed_since(site):
    with closing(sqlite3.connect(site.folder / "copy.sqlite3")) as copy:
        ((table,),) = copy.execute("SELECT name FROM sqlite_schema WHERE type = 'table' AND sql LIKE '%photo%'")
        copy.execute(f"ALTER TABLE {table} RENAME TO formerly")
    assert "'a.jpg'" in site.raft("load copy.sqlite3 --yes", status=1)


def test_a_directory_is_loaded_without_its_uploads_if_the_present_ones_are_kept(site):
    (site.folder / "both").mkdir()
    shutil.copy2(site.folder / "saved.sqlite3", site.folder / "both/default.sqlite3")
    shutil.copy2(site.folder / "saved.sqlite3", site.folder / "both/files.sqlite3")
    assert "files.sqlite3 is left out" in site.raft("load both --yes --keep-files")
    assert site("photos()") == {"Anna": "of Bert"}


def test_the_http_api_loads_no_file_with_a_reused_name(site):
    with pytest.raises(AssertionError, match="Refused: nothing was replaced: rows of the file refer to names"):
        site(
            "from pathlib import Path",
            "from django_raftsqlite.backend.gateway import gateway",
            "from django_raftsqlite.http.copies import load_file",
            "load_file('default', gateway('default'), b'SQLite', io.BytesIO(Path('copy.sqlite3').read_bytes()[6:]),"
            " Path('.'))",
        )
    assert site("photos()") == {"Bert": "of Bert"}

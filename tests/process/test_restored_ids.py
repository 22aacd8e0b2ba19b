"""A restore gives no id out twice, or says that it cannot know."""

from __future__ import annotations

import shutil

import pytest

from .backed_up_site import ALONE, RunningStore, directory

pytestmark = pytest.mark.timeout(240)

NEXT = "Customer.objects.create().pk"
ARCHIVED = "while node_status()['archive']['behind'] != 0: time.sleep(0.02)"


def edit(change: str) -> str:
    return f"with connection.schema_editor() as editor: editor.{change}"


def test_ids_continue_after_a_restore_and_the_migrations_that_follow_but_not_after_a_load(tmp_path):
    with RunningStore(tmp_path / "site", directory(tmp_path / "kept"), ALONE) as site:
        site("migrate()", edit("delete_model(Line)"), NEXT)
        site(edit("alter_db_table(Customer, 'store_customer', 'former')"), "None")
        site.raft("backup")
        site(edit("alter_db_table(Customer, 'former', 'store_customer')"), edit("create_model(Line)"), "None")
        renamed = site("now()")
        line = "Line.objects.create(order=Order.objects.create(customer_id=1)).pk"
        assert site(f"{NEXT}, {line}") == [2, 1]

        said = site.raft(f"restore --to {renamed} --yes")
        assert "Warning" not in said and "rest of the archive" not in said
        assert site(f"{NEXT}, {line}") == [3, 2]

        site("call_command('flush', interactive=False)", "None")
        assert "Warning" not in site.raft(f"restore --to {renamed} --yes")
        assert site(f"{NEXT}, {line}") == [4, 3]

        site.raft("restore --yes")
        site(edit("alter_db_table(Customer, 'former', 'store_customer')"), edit("create_model(Line)"), "None")
        site(edit("_remake_table(Line)"), "None")
        assert site(f"{NEXT}, {line}") == [5, 4]

        site.raft(f"restore --to {renamed} --into {tmp_path}/past.sqlite3")
        site.raft(f"load {tmp_path}/past.sqlite3 --yes")
        assert site(NEXT) == 2


def test_after_a_total_loss_the_archive_knows_the_ids_and_the_command_says_until_when(tmp_path):
    kept = tmp_path / "kept"
    with RunningStore(tmp_path / "lost", directory(kept), ALONE) as site:
        site("migrate()", NEXT)
        site.raft("backup")
        before = site("now()")
        last = site(NEXT, NEXT, ARCHIVED, "now()")
    bare = shutil.copytree(kept / "raftsqlite/default", tmp_path / "bare", ignore=shutil.ignore_patterns("log"))
    with RunningStore(tmp_path / "new", directory(kept), ALONE) as site:
        said = site.raft(f"restore --to {before}")
        assert before < said.partition("gave out after ")[2] < last
        assert site(f"Customer.objects.count(), {NEXT}") == [1, 4]
    with RunningStore(tmp_path / "other", directory(tmp_path / "unused"), ALONE) as site:
        assert "may be given out again" in site.raft(f"restore {bare}")
        assert site(NEXT) == 2

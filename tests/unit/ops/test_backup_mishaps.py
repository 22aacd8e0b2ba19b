"""Backups and restores after a mishap: a wrong clock, a damaged manifest, a name that is taken, a new archive."""

from __future__ import annotations

import io
import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import DEFAULT, patch

import pytest
from django.core.files.storage import FileSystemStorage
from django.core.management.base import CommandError

from django_raftsqlite.core.node.api import ArchiveConfig, NodeConfig
from django_raftsqlite.core.node.log.archive_segments import encode_segment
from django_raftsqlite.core.node.log.archive_watch import read_drills
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.core.node.telemetry.measures import read_last_backup
from django_raftsqlite.dbapi import connect
from django_raftsqlite.management.commands import raft
from django_raftsqlite.management.verbs import backup
from django_raftsqlite.ops.backups import archived_log, mounts
from django_raftsqlite.ops.backups.archived_log import Tail
from django_raftsqlite.ops.backups.archiving import archive_in_storage
from django_raftsqlite.ops.backups.catalogue import read_catalogue
from django_raftsqlite.ops.backups.keeping import find_backups
from django_raftsqlite.ops.backups.manifest import Manifest
from django_raftsqlite.ops.backups.ownership import Owner
from django_raftsqlite.ops.backups.places import Folder, PlaceError
from django_raftsqlite.ops.backups.pruning import Pruning
from django_raftsqlite.ops.backups.survey import survey_archive
from django_raftsqlite.ops.backups.taking import take_backup
from django_raftsqlite.ops.verdict import findings_of
from django_raftsqlite.signals import backup_finished
from tests.support.nodes import eventually, read, write

pytestmark = pytest.mark.slow


class Shop:
    """A standalone node with one table, whose backups are in ``kept``."""

    def __init__(self, folder: Path, kept: Path, *, archive: bool) -> None:
        folder.mkdir(exist_ok=True)
        self.kept = kept
        archived = ArchiveConfig(lambda: Folder(kept), 0.02, 10**6) if archive else None
        self.config = NodeConfig(folder / "db.sqlite3", "localhost", ("localhost",), durable=False, archive=archived)

    def raft(self, *arguments: object) -> str:
        """Run a verb, and return all that it printed."""
        said = io.StringIO()
        options = raft.Command().create_parser("manage.py", "raft").parse_args(list(map(str, arguments)))
        with patch("django_raftsqlite.management.context.Context.config", self.config):
            raft.Command(stdout=said, stderr=said, no_color=True).handle(**vars(options))
        return said.getvalue()

    def add(self, row: str) -> str:
        """Write a row, wait until it is archived, and return a time between it and the next row."""
        node = open_node(self.config)
        write(node, "CREATE TABLE IF NOT EXISTS t (x)")
        write(node, "INSERT INTO t VALUES (?)", row)
        if self.config.archive:
            eventually(lambda: node.status()["archive"]["behind"] == 0, "everything is archived")
        moment = datetime.now(UTC)
        eventually(lambda: (datetime.now(UTC) - moment).total_seconds() > 0.001, "the log's clock has moved on")
        return moment.isoformat()

    def rows(self) -> str:
        return "".join(x for (x,) in read(open_node(self.config), "SELECT x FROM t"))

    def back_up(self, alias: str = "default", **changes: object) -> Manifest:
        manifest = replace(take_backup(alias, self.config, Folder(self.kept)), **changes)
        (self.kept / f"{manifest.file}.json").write_bytes(manifest.encode())
        return manifest

    def begin_another_archive(self) -> None:
        former = open_node(self.config).status()["archive"]["name"]
        close_node(self.config.name)
        with closing(sqlite3.connect(self.config.name)) as other:
            other.execute("CREATE TABLE edited_by_hand (x)")
        eventually(lambda: open_node(self.config).status()["archive"]["name"] not in {None, former}, "it has begun")


NewShop = Callable[..., Shop]


@pytest.fixture
def kept(tmp_path: Path) -> Path:
    (tmp_path / "kept").mkdir()
    return tmp_path / "kept"


@pytest.fixture
def new_shop(tmp_path: Path, kept: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[NewShop]:
    monkeypatch.setattr(archived_log, "POLL_SECONDS", 0.02)
    made: list[Shop] = []

    def make(name: str = "shop", *, archive: bool = True) -> Shop:
        made.append(Shop(tmp_path / name, kept, archive=archive))
        return made[-1]

    yield make
    for each in made:
        close_node(each.config.name)


def test_a_backup_leaves_a_file_with_the_name_of_its_manifest_alone(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop(archive=False)
    shop.add("a")
    (kept / "shop.json").write_text("a fixture")
    with pytest.raises(CommandError, match=r"shop\.json already exists"):
        shop.raft("backup", kept / "shop")
    assert {path.name: path.read_text() for path in kept.iterdir()} == {"shop.json": "a fixture"}


def test_a_backup_of_any_name_can_be_restored_or_is_refused(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop(archive=False)
    shop.add("a")
    with pytest.raises(CommandError, match=r"its file name .* is invalid"):
        shop.raft("backup", kept / "pasted\r")
    assert not list(kept.iterdir())
    for name in (".hidden.sqlite3", "first.part"):
        shop.raft("backup", kept / name)
        assert name in shop.raft("restore", kept / name, "--yes")


@pytest.mark.parametrize("command", [("backup",), ("restore", "--into")])
def test_no_file_gets_a_name_that_sqlite_would_delete(new_shop: NewShop, command: tuple[str, ...]) -> None:
    shop = new_shop()
    shop.add("a")
    shop.back_up()
    with pytest.raises(CommandError, match=r"for a temporary file of db\.sqlite3"):
        shop.raft(*command, f"{shop.config.name}-journal")
    shop.raft(*command, shop.config.name.with_name("sales-journal"))


def test_the_attribute_files_of_macos_are_no_broken_backups(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop()
    shop.add("a")
    name = shop.back_up().file
    for each in (name, f"{name}.json"):
        (kept / f"._{each}").write_bytes(b"\0\5\26\7")
    shop.add("b")
    assert "The drill passed" in shop.raft("drill")
    shop.raft("restore", "--yes")
    assert shop.rows() == "a"


def test_json_files_of_other_programs_are_not_opened(kept: Path) -> None:
    """In /var/tmp, they may be another user's."""
    (kept / "private.json").touch()
    with patch.object(Folder, "open", side_effect=PlaceError("Permission denied")):
        assert find_backups(Folder(kept)) == []


@pytest.mark.parametrize("lost", ["", ".json", "half of the manifest"])
def test_a_restore_refuses_to_pass_over_a_newer_backup_unless_that_is_unfinished(
    new_shop: NewShop, kept: Path, lost: str
) -> None:
    shop = new_shop(archive=False)
    shop.add("a")
    shop.back_up()
    shop.add("b")
    newest = shop.back_up().file
    if " " in lost:
        (kept / f"{newest}.json").write_text("{")
    else:
        (kept / f"{newest}{lost}").unlink()
    (kept / (older := "default-20200101T000000Z-1-aaaaaaaa.sqlite3")).touch()
    if lost == ".json":
        said = shop.raft("restore", kept, "--yes")
        assert f"Warning: {newest}" in said and older not in said
    else:
        with pytest.raises(CommandError, match=f"nothing was changed: {newest} may be newer"):
            shop.raft("restore", kept, "--yes")
        assert shop.rows() == "ab"


def test_a_backup_with_an_unusable_manifest_is_not_removed_as_unfinished(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop(archive=False)
    shop.add("a")
    manifest, place = shop.back_up(format=2), Folder(kept)
    owner = Owner("default", backups=frozenset({manifest.identity}))
    assert (
        Pruning(place, read_catalogue(place, None), owner).remove_backups(1, datetime(2999, 1, 1, tzinfo=UTC)) == []
    )


@pytest.mark.parametrize("archive", [False, True])
def test_the_log_decides_which_backup_is_newest_whatever_the_clocks_say(
    new_shop: NewShop, kept: Path, archive: bool
) -> None:
    """A member that was cut off also gives an old state a late time."""
    shop = new_shop(archive=archive)
    shop.add("a")
    stale = shop.back_up(time="2999-01-01T00:00:00+00:00")
    shop.add("b")
    shop.back_up()
    assert stale.file in shop.raft("restore", kept, "--yes")
    assert shop.rows() == "ab"
    assert f"removed {stale.file}" in shop.raft("backup", kept, "--keep", 1)


def test_a_backup_in_the_current_archive_is_newer_than_any_in_a_former_one(new_shop: NewShop) -> None:
    shop = new_shop()
    shop.add("a")
    shop.back_up(time="2999-01-01T00:00:00+00:00")
    shop.begin_another_archive()
    shop.add("b")
    shop.back_up()
    shop.raft("restore", "--yes")
    assert shop.rows() == "ab"


def test_keep_never_removes_the_backup_that_it_has_just_taken(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop(archive=False)
    shop.add("a")
    shop.back_up(time="2999-01-01T00:00:00+00:00", archive="ab" * 16)
    shop.raft("backup", kept / "now", "--keep", 1)
    assert (kept / "now").exists()


def test_the_backups_of_another_alias_are_adopted_only_by_their_full_name(new_shop: NewShop, kept: Path) -> None:
    old, new = new_shop("old", archive=False), new_shop("new", archive=False)
    old.add("a")
    site, uploads = old.back_up().file, old.back_up("files").file
    with pytest.raises(CommandError, match=r"there is no backup files-\* of default"):
        new.raft("backups", kept, "--adopt", "files-*")
    assert new.raft("backups", kept, "--adopt", "*") == f"{site} now belongs to default\n"
    assert uploads in new.raft("backups", kept, "--adopt", uploads)


def test_a_backup_of_the_sites_other_database_needs_a_named_target(
    new_shop: NewShop, kept: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("django_raftsqlite.management.backup.restoring.aliases", lambda: ["default", "files"])
    shop = new_shop(archive=False)
    shop.add("a")
    uploads = kept / shop.back_up("files").file
    with pytest.raises(CommandError, match="add --database files"):
        shop.raft("restore", uploads, "--yes")
    assert "default holds" in shop.raft("restore", uploads, "--yes", "--database", "default")


def test_advice_with_a_log_index_names_the_database_whose_index_it_is(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop()
    shop.add("a")
    shop.back_up("files")
    for row in "bc":
        shop.add(row)
    sorted(kept.rglob("*.entries.gz"))[-2].unlink()
    with pytest.raises(CommandError, match=r"that gap is --database files --to-index \d+"):
        shop.raft("restore", "--database", "files", "--into", kept / "past")


def test_the_signal_tells_of_a_nightly_backup_that_fails_before_it_begins(new_shop: NewShop) -> None:
    shop, errors = new_shop(), []

    def receiver(error: Exception | None, **_: object) -> None:
        errors.append(str(error))

    backup_finished.connect(receiver)
    stubs = {"archived_aliases": lambda: ["default"], "lock": DEFAULT, "node_of": DEFAULT}
    with (
        patch.multiple("django_raftsqlite.management.backup.nightly", **stubs),
        patch.object(Folder, "names", side_effect=PlaceError("403 Forbidden")),
        pytest.raises(CommandError),
    ):
        shop.raft("backup", "--nightly", "03:00")
    assert errors == ["403 Forbidden"]


def test_a_new_archive_is_reported_until_its_first_backup(new_shop: NewShop, kept: Path) -> None:
    """The former archive goes with its last backup."""
    shop = new_shop()
    shop.add("a")
    former = kept / "log" / shop.back_up().archive
    assert open_node(shop.config).status()["archive"]["gap"] is None
    shop.begin_another_archive()
    shop.add("b")
    assert open_node(shop.config).status()["archive"]["gap"] is not None
    assert "lacks all writes since" in shop.raft("restore", "--into", kept.parent / "stale")
    shop.raft("backup", "--keep", 2)
    assert list(former.rglob("*.gz"))
    shop.raft("backup", "--keep", 2)
    assert not list(former.rglob("*.gz"))
    close_node(shop.config.name)  # the status reads its note of the last backup only every few seconds
    shop.add("c")
    assert open_node(shop.config).status()["archive"]["gap"] is None
    assert "Warning" not in shop.raft("restore", "--into", kept.parent / "newest")


def test_a_time_after_an_edit_never_gives_the_state_before_it(new_shop: NewShop) -> None:
    shop = new_shop()
    shop.add("a")
    shop.back_up()
    shop.begin_another_archive()
    with pytest.raises(CommandError, match="no backup leads to"):
        shop.raft("restore", "--to", "0 s ago", "--yes")


def test_a_time_behind_the_end_of_a_former_archive_is_refused(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop()
    shop.add("a")
    shop.back_up()
    before = shop.add("b")
    archived = set(kept.rglob("*.entries.gz"))
    moment = shop.add("c")
    former = min(archived).parent
    shop.begin_another_archive()
    shop.add("d")
    for path in set(former.rglob("*.entries.gz")) - archived:
        path.unlink()
    for time in (before, moment):  # the archive cannot tell them apart
        with pytest.raises(CommandError, match="no backup leads to"):
            shop.raft("restore", "--to", time, "--yes")


def test_a_time_after_a_rebuild_never_gives_the_state_of_the_old_site_that_still_runs(new_shop: NewShop) -> None:
    old, new = new_shop("old"), new_shop("new")
    old.add("a")
    origin = old.back_up().origin
    before = old.add("b")
    new.raft("restore", "--to", before)
    new.add("N")
    after = old.add("c")
    old.add("d")
    with pytest.raises(CommandError, match="no backup leads to"):
        new.raft("restore", "--to", after, "--yes")
    new.raft("restore", "--to", before, "--yes")
    assert new.rows() == "ab"
    new.raft("restore", "--to", after, "--yes", "--from", origin)
    assert new.rows() == "abc"


def test_a_machine_from_a_disk_image_is_told_how_to_get_the_later_writes(new_shop: NewShop, tmp_path: Path) -> None:
    shop = new_shop()
    shop.add("a")
    shop.back_up()
    close_node(shop.config.name)
    shutil.copytree(tmp_path / "shop", tmp_path / "image")
    moment = [shop.add(row) for row in "bcd"][1]
    close_node(shop.config.name)
    image, empty = new_shop("image"), new_shop("empty")
    eventually(lambda: open_node(image.config).status()["archive"]["left"], "it has noticed the later entries")
    assert "run this command on an empty database" in image.raft("restore", "--to", moment, "--yes")
    empty.raft("restore", "--to", moment)
    assert (image.rows(), empty.rows()) == ("a", "abc")


def test_an_archive_that_ends_with_an_election_has_the_time_of_its_last_write(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop()
    shop.add("a")
    archive = shop.back_up().archive
    close_node(shop.config.name)
    log = Tail(Folder(kept), archive)
    last, clock = log.end()
    name, data = encode_segment(bytes.fromhex(archive), [(last + 1, 9, b"")])
    (kept / name.path(bytes.fromhex(archive))).write_bytes(data)
    assert log.end() == (last + 1, clock)


def test_two_machines_that_keep_one_backup_do_not_remove_each_others(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop(archive=False)
    shop.add("a")
    with patch.object(backup, "remove_old") as postponed:
        for _ in range(2):
            shop.raft("backup", kept, "--keep", 1)
    listed = find_backups(Folder(kept))  # both list the place before either removes anything
    with patch("django_raftsqlite.management.backup.backups.find_backups", return_value=listed):
        for call in postponed.call_args_list:
            with patch("django_raftsqlite.management.context.Context.config", shop.config):
                backup.remove_old(*call.args)
    assert find_backups(Folder(kept)) == listed[-1:]


def test_a_backup_leaves_the_partial_files_of_other_programs_alone(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop(archive=False)
    shop.add("a")
    theirs, ours = kept / ".film.2024.mkv.part", kept / ".any name.5e1f09aa.12.part"
    for path in (theirs, ours):
        path.write_text("half")
        os.utime(path, (0, 0))
    shop.raft("backup", kept)
    assert (theirs.exists(), ours.exists()) == (True, False)


def test_a_half_written_last_segment_does_not_count_as_archived(new_shop: NewShop, kept: Path) -> None:
    """A storage whose disk is full keeps the file's name."""
    shop = new_shop()
    shop.add("a")
    shop.back_up()
    earlier = shop.add("b")
    shop.add("c")
    moment = shop.add("d")
    max(kept.rglob("*.entries.gz")).write_bytes(b"")
    with patch.object(archived_log, "UPLOAD_SECONDS", 0), pytest.raises(CommandError, match="nothing was changed"):
        shop.raft("restore", "--to", moment, "--yes")
    assert shop.rows() == "abcd"
    shop.raft("restore", "--to", earlier, "--yes")
    assert shop.rows() == "ab"


def test_a_state_that_a_backup_holds_needs_no_newest_segment(
    new_shop: NewShop, kept: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = new_shop()
    shop.add("a")
    index = shop.back_up().index
    eventually(lambda: open_node(shop.config).status()["archive"]["index"] == index, "the backup is in the archive")
    monkeypatch.setattr(archived_log, "UPLOAD_SECONDS", 0.0)
    max(kept.rglob("*.entries.gz")).write_bytes(b"damaged")
    assert f"log index {index}" in shop.raft("restore", "--into", tmp_path / "newest")
    shop.add("b")
    newest = open_node(shop.config).status()["applied_index"]
    eventually(lambda: open_node(shop.config).status()["archive"]["index"] >= newest, "the row is in the archive")
    for segment in kept.rglob("*.entries.gz"):
        segment.write_bytes(b"damaged")
    with pytest.raises(CommandError, match=f"the last stored state: --to-index {index}$"):
        shop.raft("restore", "--into", tmp_path / "refused")
    shop.raft("restore", "--to-index", index, "--yes")
    assert shop.rows() == "a"


def test_an_edit_of_a_killed_nodes_file_is_a_gap_until_the_next_backup(new_shop: NewShop, tmp_path: Path) -> None:
    shop = new_shop()
    shop.add("a")
    shop.back_up()
    shop.add("b")
    shutil.copytree(tmp_path / "shop", tmp_path / "killed", ignore=shutil.ignore_patterns("*sock*"))
    close_node(shop.config.name)
    shop = new_shop("killed")
    with closing(sqlite3.connect(shop.config.name)) as other, other:
        other.execute("UPDATE t SET x = upper(x)")
    edited = shop.add("c")
    assert open_node(shop.config).status()["archive"]["gap"] is not None
    with pytest.raises(CommandError, match="another program may have changed"):
        shop.raft("drill")
    for _ in ("before the next backup", "after it"):
        with pytest.raises(CommandError, match="another program may have changed"):
            shop.raft("restore", "--to", edited, "--yes")
        shop.back_up()
    close_node(shop.config.name)  # the status reads its note of the last backup only every few seconds
    moment = shop.add("d")
    assert open_node(shop.config).status()["archive"]["gap"] is None
    shop.raft("restore", "--to", moment, "--yes")
    assert shop.rows() == "ABcd"


def test_a_row_that_violates_a_check_stops_no_backup_and_no_restore(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop(archive=False)
    with closing(sqlite3.connect(shop.config.name)) as plain:
        plain.executescript(
            "CREATE TABLE t (x CHECK (x <> 'a')); PRAGMA ignore_check_constraints = 1; INSERT INTO t VALUES ('a')"
        )
    shop.raft("backup", kept)
    shop.add("b")
    shop.raft("restore", kept, "--yes")
    assert shop.rows() == "a"


def test_an_exported_file_has_the_indexes_that_plain_sqlite_computes(new_shop: NewShop, tmp_path: Path) -> None:
    shop = new_shop(archive=False)
    for sql in ("CREATE TABLE t (x)", "CREATE INDEX i ON t (round(x, 2))", "INSERT INTO t VALUES (0.475), (1.005)"):
        write(open_node(shop.config), sql)
    shop.raft("backup", tmp_path / "last.backup")
    shop.raft("restore", tmp_path / "last.backup", "--into", tmp_path / "plain.sqlite3")
    with closing(sqlite3.connect(tmp_path / "plain.sqlite3")) as plain:
        assert plain.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.mark.parametrize("arguments", [("load", ""), ("restore", "--into", "")])
def test_an_empty_variable_does_not_name_the_current_directory(new_shop: NewShop, arguments: tuple[str, ...]) -> None:
    with pytest.raises(CommandError, match="is empty"):
        new_shop(archive=False).raft(*arguments)


def refusing(*paths: Path) -> AbstractContextManager[object]:
    """Let the storage refuse to give these files out."""
    original = Folder.open

    def open_(place: Folder, name: str) -> object:
        if place.directory / name in paths:
            raise PlaceError(f"{name} cannot be read: 403 Forbidden")
        return original(place, name)

    return patch.object(Folder, "open", open_)


@pytest.mark.parametrize("suffix", ["", ".json"])
def test_an_unreadable_backup_stops_no_restore_and_stays_with_its_log(
    new_shop: NewShop, kept: Path, suffix: str
) -> None:
    shop = new_shop()
    shop.add("a")
    oldest = shop.back_up()
    early = shop.add("b")
    second = shop.back_up()
    late = shop.add("c")
    with refusing(kept / f"{second.file}{suffix}"):
        shop.raft("restore", "--to", late, "--yes")
    assert shop.rows() == "abc"
    with refusing(kept / f"{oldest.file}{suffix}"):
        said = shop.raft("backup", "--keep", 1)
    assert f"{oldest.file} was kept" in said and f"removed {second.file}" in said
    shop.raft("restore", "--to", early, "--yes")
    assert shop.rows() == "ab"


@pytest.mark.parametrize("fault", ["damaged", "without its key"])
def test_an_unusable_backup_counts_for_keep_and_goes_in_its_turn(new_shop: NewShop, kept: Path, fault: str) -> None:
    shop = new_shop()
    shop.add("a")
    unusable = shop.back_up(key="age1lost" if fault == "without its key" else None).file
    if fault == "damaged":
        (kept / unusable).write_bytes(b"damaged")
    shop.add("b")
    assert "removed default" not in shop.raft("backup", "--keep", 2)
    moment = shop.add("c")
    shop.add("d")
    assert f"removed {unusable}" in shop.raft("backup", "--keep", 2)
    shop.raft("restore", "--to", moment, "--yes")
    assert shop.rows() == "abc"


def test_the_unreadable_files_of_another_site_stop_nothing(new_shop: NewShop, kept: Path) -> None:
    other = new_shop("other")
    other.add("o")
    other.back_up()
    close_node(other.config.name)
    with refusing(*kept.rglob("*")):
        shop = new_shop()
        shop.add("a")
        shop.add("b")
        first = shop.back_up()
        assert f"removed {first.file}" in shop.raft("backup", "--keep", 1)
        assert "The drill passed" in shop.raft("drill")
        shop.add("c")
        shop.raft("restore", "--yes")
    assert shop.rows() == "ab"


def test_a_site_whose_backup_is_broken_gets_no_file_of_another_site(new_shop: NewShop, kept: Path) -> None:
    shop, other = new_shop(), new_shop("other")
    other.add("o")
    other.back_up()
    shop.add("a")
    (kept / f"{shop.back_up().file}.json").write_text("{")
    with pytest.raises(CommandError, match="it is not clear which backups"):
        shop.raft("restore", "--into", kept.parent / "past")


@pytest.mark.parametrize("pruner", ["the one that left", "the one that stayed"])
def test_neither_a_site_nor_its_copy_removes_the_others_only_backup(
    new_shop: NewShop, tmp_path: Path, pruner: str
) -> None:
    stayed = new_shop("stayed")
    stayed.add("a")
    shared = stayed.back_up()
    close_node(stayed.config.name)
    shutil.copytree(tmp_path / "stayed", tmp_path / "left")
    moments = {stayed: [stayed.add(row) for row in "bc"][-1]}
    left = new_shop("left")
    eventually(lambda: open_node(left.config).status()["archive"]["left"], "it has noticed the other's entries")
    moments[left] = left.add("L")
    first, second = (left, stayed) if pruner == "the one that left" else (stayed, left)
    rows = second.rows()
    assert f"{shared.file} was kept" in first.raft("backup", "--keep", 1)
    second.add("later")
    second.raft("restore", "--to", moments[second], "--yes")
    assert second.rows() == rows


def test_a_directory_that_is_no_longer_mounted_gets_no_backup(new_shop: NewShop, kept: Path) -> None:
    shop = new_shop(archive=False)
    shop.add("a")
    with patch("os.path.ismount", lambda path: path == kept):
        shop.raft("backup", kept)
    before = sorted(kept.iterdir())
    with pytest.raises(CommandError, match="is no longer mounted") as refused:
        shop.raft("backup", kept)
    assert sorted(kept.iterdir()) == before
    Path(str(refused.value).rpartition("delete ")[2]).unlink()
    shop.raft("backup", kept)


@pytest.mark.parametrize("source", ["fstab", "disk.mount"])
@pytest.mark.parametrize("through_a_link", [False, True])
def test_a_directory_whose_disk_was_never_mounted_gets_no_backup_and_no_archive(
    new_shop: NewShop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str, through_a_link: bool
) -> None:
    (directory := tmp_path / "other disk" / "shop").mkdir(parents=True)
    line = f"nas:/backups\t{tmp_path}/other\\040disk/ nfs nofail 0 0\n"
    unrelated = f"# old {directory} nfs\n/dev/a {tmp_path} ext4\n/dev/b {directory}2 ext4\n/dev/c none swap\n"
    (tmp_path / "fstab").write_text(unrelated + line * (source == "fstab"))
    (tmp_path / "disk.mount").write_text(f"[Mount]\nWhere={directory.parent}\n" * (source != "fstab"))
    for name, path in {"FSTAB": tmp_path / "fstab", "UNITS": tmp_path, "MOUNTED": tmp_path / "mounts"}.items():
        monkeypatch.setattr(mounts, name, path)
    point = f"{tmp_path}/other\\040disk"
    bound_onto_itself = f"1 1 8:1 /@ / rw - btrfs /dev/a rw\n2 1 8:1 /@{point} {point} rw - btrfs /dev/a rw\n"
    (tmp_path / "mounts").write_text(bound_onto_itself)  # as for a unit's ReadWritePaths
    (tmp_path / "link").symlink_to(directory)
    storage = FileSystemStorage(tmp_path / "link" if through_a_link else directory)
    monkeypatch.setattr("django_raftsqlite.ops.backups.places.storages", {"backups": storage})
    shop = new_shop()
    shop.config = replace(shop.config, archive=archive_in_storage("backups", "default", 0.02, 10**6))
    write(open_node(shop.config), "CREATE TABLE t (x)")
    eventually(lambda: "other disk is not mounted" in findings(shop), "the status says so")
    for arguments in ([], [directory]):
        with pytest.raises(CommandError, match=f"Mount it, or remove it from .*{source}"):
            shop.raft("backup", *arguments)
    assert not list(directory.iterdir())
    (tmp_path / "mounts").write_text(f"{bound_onto_itself}3 2 0:40 / {point} rw - nfs nas:/backups rw\n")
    shop.raft("backup")
    shop.raft("restore", "--to", shop.add("a"), "--yes")
    assert shop.rows() == "a"


@pytest.mark.parametrize(
    ("stacked", "is_mounted"),
    [
        ([], False),
        (["2 1 8:1 /mnt/shelf"], False),
        (["2 1 8:1 /srv/elsewhere"], True),
        (["2 1 8:2 /", "3 2 8:2 /"], True),
        (["2 3 8:1 /mnt/shelf", "3 1 8:2 /"], False),
    ],
    ids=["bare", "onto itself", "another directory", "a disk onto itself", "a disk below the bind"],
)
def test_a_point_is_mounted_if_it_shows_something_else_than_its_bare_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stacked: list[str], is_mounted: bool
) -> None:
    (tmp_path / "mounts").write_text("1 0 8:1 / / rw\n" + "".join(f"{each} /mnt/shelf rw\n" for each in stacked))
    monkeypatch.setattr(mounts, "MOUNTED", tmp_path / "mounts")
    assert mounts._is_mounted(Path("/mnt/shelf")) == is_mounted


@pytest.fixture
def stored_shop(new_shop: NewShop, kept: Path, monkeypatch: pytest.MonkeyPatch) -> Shop:
    """A shop with a backup, whose archive is in an entry of ``STORAGES``."""
    monkeypatch.setattr("django_raftsqlite.ops.backups.places.storages", {"backups": FileSystemStorage(kept)})
    shop = new_shop()
    shop.config = replace(shop.config, archive=archive_in_storage("backups", "default", 0.02, 10**6))
    shop.add("a")
    shop.raft("backup")
    shop.add("b")
    return shop


def findings(shop: Shop) -> str:
    return " ".join(each.text for each in findings_of(open_node(shop.config).status(), 0, needs_backup=False))


def test_the_archive_waits_for_a_directory_that_has_gone(stored_shop: Shop, kept: Path, tmp_path: Path) -> None:
    shop = stored_shop
    kept.rename(tmp_path / "unmounted")
    write(open_node(shop.config), "INSERT INTO t VALUES ('c')")
    eventually(lambda: "its disk is not mounted" in findings(shop), "the status says so")
    for arguments in ([], ["--stop-encrypting"]):
        with pytest.raises(CommandError, match="its disk is not mounted"):
            shop.raft("backup", *arguments)
    assert not kept.exists()
    (tmp_path / "unmounted").rename(kept)
    shop.raft("restore", "--to", shop.add("d"), "--yes")
    assert shop.rows() == "abcd"


def test_the_status_says_what_can_be_restored_and_notices_an_emptied_storage(stored_shop: Shop, kept: Path) -> None:
    shop = stored_shop

    def promises_the_present() -> bool:
        status = open_node(shop.config).status()
        return [last for _, last in status["archive"]["restorable"][-1:]] == [status["applied_index"]]

    eventually(promises_the_present, "the survey has seen the backup")
    shop.add("c")
    assert promises_the_present()
    for path in [each for each in kept.rglob("*") if each.is_file()]:
        path.unlink()
    shop.add("d")
    eventually(lambda: "although one was stored there" in findings(shop), "the status says so")
    assert open_node(shop.config).status()["archive"]["restorable"] == []
    shop.raft("backup")
    eventually(lambda: promises_the_present() and not findings(shop), "all is well again")


def test_a_backup_elsewhere_does_not_hide_that_the_storage_leads_nowhere(stored_shop: Shop, tmp_path: Path) -> None:
    shop = stored_shop
    shop.begin_another_archive()
    shop.raft("backup", tmp_path)
    last = read_last_backup(shop.config.folder)
    assert "leads to the newest writes" in " ".join(survey_archive(shop.config, last, ()).faults)
    shop.raft("backup")
    assert not survey_archive(shop.config, last, ()).faults


def test_a_drill_elsewhere_does_not_hide_a_failed_one(stored_shop: Shop, kept: Path, tmp_path: Path) -> None:
    shop = stored_shop
    (elsewhere := tmp_path / "elsewhere").mkdir()
    shop.raft("backup", elsewhere)
    (stored,) = kept.rglob("*.sqlite3")
    content = stored.read_bytes()
    stored.write_bytes(b"damaged")
    with pytest.raises(CommandError, match="is damaged"):
        shop.raft("drill")
    assert "goes on reporting the failed drill" in shop.raft("drill", elsewhere)
    assert read_drills(shop.config.folder).keys() == {"failed"}
    stored.write_bytes(content)
    shop.raft("drill", "--storage", "backups")
    assert read_drills(shop.config.folder).keys() == {"failed", "passed"}
    assert "goes on reporting" not in shop.raft("drill", elsewhere)


def test_a_rebuild_warns_of_later_writes_that_no_backup_leads_to(new_shop: NewShop) -> None:
    shop = new_shop()
    shop.add("a")
    shop.raft("backup")
    shop.add("b")
    assert "no backup there leads to them" not in new_shop("early").raft("restore")
    shop.begin_another_archive()
    shop.add("c")
    late = new_shop("late")
    archive = open_node(shop.config).status()["archive"]["name"]
    assert f"Warning: log/{archive}" in late.raft("restore")
    assert late.rows() == "ab"


RENAME = "ALTER TABLE bill RENAME TO invoice"
REBUILD = (
    "CREATE TABLE draft (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO draft SELECT * FROM bill; "
    "DROP TABLE bill; ALTER TABLE draft RENAME TO invoice"
)


@pytest.mark.parametrize("migration", [RENAME, REBUILD])
@pytest.mark.parametrize("migrates_again", [False, True])
def test_a_table_that_was_renamed_since_gives_out_no_id_twice(
    new_shop: NewShop, migration: str, migrates_again: bool
) -> None:
    shop = new_shop()
    node = open_node(shop.config)
    write(node, "CREATE TABLE bill (id INTEGER PRIMARY KEY AUTOINCREMENT)")
    write(node, "INSERT INTO bill DEFAULT VALUES")
    shop.raft("backup")
    with closing(connect(shop.config)) as connection:
        for sql in ("BEGIN IMMEDIATE", *migration.split("; "), "COMMIT"):
            connection.cursor().execute(sql)
    write(node, "INSERT INTO invoice VALUES (NULL), (NULL), (NULL)")
    assert "had other names then" in shop.raft("restore", "--yes")
    if migrates_again:
        write(node, RENAME)
    table = "invoice" if migrates_again else "bill"
    write(node, f"INSERT INTO {table} DEFAULT VALUES")
    assert read(node, f"SELECT id FROM {table}") == [(1,), (5,)]

"""Databases that keep their backups in one place: each removes and restores its own."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from django.core.management.base import CommandError

from django_raftsqlite import dbapi
from django_raftsqlite.core.common.encryption import KeyFile, new_key
from django_raftsqlite.core.node.api import ArchiveConfig, NodeConfig
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.management.text import render
from django_raftsqlite.ops.backups.keeping import find_backups
from django_raftsqlite.ops.backups.manifest import Manifest
from django_raftsqlite.ops.backups.ownership import Owner, OwnerDescription, owner_of
from django_raftsqlite.ops.backups.places import Folder
from tests.support.backups import MANIFEST, command
from tests.support.nodes import eventually, read, write

pytestmark = pytest.mark.slow

NewNode = Callable[..., NodeConfig]


@pytest.fixture
def kept(tmp_path: Path) -> Path:
    """The place that all share."""
    folder = tmp_path / "kept"
    folder.mkdir()
    return folder


@pytest.fixture
def site(tmp_path: Path) -> Iterator[NewNode]:
    """Makes groups of one, each with a row that says whose it is."""
    made: list[NodeConfig] = []

    def make(name: str, *, empty: bool = False, **options: Any) -> NodeConfig:
        (tmp_path / name).mkdir(exist_ok=True)
        config = NodeConfig(
            name=tmp_path / name / "db.sqlite3",
            address="localhost",
            peers=("localhost",),
            durable=False,
            **options,
        )
        made.append(config)
        if not empty:
            write(open_node(config), "CREATE TABLE t (x)")
            write(open_node(config), "INSERT INTO t VALUES (?)", name)
        return config

    yield make
    for config in made:
        close_node(config.name)


def copy(config: NodeConfig, site: NewNode, name: str, archive: ArchiveConfig | None = None) -> NodeConfig:
    """The folder of a stopped node, somewhere else."""
    close_node(config.name)
    shutil.copytree(config.name.parent, config.name.parent.parent / name)
    return site(name, empty=True, archive=archive)


def names(kept: Path) -> set[str]:
    return {each.name for each in find_backups(Folder(kept))}


def back_up(config: NodeConfig, kept: Path, *arguments: str) -> str:
    """The name of the new backup."""
    before = names(kept)
    command(config, "backup", str(kept), *arguments)
    (name,) = names(kept) - before
    return name


def forget(kept: Path, name: str) -> None:
    """Make a backup one of the first release, which did not say whose it was."""
    path = kept / f"{name}.json"
    told = json.loads(path.read_text())
    del told["id"], told["database"]
    path.write_text(json.dumps(told))


def test_keep_removes_backups_of_this_database_only(site: NewNode, kept: Path) -> None:
    """Both are called default, as nearly all are."""
    bakery, museum = site("bakery"), site("museum")
    theirs = back_up(bakery, kept)
    first = back_up(museum, kept)
    second = back_up(museum, kept, "--keep", "1")
    assert names(kept) == {theirs, second}
    assert first not in names(kept)


def test_the_newest_backup_of_this_database_is_restored_and_newer_ones_are_told(site: NewNode, kept: Path) -> None:
    """Another one is to be named."""
    bakery, museum = site("bakery"), site("museum")
    back_up(bakery, kept)
    theirs = back_up(museum, kept)
    path = kept / f"{theirs}.json"
    path.write_bytes(replace(decoded(kept, theirs), time="2999-01-01T00:00:00+00:00").encode())
    assert f"{theirs} is newer" in command(bakery, "restore", str(kept), "--yes")
    assert read(open_node(bakery), "SELECT x FROM t") == [("bakery",)]
    command(bakery, "restore", str(kept / theirs), "--yes")
    assert read(open_node(bakery), "SELECT x FROM t") == [("museum",)]


def decoded(kept: Path, name: str) -> Manifest:
    (found,) = (each.manifest for each in find_backups(Folder(kept)) if each.name == name)
    assert found is not None
    return found


def test_a_database_without_a_backup_there_is_not_replaced_by_another_one(site: NewNode, kept: Path) -> None:
    """The command says what there is."""
    theirs = back_up(site("museum"), kept)
    bakery = site("bakery")
    with pytest.raises(CommandError, match=f"name the one that you want(.|\n)*{theirs}"):
        command(bakery, "restore", str(kept), "--yes")
    assert read(open_node(bakery), "SELECT x FROM t") == [("bakery",)]


def test_an_empty_database_gets_what_is_left_of_a_lost_one(site: NewNode, kept: Path) -> None:
    """Unless there are two that it could be."""
    theirs = back_up(site("museum"), kept)
    new = site("new", empty=True)
    assert theirs in command(new, "restore", str(kept))
    assert read(open_node(new), "SELECT x FROM t") == [("museum",)]
    back_up(site("bakery"), kept)
    with pytest.raises(CommandError, match="it is not clear which backup"):
        command(site("other", empty=True), "restore", str(kept))


def test_its_backups_stay_its_own_after_restores(site: NewNode, kept: Path) -> None:
    """Also after that of another database's content."""
    bakery, museum = site("bakery"), site("museum")
    first, theirs = back_up(bakery, kept), back_up(museum, kept)
    command(bakery, "restore", str(kept / theirs), "--yes")
    second = back_up(bakery, kept)
    command(bakery, "restore", str(kept / first), "--yes")
    assert [owner_of(bakery, "default").whose(decoded(kept, each)) for each in (first, second, theirs)] == [
        OwnerDescription.OWN,
        OwnerDescription.OWN,
        OwnerDescription.OTHER,
    ]
    third = back_up(bakery, kept, "--keep", "1")
    assert names(kept) == {theirs, third}


def test_backups_that_name_no_database_are_listed_restored_and_not_removed(site: NewNode, kept: Path) -> None:
    """Unless they are adopted: then they are counted."""
    bakery = site("bakery")
    old = [back_up(bakery, kept) for _ in range(3)]
    upgraded = site("upgraded")
    for name in old:
        forget(kept, name)
    listed = json.loads(command(upgraded, "backups", str(kept), "--format", "json"))
    assert {(each["name"], each["of"]) for each in listed} == {(name, "not known") for name in old}
    assert old[2] in command(upgraded, "restore", str(kept), "--yes")
    assert read(open_node(upgraded), "SELECT x FROM t") == [("bakery",)]
    new = back_up(upgraded, kept, "--keep", "1")
    assert names(kept) == {*old, new}
    command(upgraded, "backups", str(kept), "--adopt", f"{old[0]}.json", old[1])
    newest = back_up(upgraded, kept, "--keep", "1")
    assert names(kept) == {old[2], newest}


@pytest.mark.parametrize("how", ["without a leader", "adopted"])
def test_a_backup_without_its_key_is_named_unless_it_is_surely_another_sites(site, kept, tmp_path, how) -> None:
    def problems():
        return {each["name"]: each["problem"] for each in json.loads(command(own, "backups", str(kept), *as_json))}

    as_json = "--format", "json"
    own = site("own", archive=ArchiveConfig(lambda: Folder(kept), 0.05, 10**6))
    first = back_up(own, kept)
    other = back_up(site("other", backup_key=KeyFile(tmp_path, new_key())), kept)
    assert problems() == {first: None, other: None}
    if how == "adopted":
        command(own, "backups", str(kept), "--adopt", other)
    else:  # and in an archive that has ended since
        manifest = kept / f"{other}.json"
        manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"database": None, "archive": "0" * 32}))
    assert f"{other} needs the key age1" in problems()[other]
    with pytest.raises(CommandError, match=f"{other} needs the key"):
        command(own, "drill", str(kept))


def test_the_list_finds_what_a_restore_finds_and_an_empty_variable_names_no_directory(site, kept) -> None:
    (within := kept / "raftsqlite/default").mkdir(parents=True)
    name = back_up(own := site("own"), within)
    assert name in command(own, "backups", str(kept))
    for verb in ("backup", "backups", "restore", "drill"):
        with pytest.raises(CommandError, match="is empty"):
            command(own, verb, "")


def test_a_backup_that_the_database_could_not_be_told_of_is_taken_and_stays(site: NewNode, kept: Path) -> None:
    """So it is while somebody's transaction keeps all others from writing."""
    busy = site("busy", timeout=0.5)
    connection = dbapi.connect(busy, node=open_node(busy))
    connection.execute("BEGIN IMMEDIATE")
    connection.execute("DELETE FROM t")
    assert "until it is adopted" in command(busy, "backup", str(kept), "--keep", "1")
    name = back_up(busy, kept, "--keep", "1")
    assert len(names(kept)) == 2
    connection.execute("COMMIT")
    connection.close()
    command(busy, "backups", str(kept), "--adopt", name)
    assert owner_of(busy, "default").whose(decoded(kept, name)) is OwnerDescription.OWN


def test_a_copy_of_a_database_removes_nothing_that_may_be_the_originals(site: NewNode, kept: Path) -> None:
    """Nor the other way round. What each took later than the other's oldest one is surely its own."""
    shop = site("shop")
    shared = [back_up(shop, kept) for _ in range(2)]
    staging = copy(shop, site, "staging")
    theirs = back_up(shop, kept)
    ours = [back_up(staging, kept, "--keep", "1") for _ in range(2)]
    assert names(kept) == {*shared, theirs, ours[1]}
    assert "a copy of this database" in command(shop, "backups", str(kept))
    for _ in range(9):
        write(open_node(shop), "INSERT INTO t VALUES ('later')")
    back_up(shop, kept, "--keep", "1")
    last = back_up(shop, kept, "--keep", "1")
    assert names(kept) == {*shared, theirs, ours[1], last}
    assert f"holds the content of {last}" in command(shop, "restore", str(kept), "--yes")
    command(shop, "backups", str(kept), "--adopt", ours[1])
    newest = back_up(shop, kept, "--keep", "1")
    assert names(kept) == {newest}, "the copy has another place by now"


def test_a_copy_that_archives_into_the_same_storage_is_left_alone_and_never_restored_from(
    site: NewNode, kept: Path
) -> None:
    """Moments of the time before are had from the one archive, later ones from both, though there is one backup."""
    archive = ArchiveConfig(lambda: Folder(kept), 0.05, 10**6)

    def there(config: NodeConfig) -> dict[str, Any]:
        """Wait until all is archived."""
        node = open_node(config)
        index = node.status()["applied_index"]
        told = eventually(
            lambda: found if ((found := node.status()["archive"])["index"] or 0) >= index else None, "it is archived"
        )
        return dict(told)

    def rows(config: NodeConfig, index: int) -> list[str]:
        command(config, "restore", str(kept), "--to-index", str(index), "--yes")
        return [x for (x,) in read(open_node(config), "SELECT x FROM t")]

    shop = site("shop", archive=archive)
    there(shop)
    back_up(shop, kept)
    write(open_node(shop), "INSERT INTO t VALUES ('shared')")
    shared = open_node(shop).status()["applied_index"]
    there(shop)
    staging = copy(shop, site, "staging", archive=archive)
    for number in range(9):
        write(open_node(staging), "INSERT INTO t VALUES (?)", f"staging {number}")
    there(staging)
    close_node(staging.name)
    write(open_node(shop), "INSERT INTO t VALUES ('new')")
    left = eventually(lambda: open_node(shop).status()["archive"]["left"], "the shop has another archive")
    assert there(shop)["name"] != left
    assert "give the copy its own storage" in render("default", open_node(shop).status())
    write(open_node(shop), "INSERT INTO t VALUES ('newer')")
    newest = open_node(shop).status()["applied_index"]
    there(shop)
    assert rows(shop, shared) == ["shop", "shared"]
    assert rows(shop, newest) == ["shop", "shared", "new", "newer"]


def test_a_file_of_another_database_brings_no_claims_on_its_backups(site: NewNode, kept: Path) -> None:
    """Copied over the file of a stopped node. That of the database itself does."""
    bakery, museum = site("bakery"), site("museum")
    theirs, own = back_up(museum, kept), back_up(bakery, kept)
    for file, whose in ((own, OwnerDescription.OWN), (theirs, OwnerDescription.OTHER)):
        close_node(bakery.name)
        shutil.copyfile(kept / file, bakery.name)
        open_node(bakery).status()
        assert owner_of(bakery, "default").whose(decoded(kept, file)) is whose


def test_backups_of_which_nobody_knows_are_taken_for_one_databases_only_where_they_can_be() -> None:
    """The log of one only grows."""

    def old(time: str, index: int) -> Manifest:
        return replace(MANIFEST, time=f"2026-11-{time}T00:00:00+00:00", index=index)

    one = [old("01", 3), old("02", 9)]
    assert Owner("default", empty=False).restorable(one) == one
    assert Owner("default", empty=False).restorable([*one, old("03", 5)]) == []
    assert Owner("other", empty=False).restorable(one) == []


def test_the_archive_tells_that_an_old_backup_is_this_databases() -> None:
    """Its name is random, and known to the log alone."""
    mine, other = (replace(MANIFEST, archive=each * 32) for each in "ab")
    assert Owner("default", archive="a" * 32, empty=False).restorable([mine, other]) == [mine]

"""Disks that go back and folders of elsewhere: members whose logs part take nothing over from each other."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from tests.support.nodes import InProcessNodes, eventually, read, write

ROWS = "SELECT text FROM t ORDER BY rowid"


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[InProcessNodes]:
    made = InProcessNodes(tmp_path, 3, timeout=3.0)
    try:
        made.start()
        made.leader()
        write(made.nodes[0], "CREATE TABLE t (text)")
        write(made.nodes[0], "INSERT INTO t VALUES ('before')")
        made.quiet()
        yield made
    finally:
        made.close()


def move(cluster: InProcessNodes, number: int, to: Path, *, back: bool = False) -> None:
    """Move the files of a stopped node into another folder, or those that are there back."""
    name = cluster.configs[number].name
    here, there = name.parent, to
    if back:
        here, there = to, name.parent
    there.mkdir(exist_ok=True)
    for path in list(here.glob(f"{name.name}*")):
        shutil.move(path, there / path.name)


@pytest.mark.quick
def test_an_old_disk_image_erases_nothing_on_a_member_with_newer_data(trio: InProcessNodes, tmp_path: Path) -> None:
    """Members 0 and 1 acknowledge rows while 2 is away; then 1 gets last night's image, and goes on with 2.

    Both histories count to the same term, so that Raft's own comparison does not tell them apart.
    """
    trio.close()
    image = tmp_path / "image"
    image.mkdir()
    for path in tmp_path.glob("n1.sqlite3*"):
        copy = shutil.copytree if path.is_dir() else shutil.copy2
        copy(path, image / path.name)
    for number in (0, 1):
        trio.restart(number)
    for number in range(30):
        write(trio.nodes[0], "INSERT INTO t VALUES (?)", f"paid {number}")
    trio.settle()
    trio.close()

    move(trio, 1, tmp_path / "newer")
    move(trio, 1, image, back=True)
    for number in (1, 2):
        trio.restart(number)
    for number in range(45):
        write(trio.nodes[2], "INSERT INTO t VALUES (?)", f"late {number}")

    keeper = trio.restart(0)
    eventually(lambda: "two histories" in str(keeper.status()["problem"]), "it says why it is alone")
    eventually(
        lambda: any("diverge after entry" in str(trio.nodes[n].status()["problem"]) for n in (1, 2)),
        "so do the others",
    )
    with pytest.raises(Unavailable, match="two histories"):
        write(keeper, "INSERT INTO t VALUES ('alone')", timeout=1.0)
    write(trio.nodes[1], "INSERT INTO t VALUES ('the others go on')")
    rows = [text for (text,) in read(keeper, ROWS)]
    assert rows == ["before", *(f"paid {number}" for number in range(30))]

    keeper.close()
    move(trio, 0, tmp_path / "decided")
    trio.restart(0)
    eventually(lambda: trio.nodes[0].status()["role"] == "follower", "it begins with nothing")
    trio.settle()
    assert read(trio.nodes[0], ROWS) == read(trio.nodes[1], ROWS)


def test_a_folder_of_another_cluster_at_the_same_addresses_is_refused(trio: InProcessNodes, tmp_path: Path) -> None:
    """A staging site has its machines' addresses from the same range, and somebody copies the wrong folder."""
    trio.close()
    for number in range(3):
        move(trio, number, tmp_path / "first")
    for number in range(3):
        trio.restart(number)
    write(trio.nodes[0], "CREATE TABLE t (text)")
    write(trio.nodes[0], "INSERT INTO t VALUES ('second')")
    trio.quiet()
    trio.close()

    move(trio, 2, tmp_path / "second")
    move(trio, 2, tmp_path / "first", back=True)
    for number in range(3):
        trio.restart(number)
    eventually(lambda: "two histories" in (trio.nodes[2].status()["problem"] or ""), "the stranger is told")
    trio.nodes[2].close()
    eventually(lambda: not trio.nodes[0].status()["problem"], "who is gone is refused no longer")
    trio.restart(2)
    write(trio.nodes[0], "INSERT INTO t VALUES ('more')")
    assert read(trio.nodes[0], ROWS) == [("second",), ("more",)]
    assert read(trio.nodes[2], ROWS) == [("before",)]

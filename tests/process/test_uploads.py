"""Uploads on three real nodes: every machine finds them at once, and a crash leaves a whole file or none."""

from __future__ import annotations

import pytest

from django_raftsqlite.storage.store import ABANDONED_AFTER, CHUNK

from .cluster import ProcessEnded
from .uploads import Generated, checksum

WRITES = 3
SIZE = (WRITES - 1) * CHUNK + 5


@pytest.fixture
def group(new_cluster):
    cluster = new_cluster(module="tests.process.uploads", timeout=30)
    cluster.start(migrate=False)
    cluster[0].call("save", name="creates the tables", size=0)
    return cluster


def test_each_of_a_thousand_uploads_is_found_at_once_on_another_machine(group):
    for number in range(1000):
        name = f"{number}.jpg"
        assert group[number % 3].call("save", name=name, size=2000) == name
        assert group[(number + 1 + number % 2) % 3].call("read", name=name) == checksum(Generated(name, 2000))


def test_a_killed_author_or_leader_leaves_a_whole_file_or_none(group):
    for write, answered in [(1, False), (1, True), (2, False), (2, True), (3, False), (3, True)]:
        name = f"author {write} {answered}"
        node = group.followers()[0]
        author = node.attach()
        author.call("kill_at", write=write, pid=author.pid, answered=answered)
        with pytest.raises(ProcessEnded):
            author.call("save", name=name, size=SIZE)
        possible = {None} if write < WRITES else {checksum(Generated(name, SIZE)), *([] if answered else [None])}
        assert {each.call("read", name=name) for each in group} <= possible

    for write in range(1, WRITES + 1):
        name = f"leader {write}"
        leader, author = group.wait_leader(), group.followers()[0]
        author.call("kill_at", write=write, pid=leader.worker.pid, answered=False)
        assert author.call("save", name=name, size=SIZE, wait=60) == name
        leader.kill()
        leader.start()
        assert {each.call("read", name=name) for each in group} == {checksum(Generated(name, SIZE))}

    whole = WRITES + 1 + (group[0].call("read", name="author 3 False") is not None)
    assert group[1].call("sweep", seconds_later=ABANDONED_AFTER) == [1 + whole, 1 + whole * WRITES]
    group.converge()

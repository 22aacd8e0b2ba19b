"""Uploads on three real nodes: every machine finds them at once, and a crash leaves a whole file or none."""

from __future__ import annotations

from itertools import product

import pytest

from django_raftsqlite.storage.store import ABANDONED_AFTER_SECONDS, CHUNK, WRITTEN_AT_ONCE

from .cluster import ProcessEnded, RemoteError, wait_until
from .uploads import Generated, checksum

WRITES = 3
CHUNKS = (WRITES - 1) * WRITTEN_AT_ONCE + 1
SIZE = (CHUNKS - 1) * CHUNK + 5


@pytest.fixture
def group(new_cluster):
    cluster = new_cluster(module="tests.process.uploads", timeout=30, page_size=65536)
    cluster.start(migrate=False)
    cluster[0].call("save", name="creates the tables", size=0)
    return cluster


@pytest.mark.soak
def test_each_of_a_thousand_uploads_is_found_at_once_on_another_machine(group):
    for number in range(1000):
        name = f"{number}.jpg"
        assert group[number % 3].call("save", name=name, size=2000) == name
        assert group[(number + 1 + number % 2) % 3].call("read", name=name) == checksum(Generated(name, 2000))


@pytest.mark.parametrize("victim", ["author", "leader", "author that leads"])
def test_a_kill_at_any_step_leaves_a_whole_file_or_none(group, victim):
    steps = {f"{step}": step for step in product(range(1, WRITES + 1), (False, True))}
    for name, (write, answered) in steps.items():
        whole = checksum(Generated(name, SIZE))
        leader, follower = group.wait_leader(), group.followers()[0]
        author = follower.attach() if victim == "author" else (follower if victim == "leader" else leader).worker
        killed = leader.worker if victim == "leader" else author
        author.call("kill_at", write=write, pid=killed.pid, answered=answered)
        if victim == "leader":
            assert author.call("save", name=name, size=SIZE, wait=60) == name
            possible = {whole}
        else:
            with pytest.raises(ProcessEnded):
                author.call("save", name=name, size=SIZE)
            possible = {None} if write < WRITES else {whole} if answered else {whole, None}
        assert follower.call("read", name=name) in possible
        if victim != "author":
            leader.kill()
            leader.start()
        assert {each.call("read", name=name) for each in group} <= possible
    stored = sum(group[0].call("read", name=name) is not None for name in steps)
    assert group[1].call("sweep", seconds_later=ABANDONED_AFTER_SECONDS) == [1 + stored, 1 + stored * CHUNKS]
    group.converge()


def test_a_follower_refuses_a_file_for_which_another_follower_has_no_room(group):
    author, full = group.followers()
    full.call("report_free", size=SIZE)
    wait_until("the author has the report", lambda: author.call("least_free") < 2 * SIZE)
    with pytest.raises(RemoteError, match=f"member {full.address} "):
        author.call("save", name="large", size=SIZE)
    assert author.call("sweep", seconds_later=0) == [1, 1]
    assert author.call("save", name="small", size=10) == "small"

"""A machine that was removed, and comes back with an empty disk."""

from __future__ import annotations

import random
import shutil

from tests.support.nodes import cluster, eventually, read, write

MEGABYTES = 8
"""More than the leader sends at once, so the machine learns of its removal before it learns of its return."""


def test_the_removal_of_an_earlier_disk_does_not_stop_a_founder_that_was_added_again(tmp_path):
    with cluster(tmp_path, 3, durable=False) as trio:
        leader, number = trio.nodes[trio.leader()], trio.follower()
        config = trio.configs[number]
        write(leader, "CREATE TABLE t (a)")
        trio.quiet()
        trio.nodes[number].close()
        leader.backend().change_members("remove", config.address, learner=False, timeout=20)
        for seed in range(MEGABYTES):
            write(leader, "INSERT INTO t VALUES (?)", random.Random(seed).randbytes(2**20))
        leader.backend().change_members("add", config.address, learner=False, timeout=20)
        shutil.rmtree(config.folder)
        for path in config.name.parent.glob(f"{config.name.name}*"):
            path.unlink()
        returned = trio.restart(number)

        def roles():
            return {member["role"] for member in leader.status()["members"]}

        eventually(lambda: roles() == {"leader", "follower"}, "the machine votes again")
        assert read(returned, "SELECT count(*) FROM t") == [(MEGABYTES,)]

"""Nodes in the test's process that lose their disk."""

from __future__ import annotations

import shutil
from contextlib import closing, contextmanager
from dataclasses import replace

from .nodes import DEADLINE, InProcessNodes, eventually, write


@contextmanager
def grown_group_without_its_first_disk(folder, count, *, highest=False, **credentials):
    """Node 0 began alone, others joined, and then it lost its disk. It is stopped; its settings are unchanged."""
    with closing(InProcessNodes(folder, count)) as made:
        made.peers = first, *others = tuple(sorted(made.peers, reverse=highest))
        for number, address in enumerate(made.peers):
            way_in = {"peers": (), "join": (first,)} if number else {"peers": (first,)}
            made.configs[number] = replace(made.configs[number], address=address, **way_in, **credentials)
        founder = made.restart(0)
        write(founder, "CREATE TABLE t AS SELECT 1 AS n")
        for number, address in enumerate(others, 1):
            founder.backend().change_members("add", address, learner=False, timeout=DEADLINE)
            made.restart(number)
        eventually(lambda: all(len(made.host(n).view.members.voters) == count for n in range(count)), "all vote")
        made.settle()
        founder.close()
        lose_disk(made.configs[0])
        made.configs[0] = replace(made.configs[0], founding_delay=DEADLINE)
        yield made


def lose_disk(config):
    shutil.rmtree(config.folder)
    lose_database(config)


def lose_database(config):
    for suffix in ("", "-wal", "-shm"):
        config.name.with_name(config.name.name + suffix).unlink(missing_ok=True)

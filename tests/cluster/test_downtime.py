"""The log time after machines were off: it has passed, unless only a wall clock says so."""

import json
from dataclasses import replace

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.node.start.clock_file import NAME
from tests.support.nodes import cluster, eventually, write

DAY_MS = 86_400_000


def reboot_a_day_later(nodes, *numbers):
    for number in numbers:
        nodes.nodes[number].log_time()
    for number in numbers:
        nodes.nodes[number].close()
        path = nodes.configs[number].folder / NAME
        reading = json.loads(path.read_text())
        path.write_text(json.dumps(reading | {"boot": "earlier", "wall": reading["wall"] - DAY_MS}))


def entry_time(node):
    return write(node, "INSERT INTO t VALUES (raftsqlite_time()) RETURNING time").rows[0][0]


def test_the_first_read_and_write_after_a_reboot_of_all_machines_know_of_the_downtime(tmp_path):
    with cluster(tmp_path, 3) as nodes:
        nodes.quiet()
        write(nodes.nodes[0], "CREATE TABLE t(time)")
        reboot_a_day_later(nodes, 0, 1, 2)
        config = nodes.configs[0]
        nodes.configs[0] = replace(config, timeout=0.2)
        with pytest.raises(Unavailable, match="cannot tell what has expired"):
            nodes.restart(0).log_time()
        nodes.nodes[0].close()
        nodes.configs[0] = config
        first, second = nodes.restart(0), nodes.restart(1)
        assert DAY_MS < entry_time(second) <= first.log_time() + 1000 < 2 * DAY_MS
        assert DAY_MS < nodes.restart(2).log_time() < 2 * DAY_MS


def test_a_machine_that_boots_with_a_wall_clock_far_ahead_expires_nothing(tmp_path):
    with cluster(tmp_path, 3) as nodes:
        nodes.quiet()
        write(nodes.nodes[0], "CREATE TABLE t(time)")
        number = nodes.leader()
        before = entry_time(nodes.nodes[number])
        reboot_a_day_later(nodes, number)
        node = nodes.restart(number)
        assert before <= node.log_time() < DAY_MS
        eventually(lambda: node.status()["leader"], "there is a leader")
        assert entry_time(node) < DAY_MS

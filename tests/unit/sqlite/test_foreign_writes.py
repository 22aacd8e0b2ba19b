"""Who changed the main file: after another program's checkpoint the WAL is valid, and after a copy it is not."""

import os
import random
from contextlib import closing

import apsw
import pytest

from django_raftsqlite.sqlite.determinism.connections import open_writer
from django_raftsqlite.sqlite.errors import ForeignWrite
from tests.support.seeds import choose_seed

from .replay import REGISTRARS

pytestmark = pytest.mark.slow

INSERT = "INSERT INTO t VALUES (1)"


def work_at_random(replica, rng):
    """Do what a node does to its own WAL."""
    file = replica.machine.file
    with (
        closing(open_writer(replica.path, REGISTRARS)) as scratch,
        closing(apsw.Connection(str(replica.path))) as reader,
    ):
        scratch.pragma("cache_size", 5)
        steps = [
            lambda: replica.done(INSERT),
            lambda: replica.done(INSERT),
            file.wal.write_back,
            lambda: file.empty_wal(lambda: False),
            file.trim_wal,
            lambda: scratch.execute("BEGIN; INSERT INTO t VALUES (zeroblob(200000)); ROLLBACK"),
            lambda: reader.execute("COMMIT" if reader.in_transaction else "BEGIN; SELECT count(*) FROM t").fetchall(),
        ]
        for step in rng.choices(steps, k=rng.randrange(12)):
            step()
    file.watch.check()


def verdict(replica):
    os.utime(replica.path, ns=(1, 1))  # as any write does, but without waiting for the clock of files
    with pytest.raises(ForeignWrite) as raised:
        replica.machine.file.watch.check_files()
    return raised.value


def test_the_nodes_own_work_never_passes_for_another_programs_checkpoint(make_replica):
    rng = random.Random(choose_seed())
    for _ in range(100):
        replica = make_replica("CREATE TABLE t(x)")
        work_at_random(replica, rng)
        assert verdict(replica).replaced
        replica.machine.close()


def test_another_programs_checkpoint_is_recognised_if_the_wal_has_a_trace_of_it(make_replica):
    """A WAL without frames gets a random salt, so its restarts cannot be counted. The node then stops."""
    rng = random.Random(choose_seed())
    for _ in range(100):
        replica = make_replica("CREATE TABLE t(x)")
        work_at_random(replica, rng)
        frames_before, _ = replica.machine.file.wal.frames()
        checkpoints = [f"PRAGMA wal_checkpoint({mode})" for mode in ("PASSIVE", "RESTART", "TRUNCATE")]
        script = [INSERT, rng.choice(checkpoints), *rng.choices([INSERT, INSERT, *checkpoints], k=rng.randrange(4))]
        with closing(apsw.Connection(str(replica.path))) as other:
            other.execute(";".join(script)).fetchall()
        _, written_back = replica.machine.file.wal.frames()
        assert verdict(replica).edited or frames_before == written_back == 0, script
        replica.machine.close()

"""A database file is judged by its content: checkpoints and times change nothing, but commits and copies do."""

import os
import random
import subprocess
from contextlib import closing

import apsw
import pytest

from django_raftsqlite.core.sqlite.determinism.connections import open_writer
from django_raftsqlite.core.sqlite.errors import ForeignWrite
from django_raftsqlite.core.sqlite.file import checksums
from tests.support.seeds import choose_seed

from .replay import REGISTRARS

pytestmark = pytest.mark.slow

INSERT = "INSERT INTO t VALUES (1)"
CHECKPOINTS = [f"PRAGMA wal_checkpoint({mode})" for mode in ("PASSIVE", "FULL", "RESTART", "TRUNCATE")]


@pytest.fixture(params=["whole", "sampled"])
def replica(request, make_replica, monkeypatch):
    if request.param == "sampled":
        monkeypatch.setattr(checksums, "SAMPLE_BYTES", 16 * 4096)
        monkeypatch.setattr(checksums, "RUN_PAGES", 2)
    return make_replica("CREATE TABLE t(x)", "CREATE TABLE filler AS SELECT 'needle', zeroblob(400000)")


def by_hand(replica, script):
    with closing(apsw.Connection(str(replica.path))) as other:
        other.execute(f"PRAGMA synchronous = OFF; {script}").fetchall()


def cp(source, target):
    subprocess.run(["cp", source, target], check=True)


def work_at_random(replica, rng):
    """Do what a node does to its own WAL, beside another program's checkpoints."""
    file = replica.machine.file
    with (
        closing(open_writer(replica.path, REGISTRARS)) as speculative,
        closing(apsw.Connection(str(replica.path))) as reader,
    ):
        speculative.pragma("cache_size", 5)
        steps = [
            lambda: replica.done(INSERT),
            lambda: replica.done(INSERT),
            file.wal.write_back,
            lambda: file.empty_wal(lambda: False),
            file.trim_wal,
            lambda: replica.done("INSERT INTO t VALUES (randomblob(30000))"),
            lambda: replica.done("DELETE FROM t"),
            lambda: replica.done("VACUUM", solo=True),
            lambda: by_hand(replica, rng.choice(CHECKPOINTS)),
            lambda: speculative.execute("BEGIN; INSERT INTO t VALUES (zeroblob(200000)); ROLLBACK"),
            lambda: reader.execute("COMMIT" if reader.in_transaction else "BEGIN; SELECT count(*) FROM t").fetchall(),
        ]
        for step in rng.choices(steps, k=rng.randrange(20)):
            step()
            assert rng.random() < 0.5 or verdict(replica) is None
    file.watch.check()


def verdict(replica):
    os.utime(replica.path, ns=(1, replica.path.stat().st_mtime_ns + 1))  # the clock of files may be coarse
    try:
        replica.machine.file.watch.check()
    except ForeignWrite as error:
        return "edited" if error.edited else "overwritten"
    return None


def test_an_edit_is_recognised_whatever_checkpoints_surround_it(replica):
    rng = random.Random(choose_seed())
    for _ in range(100):
        work_at_random(replica, rng)
        script = [INSERT, *rng.choices([INSERT, INSERT, *CHECKPOINTS], k=rng.randrange(5))]
        by_hand(replica, ";".join(rng.sample(script, len(script))))
        assert verdict(replica) == "edited", script
        replica.machine.reset()


def test_an_older_copy_is_recognised_and_so_is_the_right_file_when_it_is_back(replica, tmp_path):
    rng = random.Random(choose_seed())
    for _ in range(25):
        cp(replica.path, tmp_path / "older")
        work_at_random(replica, rng)
        replica.done(INSERT)
        by_hand(replica, rng.choice(CHECKPOINTS))
        if rng.random() < 0.5:
            replica.done(INSERT)
        cp(replica.path, tmp_path / "right")
        cp(tmp_path / "older", replica.path)
        assert verdict(replica) == "overwritten"
        cp(tmp_path / "right", replica.path)
        assert verdict(replica) is None


@pytest.mark.parametrize("put", [cp, os.replace])
def test_a_copy_with_one_other_byte_never_passes_for_the_same_file(replica, tmp_path, put):
    file = replica.machine.file
    file.wal.write_back()
    data = bytearray(replica.path.read_bytes())
    data[len(data) // 2] ^= 1
    (tmp_path / "copy").write_bytes(data)
    put(tmp_path / "copy", replica.path)
    if put is cp and not file.watch.checksums.complete:
        assert verdict(replica) is None and file.watch.unsure
    else:
        assert verdict(replica) == "overwritten" and file.watch.find_mismatch()


def test_the_earlier_checksums_of_a_page_take_no_memory_once_the_wal_has_restarted(replica):
    file = replica.machine.file
    file.wal.write_back()
    for _ in range(20):
        replica.done(INSERT)
    file.wal.write_back()
    replica.done("CREATE TABLE other(x)")
    assert max(len(earlier or ()) for _, _, earlier in file.watch.checksums._pages.values()) <= 1

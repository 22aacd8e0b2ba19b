"""Three equal disks fill by ordinary writes: the cluster refuses in time, and deleting lets it write again.

The disks have 32 MB. `make full-disks` runs the same tests with 200 MB (DISK_MEGABYTES) and smaller rows.
"""

from __future__ import annotations

import json
import os
import subprocess

import pytest

from .cluster import RemoteError, until_accepted, wait_until

MB = 1000 * 1000
DISK = int(os.environ.get("DISK_MEGABYTES", "32")) * MB
USABLE = DISK - 12 * MB
"""The disk without what the Raft log's files and the reserves take, however small the database is."""
ROW = int(os.environ.get("ROW_BYTES", "20000"))
FULL = "database or disk is full"
LONG = 1200

pytestmark = pytest.mark.timeout(LONG)


@pytest.fixture
def cluster(new_cluster):
    made = new_cluster(module="tests.process.filling_disks", timeout=60)
    disks = []
    try:
        for node in made:
            disk = node.folder / "disk"
            disk.mkdir()
            command = ["mount", "-t", "tmpfs", "-o", f"size={DISK},mode=0700", "tmpfs", str(disk)]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode:
                pytest.skip(f"no tmpfs can be mounted here: {done.stderr.strip()}")
            disks.append(disk)
            node.keep_in(disk)
        made.start(migrate=False)
        made[0].call("sql", text="CREATE TABLE note(id INTEGER PRIMARY KEY, body BLOB)")
        made[0].call("sql", text="CREATE TABLE history(what)")
        yield made
    finally:
        made.destroy()
        for disk in disks:
            subprocess.run(["umount", "--lazy", str(disk)], check=False)


def fill(cluster, verb, size):
    """Write until next to nothing is accepted. Return the number of writes, and the last errors.

    All nodes write at once. Near the end, simultaneous writes can crowd each other out although one of them would
    fit, so a single writer takes the rest.
    """
    total = 0
    for writers, options in ((list(cluster), {}), ([cluster[0]], {"threads": 1})):
        count, errors = fill_from(cluster, writers, verb, size=size, **options)
        total += count
    print(f"{total * size / MB:.0f} MB in {total} writes; {errors[0]}; {spaces(cluster)}")
    return total, errors


def fill_from(cluster, writers, verb, **options):
    total = 0
    while True:
        wait_until("all members have reported", lambda: all(space.get("pending") == 0 for space in spaces(cluster)))
        results = [each.result(LONG) for each in [node.worker.send(verb, **options) for node in writers]]
        errors = [error for _, errors in results for error in errors]
        assert all(FULL in error or error.startswith("NoRoom") for error in errors), errors
        total += sum(count for count, _ in results)
        if sum(count for count, _ in results) * options["size"] < DISK / 200:
            return total, errors


def spaces(cluster):
    return [member["space"] for member in cluster.leader().status()["members"]]


def assert_nobody_suffered(cluster, table, rows):
    for node in cluster:
        count = f"SELECT count(*) FROM {table}"
        wait_until(f"{node} has all rows", lambda: node.call("sql", text=count) == [[rows]])  # noqa: B023
        assert node.call("not_ready") is None
        log = node.log.read_text()
        assert not any(word in log for word in ("is stuck", "stopped itself", "aborted")), log


def assert_commands_work(cluster):
    def raft(*words):
        return cluster[1].call("raft", words=words, wait=LONG)

    status = json.loads(raft("status", "--format", "json"))
    assert len(status["members"]) == 3
    for verb in ("transactions", "locks", "verify", "snapshot"):
        assert raft(verb)
    assert "is a learner" in raft("add", "127.0.0.1:1", "--learner")
    assert "no longer a member" in raft("remove", "127.0.0.1:1")
    successor = cluster.followers()[0].address
    assert f"{successor} leads the cluster" in raft("transfer", successor)


def test_small_inserts_are_refused_in_time_and_resume_when_rows_are_deleted(cluster):
    rows, errors = fill(cluster, "fill_by_inserts", ROW)
    assert rows * ROW > USABLE / 4
    assert all(error.startswith("Unavailable") and "MiB free" in error for error in errors)
    assert sum(node.address in errors[0] for node in cluster) >= 2
    assert_nobody_suffered(cluster, "note", rows)
    cluster[2].call("lock")
    assert_commands_work(cluster)
    for _ in range(10):
        rows -= cluster[1].call("delete_rows", rows=rows // 40)
    for node in cluster:
        until_accepted("writes resume", lambda: node.call("insert", size=ROW), "Unavailable")  # noqa: B023
    more, _ = fill(cluster, "fill_by_inserts", ROW)
    assert more > rows / 10
    assert_nobody_suffered(cluster, "note", rows + 3 + more)


def test_an_import_that_does_not_fit_is_refused_and_leaves_room_for_smaller_ones(cluster):
    author, rows = cluster.followers()[0], 0
    for share in (0.3, 0.6, 1.1):
        with pytest.raises(RemoteError, match=FULL):
            author.call("import_rows", rows=int(share * DISK / ROW), size=ROW, wait=LONG)
        until_accepted("writes resume", lambda: author.call("insert", size=ROW), "Unavailable")
        rows += 1
    smaller = DISK // 12 // ROW
    until_accepted("it fits", lambda: author.call("import_rows", rows=smaller, size=ROW, wait=LONG), "Unavailable")
    assert_nobody_suffered(cluster, "note", rows + smaller)


def test_imports_that_were_refused_one_after_another_do_not_crowd_out_the_next(cluster):
    author = cluster.followers()[0]
    for share in (0.3, 0.6, 1.1):
        with pytest.raises(RemoteError, match=FULL):
            author.call("import_rows", rows=int(share * DISK / ROW), size=ROW, wait=LONG)
    smaller = DISK // 12 // ROW
    author.call("import_rows", rows=smaller, size=ROW, wait=LONG)
    assert_nobody_suffered(cluster, "note", smaller)


def test_uploads_are_refused_in_time_and_resume_when_files_are_swept(cluster):
    size = DISK // 40
    files, errors = fill(cluster, "fill_by_uploads", size)
    assert files * size > USABLE / 5
    assert all(error.startswith("NoRoom") for error in errors)
    assert_nobody_suffered(cluster, "raftsqlite_files", files)
    assert cluster[1].call("delete_files", count=4) == 4
    until_accepted("uploads resume", lambda: cluster[2].call("save", name="again", size=size), "NoRoom")
    assert_nobody_suffered(cluster, "raftsqlite_files", files - 3)

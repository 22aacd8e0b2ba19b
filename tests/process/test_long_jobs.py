"""A long job beside visitors on three nodes, while its process, its host or the leader fails."""

from __future__ import annotations

import itertools
import signal
import threading
import time
from contextlib import contextmanager, suppress

import pytest

from tests.support.deadlines import scaled
from tests.support.marks import soak

from .cluster import ProcessEnded, RemoteError, until_accepted, wait_until

LOCKS_MAY_EXPIRE = {"TransactionConflict", "Unavailable", "HostLost", "LeaseTimeout"}


@contextmanager
def visitors(workers):
    """Add events to the job's table from each worker, and yield those that each was told are stored."""
    acknowledged, enough = {worker: [] for worker in workers}, threading.Event()

    def visit(worker):
        for number in itertools.count():
            with suppress(RemoteError, ProcessEnded):
                worker.call("create", "visitor", text=(text := f"visit {worker.pid} {number}"))
                acknowledged[worker].append(text)
            if enough.wait(0.05):
                return

    threads = [threading.Thread(target=visit, args=(worker,)) for worker in workers]
    for thread in threads:
        thread.start()
    try:
        yield acknowledged
    finally:
        enough.set()
        for thread in threads:
            thread.join()


def pause(worker, seconds):
    worker.pause()
    time.sleep(seconds)
    worker.signal(signal.SIGCONT)


@pytest.mark.parametrize("fault", [soak("none"), "job", "host", "leader", "pause of 2 s", soak("pause of 10 s")])
def test_a_job_commits_whole_or_not_at_all_and_no_visitors_write_is_lost(new_cluster, fault):
    cluster = new_cluster(election_timeout=scaled(0.5))
    cluster.start()
    leader, (host, other) = cluster.wait_leader(), cluster.followers()
    job = host.attach()
    with visitors([leader.worker, other.worker]) as acknowledged:

        def visitors_pass():
            wanted = len(acknowledged[other.worker]) + 3
            wait_until("visitors write", lambda: len(acknowledged[other.worker]) >= wanted, scaled(30))

        saving = job.send("save_until_told")
        wait_until("the job is large", lambda: job.call("saves", "observer") > 600, scaled(60))
        visitors_pass()
        assert not saving.done()
        if fault.startswith("pause"):
            pause(job, int(fault.split()[2]))
        elif fault != "none":
            {"job": job, "host": host, "leader": leader}[fault].kill()
        visitors_pass()
        with suppress(ProcessEnded):
            job.call("stop_saving", "observer")
        error = saving.exception(scaled(60))
        visitors_pass()
    print(f"{fault}: {error!r}")
    if fault in {"none", "pause of 2 s"}:
        assert error is None
    assert error is None or fault == "job" or error.kind in LOCKS_MAY_EXPIRE
    if fault == "leader":
        leader.start()
    until_accepted("the copies are equal", lambda: other.call("raft", words=["verify"]), "CommandError")
    texts = other.call("texts")
    assert len(texts) == len(set(texts))
    assert sum(text.startswith("job ") for text in texts) == (0 if error else saving.result())
    assert set(texts) >= set(itertools.chain(*acknowledged.values()))

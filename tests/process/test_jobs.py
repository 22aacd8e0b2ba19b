"""The worker of django-tasks-db on three nodes: each task runs once, and no worker ends for an error."""

from __future__ import annotations

import os
import random
import signal
import time
from collections import Counter
from pathlib import Path

import pytest

from tests.support.deadlines import scaled
from tests.support.printing import Printing

from .cluster import Cluster, ClusterNode, check_files, pause, wait_until
from .conftest import NewCluster
from .job_workers import DEADLINE, SOAK, numbers, queue_site

pytest.importorskip("django_tasks_db")

TASKS = 1000 if SOAK else 40
TASKS_UNDER_FAULTS = int(os.environ.get("RAFTSQLITE_TASKS", "10000" if SOAK else "60"))
WORKERS = 2  # of each node
LEASE = 3
STATUSES = "SELECT status, count(*) FROM django_tasks_database_dbtaskresult GROUP BY status"


def start(node: ClusterNode, *words: str) -> Printing:
    return queue_site(node).start(*words, own_session=True)


@pytest.fixture
def cluster(request: pytest.FixtureRequest, new_cluster: NewCluster) -> Cluster:
    """Nodes with the tables of the queue. Nobody waits or is idle for so long, however busy the machine is."""
    cluster = new_cluster(getattr(request, "param", 3), timeout=60, lease_timeout=60, election_timeout=3)
    cluster.start(migrate=False)
    queue_site(cluster[0]).manage("migrate", "--run-syncdb", "--verbosity=0", "django_tasks_database")
    cluster.converge()
    return cluster


@pytest.mark.soak
def test_each_task_runs_once_and_every_worker_goes_on(cluster: Cluster, tmp_path: Path) -> None:
    place = tmp_path / "done"
    workers = [
        start(node, "db_worker", "--interval=0.05", "--no-startup-delay") for node in cluster for _ in range(WORKERS)
    ]
    for worker in workers:
        worker.wait_for("Starting worker")
    code = f"from tests.process.jobs import enqueue; enqueue({TASKS}, {str(place)!r})"
    queue_site(cluster[1]).shell(code)
    wait_until("all tasks have run", lambda: len(numbers(place)) >= TASKS, DEADLINE)
    assert [worker.end(signal.SIGTERM) for worker in workers] == [0] * len(workers), cluster.tails()
    print(Counter(sum("state=SUCCESSFUL" in line for line in worker.lines) for worker in workers))
    assert sorted(numbers(place)) == list(range(TASKS))
    for worker in workers:
        assert not [line for line in worker.lines if "Traceback" in line or "state=FAILED" in line], worker.lines
    cluster.converge()


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_task_whose_worker_was_killed_runs_again(cluster: Cluster, tmp_path: Path) -> None:
    """Finished tasks do not, and a task that misbehaves fails without taking its worker down."""
    place = tmp_path / "done"
    worker = "raft", "worker", "--lease=2"
    code = (
        "from tests.process.jobs import *; "
        "leave.enqueue(); return_nan.enqueue(); raise_surrogate.enqueue(); leave_transaction_open.enqueue(); "
        f"enqueue(5, {str(place)!r}); note_twice.enqueue(9, {str(place)!r}, 3600)"
    )
    queue_site(cluster[0]).shell(code)
    queue_site(cluster[0]).manage(*worker, "--batch", "--queue-name=mail")
    assert not numbers(place)
    first = start(cluster[0], *worker)
    wait_until("the last task has begun", lambda: 9 in numbers(place), DEADLINE)
    second = start(cluster[0], *worker)
    first.end(signal.SIGKILL)
    wait_until("it has begun again", lambda: numbers(place).count(9) == 2, DEADLINE)
    second.end(signal.SIGKILL)
    assert dict(cluster[0].call("sql", query=STATUSES)) == {"FAILED": 4, "RUNNING": 1, "SUCCESSFUL": 5}
    assert sorted(numbers(place)) == [0, 1, 2, 3, 4, 9, 9]
    assert "SystemExit: done" in first.lines, "the log has the traceback"


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_task_of_another_release_waits_for_a_worker_that_has_it_but_not_for_ever(cluster: Cluster) -> None:
    def sql(query: str) -> list[list[str]]:
        return cluster[0].call("sql", query=query.format("django_tasks_database_dbtaskresult"))

    code = "from tests.process.jobs import *; leave.enqueue(); tick.enqueue(new=1); note.enqueue(1, None)"
    queue_site(cluster[0]).shell(code)
    sql("UPDATE {} SET task_path = 'shop.new' WHERE task_path = 'tests.process.jobs.leave'")
    queue_site(cluster[0]).manage("raft", "worker", "--batch")
    assert dict(sql(STATUSES)) == {"READY": 2, "FAILED": 1}, "a TypeError within a task is a failure"

    sql("UPDATE {} SET task_path = 'tests.process.jobs.tick', traceback = 'unknown_since=1' WHERE status = 'READY'")
    queue_site(cluster[0]).manage("raft", "worker", "--max-tasks=2")
    assert dict(sql(STATUSES)) == {"SUCCESSFUL": 1, "FAILED": 2}


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_batch_worker_does_not_exit_while_tasks_are_locked(cluster: Cluster, tmp_path: Path) -> None:
    """Behind a long transaction, a claim comes back empty although tasks are ready."""
    place = tmp_path / "done"
    code = f"""
from django.core.management import call_command
from django_raftsqlite.jobs.worker import Worker
from tests.process.jobs import enqueue
enqueue(1, {str(place)!r})
Worker._claim = lambda self, *_, real=Worker._claim: setattr(type(self), "_claim", real)
call_command("raft", "worker", "--batch")
"""
    queue_site(cluster[0]).shell(code)
    assert numbers(place) == [0]


WORKER = "raft", "worker", "--lease=2"
TASK = "SELECT status, traceback, json_array_length(worker_ids) FROM django_tasks_database_dbtaskresult"


def shell(cluster: Cluster, code: str) -> None:
    queue_site(cluster[0]).shell(f"from tests.process.jobs import *\n{code}")


def only_task(cluster: Cluster) -> tuple[str, str, int]:
    ((status, traceback, claims),) = cluster[0].call("sql", query=TASK)
    return status, traceback, claims


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_task_that_kills_its_workers_fails_after_its_attempts(cluster: Cluster) -> None:
    shell(cluster, "crash.enqueue()")
    workers = [start(cluster[0], *WORKER, "--attempts=2") for _ in range(3)]
    wait_until("the task has failed", lambda: only_task(cluster)[0] == "FAILED", DEADLINE)
    _, traceback, claims = only_task(cluster)
    assert claims == 2 and "WorkerLost: 2 workers died" in traceback
    assert sorted(worker.end(signal.SIGTERM) for worker in workers) == [-signal.SIGKILL, -signal.SIGKILL, 0]


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_worker_that_was_only_paused_uses_up_no_attempt(cluster: Cluster, tmp_path: Path) -> None:
    """It was taken for dead, and its task for failed. Its success counts all the same."""
    place, go = tmp_path / "begun", tmp_path / "go"
    shell(cluster, f"wait_for_file.enqueue({str(place)!r}, {str(go)!r})")
    first = start(cluster[0], *WORKER)
    wait_until("the task has begun", lambda: numbers(place) == [1], DEADLINE)
    pause(first.pid)
    start(cluster[0], *WORKER, "--attempts=1")
    wait_until("the task has failed", lambda: only_task(cluster)[0] == "FAILED", DEADLINE)
    go.touch()
    os.kill(first.pid, signal.SIGCONT)
    wait_until("the task has succeeded", lambda: only_task(cluster) == ("SUCCESSFUL", "", 1), DEADLINE)


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_claim_whose_answer_was_lost_uses_up_no_attempt(cluster: Cluster, tmp_path: Path) -> None:
    place = tmp_path / "done"
    code = f"""
from django.core.management import call_command
from django_raftsqlite.errors import CommitOutcomeUnknown
from django_raftsqlite.jobs.worker import Worker
def unanswered(self, *arguments, real=Worker._claim, error=CommitOutcomeUnknown):
    type(self)._claim = real
    real(self, *arguments)
    raise error("no answer")
Worker._claim = unanswered
note.enqueue(1, {str(place)!r})
call_command("raft", "worker", "--batch", "--attempts=1")
"""
    shell(cluster, code)
    assert (only_task(cluster), numbers(place)) == (("SUCCESSFUL", "", 2), [1])


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_task_that_holds_the_interpreter_lock_for_several_leases_runs_once(
    cluster: Cluster, tmp_path: Path
) -> None:
    place, lease = tmp_path / "begun", scaled(2)
    for _ in range(2):
        start(cluster[0], *WORKER, f"--lease={lease}")
    shell(cluster, f"hold_interpreter.enqueue({str(place)!r}, {int(3.5 * lease)})")
    wait_until("the task has ended", lambda: only_task(cluster)[0] == "SUCCESSFUL", DEADLINE)
    assert numbers(place) == [1]


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_pool_can_be_terminated_and_a_second_signal_fails_the_task(cluster: Cluster, tmp_path: Path) -> None:
    place = tmp_path / "begun"
    shell(cluster, f"abandon_pool.enqueue(); note_twice.enqueue(1, {str(place)!r}, 3600)")
    worker = start(cluster[0], *WORKER)
    wait_until("the second task has begun", lambda: numbers(place) == [1], DEADLINE)
    os.kill(worker.pid, signal.SIGQUIT)
    worker.end(signal.SIGTERM)
    assert dict(cluster[0].call("sql", query=STATUSES)) == {"FAILED": 1, "SUCCESSFUL": 1}
    assert any("stopped by a second signal" in line for line in worker.lines)


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_the_queued_writes_of_a_tasks_forked_child_are_stored(cluster: Cluster) -> None:
    cluster[0].call("sql", query="CREATE TABLE forked (x)")
    shell(cluster, "queue_a_write_in_a_child.enqueue()")
    queue_site(cluster[0]).manage(*WORKER, "--batch")
    assert [*map(tuple, cluster[0].call("sql", query="SELECT x FROM forked"))] == [(1,)]


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_second_signal_fails_the_task_whichever_thread_receives_it(cluster: Cluster) -> None:
    shell(cluster, "sleep_while_another_thread_gets_signals.enqueue()")
    start(cluster[0], *WORKER).wait()
    assert dict(cluster[0].call("sql", query=STATUSES)) == {"FAILED": 1}


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_queues_are_named_as_for_db_worker(cluster: Cluster, tmp_path: Path) -> None:
    place = tmp_path / "done"
    code = f"""
import pytest
from django.core.management import CommandError, call_command
with pytest.raises(CommandError, match="there is no queue 'mial'.* has default, mail, slow"):
    call_command("raft", "worker", "--batch", "--queue-name=default,mial")
for options in ["--queue-name=mail, default"], ["--queue-name=*", "--exclude-queues=mail,slow"], []:
    for number, queue in enumerate(["default", "mail", "slow"], 1):
        note.using(queue_name=queue).enqueue(number, {str(place)!r})
    call_command("raft", "worker", "--batch", *options)
    note.call(0, {str(place)!r})
"""
    shell(cluster, code)
    assert numbers(place) == [1, 2, 0, 1, 0, 3, 2, 3, 1, 2, 3, 0]


class Crew:
    """The workers of all nodes, in whose places others start when they are killed."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self.at_work: list[tuple[ClusterNode, Printing]] = []
        self.killed: Counter[str] = Counter()
        self.lines: list[str] = []
        for node in cluster:
            for _ in range(WORKERS):
                self._start(node)

    def _start(self, node: ClusterNode) -> None:
        self.at_work.append((node, start(node, "raft", "worker", f"--lease={LEASE}")))

    def kill(self, kind: str) -> None:
        """kill -9 of a worker, or of the process that hosts a node, which may be a worker; or the leader's."""
        if kind == "worker":
            node, worker = self._rng.choice(self.at_work)
            self._replace(node, worker)
        else:
            leader = self._cluster.leader() if kind == "leader" else None
            node = leader or self._rng.choice(self._cluster.nodes)
            status = node.status()
            host = status["host"]["pid"] if status else None
            if node.worker is not None and node.worker.pid == host:
                node.kill()
                time.sleep(self._rng.uniform(0, 0.5))
                node.start()
            elif of_host := [worker for _, worker in self.at_work if worker.pid == host]:
                self._replace(node, *of_host)
                kind += ", a worker"
            else:
                return
        self.killed[kind] += 1

    def _replace(self, node: ClusterNode, worker: Printing) -> None:
        self.at_work.remove((node, worker))
        worker.end(signal.SIGKILL)
        self.lines += worker.lines
        self._start(node)

    def end(self) -> None:
        """Those that were not killed end without an error."""
        for _, worker in self.at_work:
            assert worker.end(signal.SIGTERM) == 0, worker.output
            self.lines += worker.lines


@pytest.mark.timeout(1800)
def test_whoever_is_killed_each_task_runs_and_is_marked(cluster: Cluster, rng: random.Random, tmp_path: Path) -> None:
    """Workers, hosts and leaders. A worker that waits for tasks writes nothing but the renewals of its lock."""
    place, told = tmp_path / "done", tmp_path / "told"
    began = time.monotonic()
    crew = Crew(cluster, rng)
    code = (
        "from tests.process.jobs import enqueue_and_tell; "
        f"enqueue_and_tell({TASKS_UNDER_FAULTS}, {str(place)!r}, {str(told)!r})"
    )
    client = start(cluster[1], "shell", "--command", code)
    wait_until("the first tasks have run", lambda: numbers(place), DEADLINE)
    crew.kill("leader")
    while SOAK and len(numbers(place)) < TASKS_UNDER_FAULTS * 0.9:
        time.sleep(rng.uniform(1, 10))
        crew.kill(rng.choice(["worker", "worker", "host", "leader"]))
    assert client.wait() == 0, client.lines

    wait_until("all have ended", lambda: len(cluster[0].call("sql", query=STATUSES)) == 1, DEADLINE, every=0.2)
    ((status, count),) = cluster[0].call("sql", query=STATUSES)
    acknowledged, ran = set(numbers(told)), Counter(numbers(place))
    print(f"{len(acknowledged)} acknowledged, {count} {status}, {ran.total() - len(ran)} ran again, ", end="")
    print(f"in {time.monotonic() - began:.0f} s; killed: {dict(crew.killed)}")
    assert status == "SUCCESSFUL"
    assert count == len(ran)
    assert not acknowledged - ran.keys()

    before, began = cluster.converge()["applied_index"], time.monotonic()
    time.sleep(10 if SOAK else 2)
    after, seconds = cluster.converge()["applied_index"], time.monotonic() - began
    renewals = len(crew.at_work) * (seconds * 3 / LEASE + 1)
    print(f"{after - before} entries in {seconds:.1f} s without a task, of which {renewals:.0f} may renew locks")
    assert after - before <= renewals

    crew.end()
    assert not [line for line in crew.lines if "rolled back" in line or "Traceback" in line], crew.lines
    cluster.converge()
    check_files(cluster.nodes)

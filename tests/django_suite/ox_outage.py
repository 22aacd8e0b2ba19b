"""A test of django-ox on three nodes, set up as in docs/jobs.md.

`make third-party` runs this test, because django-ox needs Python 3.12.
"""

from __future__ import annotations

import signal
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from django.conf import settings

from tests.process.cluster import Cluster, wait_until
from tests.process.job_workers import numbers, queue_site

settings.configure(DATABASES={"default": {}})  # The report of the run reads this setting.

TASKS = 60
OUTAGE = 8.0
ADMIN = """
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse
client = Client(SERVER_NAME="localhost")
client.force_login(User.objects.create_superuser("ada"))
assert b"fail_twice" in client.get(reverse("admin:django_ox_oxtask_changelist"), {"q": "fail_twice"}).content
"""


@pytest.mark.timeout(280)
def test_retries_schedules_and_the_admin_work_and_an_outage_loses_no_task(tmp_path: Path) -> None:
    done, tries = tmp_path / "done", tmp_path / "tries"
    with ExitStack() as stack:
        cluster = Cluster(tmp_path / "group", 3, election_timeout=2)
        stack.callback(cluster.destroy)
        # The workers only attach, so killing a host process takes that node down.
        sites = [queue_site(node, "ox_settings", host=False) for node in cluster]
        cluster.start(migrate=False)
        sites[0].manage("migrate", "--verbosity=0")
        cluster.converge()
        code = (
            f"from tests.process.jobs import *; fail_twice.enqueue({str(tries)!r}); "
            f"[note_twice.enqueue(number, {str(done)!r}, 0.2) for number in range(1, {TASKS + 1})]"
        )
        sites[0].shell(code)
        workers = [site.start("ox_worker", "--interval=0.2", own_session=True) for site in sites]
        wait_until("tasks are running", lambda: len(numbers(done)) > 10, 60)
        cluster[1].kill()
        cluster[2].kill()
        time.sleep(OUTAGE)  # The outage lasts longer than the timeout of a write.
        cluster[1].start()
        cluster[2].start()

        def count(condition: str) -> int:
            return cluster[0].call("sql", query=f"SELECT count(*) FROM django_ox_oxtask WHERE {condition}")[0][0]

        ours = "status = 'SUCCESSFUL' AND instr(task_path, 'tick') = 0"
        wait_until("all tasks have succeeded", lambda: count(ours) == TASKS + 1, 120)
        assert set(numbers(done)) == {*range(-TASKS, TASKS + 1)} - {0}
        assert len(numbers(tries)) >= 3
        wait_until("the schedule has run", lambda: count("status = 'SUCCESSFUL' AND instr(task_path, 'tick')"), 130)
        assert [worker.end(signal.SIGTERM) for worker in workers] == [0, 0, 0]
        minutes = "SELECT substr(enqueued_at, 1, 16) FROM django_ox_oxtask WHERE instr(task_path, 'tick')"
        assert count("instr(task_path, 'tick')") <= len({row[0] for row in cluster[0].call("sql", query=minutes)}) + 1
        sites[0].shell(ADMIN)

"""A project starts whatever its applications do in ``ready()``."""

from __future__ import annotations

import re
import signal
from contextlib import contextmanager

import pytest

from tests.support.ports import free_ports
from tests.support.sites import Site

FILES = {
    "settings.py": """
import os
SECRET_KEY = "x"
INSTALLED_APPS = os.environ["APPS"].split()
DATABASES = {
    alias: {"ENGINE": "django_raftsqlite", "NAME": f"{alias}.sqlite3", "OPTIONS": {"host": False, "timeout": WAIT}}
    for alias in ("default", "other")
}
""",
    "early.py": """
from django.apps import AppConfig
from django.db import OperationalError, connections

class Queries(AppConfig):
    name = "early"

    def ready(self):
        for connection in connections.all():
            connection.cursor().execute("SELECT 1")

class Tries(Queries):
    def ready(self):
        try:
            super().ready()
        except OperationalError:
            pass
""",
}
DJANGO = ["-m", "django"]


@pytest.fixture
def run(tmp_path):
    """Runs Python in a project with these applications, until the block ends."""

    @contextmanager
    def running(apps, *arguments, wait=30):
        files = {name: text.replace("WAIT", str(wait)) for name, text in FILES.items()}
        with Site(tmp_path, files=files, environment={"APPS": apps}) as site:
            yield (process := site.start_python("-u", *arguments))
            process.end(signal.SIGTERM)

    return running


def hosts(process):
    process.wait_for("^hosting|waiting to take over")
    assert "waiting to take over" not in re.split("(?m)^hosting", process.output)[0]


def test_a_query_in_ready_does_not_keep_raft_serve_from_starting(run):
    with run("early.Queries django_raftsqlite", *DJANGO, "raft", "serve", "--", "sleep", "100") as process:
        hosts(process)


def test_nor_raft_node_which_then_leaves_other_databases_to_their_own_hosts(run):
    with run("early.Queries django_raftsqlite", *DJANGO, "raft", "node") as process:
        hosts(process)
        with run("early.Queries django_raftsqlite", *DJANGO, "raft", "node", "--database", "other") as other:
            hosts(other)


def test_nor_a_raft_node_that_the_command_line_does_not_show(run):
    script = "import django; django.setup(); django.core.management.call_command('raft', 'node')"
    with run("early.Tries django_raftsqlite", "-c", f"import django.core.management; {script}", wait=1) as process:
        hosts(process)


AFTER_THE_MAIN_THREAD = """
import sys, threading, django
from django.conf import settings
from django.db import connection

options = {"node": sys.argv[1], "peers": [sys.argv[1]], "secret": "only the members of this test know it"}
settings.configure(DATABASES={"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3", "OPTIONS": options}})
django.setup()

def work():
    threading.main_thread().join()
    connection.cursor().execute("CREATE TABLE late(id INTEGER PRIMARY KEY)")
    print("written")

threading.Thread(target=work).start()
"""


def test_a_thread_opens_a_member_after_the_main_thread_has_ended(run):
    with run("", "-c", AFTER_THE_MAIN_THREAD, f"localhost:{free_ports(1)[0]}") as process:
        process.wait_for("^written")

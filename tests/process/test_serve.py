"""``manage.py raft serve`` as a real process, on one machine with two groups."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import psutil
import pytest

from tests.support.ports import free_ports
from tests.support.printing import Printing
from tests.support.processes import alive
from tests.support.sites import Site

from .cluster import wait_until

SETTINGS = """
from pathlib import Path

SECRET_KEY = "x" * 50
INSTALLED_APPS = ["django_raftsqlite"]
DATABASES = {
    "default": {"ENGINE": "django_raftsqlite", "NAME": Path("db.sqlite3"), "OPTIONS": {"functions": "sql.register"}},
    "other": {"ENGINE": "django_raftsqlite", "NAME": "other.sqlite3"},
}
"""
WEB = """
import os, signal, subprocess, sys, time

import django

django.setup()
from django.db import connections


def stop(number, frame):
    for connection in connections.all():
        connection.cursor().execute("CREATE TABLE IF NOT EXISTS stops(pid)").execute("INSERT INTO stops VALUES (1)")
    print("wrote after", signal.Signals(number).name)
    stopping.append(number)


stopping = []
signal.signal(signal.SIGTERM, signal.SIG_IGN if "stubborn" in sys.argv else stop)
for connection in connections.all():
    connection.cursor().close()
worker = subprocess.Popen(["sleep", "600"])
print("web", "old", os.getpid(), worker.pid)
while not stopping:
    time.sleep(0.02)
"""


FILES = {
    "conf.py": SETTINGS,
    "web.py": WEB,
    "sql.py": "from maths import f\ndef register(db): db.create_function('f', 1, f)\n",
    "maths.py": "def f(x): return 2 * x\n",
}


def new_site(folder: Path) -> Site:
    return Site(folder, "conf", files=FILES, environment={"PYTHONDONTWRITEBYTECODE": "1"}, deadline=60)


def hosts(site: Site) -> set[int]:
    asked = [site.start("raft", "status", "--format", "json", "--database", alias) for alias in ("default", "other")]
    return {json.loads(each.finish())["host"]["pid"] for each in asked}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with new_site(tmp_path) as site:
        yield site


def web_of(serve: Printing, since: int = 0) -> tuple[int, int]:
    """The ids of the web server that starts next, and of the process that it starts."""
    _, _, web, worker = serve.wait_for(r"^web \w+ \d+ \d+", since=since).split()
    return int(web), int(worker)


def test_a_dead_child_is_restarted_and_a_stop_ends_the_children_before_the_nodes(site: Site) -> None:
    serve = site.start("raft", "serve", "--", "python", "web.py")
    web, worker = web_of(serve)
    if sys.platform == "linux":
        own, childs = (int(Path(f"/proc/{pid}/oom_score_adj").read_text()) for pid in (serve.pid, web))
        assert childs > own or own == 1000
    second = site.start("raft", "serve", "--", "python", "web.py")
    assert second.wait() == 1
    assert f"already running for {site.folder / 'db.sqlite3'}, as process {serve.pid}" in second.lines[-1]

    since = len(serve.lines)
    os.kill(web, signal.SIGKILL)
    assert web_of(serve, since)[0] != web
    assert f"web (pid {web}) was ended by SIGKILL; it is restarted in 0.5 s" in serve.lines
    assert not alive(worker)

    assert serve.end(signal.SIGTERM) == 0
    assert serve.lines[-2:] == ["wrote after SIGTERM", "stopped hosting localhost, localhost"]
    assert serve.lines.count("wrote after SIGTERM") == 1


def test_a_reload_replaces_the_children_unless_the_new_code_cannot_share_the_nodes(site: Site) -> None:
    serve = site.start("raft", "serve", "--", "python", "web.py")
    old, _ = web_of(serve)
    site.edit("web.py", '"old"', '"new"')
    for name, before, after, reason in [
        ("maths.py", "2 * x", "3 * x", "started: the SQL functions"),
        ("conf.py", "other.sqlite3", "third.sqlite3", "started: DATABASES"),
        ("conf.py", "SECRET_KEY =", "SECRET_KEY = =", "the new code does not load"),
    ]:
        since = len(serve.lines)
        site.edit(name, before, after)
        os.kill(serve.pid, signal.SIGHUP)
        serve.wait_for("^not reloaded", since=since)
        assert reason in "\n".join(serve.lines[since:])
        assert alive(old)
        if name == "maths.py":
            refused = site.start("raft", "serve", "--reload")
            assert refused.wait() == 1
            assert "restart the service" in refused.lines[0]
        site.edit(name, after, before)

    assert site.start("raft", "serve", "--reload").wait() == 0
    assert not alive(old)
    serve.wait_for("^web new")
    assert hosts(site) == {serve.pid}
    assert sum(line.startswith("hosting") for line in serve.lines) == 2


def test_a_reload_fails_with_the_last_lines_of_a_new_child_that_dies_and_the_status_names_it(site: Site) -> None:
    script = "[ -e broken ] && cat broken >&2 && exit 7; echo up; exec sleep 600"
    serve = site.start("raft", "serve", "--", "sh", "-c", script)
    serve.wait_for("^up")
    (site.folder / "broken").write_text("first line\nthe reason\n")
    reload = site.start("raft", "serve", "--reload")
    assert reload.wait() == 1
    assert "the old children were stopped, but web ended with exit status 7" in reload.lines[0]
    assert reload.lines[1:] == ["    first line", "    the reason"]
    serve.wait_for("restarted in 4 s")
    status = site.start("raft", "status")
    status.wait_for('the child "web" of raft serve keeps dying. It ended with exit status 7: the reason')


TASKS = """
INSTALLED_APPS += ["django_tasks_db"]
USE_TZ = True
"""
OLD_TASKS = """
import datetime
from django.core.management import call_command
from django.utils import timezone
from django_tasks_db.models import DBTaskResult as Task, get_date_max

call_command("migrate", verbosity=0)
now, hour = timezone.now(), datetime.timedelta(hours=1)
for queue, more in [
    ("forgotten", {}),
    ("forgotten", {"status": "RUNNING", "worker_ids": ["worker that is dead"]}),
    ("later", {"run_after": now + hour}),
    ("busy", {}),
    ("busy", {"status": "SUCCESSFUL", "finished_at": now + hour}),
]:
    Task.objects.create(**{"queue_name": queue, "args_kwargs": {}, "run_after": get_date_max(), **more})
Task.objects.update(enqueued_at=now - hour)
print("enqueued")
"""


def test_the_status_names_tasks_that_no_worker_runs(site: Site) -> None:
    pytest.importorskip("django_tasks_db")
    site.append("conf.py", TASKS)
    script = f"import django, time; django.setup(){OLD_TASKS}time.sleep(600)"
    serve = site.start("raft", "serve", "--", "python", "-c", script)
    serve.wait_for("^this machine runs no tasks")
    serve.wait_for("^enqueued")
    status = site.start("raft", "status")
    assert status.wait() == 0
    assert re.findall(r'No worker runs the tasks of the queue "(\w+)"', status.output) == ["forgotten"]


@pytest.mark.parametrize(("setting", "word"), [("ASGI_APPLICATION = 'app.run'", ""), ("", "app:run")])
def test_an_asgi_application_that_cannot_be_imported_leaves_the_old_children(
    site: Site, setting: str, word: str
) -> None:
    site.edit("conf.py", "SECRET_KEY", f"{setting}\nSECRET_KEY")
    (site.folder / "app.py").write_text("import a_missing_package")
    serve = site.start("raft", "serve", "--", "sh", "-c", "echo up $$; exec sleep 600", "unix:socket", word)
    old = int(serve.wait_for("^up").split()[1])
    os.kill(serve.pid, signal.SIGHUP)
    serve.wait_for("^not reloaded, because the new code does not load")
    assert "ModuleNotFoundError: No module named 'a_missing_package'" in serve.lines
    assert alive(old)


@pytest.mark.parametrize(("server", "status"), [("/usr/bin/uwsgi", 0), ("gunicorn", 1)])
def test_only_uwsgi_is_reloaded_with_an_application_that_imports_its_module(
    site: Site, server: str, status: int
) -> None:
    site.edit("conf.py", "SECRET_KEY", 'WSGI_APPLICATION = "app.application"\nSECRET_KEY')
    (site.folder / "app.py").write_text("import uwsgi")
    script = "echo up $UWSGI_HOOK_MASTER_START; exec sleep 600"
    serve = site.start("raft", "serve", "--", "sh", "-c", script, server, "app:application")
    assert serve.wait_for("^up") == "up unix_signal:15 gracefully_kill_them_all"
    assert site.start("raft", "serve", "--reload").wait() == status


STREAM = """
import os, time

def application(environ, start_response):
    start_response("200 OK", [])
    yield b"begun "
    while environ["PATH_INFO"] == "/slow" and not os.path.exists("finish"):
        time.sleep(0.05)
    yield str(os.getppid()).encode()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_gunicorn_behind_a_script_gets_its_signals_and_a_slow_request_does_not_keep_its_port(site: Site) -> None:
    (port,) = free_ports(1)
    (site.folder / "app.py").write_text(STREAM)
    gunicorn = f"XDG_RUNTIME_DIR=. gunicorn --bind 127.0.0.1:{port} --threads 2 --graceful-timeout 60 app"
    serve = site.start("raft", "serve", "--", "sh", "-c", f"{gunicorn}; echo never")
    serve.wait_for("Booting worker")
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as slow:
        slow.request("GET", "/slow")
        response = slow.getresponse()
        for number in (signal.SIGUSR2, signal.SIGALRM, signal.SIGTTOU, signal.SIGRTMIN + 3, signal.SIGUSR1):
            os.kill(serve.pid, number)
        serve.wait_for("Handling signal: usr1")

        since = len(serve.lines)
        os.kill(serve.pid, signal.SIGHUP)
        serve.wait_for("Booting worker", since=since)
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as quick:
            quick.request("GET", "/")
            new = quick.getresponse().read()
        (site.folder / "finish").touch()
        old = response.read()
    assert int(old.split()[1]) != int(new.split()[1])
    serve.wait_for("^reloaded")
    assert serve.end(signal.SIGQUIT) == 0
    assert sum("Handling signal: term" in line for line in serve.lines) == 2


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_pause_refuses_new_connections_serves_the_queued_ones_and_lasts_until_a_reload(site: Site) -> None:
    (port,) = free_ports(1)
    (site.folder / "app.py").write_text(STREAM)
    serve = site.start(
        "raft", "serve", "--", "env", "XDG_RUNTIME_DIR=.", "gunicorn", "--bind", f"127.0.0.1:{port}", "app"
    )
    serve.wait_for("Booting worker")
    with (
        closing(HTTPConnection("127.0.0.1", port, timeout=60)) as slow,
        closing(HTTPConnection("127.0.0.1", port, timeout=60)) as queued,
    ):
        slow.request("GET", "/slow")
        response = slow.getresponse()
        queued.request("POST", "/")  # the only worker is busy
        pause = site.start("raft", "serve", "--pause")
        serve.wait_for("^not serving")
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port), timeout=60)
        (site.folder / "finish").touch()
        assert response.read() == queued.getresponse().read()
    assert pause.wait() == 0
    assert psutil.Process(serve.pid).children() == []
    site.start("raft", "status").wait_for("raft serve was paused")

    site.edit("maths.py", "2 * x", "3 * x")
    assert json.loads(site.start("raft", "serve", "--reload", "--format=json").wait_for("^{"))["needs_restart"]
    site.edit("maths.py", "3 * x", "2 * x")
    since = len(serve.lines)
    os.kill(serve.pid, signal.SIGHUP)
    serve.wait_for("Booting worker", since=since)


def test_a_closed_log_pipe_ends_neither_the_nodes_nor_a_child(site: Site) -> None:
    """``head`` reads the first line only. The child writes, and dies once, which raft serve announces."""
    script = "echo line >&2; [ -e once ] && echo line && touch twice && exec sleep 600; touch once"
    shell = site.start("raft", "serve", "--", "sh", "-c", script, before=["sh", "-c", '"$@" 2>&1 | head -n 1', "sh"])
    try:
        wait_until("the child was restarted", (site.folder / "twice").exists, 60)
    finally:
        for process in psutil.Process(shell.pid).children():
            process.terminate()


def test_a_child_that_ignores_the_stop_is_killed_after_the_grace_period(site: Site) -> None:
    serve = site.start("raft", "serve", "--grace", "0.2", "--", "python", "web.py", "stubborn")
    children = web_of(serve)
    assert serve.end(signal.SIGTERM) == 0
    wait_until("both have ended", lambda: not any(map(alive, children)))


def test_the_children_neither_outlive_a_killed_serve_nor_take_its_nodes(site: Site) -> None:
    serve = site.start("raft", "serve", "--", "python", "web.py", "stubborn")
    children = web_of(serve)
    os.kill(serve.pid, signal.SIGKILL)
    again = site.start("raft", "node")
    again.wait_for("^hosting")
    wait_until("both have ended", lambda: not any(map(alive, children)))
    assert not any("waiting to take over" in line for line in again.lines)


SEPARATE = """
def group(name, ports):
    peers = [f"127.0.0.1:{{port}}" for port in ports]
    options = {{"node": peers[{number}], "peers": peers, "secret": "s" * 16}}
    return {{"ENGINE": "django_raftsqlite", "NAME": name, "OPTIONS": options}}

DATABASES = {{"default": group("site.sqlite3", {ports}[:3]), "other": group("cache.sqlite3", {ports}[3:])}}
"""


@pytest.mark.timeout(300)
@pytest.mark.soak
def test_machines_with_a_service_for_each_group_move_to_serve_one_at_a_time(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """The settings stay as they are. After each move, the new web server writes to both groups."""
    ports, machines, nodes = list(free_ports(6)), [], []
    for number in range(3):
        machine = new_site(tmp_path / str(number))
        request.addfinalizer(machine.close)
        machine.append("conf.py", SEPARATE.format(number=number, ports=ports))
        machines.append(machine)
        nodes.append([machine.start("raft", "node", "--database", alias) for alias in ("default", "other")])
    for machine, old in zip(machines, nodes, strict=True):
        for alias, node in zip(("default", "other"), old, strict=True):
            node.wait_for("^hosting")
            assert machine.start("raft", "status", "--wait", "50", "--database", alias).wait() == 0
        assert [node.end(signal.SIGTERM) for node in old] == [0, 0]
        serve = machine.start("raft", "serve", "--", "python", "web.py")
        web, _ = web_of(serve)
        os.kill(web, signal.SIGTERM)
        serve.wait_for("^wrote after")
    count = "SELECT count(*) FROM stops"
    for name in ("site.sqlite3", "cache.sqlite3"):
        with closing(sqlite3.connect(f"file:{machines[2].folder / name}?mode=ro", uri=True)) as database:
            assert database.execute(count).fetchall() == [(3,)]


def test_as_process_1_it_reaps_orphans_and_obeys_sigterm(site: Site) -> None:
    unshare = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if shutil.which("unshare") is None or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("this user may not create a namespace of processes")
    outside = site.start("raft", "serve", "--", "sh", "-c", "(true &); echo orphaned; exec sleep 600", before=unshare)
    outside.wait_for("^orphaned")
    (serve,) = psutil.Process(outside.pid).children()
    wait_until("only the child and its watchdog are left", lambda: len(serve.children()) == 2)
    serve.terminate()
    assert outside.wait() == 0


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "write the web server's command after --"),
        (("--", "gunicorn shop.wsgi"), "no program 'gunicorn shop.wsgi' .* without quotes"),
        (("--workers", "1", "--", "sleep", "1"), "needs django-tasks-db"),
        (("--reload",), "is not running"),
    ],
)
def test_bad_arguments_are_refused_before_anything_is_created(site: Site, words: list[str], message: str) -> None:
    refused = site.start("raft", "serve", *words)
    assert refused.wait() == 1
    assert re.search(message, refused.lines[-1])
    assert list(site.folder.glob("*.sqlite3*")) == []


def test_a_port_in_use_is_named_and_no_child_is_started(site: Site) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        members = f'"node": "{address}", "peers": ["{address}"], "secret": "{"s" * 16}", '
        site.edit("conf.py", '"functions"', members + '"functions"')
        refused = site.start("raft", "serve", "--", "echo", "started")
        assert refused.wait() == 1
    assert address in refused.lines[-1]
    assert "in use" in refused.lines[-1]
    assert "started" not in refused.lines

"""The commands of the quickstart, and those that start servers in docs/processes.md, on a new project.

``make package`` tests the installation. Celery, gevent and uWSGI are not installed here. To save time, servers
run with one worker and without the reloader.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import permutations
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.support.pages import commands, setups
from tests.support.ports import free_ports, free_range
from tests.support.printing import Printing
from tests.support.projects import block

from .cluster import ROOT, wait_until

pytestmark = pytest.mark.timeout(400)

TIMEOUT_SECONDS = 120.0
QUICKSTART = {words[2]: words[1:] for words in commands("quickstart.md") if words[1] == "manage.py"}
ENVIRONMENT = {
    "PYTHONPATH": str(ROOT),
    "DJANGO_SETTINGS_MODULE": "site1.settings",
    "RAFTSQLITE_DEFAULT": '{"OPTIONS": {"timeout": 60}}',
    **dict(words[1].split("=") for words in commands("quickstart.md") if words[0] == "export"),
}
URLS = """
from django.contrib.auth.models import User
from django.http import HttpResponse

urlpatterns += [path("", lambda request: HttpResponse(User.objects.values_list("username", flat=True)))]
urlpatterns += [path("name/", lambda request: HttpResponse(User.objects.get().first_name))]
urlpatterns += [path("name/<name>", lambda request, name: HttpResponse(User.objects.update(first_name=name)))]
"""


def run(folder: Path, *words: str) -> None:
    subprocess.run(
        [sys.executable, *words], cwd=folder, env=os.environ | ENVIRONMENT, timeout=TIMEOUT_SECONDS, check=True
    )


@contextmanager
def running(site: Path, *words: str) -> Iterator[Printing]:
    """Run a server; all its processes end with the block."""
    environment = ENVIRONMENT | {"HOME": str(site)}
    server = Printing(
        [sys.executable, *words], folder=site, environment=environment, deadline=TIMEOUT_SECONDS, own_session=True
    )
    try:
        yield server
    finally:
        with suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)
        server.close()
        print(*server.lines, sep="\n")


def wait_for_the_user(port: int) -> None:
    def shown() -> bool:
        try:
            with urlopen(f"http://127.0.0.1:{port}/", timeout=TIMEOUT_SECONDS) as answer:
                return bool(answer.read() == b"admin")
        except OSError as error:
            if isinstance(error, HTTPError):
                error.close()
            return False

    wait_until(f"port {port} shows the user from the database", shown, TIMEOUT_SECONDS, every=0.2)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The project of "One node", with a page that lists its users."""
    folder = tmp_path_factory.mktemp("quickstart")
    (start,) = (words[1:] for words in commands("quickstart.md") if words[0].endswith("django-admin"))
    run(folder, "-m", "django", *start)
    site = folder / "site1"
    settings, _ = setups("quickstart.md")
    for name, text in (("settings.py", settings), ("urls.py", URLS)):
        with (site / "site1" / name).open("a") as file:
            file.write(text)
    (site / "gunicorn.conf.py").write_text(block("processes.md", "post_fork"))
    run(site, *QUICKSTART["migrate"])
    run(site, *QUICKSTART["createsuperuser"], "--noinput", "--username", "admin", "--email", "admin@example.com")
    return site


def test_one_node_serves_and_a_cron_job_attaches(site: Path) -> None:
    (port,) = free_ports(1)
    (job,) = (words for words in commands("processes.md") if words[0].startswith("*"))
    with running(site, *QUICKSTART["runserver"], "--noreload", str(port)):
        wait_for_the_user(port)
        run(site, "manage.py", *job[job.index("/usr/local/bin/shop-manage") + 1 :])


def get(port: int, path: str) -> str:
    with urlopen(f"http://127.0.0.1:{port}/{path}", timeout=TIMEOUT_SECONDS) as answer:
        return str(answer.read().decode())


@pytest.mark.parametrize("setup", setups("quickstart.md"), ids=["postgresql", "sqlite"])
def test_on_three_nodes_a_visitor_without_cookies_reads_each_write_at_once(
    site: Path, tmp_path: Path, setup: str
) -> None:
    site = Path(shutil.copytree(site, tmp_path / "site1", ignore=shutil.ignore_patterns("db.sqlite3*")))
    settings = site / "site1" / "settings.py"
    settings.write_text(settings.read_text().removesuffix(setups("quickstart.md")[0]) + setup)
    first = free_range(6)
    with running(
        site, *QUICKSTART["runcluster"], "--noreload", "--port", str(first), "--raft-port", str(first + 3)
    ) as cluster:
        cluster.wait_for("Superuser created")
        for port in range(first, first + 3):
            wait_for_the_user(port)
        for number, (writer, reader) in enumerate([*permutations(range(first, first + 3), 2)] * 10):
            assert get(writer, f"name/{number}") == "1"
            assert get(reader, "name/") == str(number)
        assert cluster.end(signal.SIGINT) == 0


@pytest.mark.parametrize(
    "words",
    [words for words in commands("processes.md") if words[0] in {"gunicorn", "uvicorn"} and "gevent" not in words],
    ids=" ".join,
)
def test_a_web_server_serves(site: Path, words: list[str]) -> None:
    (port,) = free_ports(1)
    address = ["--bind", f"127.0.0.1:{port}"] if words[0] == "gunicorn" else ["--port", str(port)]
    with running(site, "-m", *(word.replace("project", "site1") for word in words), *address, "--workers", "1"):
        wait_for_the_user(port)

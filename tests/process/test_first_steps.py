"""The commands of the quickstart, and those that start servers in docs/processes.md, on a new project.

``make package`` tests the installation. Celery, gevent and uWSGI are not installed here. To save time, servers
run with one worker and without the reloader.
"""

from __future__ import annotations

import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import permutations
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.support.pages import commands, setups
from tests.support.ports import free_ports, free_range
from tests.support.printing import Printing
from tests.support.projects import block
from tests.support.sites import Site

from .cluster import wait_until

pytestmark = pytest.mark.timeout(400)

TIMEOUT_SECONDS = 120.0
QUICKSTART = {words[2]: words[1:] for words in commands("quickstart.md") if words[1] == "manage.py"}
ENVIRONMENT = {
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


def site_in(folder: Path) -> Site:
    return Site(folder, "site1.settings", environment=ENVIRONMENT, deadline=TIMEOUT_SECONDS)


@contextmanager
def running(site: Site, *words: str) -> Iterator[Printing]:
    """Run a server; all its processes end with the block."""
    server = site.start_python(*words, own_session=True, HOME=str(site.folder))
    try:
        yield server
    finally:
        server.kill_group()
        print(server.output)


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
def site(tmp_path_factory: pytest.TempPathFactory) -> Site:
    """The project of "One node", with a page that lists its users."""
    folder = tmp_path_factory.mktemp("quickstart")
    (start,) = (words[1:] for words in commands("quickstart.md") if words[0].endswith("django-admin"))
    site_in(folder).run("-m", "django", *start)
    site = site_in(folder / "site1")
    settings, _ = setups("quickstart.md")
    site.append("site1/settings.py", settings)
    site.append("site1/urls.py", URLS)
    site.write({"gunicorn.conf.py": block("processes.md", "post_fork")})
    site.run(*QUICKSTART["migrate"])
    site.run(*QUICKSTART["createsuperuser"], "--noinput", "--username", "admin", "--email", "admin@example.com")
    return site


def test_one_node_serves_and_a_cron_job_attaches(site: Site) -> None:
    (port,) = free_ports(1)
    (job,) = (words for words in commands("processes.md") if words[0].startswith("*"))
    with running(site, *QUICKSTART["runserver"], "--noreload", str(port)):
        wait_for_the_user(port)
        site.manage(*job[job.index("/usr/local/bin/shop-manage") + 1 :])


def get(port: int, path: str) -> str:
    with urlopen(f"http://127.0.0.1:{port}/{path}", timeout=TIMEOUT_SECONDS) as answer:
        return str(answer.read().decode())


@pytest.mark.parametrize("setup", setups("quickstart.md"), ids=["postgresql", "sqlite"])
def test_on_three_nodes_a_visitor_without_cookies_reads_each_write_at_once(
    site: Site, tmp_path: Path, setup: str
) -> None:
    site = site_in(shutil.copytree(site.folder, tmp_path / "site1", ignore=shutil.ignore_patterns("db.sqlite3*")))
    site.edit("site1/settings.py", setups("quickstart.md")[0], setup)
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
def test_a_web_server_serves(site: Site, words: list[str]) -> None:
    (port,) = free_ports(1)
    address = ["--bind", f"127.0.0.1:{port}"] if words[0] == "gunicorn" else ["--port", str(port)]
    with running(site, "-m", *(word.replace("project", "site1") for word in words), *address, "--workers", "1"):
        wait_for_the_user(port)

"""docs/jobs.md and docs/whole-stack.md from top to bottom, on three addresses of this machine."""

from __future__ import annotations

import http.cookiejar
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping
from pathlib import Path

import django
import pytest

from tests.support.ports import free_ports
from tests.support.printing import Printing

from .cluster import ROOT, wait_until

pytest.importorskip("django_tasks_db")
needs_haproxy = pytest.mark.skipif(
    shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin") is None,
    reason="haproxy is not installed: apt-get install haproxy",
)

DEADLINE = 90.0
PROGRAMS = {
    "venv/bin/python": [sys.executable],
    "venv/bin/gunicorn": [sys.executable, "-m", "gunicorn"],
    "venv/bin/django-admin": [sys.executable, "-m", "django"],
}
INSTALLED = ("python3 -m venv", "venv/bin/pip install")
"""Lines that are true of this environment already."""


@pytest.fixture
def page(request: pytest.FixtureRequest) -> str:
    return (ROOT / "docs" / str(request.param)).read_text()


def block(page: str, section: str, number: int = 0) -> list[str]:
    """The commands of a section, without comments."""
    (text,) = re.findall(rf"^## {section}\n(.*?)(?=^## |\Z)", page, re.MULTILINE | re.DOTALL)
    lines = re.findall(r"^```\n(.*?)^```", text, re.MULTILINE | re.DOTALL)[number].splitlines()
    return [line.partition(" #")[0].strip() for line in lines if not line.startswith(INSTALLED)]


class Machine:
    """A folder, an address, and what runs there."""

    def __init__(self, folder: Path, address: str) -> None:
        self.folder = folder
        self.address = address
        self.running: list[Printing] = []

    def start(self, line: str, more: Mapping[str, str] | None = None) -> Printing:
        """A command of the page."""
        program, *words = shlex.split(line.replace("$MACHINE", self.address))
        environment = {"MACHINE": self.address, "RAFT_SECRET": "s" * 16, "PYTHONPATH": str(ROOT), **(more or {})}
        environment |= {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONUNBUFFERED": "1"}
        command = [*PROGRAMS[program], *words]
        if "--" in words:  # what it starts is a command of the page, too
            at = command.index("--") + 1
            command[at:] = [*PROGRAMS[command[at]], *command[at + 1 :]]
        return Printing(command, folder=self.folder, environment=environment, deadline=DEADLINE, own_session=True)

    def run(self, line: str, more: Mapping[str, str] | None = None) -> str:
        """A command of the page to its end; what it prints."""
        process = self.start(line, more)
        try:
            status = process.wait()
        finally:
            process.close()
        assert status == 0, "\n".join(process.lines)
        return "\n".join(process.lines)

    def lose_power(self) -> None:
        """All that runs there ends at once."""
        for process in self.running:
            os.killpg(process.pid, signal.SIGKILL)
        for process in self.running:
            process.close()
        self.running.clear()


@pytest.fixture
def machines(page: str, tmp_path: Path) -> Iterator[list[Machine]]:
    """Three machines that have the project as the page makes it."""
    project = tmp_path / "project"
    project.mkdir()
    net = f"127.{os.getpid() % 200 + 20}.0"
    (create,) = block(page, "The project")
    Machine(project, "").run(create, {"DJANGO_SETTINGS_MODULE": ""})
    tasks = "django.tasks" if django.VERSION >= (6, 0) else "django_tasks"
    here = page.replace("10.0.0.", f"{net}.").replace("/mnt/backups", str(tmp_path / "backups"))
    here = here.replace("from django.tasks", f"from {tasks}")
    for name, code in re.findall(r"`(shop/\w+\.py)`:\n\n```python\n(.*?)```", here, re.DOTALL):
        with (project / name).open("w" if name == "shop/urls.py" else "a") as file:
            file.write(code)
    made = []
    for number in (1, 2, 3):
        folder = tmp_path / f"machine{number}"
        shutil.copytree(project, folder)
        settings = folder / "shop" / "settings.py"
        settings.write_text(settings.read_text().replace("/var/lib/shop", str(folder)))
        made.append(Machine(folder, f"{net}.{number}"))
    try:
        yield made
    finally:
        for machine in made:
            for process in machine.running:
                print("\n".join(process.lines[-30:]))
            machine.lose_power()


@pytest.fixture
def balancer(machines: list[Machine], tmp_path: Path) -> Iterator[str]:
    """The address of the site."""
    (port,) = free_ports(1)
    text = (ROOT / "deploy/haproxy/haproxy.cfg").read_text()
    for number, machine in enumerate(machines, 1):
        text = text.replace(f"10.0.0.{number}:", f"{machine.address}:")
    text = text.replace("bind :80", f"bind 127.0.0.1:{port}").replace("/run/haproxy/", f"{tmp_path}/")
    text = text.replace("log /dev/log", "log stderr")
    if os.geteuid():
        text = text.replace("    user haproxy\n    group haproxy\n", "")
    config = tmp_path / "haproxy.cfg"
    config.write_text(text)
    path = f"{os.environ['PATH']}:/usr/sbin"
    with subprocess.Popen(["haproxy", "-db", "-f", str(config)], env={"PATH": path}) as process:
        yield f"http://127.0.0.1:{port}"
        process.kill()


class Browser:
    """It keeps its cookies."""

    def __init__(self, site: str) -> None:
        self.site = site
        self.cookies = http.cookiejar.CookieJar()
        self._opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(self.cookies))

    def get(self, path: str, data: Mapping[str, str] | None = None) -> str:
        """A page; nothing while the site does not serve it."""
        body = None if data is None else urllib.parse.urlencode(data).encode()
        request = urllib.request.Request(self.site + path, body, {"Host": "shop.example.com"})
        try:
            with self._opener.open(request, timeout=20) as response:
                page: str = response.read().decode()
                return page
        except urllib.error.URLError:
            return ""

    def log_in(self) -> None:
        """As the page's user."""
        wait_until("the site is there", lambda: self.get("/admin/login/"), DEADLINE, every=0.2)
        (token,) = [cookie.value for cookie in self.cookies if cookie.name == "csrftoken"]
        data = {"username": "admin", "password": "secret", "csrfmiddlewaretoken": str(token)}
        assert "Site administration" in self.get("/admin/login/?next=/admin/", data)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("page", ["jobs.md"], indirect=True)
def test_a_new_project_runs_tasks_and_schedules_on_three_machines(page: str, machines: list[Machine]) -> None:
    def welcomed(name: str) -> list[Machine]:
        return [machine for machine in machines for each in machine.running if f"Welcome, {name}!" in each.lines]

    for machine in machines:
        machine.running = [machine.start(line) for line in block(page, "The machines")]
    migrate, sign_up = block(page, "The machines", 1)
    machines[0].run(migrate)
    machines[0].run(sign_up)
    lost, *_ = wait_until("a worker has run the task", lambda: welcomed("Ada"), DEADLINE)
    lost.lose_power()
    one, other = (machine for machine in machines if machine is not lost)
    (line,) = block(page, "Schedules")
    nightly = line.partition("&& ")[2]
    assert "starting here" in one.run(nightly)
    assert "nothing to do" in other.run(nightly)
    one.run(sign_up.replace("Ada", "Grace"))
    wait_until("another worker has run the next one", lambda: welcomed("Grace"), DEADLINE)


@needs_haproxy
@pytest.mark.timeout(400)
@pytest.mark.parametrize("page", ["whole-stack.md"], indirect=True)
def test_the_whole_stack_survives_the_loss_of_a_machine(page: str, machines: list[Machine], balancer: str) -> None:
    for machine in machines:
        machine.running = [machine.start(line) for line in block(page, "The machines")]
    first, second, third = machines
    migrate, create = block(page, "The machines", 1)
    first.run(migrate)
    user = {"DJANGO_SUPERUSER_USERNAME": "admin", "DJANGO_SUPERUSER_PASSWORD": "secret"}
    first.run(f"{create} --noinput", {**user, "DJANGO_SUPERUSER_EMAIL": "admin@example.com"})
    browser = Browser(balancer)
    browser.log_in()

    first.lose_power()
    wait_until(
        "the user is still logged in", lambda: "Site administration" in browser.get("/admin/"), DEADLINE, every=0.1
    )
    (enqueue,) = block(page, "Try it")
    second.run(enqueue)
    wait_until(
        "a worker has run the task", lambda: "Welcome" in browser.get("/admin/auth/user/"), DEADLINE, every=0.1
    )
    (line,) = block(page, "Every night")
    backup = line.partition("&& ")[2]
    second.run(backup)
    third.run(backup)
    assert len(re.findall(r"\.sqlite3", third.run("venv/bin/python manage.py raft backups --storage backups"))) == 1

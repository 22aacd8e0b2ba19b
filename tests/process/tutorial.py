"""The tutorial and the runbook, typed as printed on the hosts of :mod:`.hosts`."""

from __future__ import annotations

import os
import re
import shutil
import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import django
import pytest

from tests.support.pages import procedures

from .cluster import ROOT, wait_until
from .hosts import DEADLINE, PATH, WORKSTATION, Failed, Hosts
from .namespaces import NotAllowed
from .visitors import PASSWORD, USER, Browser, Writer

TUTORIAL = (ROOT / "docs" / "whole-stack.md").read_text()
RUNBOOK = procedures()
ANSWERS = {"Username": USER, "Email": "", "Password:": PASSWORD, "(again)": PASSWORD, "to continue": "db.sqlite3"}
PROBE = """
from django.contrib.auth.models import Group, User
from django.core.cache import cache
from django_raftsqlite import reads
from shop.tasks import welcome
assert cache.add("probe", 1) or cache.incr("probe") > 1
User.objects.update(first_name="")
welcome.enqueue("admin")
with reads("leader"):
    print(*Group.objects.values_list("name", flat=True))
"""
MIGRATION = """
from django.db import migrations

class Migration(migrations.Migration):
    operations = [migrations.RunSQL("CREATE TABLE edition(name); INSERT INTO edition VALUES ('second');")]
"""
VIEW = """
from django.db import connection
from django.http import HttpResponse

def release(request):
    return HttpResponse(*connection.cursor().execute("SELECT name FROM edition").fetchone())

urlpatterns += [path("release/", release)]
"""
FIRST = "10.0.0.1"


def blocks(page: str, section: str, language: str = "") -> list[str]:
    (text,) = re.findall(rf"^## {section}\n(.*?)(?=^## |\Z)", page, re.MULTILINE | re.DOTALL)
    found = re.findall(r"^```(\w*)\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    return [code for kind, code in found if kind == language]


class Tutorial:
    """The tutorial's site. ``machines`` are the addresses of those that should serve."""

    def __init__(self, hosts: Hosts, stack: ExitStack) -> None:
        self.hosts, self._stack = hosts, stack
        self.machines: list[str] = []

    def buy(self, address: str) -> None:
        self.hosts.add(address)
        self.machines.append(address)

    def lose(self, address: str) -> None:
        self.hosts.destroy(address)
        self.machines.remove(address)

    def type(self, script: str) -> str:
        """Run lines in the project's folder on the workstation."""
        return self.hosts.run(f"cd /root/shop\n{script}", answers=ANSWERS)

    def browser(self, address: str = WORKSTATION) -> Browser:
        return self._stack.enter_context(closing(Browser(self.hosts, address)))

    def install(self) -> None:
        """There is no package index, so the project gets the virtualenv that runs the tests."""
        self.hosts.run(f"ln -s {sys.prefix} shop/venv")

    def follow_the_tutorial(self) -> None:
        """Set the site up."""
        for address in ("10.0.0.1", "10.0.0.2", "10.0.0.3"):
            self.buy(address)
        self.hosts.run("mkdir shop")
        self.install()
        _, start = blocks(TUTORIAL, "The project")
        self.type(start)
        for name, code in re.findall(r"`(shop/\w+\.py)`:\n\n```python\n(.*?)```", TUTORIAL, re.DOTALL):
            chosen = re.sub(r"^.*# on Django 5\.2: ", "", code, flags=re.MULTILINE) if django.VERSION < (6,) else code
            self.hosts.write(f"/root/shop/{name}", chosen)
        for script in (*blocks(TUTORIAL, "The machines"), *blocks(TUTORIAL, "The load balancer")):
            self.type(script)
        self.visitor = self.browser()
        wait_until("the site is there", self.visitor.log_in, DEADLINE, every=0.2)
        self.writer = self._stack.enter_context(closing(Writer(self.browser())))

    def follow(self, script: str, on: str) -> str:
        """Run a block of the runbook, each line where its comment says, and return the last line's output."""
        said = ""
        for line in script.splitlines():
            comment = line.partition(" # ")[2]
            if "in the project" in comment:
                said = self.type(line)
            elif "exit status 1" in comment:
                with pytest.raises(Failed, match=r"^exit status 1 "):
                    self.hosts.run(line, on=on)
            else:
                said = self.hosts.run(line, on=on, answers=ANSWERS)
        return said

    def until(self, line: str, on: str, pattern: str) -> None:
        def shows() -> bool:
            return bool(re.search(pattern, self.hosts.run(f"set +e\n{line}\ntrue", on=on), re.MULTILINE))

        wait_until(f"{line} shows {pattern}", shows, DEADLINE, every=0.5)

    def update_the_balancer(self) -> None:
        self.type(*blocks(TUTORIAL, "The load balancer"))

    def check(self, step: str) -> None:
        """Logins work on each machine, tasks run, writes go on, and none that was acknowledged is lost."""
        for address in self.machines:
            wait_until(f"{step}: a login on {address}", self.browser(f"{address}:8000").log_in, DEADLINE, every=0.2)
        wait_until(f"{step}: the visitor is still logged in", self.visitor.is_logged_in, DEADLINE, every=0.2)
        before = len(self.writer.acknowledged)
        wait_until(f"{step}: writes go on", lambda: len(self.writer.acknowledged) > before, DEADLINE)
        acknowledged = set(self.writer.acknowledged)
        said = self.hosts.run(f"shop-manage shell --verbosity 0 --command '{PROBE}'", on=self.machines[-1])
        assert acknowledged - set(said.split()) == set(), step
        wait_until(f"{step}: a task has run", self.was_welcomed, DEADLINE, every=0.2)

    def was_welcomed(self) -> bool:
        return '"field-first_name">Welcome<' in self.visitor.ask("/admin/auth/user/")[1]


def deploy(site: Tutorial) -> None:
    site.type("mkdir shop/migrations; touch shop/migrations/__init__.py")
    site.hosts.write("/root/shop/shop/migrations/0001_initial.py", MIGRATION)
    site.hosts.write("/root/shop/shop/models.py", "")
    site.hosts.write("/root/shop/shop/settings.py", 'INSTALLED_APPS += ["shop"]\n')
    site.hosts.write("/root/shop/shop/urls.py", VIEW)
    site.follow(*blocks(RUNBOOK, "Deploy your own code with a migration"), FIRST)
    for address in site.machines:
        assert site.browser(f"{address}:8000").ask("/release/") == (200, "second")
    assert "stopped hosting" not in site.hosts.journals(sys.maxsize)


def replace_a_machine(site: Tutorial) -> None:
    site.lose("10.0.0.2")
    site.buy("10.0.0.4")
    site.follow(blocks(RUNBOOK, "Add a machine")[0].replace(" 10.0.0.2", ""), FIRST)
    site.follow(*blocks(RUNBOOK, "A machine is dead"), FIRST)
    site.update_the_balancer()
    site.until("shop-manage raft status", FIRST, r"\AAll is well")


def renew_a_certificate(site: Tutorial) -> None:
    def presented() -> set[bytes]:
        return {browser.certificate(FIRST, port) for port in (7100, 7200)}

    browser = site.browser()
    (old,) = presented()
    site.follow(blocks(RUNBOOK, "Renew a certificate")[0].replace("10.0.0.2", "10.0.0.4"), FIRST)
    new = ssl.PEM_cert_to_DER_cert(site.type(f"cat machines/{FIRST}/{FIRST}.pem"))
    assert new != old
    wait_until("both nodes present the new certificate", lambda: presented() == {new}, DEADLINE, every=0.5)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Tutorial]:
    for package in ("django_tasks_db", "whitenoise"):
        pytest.importorskip(package)
    for program in ("haproxy", "rsync", "ip", "systemd-analyze"):
        if shutil.which(program, path=PATH) is None:
            pytest.skip(f"{program} is not installed: apt-get install haproxy rsync iproute2 systemd")
    if os.geteuid():
        pytest.skip("only root may create the hosts' namespaces")
    try:
        hosts = Hosts(tmp_path)
    except NotAllowed as error:
        pytest.skip(f"the hosts' namespaces cannot be created: {error}")
    with closing(hosts), ExitStack() as stack:
        yield Tutorial(hosts, stack)
        print(hosts.journals())

"""The tutorial and ``deploy.sh`` on Debian hosts with real systemd, sshd and pip: ``make real-deploy``."""

from __future__ import annotations

import json
import os
import re
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from django_raftsqlite import __version__
from django_raftsqlite.core.common import protocols
from tests.support.archives import PREVIOUS
from tests.versions.pairs import NEWEST, OLDEST

from .cluster import wait_until
from .debian_tutorial import COMMIT, DEPLOY, DebianTutorial, debian, site
from .hosts import DEADLINE
from .tutorial import FIRST, Tutorial, deploy, renew_a_certificate, replace_a_machine

__all__ = ["debian", "site"]

VALUES = ["p9(e3u!d6s)$xb8y#g2j@f7", "smtp://mail.example.com/?tls=1&timeout=5", "Corner Shop's"]

pytestmark = [
    pytest.mark.own_target("real-deploy"),
    pytest.mark.skipif("RAFTSQLITE_DEBIAN" not in os.environ, reason="make real-deploy runs this test"),
    pytest.mark.timeout(3600),
]


@contextmanager
def requests_succeed(site: Tutorial, name: str) -> Iterator[None]:
    """A visitor asks the load balancer for a page ten times a second, and gets it every time."""
    statuses, over, browser, began = Counter(), threading.Event(), site.browser(), time.monotonic()

    def ask() -> None:
        while not over.wait(0.1):
            statuses[browser.ask("/admin/login/")[0]] += 1

    thread = threading.Thread(target=ask)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
    print(f"RESULT {name}: {time.monotonic() - began:.0f} s, statuses {dict(statuses)}")
    assert set(statuses) == {200}
    site.check(name)


def assert_every_write_succeeded(site: Tutorial, first: int) -> None:
    """Assert that no number is missing among the writer's acknowledged groups, from the position ``first`` on."""
    numbers = [int(name.removeprefix("group")) for name in site.writer.acknowledged[first:]]
    assert numbers == list(range(numbers[0], numbers[-1] + 1))


def a_good_deploy(site: DebianTutorial) -> None:
    deploy(site)
    site.type(COMMIT)


def a_release_that_does_not_load(site: DebianTutorial) -> None:
    site.type("echo 'import a_missing_package' >>shop/wsgi.py; touch shop/added.py")
    said = site.fails(DEPLOY, "No module named 'a_missing_package'")
    assert said.count("has the previous release; it answers") == 3
    site.hosts.run("test ! -e /srv/shop/shop/added.py; shop-manage check", on=FIRST)
    site.type("git checkout .; git clean --force")


def a_release_whose_web_server_dies(site: DebianTutorial) -> None:
    site.type("echo 'raise SystemExit(\"a wrong configuration\")' >gunicorn.conf.py")
    said = site.fails(DEPLOY, "web ended with exit status 1 with the new code.*a wrong configuration")
    assert said.count("has the previous release; it answers") == 3
    site.type("git clean --force")


def a_release_whose_front_page_fails(site: DebianTutorial) -> None:
    site.hosts.write("/root/shop/shop/urls.py", 'urlpatterns += [path("", lambda request: 1 / 0)]\n')
    assert site.fails(DEPLOY, "8000/ answers 500").count("has the previous release; it answers") == 3
    assert site.browser(f"{FIRST}:8000").ask("/")[0] == 404
    site.type("git checkout .")


def a_rollback(site: DebianTutorial) -> None:
    site.hosts.run("echo mine >/srv/shop/shop/migrations/notes.txt", on=FIRST)
    site.type(f"git checkout --quiet HEAD^; {DEPLOY}")
    assert {status for status, _ in site.releases()} == {404}
    assert site.hosts.run("ls /srv/shop/shop/migrations", on=FIRST).split() == ["notes.txt"]


def variables_and_edits_on_a_machine(site: DebianTutorial) -> None:
    site.hosts.write("/etc/shop/environment", "BY_HAND=1\n", on="10.0.0.2")
    site.fails(DEPLOY, "10.0.0.2: edited on this machine: /etc/shop/environment")
    lines = [f'V0="{VALUES[0]}"', f"V1={VALUES[1]}", f'V2="{VALUES[2]}"', "BY_HAND=1", ""]
    site.hosts.write("/root/shop/machines/environment", "\r\n".join(lines))
    site.hosts.write("/root/shop/machines/shop.service", """[Service]\nEnvironment="V3=a $b 'c'" V0=overridden\n""")
    site.type(DEPLOY)
    service = site.hosts.run("tr '\\0' '\\n' </proc/$(systemctl show -P MainPID shop)/environ", on=FIRST)
    command = site.hosts.run("shop-manage shell -v0 -c 'import os; os.system(\"env\")'", on=FIRST)
    for said in (service, command):
        assert [value for _, value in sorted(re.findall(r"^V(\d)=(.*)$", said, re.MULTILINE))] == [
            *VALUES,
            "a $b 'c'",
        ]
        assert {"HOME=/srv/shop", "USER=shop", "LOGNAME=shop"} <= set(said.split())


def a_new_machine(site: DebianTutorial) -> None:
    replace_a_machine(site)
    assert "BY_HAND=1" in site.hosts.run("cat /etc/shop/environment", on="10.0.0.4")
    assert site.hosts.run("find /srv/shop/ -name .venvs -prune -o -name '*.key' -print", on="10.0.0.4") == ""


def a_lost_disk(site: DebianTutorial) -> None:
    site.hosts.run("systemctl stop shop; rm -r /var/lib/shop", on=FIRST)
    site.type(f"{DEPLOY} {FIRST}")


def a_new_commit_of_the_same_version(site: DebianTutorial) -> None:
    site.hosts.run("git clone --quiet /wheels/raftsqlite.git package; cd package; git checkout --quiet -B next")
    site.hosts.run(f"cd package; echo '# next' >>django_raftsqlite/views.py; {COMMIT}")
    site.hosts.run("git clone --quiet --bare package /mnt/backups/package.git")
    commit = site.hosts.run("git -C package rev-parse HEAD").strip()
    line = f"django-raftsqlite @ git+file://localhost/mnt/backups/package.git@{commit}"
    said = site.type(f"sed -i 's|^django-raftsqlite.*|{line}|' requirements.txt; {DEPLOY}")
    assert re.findall("stopping|migrating", said) == ["stopping"] * 3 + ["migrating"]
    for address in site.machines:
        site.hosts.run("grep '^# next' /srv/shop/venv/lib/*/site-packages/django_raftsqlite/views.py", on=address)


@pytest.mark.parametrize("folder", ["new", "previous"])
def test_a_site_that_the_previous_release_installed_upgrades_under_load(site: DebianTutorial, folder: str) -> None:
    """The changelog says to run ``raft init`` first. The previous ``deploy.sh`` must work too."""

    def statuses() -> list[dict[str, Any]]:
        return [
            json.loads(site.hosts.run("shop-manage raft status --format json", on=each)) for each in site.machines
        ]

    previous = PREVIOUS.name.split("-")[1]
    site.version = f"=={previous}"
    site.follow_the_tutorial()
    site.check("the tutorial")
    assert [status["package"] for status in statuses()] == [previous] * 3

    init = f"venv/bin/python manage.py raft init {' '.join(site.machines)}"
    first = len(site.writer.acknowledged) - 1
    with requests_succeed(site, f"the upgrade with the {folder} folder"):
        site.type(f"venv/bin/pip install django-raftsqlite=={__version__}; venv/bin/pip freeze >requirements.txt")
        if folder == "new":
            site.type(init)
        site.type(DEPLOY)
        wait_until(
            "the cluster uses the new protocol",
            lambda: all(status["protocol"]["used"] == protocols.NEWEST for status in statuses()),
            DEADLINE,
            every=1.0,
        )
    assert [status["package"] for status in statuses()] == [__version__] * 3
    with requests_succeed(site, "the next deploy, with the new folder"):
        site.type(f"{init}; echo KEY=new >>machines/environment; {DEPLOY}")
    assert_every_write_succeeded(site, first)
    assert "All members have the same content" in site.hosts.run("shop-manage raft verify", on=FIRST)


def test_a_site_moves_to_the_next_sqlite_and_back_and_no_request_fails(site: DebianTutorial) -> None:
    site.pins = f"apsw=={OLDEST.apsw}"
    site.follow_the_tutorial()
    site.check("the tutorial")

    def backups() -> int:
        return site.hosts.run("shop-manage raft backups", on=FIRST).count(".sqlite3")

    wait_until("there is a nightly backup", backups, DEADLINE, every=1.0)
    for apsw in (NEWEST.apsw, OLDEST.apsw):
        before, first = backups(), len(site.writer.acknowledged) - 1
        with requests_succeed(site, f"apsw {apsw}"):
            site.type(f"venv/bin/pip install apsw=={apsw}; venv/bin/pip freeze >requirements.txt; {DEPLOY}")
        assert_every_write_succeeded(site, first)
        move = json.loads(site.hosts.run("shop-manage raft status --format json", on=FIRST))["sqlite_move"]
        assert list(move["builds"].values()) == [move["reference"]] * 3
        assert move["reference"].split(".")[:2] == apsw.split(".")[:2]
        assert "All members have the same content" in site.hosts.run("shop-manage raft verify", on=FIRST)
        wait_until("a backup follows the switch", lambda before=before: backups() > before, DEADLINE, every=1.0)
    assert not re.search("is stuck|is suspect|could confirm", site.hosts.journals(10**6))


def test_deploys_on_real_systemd_lose_no_request(site: DebianTutorial) -> None:
    site.follow_the_tutorial()
    site.check("the tutorial")
    site.type(f"git init --quiet; printf 'venv\\n__pycache__\\n' >.gitignore; {COMMIT}")
    for step in (
        a_good_deploy,
        a_release_that_does_not_load,
        a_release_whose_web_server_dies,
        a_release_whose_front_page_fails,
        a_rollback,
        variables_and_edits_on_a_machine,
        a_new_machine,
        renew_a_certificate,
        a_lost_disk,
        a_new_commit_of_the_same_version,
    ):
        with requests_succeed(site, step.__name__):
            step(site)

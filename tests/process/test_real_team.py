"""A team deploys a busy site on real Debian hosts, behind HAProxy and nginx at once: ``make real-deploy``."""

from __future__ import annotations

import os
import re
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from .cluster import wait_until
from .debian_tutorial import COMMIT, DEPLOY, DebianTutorial, debian, site
from .hosts import DEADLINE, WORKSTATION
from .tutorial import FIRST
from .visitors import Browser

__all__ = ["debian", "site"]

pytestmark = [
    pytest.mark.own_target("real-deploy"),
    pytest.mark.skipif("RAFTSQLITE_DEBIAN" not in os.environ, reason="make real-deploy runs this test"),
    pytest.mark.timeout(3600),
]

LAST = "10.0.0.3"
BALANCERS = {"haproxy": WORKSTATION, "nginx": f"{WORKSTATION}:81"}
COLLECT = "venv/bin/python manage.py collectstatic --noinput"
SHOP = {
    "settings.py": """
INSTALLED_APPS += ["shop"]
STORAGES["staticfiles"] = {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}
""",
    "models.py": """
from django.db import models
class Order(models.Model):
    name = models.TextField()
    done = models.BooleanField(default=False)
""",
    "tasks.py": "from shop.models import Order\n",
    "urls.py": """
import time
from django.db import transaction
from django.http import HttpResponse
from django.shortcuts import render
from django.views.decorators.csrf import csrf_exempt
from django_raftsqlite import retry
from shop import tasks

@csrf_exempt
@retry()
@transaction.atomic
def order(request):
    tasks.newest.enqueue(tasks.Order.objects.create(name=request.POST["name"]).name)
    return HttpResponse()

slow = csrf_exempt(lambda request: time.sleep(8) or HttpResponse())
urlpatterns += [path("page/", render, {"template_name": "page.html"}), path("order/", order), path("slow/", slow)]
""",
}
TASK = """
@task()
def finish_{0}(name):
    Order.objects.filter(name=name).update(done=True)
newest = finish_{0}
"""
FAILING = """
from django.db import migrations
class Migration(migrations.Migration):
    dependencies, operations = [("shop", "0002_second")], [migrations.RunPython(lambda *_: 1 / 0)]
"""
DONE = 'print(*Order.objects.filter(done=True).values_list("name", flat=True))'


def write_release(site: DebianTutorial, name: str) -> None:
    """Add a column, a task, a script, and a template that needs a new URL."""
    site.type("mkdir -p shop/templates shop/static; rm -rf shop/templates/page.html static")
    for file, text in {
        "models.py": f"    {name} = models.IntegerField(db_default=0)\n",
        "tasks.py": TASK.format(name),
        "urls.py": f'urlpatterns += [path("{name}", slow, name="{name}")]\n',
        "static/shop.js": f"// {name}\n",
        "templates/page.html": f"{{% load static %}}{{% url '{name}' %}} {{% static 'shop.js' %}}",
    }.items():
        site.hosts.write(f"/root/shop/shop/{file}", text)
    site.type(f"venv/bin/python manage.py makemigrations shop --name {name}; {COLLECT}")


def releases(site: DebianTutorial) -> list[str]:
    return [site.browser(f"{address}:8000").ask("/page/")[1].partition(" ")[0] for address in site.machines]


@contextmanager
def nobody_notices(site: DebianTutorial, name: str) -> Iterator[None]:
    """Every page, script, order and slow POST succeeds through each balancer, and every order's task runs."""
    orders, over, began = [], threading.Event(), time.monotonic()

    def page(browser: Browser) -> int:
        status, text = browser.ask("/page/")
        return browser.ask(text.split()[1])[0] if status == 200 else status

    def order(browser: Browser) -> int:
        orders.append(name := uuid.uuid4().hex[:8])
        return browser.ask("/order/", {"name": name})[0]

    def slow(browser: Browser) -> int:
        return browser.ask("/slow/", {})[0]

    def repeat(visit: Callable[[Browser], int], browser: Browser) -> dict[int, int]:
        return dict(Counter(visit(browser) for _ in iter(lambda: over.wait(0.2), True)))

    def done() -> list[str]:
        return site.hosts.run(f"shop-manage shell -v0 -c '{DONE}'", on=FIRST).split()

    with ThreadPoolExecutor(6) as pool:
        visitors = {
            f"{balancer} {visit.__name__}": pool.submit(repeat, visit, site.browser(address))
            for balancer, address in BALANCERS.items()
            for visit in (page, order, slow)
        }
        try:
            yield
        finally:
            over.set()
    statuses = {who: each.result() for who, each in visitors.items()}
    print(f"RESULT {name}: {time.monotonic() - began:.0f} s, statuses {statuses}")
    assert all(set(each) == {200} for each in statuses.values()), site.hosts.journals(400)
    wait_until("each order is there once, and done", lambda: {*map(Counter(done()).get, orders)} == {1}, DEADLINE)


def a_new_template_script_task_and_column(site: DebianTutorial) -> None:
    script = site.browser().ask("/page/")[1].split()[1]
    write_release(site, "second")
    assert "the service" not in site.type(f"{COMMIT}; {DEPLOY}"), "the nodes keep running"
    assert releases(site) == ["/second"] * 3
    assert site.browser().ask(script) == (200, "// first\n")


def a_failing_migration(site: DebianTutorial) -> None:
    write_release(site, "failing")
    site.type("rm shop/migrations/0003_failing.py")
    site.hosts.write("/root/shop/shop/migrations/0003_failing.py", FAILING)
    assert site.fails(DEPLOY, "ZeroDivisionError").count("has the previous release; it answers") == 3
    assert releases(site) == ["/second"] * 3
    site.type("git checkout .; git clean --force")


def a_failure_on_the_last_machine(site: DebianTutorial) -> None:
    site.hosts.write("/root/shop/shop/wsgi.py", f'assert os.environ["MACHINE_HOST"] != "{LAST}"\n')
    said = site.fails(DEPLOY, "AssertionError")
    assert re.findall(r"(\S+): putting the previous files back", said) == site.machines[::-1]
    assert said.count("has the previous release; it answers") == 3
    site.type("git checkout .")


def a_release_that_one_machine_misses(site: DebianTutorial) -> None:
    site.hosts.run("systemctl stop shop ssh", on=LAST)
    write_release(site, "third")
    site.fails(f"{COMMIT}; {DEPLOY}", "name the others")
    site.type(f"{DEPLOY} {FIRST} 10.0.0.2")
    site.hosts.run("systemctl start shop ssh; shop-manage raft status --wait 60", on=LAST)
    site.until("shop-manage raft status", FIRST, f"{LAST}:7100 has missed a deploy")
    assert releases(site) == ["/third", "/third", ""]
    site.type(f"{DEPLOY} {LAST}")
    assert releases(site) == ["/third"] * 3
    assert "release" not in site.hosts.run("shop-manage raft status", on=FIRST)


def a_cancelled_deploy_and_a_clone_with_sudo(site: DebianTutorial) -> None:
    for address in site.machines:
        user = "useradd -m -p '*' ci; cp -r .ssh ~ci; chown -R ci ~ci"
        site.hosts.run(f"{user}; echo 'ci ALL=(ALL) NOPASSWD:ALL' >/etc/sudoers.d/ci", on=address)
    site.type(f"echo '# next' >>shop/urls.py; {COMMIT}; git clone --quiet . ../clone")
    assert site.type("find ../clone -name '*.key' -o -name environment") == ""
    site.type(f"systemd-run --unit=job --same-dir --property=User=root {DEPLOY}")
    site.until("journalctl --no-pager --unit=job", "workstation", "leaving service")
    site.fails(f"cd ../clone; {DEPLOY}", "another deploy is at work")
    site.type("systemctl kill --signal=KILL job")
    assert site.type(f"cd ../clone; DEPLOY_USER=ci {DEPLOY}").count("has this release; it answers") == 3
    site.hosts.run("grep PAYMENT_KEY=kept /etc/shop/environment", on=LAST)


def a_machine_whose_python_was_upgraded(site: DebianTutorial) -> None:
    site.hosts.run("systemctl stop shop; cd /srv/shop/venv/lib; mv python3.* python3.0", on=LAST)
    assert "has this release; it answers" in site.type(f"{DEPLOY} {LAST}")


def test_no_visitor_notices_the_deploys_of_a_team(site: DebianTutorial) -> None:
    site.follow_the_tutorial()
    site.writer.close()
    for file, text in SHOP.items():
        site.hosts.write(f"/root/shop/shop/{file}", text)
    write_release(site, "first")
    site.type("echo PAYMENT_KEY=kept >>machines/environment; git init --quiet")
    site.type(f"printf 'venv\\n__pycache__\\n*.sqlite3*\\n*.env\\n' >.gitignore; {COMMIT}; {DEPLOY}")
    site.type(
        "sed 's/listen 80/listen 81/' machines/nginx.conf >/etc/nginx/conf.d/shop.conf; systemctl restart nginx"
    )
    for step in (
        a_new_template_script_task_and_column,
        a_failing_migration,
        a_failure_on_the_last_machine,
        a_release_that_one_machine_misses,
        a_cancelled_deploy_and_a_clone_with_sudo,
        a_machine_whose_python_was_upgraded,
    ):
        with nobody_notices(site, step.__name__):
            step(site)

"""What a site with the line for PostgreSQL and ATOMIC_REQUESTS answers without a majority, as the runbook says."""

from tests.support.pages import blocks
from tests.support.ports import free_ports
from tests.support.sites import Site

from .cluster import SECRET, wait_until

SETTINGS = """
import os
from pathlib import Path

NODE = os.environ["NODE"]
BASE_DIR = Path(__file__).parent / NODE.rpartition(":")[2]
BASE_DIR.mkdir(exist_ok=True)
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF, STATIC_URL = "x" * 50, ["testserver"], "pages", "/static/"
INSTALLED_APPS = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes", "sessions", "messages")]
MIDDLEWARE = [
    "django_raftsqlite.middleware.SessionConsistencyMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
PROCESSORS = [f"django.contrib.{name}.context_processors.{name}" for name in ("auth", "messages")]
PROCESSORS += ["django.template.context_processors.request", "pages.banner"]
ENGINE = "django.template.backends.django.DjangoTemplates"
TEMPLATES = [{"BACKEND": ENGINE, "APP_DIRS": True, "OPTIONS": {"context_processors": PROCESSORS}}]
DATABASES = {"default": {"ATOMIC_REQUESTS": True}}
"""
PAGES = """
from django.contrib import admin
from django.contrib.auth.models import User
from django.urls import include, path

urlpatterns = [path("admin/", admin.site.urls), path("raft/", include("django_raftsqlite.urls"))]

def banner(request):
    return {"users": User.objects.count()}
"""
LOG_IN = """
from django.core.management import call_command
call_command("raft", "status", "--wait", "120")
call_command("migrate")
browser.force_login(User.objects.create_superuser("operator"))
print(browser.session.session_key)
"""
VISIT = """
import time
from django_raftsqlite.status import has_leader, node_status
while has_leader(node_status()):
    time.sleep(0.1)
browser.cookies["sessionid"] = {session!r}
pages = ["/admin/auth/user/", "/admin/django_raftsqlite/raft/", "/raft/status", "/raft/metrics", "/raft/readyz"]
answers = [browser.post("/admin/auth/group/add/", {{"name": "new"}}), *map(browser.get, pages)]
print(*(answer.status_code for answer in answers))
"""


def test_no_user_is_believed_until_the_runbooks_line_brings_the_pages_back(tmp_path):
    peers = [f"127.0.0.1:{port}" for port in free_ports(2)]
    options = {"peers": peers, "secret": SECRET, "compatibility": "postgresql"}
    settings = SETTINGS + blocks("whole-stack.md", "python")[0]
    settings += f'DATABASES["default"]["OPTIONS"] |= {options} | {{"node": NODE}}\n'
    site = Site(tmp_path, files={"settings.py": settings, "pages.py": PAGES}, deadline=180)

    def on_survivor(code):
        code = f"from django.test import Client\nbrowser = Client(raise_request_exception=False)\n{code}"
        return site.shell(code, NODE=peers[0]).splitlines()[-1]

    with site:
        _, node = (site.start("raft", "node", NODE=peer) for peer in peers)
        wait_until("both nodes run", lambda: len(list(tmp_path.glob("*/db.sqlite3"))) == 2, 60)
        visit = VISIT.format(session=on_survivor(LOG_IN))
        node.close()
        assert on_survivor(visit) == "503 503 503 503 503 200"
        (line,) = blocks("runbook.md", "python")
        site.append("settings.py", line)
        assert on_survivor(visit) == "503 200 200 200 200 200"

"""A cluster uses a local folder for uploads only if a majority of its machines shares that folder."""

import shutil
from pathlib import Path

from tests.support.ports import free_ports
from tests.support.sites import Site

from .cluster import SECRET, wait_until

SETTINGS = """
import os

NODE = os.environ["NODE"]
SECRET_KEY, DEFAULT_AUTO_FIELD = "x" * 50, "django.db.models.AutoField"
INSTALLED_APPS = ["scans"] if os.environ.get("BARE") else ["scans", "django_raftsqlite"]
MEDIA_ROOT = os.environ["MEDIA"]
OPTIONS = {{"node": NODE, "peers": {peers!r}, "secret": {secret!r}}} if NODE else {{}}
DATABASES = {{"default": {{"ENGINE": "django_raftsqlite", "NAME": f"db{{NODE[-5:]}}.sqlite3", "OPTIONS": OPTIONS}}}}
"""
MODELS = """
from django.db import models

class Scan(models.Model):
    file = models.FileField()
"""
USES = """
from django.core.exceptions import ImproperlyConfigured
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from scans.models import Scan

for use in (
    lambda: Scan().file.save("bob.pdf", ContentFile("Bob"), save=False),
    lambda: default_storage.save("bob.pdf", ContentFile("Bob")),
    lambda: Scan(file="ada.pdf").file.read(),
    lambda: Scan(file="ada.pdf").file.url,
    lambda: default_storage.delete("missing.pdf"),
):
    try:
        use()
        print("used")
    except ImproperlyConfigured as error:
        print("refused" if "scans.Scan.file" in str(error) and "GroupStorage" in str(error) else error)
"""


def new_site(folder: Path, peers: list[str]) -> Site:
    settings = SETTINGS.format(peers=peers, secret=SECRET)
    files = {"settings.py": settings, "scans/__init__.py": "", "scans/models.py": MODELS, "shared/ada.pdf": "Ada"}
    return Site(folder, files=files, deadline=120)


def outcomes(site: Site, **variables: str) -> set[str]:
    return set(site.shell(USES, **variables).splitlines()[-5:])


def test_only_the_folder_of_the_majority_is_used(tmp_path):
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
    folders = dict(zip(peers, ["shared", "shared", "own"], strict=True))
    with new_site(tmp_path, peers) as site:
        for peer, folder in folders.items():
            site.start("raft", "node", NODE=peer, MEDIA=folder)
        wait_until("each member has left its mark", lambda: len(list(tmp_path.glob("*/.raftsqlite-*/*"))) == 3, 60)
        assert outcomes(site, NODE=peers[0], MEDIA="shared") == {"used"}
        site.manage("check", NODE=peers[0], MEDIA="shared")

        assert outcomes(site, NODE=peers[2], MEDIA="own", BARE="1") == {"refused"}
        assert not list((tmp_path / "own").glob("*.pdf"))
        assert "raftsqlite.E019" in site.manage("check", status=1, NODE=peers[2], MEDIA="own").stderr

        shutil.rmtree(tmp_path / "shared/.raftsqlite-members")
        assert outcomes(site, NODE=peers[1], MEDIA="shared") == {"used"}
        wait_until("the marks are back", lambda: len(list(tmp_path.glob("shared/.raftsqlite-*/*"))) == 2, 60)

        shutil.copytree(tmp_path / "shared", tmp_path / "copy")
        assert outcomes(site, NODE=peers[2], MEDIA="copy") == {"refused"}


def test_a_standalone_node_uses_its_folder_and_leaves_no_mark(tmp_path):
    with new_site(tmp_path, []) as site:
        site.manage("migrate", NODE="", MEDIA="shared")
        assert outcomes(site, NODE="", MEDIA="shared") == {"used"}
    assert not list(tmp_path.glob("shared/.*"))

"""Members with ``"compatibility"`` whose processes a test starts itself."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.support.ports import free_ports
from tests.support.sites import Site

SETTINGS = """
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3", "OPTIONS": %r}}
INSTALLED_APPS = ["django_raftsqlite", *%r]
TIME_ZONE, SECRET_KEY = "UTC", "x"
"""


def three_members(folder: Path, apps: list[str], **options: Any) -> list[Site]:
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
    options |= {"peers": peers, "secret": "s" * 32, "compatibility": "postgresql"}
    return [
        Site(folder / str(number), files={"settings.py": SETTINGS % ({"node": peer, **options}, apps)}, deadline=600)
        for number, peer in enumerate(peers)
    ]

"""The application ``club`` on a database on which a test switches ``"compatibility"`` on and off."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.apps import apps
from django.core.management import call_command
from django.db import connection, connections
from django.db.utils import ConnectionHandler
from django.test.utils import override_settings

from django_raftsqlite.core.node.registry import close_nodes
from django_raftsqlite.ops.validation import check_settings
from tests.support.projects import block, command

once = pytest.mark.parametrize("site", ["without migrations"], indirect=True)


class Club:
    """The application ``club`` on a database of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.members, self.visits = (apps.get_model("club", name).objects for name in ("Member", "Visit"))
        self.receipts = apps.get_model("club", "Receipt").objects

    def restart(self, *, on: bool) -> None:
        databases = {"default": {"ENGINE": "django_raftsqlite", "NAME": self.folder / "db.sqlite3", "OPTIONS": {}}}
        if on:
            exec(block("postgresql.md", '["compatibility"]'), {"DATABASES": databases})
        connection.close()
        connections["default"] = ConnectionHandler(databases)["default"]
        connections.settings["default"] = connection.settings_dict

    def manage(self, *words: Any) -> str:
        output = io.StringIO()
        call_command(*words, stdout=output, stderr=output)
        return output.getvalue()

    def step(self) -> str:
        return self.manage(*command("postgresql.md", "compatibility"))

    def messages(self) -> set[str]:
        return {each.id for each in (*check_settings(["default"]), *connection.validation.check())}

    def execute(self, *statements: str) -> None:
        with connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)


@pytest.fixture(params=["with migrations", "without migrations"])
def site(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Club]:
    migrations = "club_migrations" if request.param == "with migrations" else None
    (tmp_path / "club_migrations").mkdir()
    (tmp_path / "club_migrations/__init__.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    before = connections["default"], connections.settings["default"]
    installed = ["django_raftsqlite", "tests.queries.club"]
    with override_settings(
        INSTALLED_APPS=installed, MIGRATION_MODULES={"club": migrations}, DATABASE_ROUTERS=[], ROOT_URLCONF=None
    ):
        site = Club(tmp_path)
        try:
            site.restart(on=False)
            if migrations:
                site.manage("makemigrations", "club")
            yield site
        finally:
            connection.close()
            close_nodes()
            connections["default"], connections.settings["default"] = before
            for name in [name for name in sys.modules if name.startswith("club_migrations")]:
                del sys.modules[name]

"""``runcluster --migrate`` skips the services' databases, since each run repeats data migrations on "default"."""

from __future__ import annotations

from pathlib import Path

import pytest
from django.test import override_settings

from django_raftsqlite.management.commands import runcluster

CACHE = {"BACKEND": "django_raftsqlite.cache.GroupCache"}
SERVICES = {
    "CACHES": {"default": CACHE, "second": {**CACHE, "LOCATION": "default"}},
    "STORAGES": {"default": {"BACKEND": "django_raftsqlite.storage.GroupStorage"}},
    "CHANNEL_LAYERS": {
        "default": {"BACKEND": "django_raftsqlite.channels.GroupLayer", "CONFIG": {"database": "chat"}}
    },
}
ALIASES = ["default", "cache", "files", "chat", "reports"]


class EventsInTheCache:
    def db_for_write(self, model, **hints):
        return "cache" if model.__name__ == "Event" else None


@pytest.mark.parametrize(
    ("settings", "migrated"),
    [
        (SERVICES, ["default", "reports"]),
        (SERVICES | {"DATABASE_ROUTERS": [EventsInTheCache()]}, ["default", "cache", "reports"]),
        ({"CACHES": {}, "STORAGES": {}}, ALIASES),
    ],
)
def test_only_databases_with_the_projects_tables_are_migrated(
    settings, migrated, monkeypatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(runcluster, "get_child_arguments", lambda: ["python", "manage.py", "runcluster"])
    (node,) = runcluster.plan_cluster(tmp_path, nodes=1, port=8000, raft_port=7100, aliases=ALIASES)
    command = runcluster.Command()
    command._colour = False
    with override_settings(**settings):
        programs = command._afterwards(node, ALIASES, [])
    assert [each.arguments[1:5] for each in programs] == [
        ("migrate", "--no-color", "--database", alias) for alias in migrated
    ]

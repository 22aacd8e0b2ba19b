"""A table of posts with a GIN index, on a node whose indexes the test builds itself."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex
from django.db import connection, migrations, models
from django.db.migrations.state import ModelState, ProjectState
from django.db.models import Q
from django.test.utils import CaptureQueriesContext, modify_settings, override_settings

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.backend.postgresql.inverted import catalog, commands, maintenance
from django_raftsqlite.core.common.progress import SILENT
from django_raftsqlite.core.common.protocols import NEWEST

from .databases import node_that_speaks
from .indexed import compare, model_with


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Gateway]:
    """A standalone node as the default database, without the maintenance thread."""
    monkeypatch.setattr(maintenance, "in_tests", lambda: True)
    with (
        override_settings(DATABASE_ROUTERS=[]),
        modify_settings(INSTALLED_APPS={"append": ["django.contrib.postgres"]}),
        node_that_speaks(NEWEST, tmp_path),
    ):
        yield Gateway.behind(connection)


def build() -> None:
    commands.finish_builds(connection, SILENT)


def created(model: Any, rows: Any = ()) -> Any:
    with connection.schema_editor() as editor:
        editor.create_model(model)
    model.objects.bulk_create(model(**row) for row in rows)
    build()
    return model.objects


def post_model(**others: Any) -> Any:
    fields = {"tags": ArrayField(models.TextField()), "author": models.IntegerField(db_index=True, default=0)}
    return model_with("Post", fields | others, GinIndex(fields=["tags"], name="by_tag"))


@pytest.fixture
def posts(node: Gateway) -> Any:
    return created(post_model(), ({"tags": [f"t{n}", f"m{n % 8}", "all"], "author": n // 9} for n in range(1, 2001)))


def uses_index(query: Any) -> bool:
    with CaptureQueriesContext(connection) as queries:
        query() if callable(query) else list(query.all())
    return catalog.ENTRIES in queries[-1]["sql"]


def tagged(rows: Any, tag: str) -> list[Any]:
    return compare(rows, Q(tags__contains=[tag]))


def migrate(model: Any, *operations: Any) -> Any:
    state, migration = ProjectState(), migrations.Migration("name", "indexed")
    state.add_model(ModelState.from_model(model))
    migration.operations = list(operations)
    with connection.schema_editor() as editor:
        return migration.apply(state, editor).apps.get_model("indexed", "Post").objects

"""Each index with text has a companion in the order of ``OPTIONS["collation"]``, which the project never sees."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from django.contrib.postgres.operations import CreateCollation, RemoveCollation
from django.db import connection, connections, migrations, models
from django.db.migrations.state import ProjectState
from django.db.models import F, Q
from django.db.models.fields.json import KT
from django.db.models.functions import Cast, Collate, Length, Lower
from django.db.utils import ConnectionHandler
from django.test.utils import CaptureQueriesContext

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.backend.postgresql.collation.editor import FEW_ROWS
from django_raftsqlite.core.node import api
from django_raftsqlite.core.node.registry import close_nodes
from django_raftsqlite.core.sqlite.sql.table_keys import read_table_keys
from tests.support.nodes import eventually

from .databases import as_default
from .declared import model_of
from .switching import Club, once, site

__all__ = ["site"]


def connect(folder: Path, **options: Any) -> Any:
    options = {"compatibility": "postgresql", "collation": "en_US", **options}
    settings = {"ENGINE": "django_raftsqlite", "NAME": folder / "db.sqlite3", "OPTIONS": options}
    return ConnectionHandler({"default": settings})["default"]


def run(sql: str) -> list[Any]:
    return connection.schema_editor().look_up(sql)


def wait_for_protocol(version: int) -> None:
    eventually(lambda: run("SELECT version FROM _raftsqlite_protocol") == [(version,)], "the protocol")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    yield tmp_path_factory.mktemp("companions")
    close_nodes()


@pytest.fixture
def database(folder: Path) -> Iterator[None]:
    with closing(connect(folder)) as made, as_default(made):
        wait_for_protocol(api.NEWEST)
        yield
        for (table,) in run("SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB 'queries_*'"):
            run(f"DROP TABLE {table}")


def companions() -> set[str]:
    """Return the definitions of the companions, with `key` for the function and without quotes."""
    found = run("SELECT sql FROM sqlite_schema WHERE name GLOB 'raftsqlite_sorted*'")
    return {sql[sql.index("(") :].replace("pg2_en_us", "key").replace('"', "") for (sql,) in found}


def applied(state: ProjectState, *operations: Any, backwards: bool = False) -> ProjectState:
    migration = migrations.Migration("name", "queries")
    migration.operations = list(operations)
    with connection.schema_editor() as editor:
        return (migration.unapply if backwards else migration.apply)(state.clone(), editor)


def created(rows: int = 0) -> ProjectState:
    fields = [("id", models.AutoField(primary_key=True)), ("name", models.TextField(db_index=True))]
    fields += [("n", models.IntegerField(null=True)), ("other", models.CharField(max_length=9, default=""))]
    state = applied(ProjectState(), migrations.CreateModel("Row", fields))
    model = state.apps.get_model("queries", "Row")
    model.objects.bulk_create(model(name=str(number)) for number in range(rows))
    return state


def test_only_what_sorts_by_the_locale_has_a_companion(database: None) -> None:
    fields = {
        "code": models.CharField(max_length=9, primary_key=True),
        "parent": models.ForeignKey("self", models.CASCADE),
        "email": models.EmailField(unique=True),
        "name": models.TextField(),
        "bytewise": models.TextField(db_index=True, db_collation="C"),
        "nocase": models.TextField(unique=True, db_collation="nocase"),
        "uuid": models.UUIDField(unique=True),
        "data": models.JSONField(db_index=True),
        "n": models.IntegerField(db_index=True),
    }
    others = (Length("name"), Cast("name", models.IntegerField()), Collate("name", "C"), F("data__a"))
    indexes = [
        models.Index(fields=["parent", "-name", "n"], name="several"),
        models.Index(Lower("code"), name="lower"),
        models.Index(KT("data__a"), name="in_json"),
        models.Index(fields=["n"], condition=Q(name__range=("a", "\"name\" > 'b'"), email__gt=""), name="partial"),
        *(models.Index(each, name=f"other{place}") for place, each in enumerate(others)),
    ]
    constraints = [models.UniqueConstraint(fields=["n", "name"], name="once")]
    with connection.schema_editor() as editor:
        editor.create_model(model_of(fields, indexes=indexes, constraints=constraints))
    (of_json,) = (each for each in companions() if "json_type" in each)
    assert companions() - {of_json} == {
        *("(key(email))", "(parent_id, key(name) DESC, n)", "(key((pg1_lower(code))))", "(n, key(name))"),
        "(n) WHERE (email > '' AND key(name) BETWEEN key('a') AND key('name > ''b'''))",
    }


NAME = "(key(name))"
IN_PLACE = [
    (migrations.AddField("Row", "new", models.SlugField(default="a")), {NAME, "(key(new))"}),
    (migrations.AlterField("Row", "other", models.SlugField(max_length=9, default="")), {NAME, "(key(other))"}),
    (migrations.AlterField("Row", "name", models.TextField()), set()),
    (migrations.AlterField("Row", "name", models.TextField(db_index=True, null=True)), {NAME}),
    (migrations.RemoveField("Row", "n"), {NAME}),
    (migrations.RenameField("Row", "name", "title"), {"(key(title))"}),
    (migrations.RenameModel("Row", "Line"), {NAME}),
    (migrations.AddIndex("Row", models.Index(fields=["n", "other"], name="both")), {NAME, "(n, key(other))"}),
    (migrations.AlterUniqueTogether("Row", {("n", "name")}), {NAME, "(n, key(name))"}),
    (migrations.RunSQL("CREATE INDEX own ON queries_row (other)", "DROP INDEX own"), {NAME, "(key(other))"}),
    (CreateCollation("any_case", "und-u-ks-level2", provider="icu", deterministic=False), {NAME}),
    (RemoveCollation("any_case", "und-u-ks-level2", provider="icu", deterministic=False), {NAME}),
    (migrations.DeleteModel("Row"), set()),
]
REBUILDING = [
    (migrations.AlterField("Row", "name", models.TextField(unique=True)), {NAME}),
    (migrations.AlterField("Row", "name", models.IntegerField(db_index=True)), set()),
    (migrations.AlterField("Row", "name", models.TextField(db_index=True, db_collation="en-x-icu")), set()),
]


@pytest.mark.parametrize(("operation", "wanted"), IN_PLACE + REBUILDING, ids=lambda each: type(each).__name__)
def test_companions_follow_a_migration_in_both_directions(database: None, operation: Any, wanted: set[str]) -> None:
    state = created(FEW_ROWS + 1)
    with CaptureQueriesContext(connection) as queries:
        applied(state, operation)
        assert companions() == wanted
        applied(state, operation, backwards=True)
        assert companions() == {NAME}
    assert any("new__" in query["sql"] for query in queries) == ((operation, wanted) in REBUILDING)


@pytest.mark.parametrize("options", [{}, {"collation": None}])
def test_a_companion_goes_with_its_column_whatever_the_options(database: None, folder: Path, options: Any) -> None:
    state = created()
    with closing(connect(folder, **options)) as other, as_default(other):
        state = applied(state, migrations.RemoveField("Row", "n"))
        assert companions() == {NAME}
        with CaptureQueriesContext(other) as queries:
            applied(state, migrations.RemoveField("Row", "name"))
    assert companions() == set() and not any("new__" in query["sql"] for query in queries)


def test_a_renaming_keeps_the_entries(database: None) -> None:
    state, query = created(3), "SELECT name, rootpage FROM sqlite_schema WHERE name GLOB 'raftsqlite_sorted*'"
    before = run(query)
    applied(state, migrations.RenameField("Row", "name", "title"), migrations.RenameModel("Row", "Line"))
    assert run(query) == before
    applied(ProjectState(), migrations.CreateModel("Row", [("code", models.TextField(unique=True))]))
    assert len(run(query)) == 2


def test_a_migration_leaves_the_other_indexes_of_a_large_table_to_the_switch(database: None, folder: Path) -> None:
    with closing(connect(folder, collation=None)) as other, as_default(other):
        state = created(FEW_ROWS + 1)
    applied(state, migrations.AddIndex("Row", models.Index(fields=["other"], name="new")))
    assert companions() == {"(key(other))"}


def test_introspection_and_dumps_leave_companions_out(database: None) -> None:
    created(3)
    with connection.cursor() as cursor:
        assert len(connection.introspection.get_constraints(cursor, "queries_row")) == 2
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript("\n".join(connection.connection.iterdump()))
        assert plain.execute("SELECT count(*) FROM queries_row").fetchall() == [(3,)]


def test_texts_share_a_row_lock_only_if_they_are_equal_in_any_case(database: None) -> None:
    run("CREATE TABLE queries_login (id integer PRIMARY KEY, name text COLLATE pg2_caseless UNIQUE)")
    with Gateway.behind(connection).reading() as reader:
        (unique,) = read_table_keys(reader, "queries_login").uniques
    assert unique.key(["émile"]) == unique.key(["ÉMILE"]) != unique.key(["emile"])


def register_backwards(registry: Any) -> None:
    registry.create_collation("en-x-icu", lambda one, other: (one < other) - (one > other))


def test_a_collation_that_the_project_has_registered_stays_in_force(tmp_path: Path) -> None:
    with closing(connect(tmp_path, functions=f"{__name__}.register_backwards")) as made, as_default(made):
        rows = created(3).apps.get_model("queries", "Row").objects
        assert [row.name for row in rows.order_by(Collate("name", "en-x-icu"))] == ["2", "1", "0"]


@once
def test_a_database_is_switched_on_and_off(site: Club, monkeypatch: Any) -> None:
    def restart(**options: Any) -> None:
        connection.close()
        connections["default"] = connect(site.folder, **options)
        connections.settings["default"] = connection.settings_dict

    def names() -> list[str]:
        return list(site.members.order_by("name").values_list("name", flat=True))

    restart(collation=None)
    site.manage("migrate", "--run-syncdb")
    for name in ("Zoe", "Émile", "adam"):
        site.members.create(name=name)
    assert names() == ["Zoe", "adam", "Émile"] and not companions()
    restart()
    assert names() == ["adam", "Émile", "Zoe"] and "sorted by text are slow" in site.manage("raft", "status")
    assert "add an index" in site.step() and "add an index" not in site.step() and companions()
    assert names() == ["adam", "Émile", "Zoe"] and "collation" not in site.manage("raft", "status")
    restart(collation=None)
    assert "are not used" in site.manage("raft", "status")
    assert "drop the index" in site.step() and not companions()
    restart()
    site.step()
    restart(collation=None, compatibility="sqlite")
    assert "done" in site.step() and not companions()

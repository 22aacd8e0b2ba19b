"""Migrations that tests apply to the default database, and the tables on which they run."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.db import connection, migrations, models
from django.db import migrations as ops
from django.db.migrations.state import ProjectState

TRIGGER = (
    "CREATE TRIGGER audit AFTER UPDATE ON queries_row BEGIN INSERT INTO queries_log (note) VALUES (new.code); END"
)


def text(length: int, **options: Any) -> Any:
    return models.CharField(max_length=length, **options)


WIDEN = ops.AlterField("Row", "note", text(40, null=True))


def applied(state: ProjectState, *operations: Any) -> ProjectState:
    migration = migrations.Migration("name", "queries")
    migration.operations = list(operations)
    with connection.schema_editor() as editor:
        return migration.apply(state.clone(), editor)


def sql(statement: str, params: Any = None) -> list[Any]:
    with connection.cursor() as cursor:
        cursor.execute(statement, params)
        return cursor.fetchall() if cursor.description else []


@contextmanager
def tables() -> Iterator[ProjectState]:
    common = [("id", models.AutoField(primary_key=True)), ("note", text(9, null=True))]
    own = [("code", text(9, db_index=True)), ("log", models.ForeignKey("Log", models.CASCADE))]
    state = applied(ProjectState(), ops.CreateModel("Log", common), ops.CreateModel("Row", common + own))
    sql("INSERT INTO queries_log (note) VALUES ('first')")
    try:
        yield state
    finally:
        sql("DROP TABLE queries_row")
        sql("DROP TABLE queries_log")


def in_state(operation: Any) -> Any:
    return ops.SeparateDatabaseAndState(state_operations=[operation])


def columns_now() -> list[str]:
    with connection.cursor() as cursor:
        cursor.execute("SELECT * FROM queries_row")
        cursor.fetchall()
        return sorted(each[0] for each in cursor.description)

"""Migrations of the application ``place``, which a test applies to the default database."""

from __future__ import annotations

from django.db import connection, migrations, models
from django.db.migrations.state import ProjectState


def sql(text: str) -> list:
    with connection.cursor() as cursor:
        return cursor.execute(text).fetchall()


def migrate(state: ProjectState, *operations, atomic: bool = True) -> ProjectState:
    migration = migrations.Migration("test", "place")
    migration.operations, migration.atomic = list(operations), atomic
    with connection.schema_editor(atomic=atomic) as editor:
        return migration.apply(state.clone(), editor)


def begin() -> ProjectState:
    key = ("id", models.AutoField(primary_key=True))
    row = [
        ("name", models.CharField(max_length=10, null=True)),
        ("owner", models.ForeignKey("place.Owner", models.CASCADE)),
    ]
    return migrate(
        ProjectState(),
        migrations.CreateModel("Owner", [key]),
        migrations.CreateModel("Other", [key]),
        migrations.CreateModel("Row", [key, *row]),
        migrations.RunSQL("INSERT INTO place_owner VALUES (1), (2)"),
        migrations.RunSQL("INSERT INTO place_row (name, owner_id) VALUES ('a', 1), (NULL, 2)"),
    )

"""A migration's DELETE has the actions of the foreign keys, and one that leaves orphans never counts as applied."""

from __future__ import annotations

import pytest
from django.db import IntegrityError, connection, migrations, models
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState

KEY = ("id", models.AutoField(primary_key=True))
TABLES = {
    "sale": "id integer PRIMARY KEY, buyer REFERENCES data_buyer ON DELETE CASCADE, "
    "follows REFERENCES sale (ID) ON DELETE CASCADE, UNIQUE (buyer, id)",
    "parcel": "a, b, FOREIGN KEY (a, b) REFERENCES sale (buyer, id) ON DELETE SET NULL",
    "review": "buyer DEFAULT 2 REFERENCES data_buyer (id) ON DELETE SET DEFAULT",
    "debt": "id integer PRIMARY KEY, buyer REFERENCES data_buyer",
}
REBUILD = migrations.AlterField("Buyer", "name", models.TextField(unique=True))


def sql(statement: str) -> list:
    with connection.cursor() as cursor:
        return cursor.execute(statement).fetchall()


def migrate(state: ProjectState, name: str, *operations, atomic: bool = True) -> ProjectState:
    migration = migrations.Migration(name, "data")
    migration.operations, migration.atomic = list(operations), atomic
    return MigrationExecutor(connection).apply_migration(state.clone(), migration)


def records():
    return MigrationRecorder(connection).migration_qs.filter(app="data")


@pytest.fixture
def state(database):
    state = migrate(ProjectState(), "first", migrations.CreateModel("Buyer", [KEY, ("name", models.TextField())]))
    for table, columns in TABLES.items():
        sql(f"CREATE TABLE {table} ({columns})")
    sql("INSERT INTO data_buyer VALUES (1, 'trial'), (2, 'Ines')")
    sql("INSERT INTO sale WITH n(i) AS (SELECT 10 UNION SELECT i + 1 FROM n LIMIT 600) SELECT i, 1, NULL FROM n")
    sql("INSERT INTO sale VALUES (1, 2, 609), (2, 2, 1), (3, 2, NULL)")
    sql("INSERT INTO parcel VALUES (2, 2), (2, 3)")
    sql("INSERT INTO review VALUES (1), (NULL)")
    yield state
    for table in (*reversed(TABLES), "data_buyer"):
        sql(f"DROP TABLE IF EXISTS {table}")
    records().delete()


def by_orm(apps, _):
    for buyer in apps.get_model("data", "Buyer").objects.filter(name="trial"):
        assert buyer.delete()[0] == 1


def returning(_, editor):
    with editor.connection.cursor() as cursor:
        cursor.execute("WITH x AS (SELECT %s) delete FROM data_buyer AS b WHERE b.id IN x RETURNING name; -- x", [1])
        assert (cursor.fetchall(), len(cursor.description)) == ([("trial",)], 1)


def many(_, editor):
    with editor.connection.cursor() as cursor:
        cursor.executemany("DELETE FROM data_buyer WHERE id = %s -- x", [[1], [7]])
        assert (cursor.rowcount, cursor.fetchall()) == (1, [])


@pytest.mark.parametrize("atomic", [True, False])
@pytest.mark.parametrize("delete", [by_orm, returning, many])
def test_a_delete_cascades_and_a_rebuild_beside_it_does_not(state, delete, atomic):
    migrate(state, "tidy", REBUILD, migrations.RunPython(delete), atomic=atomic)
    assert sql("SELECT id FROM sale") == [(3,)]
    assert sql("SELECT * FROM parcel") == [(None, None), (2, 3)]
    assert sql("SELECT * FROM review") == [(2,), (None,)]


@pytest.mark.setups("sqlite")
def test_on_a_sqlite_site_only_the_orms_delete_cascades(state):
    migrate(
        state,
        "refill",
        migrations.RunSQL("DELETE FROM data_buyer; INSERT INTO data_buyer VALUES (1, 'trial'), (2, '')"),
    )
    assert sql("SELECT count(*) FROM sale") == [(603,)]
    migrate(state, "tidy", migrations.RunPython(by_orm))
    assert sql("SELECT id FROM sale") == [(3,)]


@pytest.mark.parametrize("atomic", [True, False])
def test_a_migration_that_leaves_orphans_never_counts_as_applied(state, atomic):
    sql("INSERT INTO debt VALUES (1, 1)")
    for _ in range(2):  # without a transaction, the second attempt has nothing to delete
        with pytest.raises(IntegrityError, match="debt"):
            migrate(state, "tidy", migrations.RunPython(by_orm), atomic=atomic)
        assert records().count() == 1
    sql("DELETE FROM debt")
    migrate(state, "tidy", migrations.RunPython(by_orm), atomic=atomic)
    assert records().count() == 2

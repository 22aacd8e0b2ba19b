"""A consumer gets every committed change of a watched table, or is told to reload."""

from __future__ import annotations

import io
import json
import random
import re
from contextlib import closing
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from types import SimpleNamespace
from uuid import UUID

import apsw
import pytest
from django.contrib.contenttypes.fields import GenericForeignKey
from django.contrib.postgres.indexes import GinIndex
from django.core.management import CommandError, call_command
from django.db import NotSupportedError, ProgrammingError, connection, migrations, models, router, transaction
from django.db.migrations.autodetector import MigrationAutodetector
from django.db.migrations.state import ProjectState
from django.db.migrations.writer import OperationWriter
from django.db.transaction import TransactionManagementError
from shop.models import Product

from django_raftsqlite import changes
from django_raftsqlite.backend.gateway import gateway
from django_raftsqlite.backend.migrating import watches
from django_raftsqlite.changes import Unwatch, Watch, follow
from django_raftsqlite.core.sqlite.determinism.connections import open_writer
from django_raftsqlite.core.sqlite.replay.inserts import Inserts
from django_raftsqlite.metrics import exposition
from tests.support import random_migrations as generated
from tests.support.http_client import Client, open_api
from tests.support.migrations import begin, migrate, sql
from tests.support.projects import block, command
from tests.support.seeds import choose_seed

BOTH = pytest.mark.setups("postgresql", "sqlite")


@pytest.fixture(autouse=True)
def _clean(database):
    yield
    ours = "name GLOB 'raftsqlite_changes*' OR name = 'raftsqlite_followers' OR name REGEXP '^(place|random)_'"
    with connection.constraint_checks_disabled():
        for kind, name in sql(f"SELECT type, name FROM sqlite_schema WHERE type <> 'index' AND ({ours})"):
            sql(f'DROP {kind} IF EXISTS "{name}"')


@pytest.fixture
def state(database):
    made = migrate(begin(), Watch("Row"))
    assert news(made.apps.get_model("place.Row")) == ["missed"]
    return made


@pytest.fixture
def row(state):
    return state.apps.get_model("place.Row")


def news(*followed, name="test"):
    found = []
    for batch in follow(name, *followed, timeout=0):
        found += ["missed"] * batch.missed + [(each.operation, each.key) for each in batch.changes]
    return found


def test_transactions_on_a_watched_table_run_side_by_side_and_arrive_in_commit_order(row, elsewhere):
    with transaction.atomic():
        last = row.objects.create(owner_id=1)
        assert connection.connection.transaction.session is None, "it needs no write lease"
        first = elsewhere(transaction.atomic(lambda: row.objects.create(owner_id=1)))
        row.objects.filter(pk=last.pk).delete()
    assert news(row) == [("insert", first.pk), ("insert", last.pk), ("delete", last.pk)]


def test_the_manual_is_right(monkeypatch):
    monkeypatch.setattr(changes, "follow", partial(follow, timeout=0))
    names = {"index": {0: "stale"}}
    exec(block("changes.md", "operations"), names)
    with connection.schema_editor() as editor:
        names["operations"][0].database_forwards("shop", editor, None, Product._meta)
    ink, pen = (Product.objects.create(sku=name, name=name, price=1) for name in ("ink", "pen"))
    exec(block("changes.md", "for batch"), names)
    assert names["index"] == {ink.pk: "ink", pen.pk: "pen"}
    pen.delete()
    Product.objects.update(name="blue")
    exec(block("changes.md", "for batch"), names)
    assert names["index"] == {ink.pk: "blue"}


@BOTH
def test_every_committed_write_is_reported_in_order(row, monkeypatch):
    monkeypatch.setattr(changes, "BATCH_CHANGES", 2)
    assert row.objects.create(owner_id=1).pk == 3
    assert row.objects.filter(pk=1).update(name="b") == 1
    with transaction.atomic():
        sql("UPDATE OR IGNORE place_row SET rowid = 7 WHERE id = 2")
        with transaction.atomic():
            row.objects.all().delete()
            transaction.set_rollback(True)
    assert news(row) == [("insert", 3), ("update", 1), ("delete", 2), ("insert", 7)]
    sql("DELETE FROM place_row")
    assert sorted(news(row)) == [("delete", 1), ("delete", 3), ("delete", 7)]
    assert news(row) == []


def test_a_cascade_of_the_database_is_reported(state):
    table = "CREATE TABLE place_raw (id INTEGER PRIMARY KEY, of REFERENCES place_row ON DELETE CASCADE)"
    model = migrations.CreateModel("Raw", [("id", models.AutoField(primary_key=True))], {"managed": False})
    raw = migrate(state, model, migrations.RunSQL(table), Watch("place.Raw")).apps.get_model("place.Raw")
    sql("INSERT INTO place_raw VALUES (5, 1)")
    news(raw)
    with transaction.atomic():
        sql("DELETE FROM place_row")
    assert news(raw) == [("delete", 5)]


def test_transactions_on_a_watched_table_run_side_by_side_and_report_in_commit_order(row, elsewhere):
    with transaction.atomic():
        row.objects.filter(pk=1).update(name="first")
        early = row.objects.create(owner_id=1).pk
        late = elsewhere(transaction.atomic(lambda: row.objects.create(owner_id=2).pk))
        row.objects.filter(pk=2).delete()
    first, *rest = news(row)
    assert (first, sorted(rest)) == (("insert", late), [("delete", 2), ("insert", early), ("update", 1)])


@pytest.mark.slow
def test_the_http_api_writes_through_our_triggers_and_no_client_passes_for_one(state):
    index = migrations.AddIndex("row", GinIndex(fields=["doc"], name="by_doc"))
    state = migrate(state, migrations.AddField("row", "doc", models.JSONField(null=True)), index)
    row, client = state.apps.get_model("place.Row"), Client(open_api(gateway("default").config))
    news(row)
    named = "raftsqlite_changes_on_insert_place_row"
    insert, update, large, posing = client.execute(
        "INSERT INTO place_row (owner_id) VALUES (1)",
        "UPDATE place_row SET doc = '[5]' WHERE id = 1",
        "UPDATE place_row SET name = zeroblob(1e8)",
        f"WITH {named} AS (SELECT count(*) FROM dbstat) UPDATE place_row SET name = (SELECT * FROM {named})",
    )
    assert insert == update == {"last_insert_id": 3, "rows_affected": 1}
    assert "may have 64 MiB" in large["error"] and "not available" in posing["error"]
    assert news(row) == [("insert", 3), ("update", 1)]
    assert row.objects.get(doc__contains=[5]).pk == 1
    migrate(state, migrations.RemoveIndex("row", "by_doc"))


def test_a_watched_table_keeps_its_direct_writes(row):
    connection.connection.forget_schema()
    schema = connection.connection.schema()
    assert "place_row" not in schema.reacting | schema.spreading


def test_the_quick_changeset_of_a_watched_insert_equals_sqlites(monkeypatch, tmp_path):
    monkeypatch.setattr(watches, "MOST_KEPT", 50)
    migrate(begin(), Watch("Row"))
    gateway("default").copy_to(tmp_path / "copy")
    insert, quick = 'INSERT INTO "place_row" ("owner_id") VALUES (?)', 0
    with closing(open_writer(tmp_path / "copy", (), durable=False)) as writer:
        inserts = Inserts(writer)
        for _ in range(200):
            with closing(apsw.Session(writer, "main")) as session:
                session.attach()
                writer.counters.restart(marked=True)
                writer.execute(insert, (1,))
                found = inserts.changeset(inserts.target(insert), writer.last_insert_rowid())
                assert found in (None, session.changeset())
                quick += found is not None
    assert quick == 198


KEYS = [
    (models.UUIDField, UUID(int=5)),
    (models.TextField, "0'5"),
    (models.BinaryField, b"\0\xff"),
    (models.DateField, date(2026, 1, 2)),
    (models.DateTimeField, datetime(2026, 1, 2, 3, tzinfo=UTC)),
    (partial(models.DecimalField, max_digits=5, decimal_places=2), Decimal("1.10")),
]


@BOTH
@pytest.mark.parametrize("parts", [*([each] for each in KEYS), KEYS])
def test_a_key_equals_the_objects_pk(parts):
    fields = {f"f{place}": kind(primary_key=len(parts) == 1) for place, (kind, _) in enumerate(parts)}
    values = {name: value for name, (_, value) in zip(fields, parts, strict=True)}
    if len(parts) > 1:
        fields["pk"] = models.CompositePrimaryKey(*reversed(fields))
    create = migrations.CreateModel("Keyed", [*fields.items()], {"db_table": "place_It's Ä"})
    model = migrate(ProjectState(), create, Watch("Keyed")).apps.get_model("place.Keyed")
    news(model)
    pk = model.objects.create(**values).pk
    assert news(model) == [("insert", pk)]


def test_one_consumer_of_a_name_runs_and_an_unfinished_batch_comes_again(row, elsewhere):
    row.objects.filter(pk=1).delete()
    with closing(follow("test", row)) as first:
        assert next(first).changes == [("place_row", 1, "delete")]
        assert elsewhere(lambda: news(row)) == []
        assert elsewhere(lambda: news(row, name="other")) == ["missed"]
    assert news(row) == [("delete", 1)]


@pytest.mark.parametrize("goes_on", [True, False])
def test_a_consumer_that_ends_a_batch_without_its_lock_causes_a_reload(row, elsewhere, goes_on):
    """It may have overwritten what the next holder wrote to the other system."""
    row.objects.filter(pk=1).delete()
    with closing(follow("test", row, timeout=0)) as stalled:
        next(stalled)
        call_command("raft", "unlock", "follower test", "--yes", stdout=io.StringIO())
        assert elsewhere(lambda: news(row)) == [("delete", 1)]
        if goes_on:
            assert next(stalled).missed
    assert news(row) == ["missed"]


def test_the_changes_are_bounded_and_who_falls_behind_reloads(monkeypatch):
    monkeypatch.setattr(watches, "MOST_KEPT", 50)
    row, other = map(migrate(begin(), Watch("Row"), Watch("Other")).apps.get_model, ["place.Row", "place.Other"])
    news(row), news(other, name="slow")
    for _ in range(8):
        other.objects.bulk_create(other() for _ in range(40))
        assert news(row) == []
    assert sql("SELECT count(*) <= 150 FROM raftsqlite_changes") == [(True,)]
    assert news(other, name="slow") == news(row, other) == ["missed"]


BY_HAND = """
ALTER TABLE place_row RENAME TO place_old;
CREATE TABLE place_row (id INTEGER PRIMARY KEY, name, owner_id);
INSERT INTO place_row SELECT id, name, owner_id FROM place_old;
DROP TABLE place_old;
"""
MIGRATIONS = {
    "in place": [migrations.AddField("row", "new", models.IntegerField(db_default=5))],
    "rebuild": [migrations.AlterField("row", "name", models.IntegerField(null=True, unique=True))],
    "dropped column": [migrations.RemoveField("row", "name")],
    "dropped by hand": [
        migrations.RunSQL("alter table PLACE_ROW drop name", state_operations=[migrations.RemoveField("row", "name")])
    ],
    "renamed key": [migrations.RenameField("row", "id", "number")],
    "renamed and rebuilt": [
        migrations.AlterModelTable("row", "place_new"),
        migrations.AlterField("row", "name", models.TextField(null=True, unique=True)),
    ],
    "other key": [
        migrations.RemoveField("row", "id"),
        migrations.AddField("row", "k", models.AutoField(primary_key=True)),
    ],
    "by hand": [migrations.RunSQL(BY_HAND)],
    "interrupted watch": [Unwatch("Row"), Watch("Row")],
}


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("atomic", [True, False])
@pytest.mark.parametrize("kind", MIGRATIONS)
def test_a_watch_survives_a_migration_and_its_consumer_reloads(state, kind, atomic):
    sql("UPDATE place_row SET name = id")
    row = migrate(state, *MIGRATIONS[kind], atomic=atomic).apps.get_model("place.Row")
    assert news(row) == ["missed"]
    pk = row.objects.create(owner_id=1).pk
    assert news(row) == [("insert", pk)]
    assert sql("SELECT name FROM raftsqlite_changes_tables") == [(row._meta.db_table,)]


@pytest.mark.slow
@BOTH
def test_no_random_migration_changes_a_row_unnoticed():
    make, key = generated.Generator(random.Random(choose_seed())), ("id", models.AutoField(primary_key=True))
    state, before = ProjectState(), None
    operations = [
        migrations.CreateModel("Owner", [key]),
        migrations.CreateModel("Row", [key, (generated.NAMES[0], models.IntegerField(null=True))]),
        migrations.RunSQL("INSERT INTO random_owner VALUES (1), (2); INSERT INTO random_row (id) VALUES (1);"),
        Watch("Row"),
    ]
    for _ in range(30):
        for operation in operations if generated.run(connection, state, operations) else ():
            operation.state_forwards("random", state)
        row, now = state.apps.get_model("random.Row"), sql("SELECT * FROM random_row")
        assert news(row) or now == before, operations
        sql("UPDATE random_row SET id = id")
        sql("UPDATE random_row SET id = 2")
        sql("UPDATE random_row SET id = 1")
        assert news(row) == [("delete", 1), ("insert", 2), ("delete", 2), ("insert", 1)], operations
        before, operations = now, [make.operation(state)]


def test_other_migrations_cause_no_reload(state, row):
    index = migrations.AddIndex("row", models.Index(fields=["name"], name="by_name"))
    migrate(state, index, migrations.DeleteModel("Other"), migrations.RunSQL("DELETE FROM place_row WHERE id = 1"))
    assert news(row) == [("delete", 1)]


@pytest.mark.parametrize(
    "statement", ["DROP TRIGGER raftsqlite_changes_on_update_place_row", "ALTER TABLE place_row ADD COLUMN more"]
)
def test_a_consumer_repairs_its_watch_after_raw_sql_and_reloads(row, statement):
    sql(statement)
    assert news(row) == ["missed"]
    sql(f"UPDATE place_row SET {'more' if 'more' in statement else 'name'} = 'b' WHERE id = 1")
    assert news(row) == [("update", 1)]


@BOTH
def test_a_later_trigger_of_the_project_hides_no_change(row):
    sql("CREATE TRIGGER place_stop AFTER UPDATE ON place_row BEGIN SELECT RAISE(IGNORE); END")
    sql("UPDATE place_row SET name = 'b' WHERE id = 1")
    assert news(row) == ["missed"]
    sql("UPDATE place_row SET name = 'c' WHERE id = 1")
    assert news(row) == [("update", 1)]


UNIQUE = "CREATE UNIQUE INDEX place_named ON place_row (lower(name)) WHERE name > 'x'"
REPLACING = "REPLACE INTO place_row (id, owner_id, name) VALUES (9, 1, 'z')"
ON_OTHER = "CREATE TRIGGER place_on AFTER INSERT ON place_other BEGIN"
DISPLACING = {
    "insert": ([UNIQUE], [REPLACING]),
    "update": ([UNIQUE], ["UPDATE OR REPLACE place_row SET name = 'z' WHERE id = 2"]),
    "new index": ([], [UNIQUE, REPLACING, "DROP INDEX place_named"]),
    "trigger": ([UNIQUE, f"{ON_OTHER} {REPLACING}; END"], ["INSERT INTO place_other VALUES (1)"]),
    "through a trigger": (
        [UNIQUE, f"{ON_OTHER} UPDATE place_row SET name = 'z' WHERE id = 2; END"],
        ["INSERT OR REPLACE INTO place_other VALUES (1)"],
    ),
    "definition": (
        [
            "ALTER TABLE place_row RENAME TO place_old",
            "CREATE TABLE place_row (id INTEGER PRIMARY KEY, owner_id, name UNIQUE ON CONFLICT REPLACE)",
            "INSERT INTO place_row VALUES (1, 1, 'z')",
            "DROP TABLE place_old",
        ],
        ["INSERT INTO place_row VALUES (9, 1, 'z')"],
    ),
}


@BOTH
@pytest.mark.parametrize("kind", DISPLACING)
def test_a_row_that_replace_deletes_for_another_unique_key_leads_to_a_reload(row, kind):
    definitions, statements = DISPLACING[kind]
    for each in ["UPDATE place_row SET name = 'z' WHERE id = 1", *definitions]:
        sql(each)
    news(row)
    with transaction.atomic():
        for each in statements:
            sql(each)
    assert not sql("SELECT 1 FROM place_row WHERE id = 1")
    assert news(row) == ["missed"]
    assert news(row) == []


def test_a_key_that_replace_spells_differently_leads_to_a_reload(state):
    key = models.CharField(primary_key=True, max_length=9, db_collation="NOCASE")
    word = migrate(state, migrations.CreateModel("Word", [("text", key)]), Watch("Word")).apps.get_model("place.Word")
    word.objects.create(text="a")
    news(word)
    sql("REPLACE INTO place_word VALUES ('A')")
    assert news(word) == ["missed"]


def test_a_replace_that_can_hide_no_deletion_leads_to_no_reload(row):
    sql(REPLACING)
    sql(UNIQUE)
    sql("REPLACE INTO place_owner SELECT * FROM place_owner")
    sql("UPDATE place_row SET name = replace(name, 'z', 'zz') WHERE id = 9")
    sql("PRAGMA recursive_triggers = ON")
    try:
        sql("REPLACE INTO place_row (id, owner_id, name) VALUES (10, 1, 'zz')")
    finally:
        sql("PRAGMA recursive_triggers = OFF")
    assert news(row) == [("insert", 9), ("update", 9), ("delete", 9), ("insert", 10)]


def test_an_unwatched_table_is_not_followed_silently(state, row):
    migrate(state, Unwatch("Row"))
    with pytest.raises(ProgrammingError, match=r'Add Watch\("place.Row"\)'):
        news(row)
    migrate(state, Watch("Row"))
    assert news(row) == ["missed"]


def test_a_child_needs_the_watch_of_its_parent(state):
    link = models.OneToOneField("place.Other", models.CASCADE, parent_link=True, primary_key=True)
    state = migrate(state, migrations.CreateModel("Child", [("link", link)], bases=("place.other",)), Watch("Child"))
    with pytest.raises(ProgrammingError, match="place_other is not watched"):
        news(state.apps.get_model("place.Child"))


def test_mistakes_are_named(monkeypatch):
    with pytest.raises(TypeError, match="a name and model classes"):
        follow(Product)
    with pytest.raises(ProgrammingError, match="not watched"):
        news(Product)
    with pytest.raises(TransactionManagementError, match="inside the loop"), transaction.atomic():
        news(Product)


def test_a_watch_can_be_squashed():
    assert OperationWriter(Watch("Row")).serialize()[1] == {"import django_raftsqlite.changes"}


def test_the_status_and_the_metrics_show_the_lag(row):
    row.objects.update(name="new")
    text, data = io.StringIO(), io.StringIO()
    call_command("raft", "status", stdout=text)
    call_command("raft", "status", "--format=json", stdout=data)
    assert 'The consumer "test" of default is 2 changes behind, and does not run.' in text.getvalue()
    assert json.loads(data.getvalue())["change_followers"] == {"test": {"lag": 2, "running": False}}
    assert b'raftsqlite_change_follower_lag{alias="default",follower="test"} 2.0' in exposition()[0]


def batches(*followed):
    return [each for batch in follow("test", *followed, timeout=0) for each in batch.changes or ["missed"]]


def create(name, *fields, **more):
    has_key = any(field.primary_key for _, field in fields)
    return migrations.CreateModel(
        name, [*[("id", models.AutoField(primary_key=True))] * (not has_key), *fields], **more
    )


def parent_link(to, **options):
    return f"{to.lower()}_ptr", models.OneToOneField(f"place.{to}", models.CASCADE, parent_link=True, **options)


def test_a_change_of_a_parent_has_the_key_of_the_child(state, row, monkeypatch):
    monkeypatch.setattr(changes, "BATCH_CHANGES", 5)
    state = migrate(
        state,
        create("Coded", parent_link("Row"), ("code", models.UUIDField(primary_key=True)), bases=("place.row",)),
        create("Second", ("number", models.AutoField(primary_key=True)), ("size", models.IntegerField(default=0))),
        create(
            "Both",
            parent_link("Coded", primary_key=True),
            parent_link("Second"),
            bases=("place.coded", "place.second"),
        ),
        migrations.CreateModel("Proxy", [], {"proxy": True}, bases=("place.both",)),
        *map(Watch, ["Coded", "Second", "Proxy"]),
    )
    proxy, second = map(state.apps.get_model, ["place.Proxy", "place.Second"])
    key = proxy.objects.create(code=UUID(int=5), owner_id=1).pk
    batches(proxy)
    sql("UPDATE place_row SET name = 'new'")  # the first two rows have no child
    second.objects.update(size=1)
    assert batches(proxy) == [("place_both", key, "update")] * 2
    proxy.objects.all().delete()
    assert batches(proxy) == [("place_both", key, "delete"), ("place_coded", key, "delete")]


def test_a_model_with_another_key_than_its_table_is_refused(state):
    other = create("Alias", ("name", models.TextField(primary_key=True)), options={"db_table": "place_row"})
    state = migrate(state, migrations.SeparateDatabaseAndState(state_operations=[other]))
    with pytest.raises(NotSupportedError, match="no table with the primary key name"):
        news(state.apps.get_model("place.Alias"))


def test_models_of_two_databases_are_refused(row, monkeypatch):
    elsewhere = SimpleNamespace(db_for_write=lambda model, **_: "other" if model is Product else None)
    monkeypatch.setattr(router, "routers", [elsewhere])
    with pytest.raises(ProgrammingError, match=r"'place.Row': 'default', 'shop.Product': 'other'"):
        follow("test", row, Product)


@BOTH
@pytest.mark.parametrize(
    ("kind", "stored"),
    [
        (models.UUIDField, "'id'"),
        (models.DateField, "'id'"),
        (models.BigIntegerField, "'id'"),
        (models.TextField, "CAST(x'ff' AS TEXT)"),
    ],
)
def test_a_key_that_cannot_be_read_leads_to_one_reload(kind, stored, caplog):
    model = migrate(ProjectState(), create("K", ("k", kind(primary_key=True))), Watch("K")).apps.get_model("place.K")
    news(model)
    sql(f"INSERT INTO place_k VALUES ({stored}) /* sqlite */")
    assert (news(model), news(model)) == (["missed"], [])
    assert 'a key of ["place_k"] cannot be read' in caplog.text


@BOTH
@pytest.mark.slow
def test_only_an_update_that_changes_a_stored_value_is_a_change(state):
    columns = {
        "plain": "",
        "folded": "TEXT COLLATE NOCASE",
        "trimmed": "TEXT COLLATE RTRIM",
        "real": "REAL",
        "n": "INT",
    }
    row = migrate(
        state, *(migrations.RunSQL(f"ALTER TABLE place_row ADD {name} {kind}") for name, kind in columns.items())
    ).apps.get_model("place.Row")
    news(row)
    for column in columns:
        for value in "NULL", "1", "1.0", "'1'", "x'31'", "'a'", "'A'", "'A '", "'A '", "NULL":
            before = repr(sql("SELECT * FROM place_row /* sqlite */"))
            sql(f"UPDATE place_row SET {column} = {value} WHERE id = 1 /* sqlite */")
            changed = repr(sql("SELECT * FROM place_row /* sqlite */")) != before
            assert news(row) == [("update", 1)] * changed, (column, value)


def test_a_table_of_many_columns_can_be_watched():
    fields = [(f"f{n}", models.IntegerField(null=True)) for n in range(1100)]
    wide = migrate(ProjectState(), create("Wide", *fields), Watch("Wide")).apps.get_model("place.Wide")
    sql("INSERT INTO place_wide (id) VALUES (1)")
    news(wide)
    wide.objects.update(f1099=1), wide.objects.update(f1099=1)
    assert news(wide) == [("update", 1)]


@BOTH
@pytest.mark.parametrize("options", [{}, {"db_constraint": False}])
def test_a_link_of_an_automatic_table_is_an_update_of_its_ends(state, options):
    tag = create("Tag", ("id", models.UUIDField(primary_key=True)))
    field = migrations.AddField("row", "tags", models.ManyToManyField("place.Tag", **options))
    state = migrate(state, tag, field, Watch("Tag"))
    state.apps.get_model("place.Tag").objects.create(id=(key := UUID(int=5)))
    for operation in migrations.RunSQL([]), migrations.RenameModel("Tag", "Label"):
        state = migrate(state, operation)
        row = state.apps.get_model("place.Row")
        tags, links = row.objects.get(pk=2).tags, row.tags.through
        manual = {"Product": row, "follow": lambda _, *followed: batches(*followed)}
        assert eval(block("changes.md", "through"), manual) == ["missed"]
        tags.add(key), tags.clear()
        assert eval(block("changes.md", "through"), manual) == [("place_row", 2, "update")]
        tags.add(key), batches(tags.model, links), tags.remove(key)
        assert batches(tags.model, links) == [(tags.model._meta.db_table, key, "update")]
    migrate(state, Unwatch("Row"))
    assert sql("SELECT name FROM raftsqlite_changes_tables") == [("place_label",)]


@pytest.fixture
def linked(state):
    ends = [(name, models.ForeignKey(f"place.{name}", models.CASCADE)) for name in ("row", "owner")]
    field = migrations.AddField("row", "fans", models.ManyToManyField("place.Owner", through="place.Link"))
    return migrate(state, create("Link", *ends), field, Watch("Link"))


def test_a_link_of_a_through_model_names_its_former_and_its_present_end(linked):
    row, link = map(linked.apps.get_model, ["place.Row", "place.Link"])
    batches(row, link)
    for write, operation, ends in (
        (lambda: link.objects.create(row_id=1, owner_id=1), "insert", [1]),
        (lambda: link.objects.update(row_id=2), "update", [1, 2]),
        (lambda: link.objects.all().delete(), "delete", [2]),
    ):
        with transaction.atomic():
            write()
        own, *others = batches(row, link)
        assert (own, sorted(others)) == (("place_link", 1, operation), [("place_row", n, "update") for n in ends])


def test_a_generic_link_as_in_taggit_is_an_update_of_its_object(state):
    item = create("Item", ("object_id", models.IntegerField()), ("owner", models.ForeignKey("Owner", models.CASCADE)))
    field = migrations.AddField("row", "tags", models.ManyToManyField("place.Owner", through="place.Item"))
    row, item = map(migrate(state, item, field, Watch("Item")).apps.get_model, ["place.Row", "place.Item"])
    item.add_to_class("content_object", GenericForeignKey())
    batches(row, item)
    sql("INSERT INTO place_item (object_id, owner_id) VALUES (2, 1)")
    assert batches(row, item) == [("place_item", 1, "insert"), ("place_row", 2, "update")]


def test_only_a_consumer_of_links_reloads_after_the_triggers_of_0_9_0(linked, monkeypatch):
    row, link = map(linked.apps.get_model, ["place.Row", "place.Link"])
    triggers = watches._triggers

    def of_0_9_0(editor, table):
        """They record no ends of links, and compare no columns."""
        newer = r" \|\| json_object\(.*?\)(?=\);)| AND \(\(old.*(?= BEGIN )"
        return {name: re.sub(newer, "", text) for name, text in triggers(editor, table).items()}

    with monkeypatch.context() as patch:
        patch.setattr(watches, "_triggers", of_0_9_0)
        batches(row, link), news(row, name="plain")
        link.objects.create(row_id=1, owner_id=1).delete()
        assert batches(row, link) == [("place_link", 1, "insert"), ("place_link", 1, "delete")]
        sql("UPDATE place_row SET name = name WHERE id = 1")
    sql(f"UPDATE {watches.POSITIONS} SET tables = replace(tables, ' with ends', '')")
    assert news(row, name="plain") == [("update", 1)]
    assert batches(row, link) == ["missed"], "it has not heard whose link that was"
    sql("UPDATE place_row SET name = name")
    assert batches(row, link) == []


def reset(name="search"):
    call_command(*command("changes.md", "reset")[:-1], name, stdout=io.StringIO())


def test_a_busy_consumer_obeys_each_reset_even_during_its_reload(row):
    with closing(follow("search", row, timeout=0)) as running:
        assert next(running).missed
        reset()
        assert next(running).missed
        row.objects.filter(pk=1).delete()
        assert next(running).keys == [1]
        reset()
        assert [batch.missed for batch in running] == [True]
    assert news(row) == [("delete", 1)], "other consumers keep their positions"
    reset()
    with pytest.raises(CommandError, match=r"'search' has no position in default. Those with one: 'test'"):
        reset()


def test_a_flush_resets_the_consumers(row):
    call_command("flush", interactive=False, inhibit_post_migrate=True)
    assert news(row) == ["missed"]


REVERSED = {
    "deleted": [migrations.DeleteModel("Row")],
    "renamed and deleted": [migrations.RenameModel("Row", "New"), migrations.DeleteModel("New")],
    "replaced": [migrations.DeleteModel("Row"), create("Row"), Watch("Row")],
    "watched twice": [Watch("Row")],
    "unwatched": [Unwatch("Row"), migrations.DeleteModel("Row")],
    "another, never watched": [Unwatch("Other"), migrations.DeleteModel("Other")],
    "another, watched": [Watch("Other"), migrations.DeleteModel("Other")],
}


@pytest.mark.parametrize("kind", REVERSED)
def test_reversed_migrations_leave_the_watches_as_they_were(state, row, kind):
    states = [state]
    for operation in REVERSED[kind]:
        states.append(migrate(states[-1], operation))
    for operation, before in reversed([*zip(REVERSED[kind], states, strict=False)]):
        migration = migrations.Migration("test", "place")
        migration.operations = [operation]
        with connection.schema_editor() as editor:
            migration.unapply(before, editor)
    assert sql("SELECT name FROM raftsqlite_changes_tables") == [("place_row",)]
    news(row)
    pk = row.objects.create(owner_id=1).pk
    assert news(row) == [("insert", pk)]


def test_makemigrations_sees_no_watch():
    plain = begin()
    watched = migrate(plain, Watch("Row"))
    assert MigrationAutodetector(watched, plain)._detect_changes() == {}


def test_an_unmanaged_model_without_a_table_is_skipped():
    state = migrate(
        ProjectState(), create("Raw", options={"managed": False}), Watch("Raw"), Unwatch("Raw"), Watch("Raw")
    )
    with pytest.raises(ProgrammingError, match="not watched"):
        news(state.apps.get_model("place.Raw"))

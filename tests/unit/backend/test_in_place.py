"""Migrations avoid table rebuilds, leave what Django's own would leave, and check the keys that they may break."""

from __future__ import annotations

import logging

import pytest
from django.db import IntegrityError, NotSupportedError, OperationalError, connection, migrations, models
from django.db.models import Q
from django.db.models.functions import Now
from django.test.utils import CaptureQueriesContext

from django_raftsqlite.backend.migrating.in_place import FILLED_ROWS
from tests.support.migrations import begin, migrate, sql

pytestmark = pytest.mark.setups("postgresql", "sqlite")

TABLES = ["place_row", "place_owner", "place_other"]


@pytest.fixture
def state(database):
    yield begin()
    for table in TABLES:
        sql(f"DROP TABLE IF EXISTS {table}")


def check(name: str, condition: Q) -> models.CheckConstraint:
    return models.CheckConstraint(name=name, condition=condition)


@pytest.mark.parametrize(
    ("operation", "reads_rows"),
    [
        (migrations.AddField("row", "new", models.IntegerField(db_default=5)), False),
        (migrations.AlterField("row", "name", models.CharField(max_length=99, null=True, default="x")), False),
        (migrations.AlterField("row", "owner", models.ForeignKey("place.Owner", models.CASCADE, null=True)), False),
        (migrations.AddField("row", "new", models.IntegerField(default=5, db_index=True)), True),
        (migrations.AlterField("row", "name", models.CharField(max_length=10, default="x")), True),
        (migrations.RemoveField("row", "owner"), True),
        (migrations.AddConstraint("row", check("named", Q(name__gt=""))), True),
    ],
)
def test_a_common_change_rebuilds_no_table_and_checks_no_foreign_key(state, operation, reads_rows: bool) -> None:
    with CaptureQueriesContext(connection) as queries:
        migrate(state, operation)
    text = "\n".join(query["sql"] for query in queries)
    assert "new__" not in text
    assert "foreign_key_check" not in text
    assert any(word in text for word in ("UPDATE", "CHECK", "INDEX")) == reads_rows


@pytest.mark.parametrize("atomic", [True, False])
@pytest.mark.parametrize(
    ("operation", "message"),
    [
        (migrations.AddField("row", "new", models.IntegerField()), "NOT NULL constraint failed: place_row.new"),
        (migrations.AlterField("row", "name", models.CharField(max_length=10)), "NOT NULL .* place_row.name"),
        (migrations.AddField("row", "new", models.PositiveIntegerField(db_default=-1)), "CHECK .* place_row.new"),
        (migrations.AddConstraint("row", check("late", Q(id__gt=1))), "CHECK constraint failed: late .* place_row"),
        (migrations.AddField("row", "new", models.IntegerField(default=1, unique=True)), "UNIQUE"),
    ],
)
def test_rows_that_do_not_fit_are_reported_and_nothing_is_half_done(state, operation, message, atomic) -> None:
    before = sql("SELECT sql FROM sqlite_schema")
    with pytest.raises(IntegrityError, match=message):
        migrate(state, operation, atomic=atomic)
    assert sql("SELECT sql FROM sqlite_schema") == before


@pytest.mark.parametrize(
    "extra",
    [
        "CREATE TRIGGER extra AFTER UPDATE ON place_row BEGIN INSERT INTO place_other VALUES (NULL); END",
        "CREATE INDEX extra ON place_row (name)",
    ],
)
def test_a_migration_may_create_again_what_a_rebuild_would_have_dropped(state, extra: str) -> None:
    change = migrations.AlterField("row", "name", models.CharField(max_length=10, default="x"))
    migrate(state, migrations.RunSQL([extra]), change, migrations.RunSQL([extra]))
    assert sql("SELECT * FROM place_other") == []


def test_a_rebuild_names_what_it_keeps_but_not_the_indexes_that_it_renames(state, caplog) -> None:
    extras = [
        "CREATE INDEX by_name ON place_row (name)",
        "CREATE TRIGGER audit AFTER UPDATE ON place_row BEGIN SELECT 1; END",
        "ALTER TABLE place_row ADD more",
        "ALTER TABLE place_row ADD CONSTRAINT small CHECK (id < 9)",
    ]
    caplog.set_level(logging.INFO, "django_raftsqlite.migrations")
    migrate(
        state,
        migrations.AddConstraint("row", models.UniqueConstraint(fields=["name"], name="one")),
        migrations.AlterUniqueTogether("row", {("name", "owner")}),
        migrations.RenameField("row", "name", "title"),
        migrations.RunSQL([each.replace("(name)", "(title)") for each in extras]),
        migrations.RemoveConstraint("row", "one"),
        migrations.RenameField("row", "owner", "keeper"),
    )
    named = {each.partition(" of place_row")[0].removeprefix("Kept the ") for each in caplog.messages}
    assert named == {"column more", "constraint small", "index by_name", "trigger audit"}


@pytest.fixture
def large(state):
    sql(f"INSERT INTO place_row (owner_id) SELECT 1 FROM json_each('{[0] * FILLED_ROWS}')")
    return state


def stored_default() -> str | None:
    return sql("SELECT dflt_value FROM pragma_table_info('place_row') WHERE name LIKE 'new%'")[0][0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "field",
    [
        models.BooleanField(default=False),
        models.IntegerField(default=-5, db_index=True),
        models.FloatField(default=2),
        models.FloatField(default=0.1 + 0.2),
        models.DecimalField(max_digits=5, decimal_places=2, default="1.50"),
        models.CharField(max_length=9, default="it's 5%s"),
        models.CharField(max_length=9, default="007"),
        models.TextField(blank=True),
        models.BinaryField(default=b"\0"),
        models.DateField(default="2020-01-02"),
    ],
)
def test_a_constant_default_is_not_written_into_a_large_table(large, field) -> None:
    with CaptureQueriesContext(connection) as queries:
        rows = migrate(large, migrations.AddField("row", "new", field)).apps.get_model("place", "Row").objects
    assert not [each for each in queries if each["sql"].startswith(("UPDATE", "INSERT"))]
    rows.create(owner_id=1)
    sql("INSERT INTO place_row (owner_id) VALUES (1)")  # as the code from before the migration does
    assert len(sql("SELECT DISTINCT quote(new) FROM place_row")) == 1
    assert rows.filter(new=field.get_default()).count() == FILLED_ROWS + 4
    with pytest.raises(IntegrityError, match="NOT NULL"):
        sql("UPDATE place_row SET new = NULL")


@pytest.mark.parametrize(
    ("field", "preserved"),
    [
        (models.IntegerField(default=5), False),
        (models.IntegerField(default=int), True),
        (models.IntegerField(default=5, null=True), True),
        (models.DateField(auto_now=True), True),
        (models.ForeignKey("place.Owner", models.CASCADE, default=1), True),
    ],
)
def test_a_default_that_would_be_wrong_for_later_rows_does_not_stay(large, field, preserved: bool) -> None:
    migrate(large, migrations.AddField("row", "new", field, preserve_default=preserved))
    assert stored_default() is None


@pytest.mark.parametrize(
    ("options", "stored"), [({"null": True}, None), ({"db_default": 6}, "6"), ({"default": 6}, "5")]
)
def test_old_rows_keep_their_value_when_the_field_with_the_default_changes(large, options, stored) -> None:
    state = migrate(large, migrations.AddField("row", "new", models.IntegerField(default=5)))
    migrate(state, migrations.AlterField("row", "new", models.IntegerField(**options)))
    assert (stored_default(), sql("SELECT DISTINCT new FROM place_row")) == (stored, [(5,)])


@pytest.mark.setups("sqlite")
def test_a_check_that_reads_the_clock_fails_the_migration_and_not_each_later_write(state) -> None:
    state = migrate(state, migrations.AddField("row", "placed", models.DateTimeField(db_default="2020-01-02T03:04Z")))
    with pytest.raises(OperationalError, match="non-deterministic"):
        migrate(state, migrations.AddConstraint("row", check("past", Q(placed__lte=Now()))))
    sql("INSERT INTO place_row (owner_id) VALUES (1)")


def test_a_negated_condition_follows_its_column_when_that_becomes_nullable(state) -> None:
    unique = models.UniqueConstraint(name="one", fields=["owner"], condition=~Q(done=1))
    state = migrate(state, migrations.AddField("row", "done", models.IntegerField(default=0)))
    state = migrate(state, migrations.AddConstraint("row", unique))
    migrate(state, migrations.AlterField("row", "done", models.IntegerField(null=True)))
    with pytest.raises(IntegrityError, match="UNIQUE"):
        sql("INSERT INTO place_row (owner_id, done) VALUES (1, NULL)")


TRIGGER = "CREATE TRIGGER place_t AFTER INSERT ON place_other BEGIN DELETE FROM place_owner; END"


@pytest.mark.parametrize(
    ("before", "statements"),
    [
        (None, ["UPDATE OR IGNORE main.[PLACE_ROW] SET owner_id = 9"]),
        (None, ["/* parents */ WITH gone AS (SELECT 1) DELETE FROM place_owner WHERE id IN gone"]),
        (None, ["REPLACE INTO 'place_row' (owner_id) VALUES (9)"]),
        (None, ["DROP TABLE IF EXISTS place_owner"]),
        (None, ["ALTER TABLE place_row ADD more integer DEFAULT 9 REFERENCES place_owner (id)"]),
        (None, ["DELETE FROM place_owner", "ALTER TABLE place_owner RENAME TO place_renamed"]),
        (None, [TRIGGER, "INSERT INTO place_other VALUES (1)"]),
        (TRIGGER, ["INSERT INTO place_other VALUES (1)", "DROP TABLE place_other"]),
    ],
)
def test_a_broken_foreign_key_is_found_however_it_was_written(state, before, statements) -> None:
    if before:
        sql(before)
    with pytest.raises(IntegrityError, match="invalid foreign key"):
        migrate(state, migrations.RunPython(lambda *_: [connection.connection.execute(each) for each in statements]))
    assert not connection.in_atomic_block
    assert sql("PRAGMA foreign_keys") == [(1,)]
    assert sql("PRAGMA foreign_key_check") == []


def test_only_the_written_tables_and_those_that_refer_to_them_are_checked(state) -> None:
    for table, checked in [("place_other", []), ("place_owner", ['PRAGMA foreign_key_check("place_row")'])]:
        with CaptureQueriesContext(connection) as queries:
            migrate(state, migrations.RunSQL(f"INSERT INTO {table} VALUES (7)"))
        assert [query["sql"] for query in queries if "foreign_key_check" in query["sql"]] == checked


REBUILD = migrations.AddField("row", "new", models.IntegerField(null=True, unique=True))


def test_a_rebuild_keeps_a_column_with_its_values_an_index_and_a_view(state) -> None:
    sql("ALTER TABLE place_row ADD notes text")
    sql("UPDATE place_row SET notes = 'owes ' || id")
    sql("CREATE UNIQUE INDEX one_note ON place_row (upper(notes))")
    sql("CREATE VIEW place_notes AS SELECT notes FROM place_row")
    before = sql("SELECT notes FROM place_notes")
    migrate(state, REBUILD)
    assert sql("SELECT notes FROM place_notes") == before
    with pytest.raises(IntegrityError, match="one_note"):
        sql("INSERT INTO place_row (owner_id, notes) VALUES (1, 'OWES 1')")
    sql("DROP VIEW place_notes")


def test_a_kept_trigger_finds_the_columns_in_their_places(state) -> None:
    sql("CREATE TRIGGER adding AFTER INSERT ON place_other BEGIN INSERT INTO place_row VALUES (77, 'z', 1); END")
    migrate(state, migrations.AlterField("row", "name", models.TextField(null=True)))
    sql("INSERT INTO place_other VALUES (NULL)")
    assert sql("SELECT name, owner_id FROM place_row WHERE id = 77") == [("z", 1)]


@pytest.mark.parametrize(
    ("definition", "loss"),
    [
        ("(id integer PRIMARY KEY, name text COLLATE NOCASE, owner_id int)", "the collation NOCASE of the column"),
        ("(id integer PRIMARY KEY ON CONFLICT IGNORE, name text, owner_id int)", "ON CONFLICT of the column id"),
        ("(id integer PRIMARY KEY, name text AS ('x' || id), owner_id int)", "the expression of the column name"),
        ("(id integer PRIMARY KEY, name text, owner_id int) STRICT", "the option STRICT"),
        ("(id integer, name text, owner_id int, PRIMARY KEY (id, owner_id))", r"primary key \(id, owner_id\)"),
        ("(id text PRIMARY KEY, name text, owner_id int)", "the spelling of values in id"),
    ],
)
def test_a_rebuild_stops_before_it_loses_what_it_cannot_keep(state, definition: str, loss: str) -> None:
    sql("DROP TABLE place_row")
    sql(f"CREATE TABLE place_row {definition}")
    sql("INSERT INTO place_row (id, owner_id) VALUES ('007', 1)")
    before = sql("SELECT sql FROM sqlite_schema"), sql("SELECT * FROM place_row")
    with pytest.raises(NotSupportedError, match=loss):
        migrate(state, REBUILD, atomic=False)
    assert (sql("SELECT sql FROM sqlite_schema"), sql("SELECT * FROM place_row")) == before


def test_a_rebuild_stops_before_it_weakens_a_unique_index_that_stands_in_for_a_declared_one(state) -> None:
    declared = migrations.AddIndex("row", models.Index(fields=["name"], name="by_name"))
    state = migrate(state, migrations.RunSQL("CREATE UNIQUE INDEX by_name ON place_row (name)", None, [declared]))
    with pytest.raises(NotSupportedError, match="the unique index by_name"):
        migrate(state, REBUILD)


@pytest.mark.slow
@pytest.mark.parametrize("raw", [True, False])
def test_a_dropped_column_takes_its_indexes_and_constraints_along(state, raw: bool) -> None:
    removal = migrations.RemoveField("row", "owner")
    migrate(
        state,
        migrations.AddIndex("row", models.Index(fields=["-owner", "name"], name="both")),
        migrations.AddConstraint("row", models.UniqueConstraint(fields=["owner"], name="one")),
        migrations.AddConstraint("row", check("small", Q(owner__lt=9))),
        migrations.RunSQL("ALTER TABLE place_row DROP owner_id", state_operations=[removal]) if raw else removal,
        migrations.AlterField("row", "name", models.TextField(null=True)),
    )
    assert sql("SELECT * FROM place_row") == [(1, "a"), (2, None)]


def test_the_manuals_way_to_remove_a_column_keeps_it_through_a_rebuild(state) -> None:
    released = models.ForeignKey("place.Owner", models.CASCADE, null=True, db_constraint=False)
    rebuild = migrations.AlterField("row", "name", models.TextField(null=True))
    state = migrate(state, migrations.AlterField("row", "owner", released), rebuild)
    sql("INSERT INTO place_row (name) VALUES ('new code')")
    sql("DELETE FROM place_owner WHERE id = 1")
    assert sql("SELECT owner_id FROM place_row ORDER BY id") == [(1,), (2,), (None,)]
    migrate(state, migrations.RemoveField("row", "owner"))
    assert sql("SELECT * FROM place_row") == [(1, "a"), (2, None), (3, "new code")]


@pytest.mark.parametrize(
    "new", [models.TextField(null=True, db_column="b"), models.JSONField(null=True, db_index=True, db_column="b")]
)
def test_a_new_column_name_beside_a_new_index_or_check_keeps_triggers_and_views(state, new) -> None:
    state = migrate(state, migrations.AddField("row", "a", models.TextField(null=True, db_index=True)))
    sql("CREATE TRIGGER naming AFTER UPDATE OF owner_id ON place_row BEGIN UPDATE place_row SET name = 'x'; END")
    sql("CREATE VIEW place_names AS SELECT name, a FROM place_row")
    try:
        migrate(state, migrations.AlterField("row", "a", new))
        sql("UPDATE place_row SET owner_id = 1")
        assert sql("SELECT * FROM place_names") == [("x", None), ("x", None)]
    finally:
        sql("DROP VIEW place_names")


def test_the_indexes_of_a_new_table_follow_a_column_that_the_same_migration_renames(state) -> None:
    fields = [("id", models.AutoField(primary_key=True)), ("a", models.IntegerField(db_index=True))]
    options = {"unique_together": {("a", "b")}}
    migrate(
        state,
        migrations.DeleteModel("Other"),
        migrations.CreateModel("Other", [*fields, ("b", models.IntegerField())], options),
        migrations.RenameField("Other", "a", "c"),
    )
    keys = "SELECT i.name FROM pragma_index_list('place_other') AS l, pragma_index_info(l.name) AS i ORDER BY 1"
    assert sql(keys) == [("b",), ("c",), ("c",)]
    sql("INSERT INTO place_other (c, b) VALUES (1, 1), (2, 1)")


@pytest.mark.parametrize("at_once", [True, False], ids=["CreateModel", "AddConstraint"])
def test_the_condition_of_an_index_follows_a_column_that_the_same_migration_renames(state, at_once) -> None:
    fields = [("id", models.AutoField(primary_key=True)), ("a", models.IntegerField()), ("b", models.IntegerField())]
    unique = models.UniqueConstraint(fields=["b"], condition=models.Q(a=1), name="place_one_b")
    migrate(
        state,
        migrations.DeleteModel("Other"),
        migrations.CreateModel("Other", fields, {"constraints": [unique]} if at_once else {}),
        *([] if at_once else [migrations.AddConstraint("Other", unique)]),
        migrations.AlterField("Other", "a", models.IntegerField(db_column="x")),
    )
    sql("INSERT INTO place_other (x, b) VALUES (0, 1), (0, 1), (1, 1)")
    with pytest.raises(IntegrityError):
        sql("INSERT INTO place_other (x, b) VALUES (1, 1)")


def test_a_pending_index_stays_pending_if_its_condition_lacks_the_renamed_column(state) -> None:
    fields = [("id", models.AutoField(primary_key=True)), ("a", models.IntegerField()), ("b", models.IntegerField())]
    unique = models.UniqueConstraint(fields=["b"], condition=models.Q(b=1), name="place_one_b")
    migrate(
        state,
        migrations.DeleteModel("Other"),
        migrations.CreateModel("Other", fields, {"constraints": [unique]}),
        migrations.RunSQL("INSERT INTO place_other (a, b) VALUES (1, 1), (2, 1)"),
        migrations.RenameField("Other", "a", "c"),
        migrations.RunSQL("DELETE FROM place_other WHERE c = 2"),
    )
    with pytest.raises(IntegrityError):
        sql("INSERT INTO place_other (c, b) VALUES (3, 1)")

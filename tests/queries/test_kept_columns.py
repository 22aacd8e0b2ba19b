"""A column that no model declares outlives migrations, and a dropped column takes along what needs it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from django.core.exceptions import FieldDoesNotExist
from django.db import (
    DataError,
    IntegrityError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    connection,
    models,
)
from django.db import migrations as ops
from django.db.migrations.state import ProjectState
from django.db.models import F, Q
from django.db.models.functions import Now
from django.test.utils import CaptureQueriesContext

from django_raftsqlite.backend.migrating.in_place import FILLED_ROWS

from .databases import Databases, answer_of, as_default
from .migrating import TRIGGER, WIDEN, applied, columns_now, in_state, sql, tables, text

REBUILD = ops.AddField("Row", "added", models.DateTimeField(db_default=Now()))


@pytest.fixture
def state(databases: Databases) -> Iterator[ProjectState]:
    with as_default(databases.here), tables() as state:
        sql("INSERT INTO queries_row (code, log_id) VALUES ('a', 1), ('b', 1)")
        yield state


def test_a_large_table_with_a_kept_foreign_key_still_changes_in_place(state: ProjectState) -> None:
    sql(f"INSERT INTO queries_row (code, log_id) SELECT 'z', 1 FROM json_each('{[0] * FILLED_ROWS}')")
    with CaptureQueriesContext(connection) as queries:
        applied(state, in_state(ops.RemoveField("Row", "log")), WIDEN)
    assert not any("new__" in each["sql"] for each in queries)
    assert sql("SELECT DISTINCT log_id FROM queries_row") == [(1,)]


def test_a_kept_definition_stays_as_it_is_written(state: ProjectState) -> None:
    definition = """[50%s, "off"] text /* a, b */ COLLATE nocase DEFAULT 'it''s %s' NOT NULL CHECK (code <> ',')"""
    renaming = ops.AlterField("Row", "code", models.TextField(db_column="word"))
    applied(state, ops.RunSQL([f"ALTER TABLE queries_row ADD {definition}"]), REBUILD, renaming, WIDEN)
    sql("INSERT INTO queries_row (word, log_id) VALUES ('c', 1)")
    assert sql("""SELECT count(*) FROM queries_row WHERE [50%s, "off"] = 'IT''S %S'""") == [(3,)]
    with pytest.raises(IntegrityError):
        sql("UPDATE queries_row SET word = ','")


@pytest.mark.parametrize(
    "again",
    [
        ops.AddField("Row", "note", models.IntegerField(default=7)),
        ops.AddField("Row", "note", text(9, null=True, unique=True)),
        ops.RenameField("Row", "code", "note"),
        ops.RunSQL("ALTER TABLE queries_row ADD note integer"),
    ],
)
def test_a_new_column_replaces_a_kept_one_only_if_that_has_no_values(state: ProjectState, again: Any) -> None:
    state = applied(state, in_state(ops.RemoveField("Row", "note")), REBUILD)
    sql("UPDATE queries_row SET note = 'mine' WHERE id = 2")
    with pytest.raises(ProgrammingError, match='"note" of relation "queries_row" already exists'):
        applied(state, again)
    assert sql("UPDATE queries_row SET note = NULL WHERE note = 'mine' RETURNING id") == [(2,)]
    applied(state, again)
    assert "note" in columns_now()


def test_a_primary_key_may_move_to_another_column_and_back(state: ProjectState) -> None:
    state = applied(
        state,
        ops.RemoveField("Row", "id"),
        ops.AlterField("Row", "code", text(9, primary_key=True)),
        ops.AlterField("Row", "code", text(9)),
        ops.AddField("Row", "id", models.AutoField(primary_key=True)),
        in_state(ops.RemoveField("Row", "id")),
        in_state(ops.AlterField("Row", "code", text(9, primary_key=True))),
        REBUILD,
    )
    state.apps.get_model("queries", "Row").objects.create(code="c", log_id=1)
    sql("DELETE FROM sqlite_sequence WHERE name = 'queries_row'")  # DROP TABLE would now leave it
    assert sql("SELECT code, id > 0 FROM queries_row ORDER BY 1") == [("a", 1), ("b", 1), ("c", None)]


@pytest.mark.parametrize(
    "statement",
    [
        'ALTER TABLE "queries_row" DROP COLUMN "code" CASCADE;',
        "alter table only public.queries_row drop Code restrict",
        "ALTER TABLE queries_row -- why\n DROP COLUMN IF EXISTS code, DROP COLUMN IF EXISTS never, DROP log_id",
    ],
)
def test_postgresqls_ways_to_drop_a_unique_column_work(databases: Databases, statement: str) -> None:
    def run() -> Any:
        with tables() as state:
            sql("INSERT INTO queries_row (code, log_id) VALUES ('a', 1), ('b', 1)")
            sql("DELETE FROM queries_row WHERE id = 2")
            sql("CREATE VIEW notes AS SELECT id, note FROM queries_row")
            try:
                applied(state, ops.AlterField("Row", "code", text(9, unique=True)))
                applied(state, ops.RunPython(lambda *_: sql(statement)))
                others = [name for name in columns_now() if name != "id"]
                sql(f"INSERT INTO queries_row ({', '.join(others)}) VALUES ({', '.join('1' * len(others))})")
                return others, sql("SELECT * FROM notes ORDER BY id")
            finally:
                sql("DROP VIEW notes")

    assert databases.same(run).value[1] == [[1, None], [3, "1"]]


def test_a_column_that_a_view_needs_stays_with_its_constraint_and_trigger(state: ProjectState) -> None:
    applied(state, ops.AlterField("Row", "code", text(9, unique=True)), ops.RunSQL([TRIGGER]))
    sql("CREATE VIEW codes AS SELECT code FROM queries_row")
    before = sql("SELECT sql FROM sqlite_schema")
    with connection.schema_editor(atomic=False) as editor, pytest.raises(NotSupportedError, match="trigger audit"):
        editor.execute("ALTER TABLE queries_row DROP COLUMN code")
    assert sql("SELECT sql FROM sqlite_schema") == before
    sql("DROP TRIGGER audit")
    before = sql("SELECT sql FROM sqlite_schema")
    with connection.schema_editor(atomic=False) as editor, pytest.raises(OperationalError, match="view codes"):
        editor.execute("ALTER TABLE queries_row DROP COLUMN code")
    assert sql("SELECT sql FROM sqlite_schema") == before
    sql("DROP VIEW codes")


def test_declarations_follow_a_renamed_field_and_go_with_a_removed_one(state: ProjectState) -> None:
    state = applied(
        state,
        ops.AddConstraint("Row", models.UniqueConstraint(fields=["code"], name="one_code")),
        ops.AddConstraint("Row", models.CheckConstraint(condition=~Q(note=F("code")), name="differ")),
        ops.AlterUniqueTogether("Row", {("log", "note")}),
        ops.AlterField("Row", "code", models.TextField(db_column="word")),
        ops.RenameField("Row", "code", "text"),
        ops.RemoveField("Row", "log"),
        REBUILD,
    )
    for change in ("word = 'same'", "note = word"):
        with pytest.raises(IntegrityError):
            sql(f"UPDATE queries_row SET {change}")
    applied(state, ops.RemoveField("Row", "text"), ops.RemoveConstraint("Row", "one_code"), WIDEN)
    assert columns_now() == ["added", "id", "note"]


def test_a_new_constraint_on_a_missing_field_is_not_left_out(state: ProjectState) -> None:
    with pytest.raises(FieldDoesNotExist, match="cod"):
        applied(state, ops.AddConstraint("Row", models.UniqueConstraint(fields=["cod"], name="one_code")))


def test_unique_together_in_the_form_of_an_old_django_can_be_removed_after_a_rebuild(state: ProjectState) -> None:
    sql("DROP TABLE queries_row")
    sql('CREATE TABLE queries_row (id integer PRIMARY KEY, note, code, log_id, UNIQUE ("code", "note"))')
    declared = in_state(ops.AlterUniqueTogether("Row", {("code", "note")}))
    applied(state, declared, REBUILD, ops.AlterUniqueTogether("Row", set()))
    sql("INSERT INTO queries_row (code, note, log_id) VALUES ('a', 'a', 1), ('a', 'a', 1)")


def number(**options: Any) -> Any:
    return models.IntegerField(null=True, **options)


def key(**options: Any) -> Any:
    return models.ForeignKey("Log", models.DO_NOTHING, null=True, related_name="+", **{"db_column": "n"} | options)


@pytest.mark.parametrize(
    ("definition", "field", "altered"),
    [
        ("integer DEFAULT 2 NOT NULL CHECK (n <> 1)", number(), number(db_column="m")),
        ("integer DEFAULT (abs(-2)) CONSTRAINT few CHECK (n < log_id + 1)", number(), number(db_default=1)),
        ('integer CHECK ("n" >= 0) NULL', models.PositiveIntegerField(null=True), number()),
        ("integer REFERENCES queries_log (id) ON DELETE CASCADE", key(db_constraint=False), number(db_column="n")),
        ("integer REFERENCES queries_log (id) ON DELETE CASCADE", key(), key(db_constraint=False)),
        ("integer UNIQUE", number(), number(db_column="m")),
        ("integer, FOREIGN KEY (n) REFERENCES queries_log (id) ON DELETE SET NULL", key(), key(db_column="m")),
    ],
)
def test_what_raw_sql_has_given_a_declared_column_outlives_a_rebuild(
    databases: Databases, definition: str, field: Any, altered: Any
) -> None:
    def behaviour(column: str) -> Any:
        sql("INSERT INTO queries_log (id) VALUES (2)")
        rows = [f"{column}, id, log_id, code) VALUES ({each}," for each in ("NULL", -1, 1, 1, 2, 9)]
        for place, row in enumerate([*rows, "id, log_id, code) VALUES ("]):
            with suppress(IntegrityError):
                sql(f"INSERT INTO queries_row ({row} {place}, 1, 'a')")
        deleted = answer_of(lambda: sql("DELETE FROM queries_log WHERE id = 2")).text
        rows = sql(f"SELECT id, {column} FROM queries_row ORDER BY id")
        sql("DELETE FROM queries_row")
        sql("DELETE FROM queries_log WHERE id = 2")
        return deleted, rows

    def run() -> Any:
        with tables() as first:
            sql("DROP TABLE queries_row")
            sql(
                f"CREATE TABLE queries_row (id integer PRIMARY KEY, note text, code text, log_id int, n {definition})"
            )
            state = applied(first, in_state(ops.AddField("Row", "n", field)), REBUILD)
            before = behaviour("n")
            state = applied(state, ops.AlterField("Row", "n", altered), ops.RemoveField("Row", "added"), REBUILD)
            after = behaviour(altered.db_column or "n")
            applied(state, ops.RemoveField("Row", "n"), ops.AlterField("Row", "code", text(9, unique=True)))
            return before, after, columns_now()

    assert databases.same(run).error is None


def test_a_rebuild_names_only_those_clauses_of_a_column_that_raw_sql_wrote(state: ProjectState, caplog: Any) -> None:
    caplog.set_level("INFO", "django_raftsqlite.migrations")
    action = getattr(models, "DB_CASCADE", models.CASCADE)  # since Django 6.1
    sql(f"INSERT INTO queries_row (code, log_id) SELECT 'z', 1 FROM json_each('{[0] * FILLED_ROWS}')")
    applied(
        state,
        ops.AddField("Row", "other", models.ForeignKey("Log", action, null=True, related_name="+")),
        ops.AddField("Row", "filled", models.JSONField(default="(a)")),
        ops.AddField("Row", "positive", models.PositiveIntegerField(null=True, db_default=1)),
        ops.RunSQL("ALTER TABLE queries_row ADD n integer DEFAULT 2", None, [ops.AddField("Row", "n", number())]),
        REBUILD,
    )
    assert caplog.messages == ["Kept the constraint DEFAULT 2 on n of queries_row."]


@pytest.mark.parametrize("column", ["data", "other"])
@pytest.mark.parametrize(
    ("field", "value"), [(models.JSONField, "'no json'"), (models.PositiveIntegerField, "-1")], ids=["JSON", "number"]
)
def test_a_fields_check_goes_with_its_type(state: ProjectState, field: Any, value: str, column: str) -> None:
    new = models.TextField if field is models.JSONField else models.IntegerField
    state = applied(state, ops.AddField("Row", "data", field(null=True)))
    state = applied(state, ops.AlterField("Row", "data", new(null=True, db_column=column)))
    assert sql(f"UPDATE queries_row SET {column} = {value} RETURNING id") == [(1,), (2,)]
    with pytest.raises((DataError, IntegrityError)):
        applied(state, ops.AlterField("Row", "data", field(null=True)))


def test_a_column_gets_its_index_with_its_new_name(state: ProjectState) -> None:
    state = applied(state, ops.AddField("Row", "data", models.TextField(null=True)))
    indexed = (
        "SELECT 1 FROM pragma_index_list('queries_row') AS l, pragma_index_info(l.name) AS i WHERE i.name = '{}'"
    )
    state = applied(state, ops.AlterField("Row", "data", models.TextField(null=True, db_index=True, db_column="b")))
    assert sql(indexed.format("b"))
    reuse = ops.AddField("Row", "again", models.TextField(null=True, db_index=True, db_column="data"))
    state = applied(state, reuse, ops.RemoveField("Row", "again"))
    applied(state, ops.AlterField("Row", "data", models.TextField(null=True)))
    assert not sql(indexed.format("data"))


def test_a_column_gets_its_index_though_a_renamed_column_has_kept_that_name(state: ProjectState) -> None:
    replacing = ops.AlterField("Row", "note", text(9, null=True, db_index=True, db_column="code"))
    applied(state, ops.RenameField("Row", "code", "old_code"), replacing)
    indexed = "SELECT i.name FROM pragma_index_list('queries_row') AS l, pragma_index_info(l.name) AS i"
    assert {("code",), ("old_code",)} <= set(sql(indexed))


def test_a_renamed_column_gets_an_index_that_an_earlier_release_has_left(state: ProjectState) -> None:
    state = applied(state, in_state(ops.AlterField("Row", "code", text(9, db_column="word"))))
    sql("ALTER TABLE queries_row RENAME code TO word")
    applied(state, ops.AlterField("Row", "code", text(9, db_index=True)))
    assert sql("SELECT code FROM queries_row ORDER BY 1") == [("a",), ("b",)]


def test_a_column_that_gets_a_name_and_a_check_keeps_its_references_and_triggers(state: ProjectState) -> None:
    key = models.ForeignKey("Log", models.CASCADE, to_field="key", null=True, related_name="+")
    state = applied(state, ops.AddField("Log", "key", models.TextField(unique=True, default="1")))
    state = applied(state, ops.AddField("Row", "by_key", key))
    sql("CREATE TRIGGER noting AFTER INSERT ON queries_log BEGIN UPDATE queries_row SET note = new.key; END")
    applied(state, ops.AlterField("Log", "key", models.JSONField(unique=True, default=int, db_column="other")))
    sql("INSERT INTO queries_log (other) VALUES ('2')")
    assert sql("UPDATE queries_row SET by_key_id = '2' RETURNING note") == [("2",), ("2",)]
    with pytest.raises(IntegrityError):
        sql("UPDATE queries_row SET by_key_id = '3'")
    sql("DROP TRIGGER noting")


def test_a_number_that_becomes_a_key_without_a_constraint_gets_its_index(state: ProjectState) -> None:
    key = models.ForeignKey("Log", models.CASCADE, null=True, db_constraint=False, related_name="+")
    indexed = "SELECT i.name FROM pragma_index_list('queries_row') AS l, pragma_index_info(l.name) AS i"
    state = applied(state, ops.AddField("Row", "entry", models.IntegerField(null=True)))
    sql("UPDATE queries_row SET entry = 7")
    state = applied(state, ops.AlterField("Row", "entry", key))
    assert ("entry_id",) in sql(indexed) and sql("SELECT DISTINCT entry_id FROM queries_row") == [(7,)]
    applied(state, ops.AlterField("Row", "entry", models.IntegerField(null=True)))
    assert not {("entry",), ("entry_id",)} & set(sql(indexed))

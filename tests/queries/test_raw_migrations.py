"""What a migration's own SQL creates outlives later migrations, and its statements on sequences work."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from django.db import (
    DatabaseError,
    IntegrityError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    connection,
    models,
)
from django.db import migrations as ops
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor as DjangoEditor
from django.db.migrations.state import ProjectState
from django.db.models import F
from django.test.utils import CaptureQueriesContext

from django_raftsqlite.backend.migrating.in_place import FILLED_ROWS

from .databases import Databases, as_default
from .migrating import TRIGGER, WIDEN, applied, sql, tables, text

INDEX = "CREATE UNIQUE INDEX one_code ON queries_row (lower(code), log_id) WHERE lower(code) LIKE 'a%'"


@pytest.fixture
def state(databases: Databases, caplog: pytest.LogCaptureFixture) -> Iterator[ProjectState]:
    caplog.set_level("INFO", "django_raftsqlite.migrations")
    with as_default(databases.here), tables() as state:
        sql("INSERT INTO queries_row (code, log_id) VALUES ('a', 1), ('b', 1)")
        yield applied(state, ops.RunSQL([INDEX, TRIGGER]))


def assert_both_work(column: str = "code") -> None:
    with pytest.raises(IntegrityError, match="one_code"):
        sql(f"UPDATE queries_row SET {column} = 'A' WHERE id = 2")
    sql(f"UPDATE queries_row SET {column} = 'c' WHERE id = 2")
    assert sql("SELECT note FROM queries_log ORDER BY id") == [("first",), ("c",)]


@pytest.mark.parametrize(
    "operation",
    [
        WIDEN,
        ops.AddField("Row", "more", text(9, default="x")),
        ops.AlterField("Row", "note", text(9, default="x")),
        ops.RemoveField("Row", "note"),  # the trigger names another table's column of that name
        ops.RenameField("Row", "log", "book"),
        ops.AlterField("Log", "note", models.TextField(null=True)),
        ops.AlterField("Log", "id", models.BigAutoField(primary_key=True)),
        ops.AddConstraint("Row", models.UniqueConstraint(fields=["note"], name="one_note")),
    ],
)
def test_an_index_and_a_trigger_outlive_a_change_which_fires_no_trigger(state: ProjectState, operation: Any) -> None:
    applied(state, operation)
    assert_both_work()


def test_views_outlive_a_rebuild_unless_they_need_a_column_that_goes(state: ProjectState) -> None:
    sql('CREATE VIEW codes AS SELECT "code" FROM queries_row')
    sql("CREATE VIEW last_code AS SELECT max(code) FROM codes")
    sql("CREATE TRIGGER clear INSTEAD OF DELETE ON codes BEGIN DELETE FROM queries_row WHERE code = old.code; END")
    try:
        state = applied(state, WIDEN)
        assert_both_work()
        with pytest.raises(OperationalError, match="error in view"):
            applied(state, ops.RunSQL("DROP TRIGGER audit; DROP TRIGGER clear"), ops.RemoveField("Row", "code"))
        sql("DELETE FROM codes WHERE code = 'c'")
        assert sql("SELECT * FROM last_code") == [("a",)]
    finally:
        sql("DROP VIEW last_code")
        sql("DROP VIEW codes")


def test_both_follow_a_renamed_column_and_are_named(state: ProjectState, caplog: pytest.LogCaptureFixture) -> None:
    applied(state, ops.AlterField("Row", "code", models.TextField(db_column="word")))
    assert_both_work("word")
    assert caplog.messages == ["Kept the index one_code of queries_row.", "Kept the trigger audit of queries_row."]


@pytest.mark.parametrize("indexed", [True, False])
def test_a_removed_column_takes_an_index_but_no_trigger(state: ProjectState, caplog: Any, indexed: bool) -> None:
    state = applied(state, ops.AlterField("Row", "code", text(20, db_index=indexed)))
    with pytest.raises(NotSupportedError, match="the trigger audit needs it"):
        applied(state, ops.RemoveField("Row", "code"))
    applied(state, ops.RunSQL("DROP TRIGGER audit"), ops.RemoveField("Row", "code"))
    assert [each.split()[3] for each in caplog.messages if "removed column code" in each] == ["one_code"]
    sql("UPDATE queries_row SET note = 'x'")


@pytest.mark.parametrize("words", ["", "IF NOT EXISTS "])
@pytest.mark.parametrize("rows", [0, FILLED_ROWS])
def test_a_later_create_replaces_what_was_kept(state: ProjectState, words: str, rows: int) -> None:
    sql(f"INSERT INTO queries_row (code, log_id) SELECT 'z', 1 FROM json_each('{[0] * rows}')")
    with CaptureQueriesContext(connection) as queries:
        state = applied(state, ops.AddField("Row", "more", models.PositiveIntegerField(default=0)))
    assert any("new__" in each["sql"] for each in queries) == (rows == 0)
    with connection.cursor() as cursor:
        assert connection.introspection.get_constraints(cursor, "queries_row")["one_code"]["unique"]
    trigger = TRIGGER.replace("audit", f'{words}"Audit"').replace("new.code", "'new'")
    applied(
        state,
        ops.RunSQL(f"create index {words}one_code on queries_row (code)"),
        ops.RunPython(lambda *_: sql(trigger)),
    )
    sql("UPDATE queries_row SET code = 'a' WHERE id = 2")
    assert sql("SELECT note FROM queries_log") == [("first",), ("new",)]


def test_an_index_follows_the_table_of_a_renamed_many_to_many_field(state: ProjectState) -> None:
    state = applied(
        state,
        ops.AddField("Row", "seen", models.ManyToManyField("Log", related_name="+")),
        ops.RunSQL(
            "CREATE UNIQUE INDEX once ON queries_row_seen (log_id); INSERT INTO queries_row_seen VALUES (1, 1, 1)"
        ),
        ops.RenameField("Row", "seen", "read"),
    )
    try:
        with pytest.raises(IntegrityError):
            sql("INSERT INTO queries_row_read (row_id, log_id) VALUES (2, 1)")
    finally:
        applied(state, ops.RemoveField("Row", "read"))


def test_a_create_replaces_nothing_that_no_migration_has_kept(state: ProjectState) -> None:
    applied(state, ops.RunSQL("CREATE INDEX IF NOT EXISTS one_code ON queries_row (code)"))
    with pytest.raises(ProgrammingError, match="already exists"):
        applied(state, ops.RunSQL(INDEX))
    assert_both_work()


def test_what_the_model_no_longer_declares_is_not_kept(state: ProjectState) -> None:
    unique = models.UniqueConstraint(fields=["note"], name="one_note", opclasses=["text_pattern_ops"])
    state = applied(state, ops.AddConstraint("Row", unique), ops.RemoveConstraint("Row", "one_note"))
    sql("CREATE INDEX by_code ON queries_row (code)")
    applied(state, ops.RenameField("Row", "code", "word"), ops.AlterField("Row", "word", text(9)))
    query = "SELECT name FROM pragma_index_list('queries_row') WHERE name NOT LIKE '%log_id%'"
    assert sql(query) == [("one_code",)]


@pytest.mark.parametrize(
    "order", [F("note").desc(nulls_last=True), F("note").desc(nulls_first=True), F("note").asc(nulls_last=True)]
)
def test_an_index_may_say_where_null_goes_and_serves_that_order(state: ProjectState, order: Any) -> None:
    state = applied(state, ops.AddIndex("Row", models.Index(order, name="sorted")), WIDEN)
    rows = state.apps.get_model("queries", "Row").objects.order_by(order)
    assert len(rows) == 2  # EXPLAIN alone does not notice a new schema
    plan = rows.explain()
    assert "INDEX sorted" in plan and "B-TREE" not in plan
    applied(state, ops.AddConstraint("Row", models.UniqueConstraint(order, name="one_note")))
    assert order.nulls_first or order.nulls_last


SERIAL = "pg_get_serial_sequence('\"queries_log\"','id')"


@pytest.mark.parametrize(
    ("statement", "params"),
    [
        ("SELECT last_value from queries_log_id_seq", None),
        ('SELECT last_value, is_called::int FROM public."queries_row_id_seq";', None),
        ("alter sequence queries_log_id_seq restart with %s", [6]),
        ('-- why\nALTER SEQUENCE IF EXISTS "queries_log_id_seq"\n  RESTART 1000;', None),
        ("ALTER SEQUENCE queries_row_id_seq RESTART", None),
        ("ALTER TABLE queries_log ALTER COLUMN id RESTART WITH 50", None),
        (f'SELECT setval({SERIAL}, coalesce(max("id"), 1), max("id") IS NOT null) FROM "queries_log";', None),
        (f"SELECT setval({SERIAL}, GREATEST((SELECT max(id) FROM queries_row), 70))", None),
        (f"SELECT {SERIAL}", None),
        ("SELECT setval(pg_get_serial_sequence(%s, %s), %s, %s)", ["queries_log", "id", 9, False]),
        ("SELECT pg_catalog.setval('public.queries_log_id_seq'::regclass, %(n)s, true)", {"n": 20}),
        ("SELECT setval('queries_log_id_seq', (SELECT max(id) FROM queries_row))", None),
        ("SELECT setval('queries_log_id_seq', 30, 'FALSE')", None),
        ("SELECT setval('queries_log_id_seq', (SELECT last_value FROM queries_row_id_seq) + 4)", None),
        ("SELECT nextval('queries_log_id_seq')", None),
        (f"SELECT currval({SERIAL})", None),
    ],
)
def test_a_migration_reads_and_sets_the_next_id(databases: Databases, statement: str, params: Any) -> None:
    def migrate() -> Any:
        with tables() as state:
            rows: list[Any] = []
            applied(state, ops.RunPython(lambda *_: rows.extend(sql(statement, params))))
            log = state.apps.get_model("queries", "Log").objects.create()
            return rows if statement.startswith("SELECT") else None, log.id, log.row_set.create().id

    assert databases.same(migrate).error is None


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT setval('invoice_seq', 5)",
        "SELECT last_value FROM invoice_seq",
        "ALTER SEQUENCE queries_log_id_seq RESTART WITH 5 INCREMENT BY 2",
        "SELECT setval('queries_log_id_seq', 5), setval('queries_row_id_seq', 5)",
        "SELECT setval('queries_log_id_seq', 5) + 1",
    ],
)
def test_any_other_statement_on_a_sequence_fails_with_advice(state: ProjectState, statement: str) -> None:
    with pytest.raises((NotSupportedError, ProgrammingError), match="run it only there"):
        applied(state, ops.RunSQL(statement))


@pytest.mark.parametrize("longest", [40, 6])
@pytest.mark.parametrize("excess", [0, 1])
@pytest.mark.parametrize("way", ["RunSQL", "RunPython", "backwards"])
def test_raw_sql_in_a_migration_meets_the_length_of_that_moment(databases, longest: int, excess: int, way: str):
    """The column is changed in place, so its stored type stays `varchar(9)`."""
    write = "UPDATE queries_log SET note = %s", ["x" * (longest + excess)]

    def migrate() -> Any:
        with tables() as before:
            state = applied(before, ops.AlterField("Log", "note", text(longest, null=True)))
            if connection.vendor == "sqlite":
                assert sql("SELECT type FROM pragma_table_info('queries_log')")[1] == ("varchar(9)",)
            if way == "backwards":
                with connection.schema_editor() as editor:
                    ops.RunSQL([], [write]).database_backwards("queries", editor, state, state)
            else:
                in_python = ops.RunPython(lambda _, editor: editor.execute(*write))
                applied(state, ops.RunSQL([write]) if way == "RunSQL" else in_python)
            return sql("SELECT length(note) FROM queries_log")

    outcome = databases.same(migrate)
    assert outcome.value == (None if excess else [[longest]])


@pytest.mark.parametrize(("before", "after"), [(5, None), (None, 5)])
def test_raw_sql_in_a_migration_meets_a_length_that_was_added_or_removed(databases, before: Any, after: Any) -> None:
    def migrate() -> Any:
        with tables() as state:
            added = applied(state, ops.AddField("Log", "word", text(before, null=True)))
            changed = applied(added, ops.AlterField("Log", "word", text(after, null=True)))
            applied(changed, ops.RunSQL([("UPDATE queries_log SET word = %s", ["longer"])]))
            return sql("SELECT word FROM queries_log")

    assert databases.same(migrate).value == (None if after else [["longer"]])


def test_the_length_in_an_unmanaged_models_migration_limits_no_raw_sql(databases: Databases) -> None:
    """makemigrations records no later change of its fields."""
    unmanaged = ops.CreateModel("Own", [("word", text(5))], {"managed": False, "db_table": "queries_own"})
    statements = ["CREATE TABLE queries_own (word varchar(50))", "INSERT INTO queries_own (word) VALUES ('longer')"]

    def migrate() -> Any:
        applied(ProjectState(), unmanaged, ops.RunSQL(statements))
        found = sql("SELECT word FROM queries_own")
        sql("DROP TABLE queries_own")
        return found

    assert databases.same(migrate).value == [["longer"]]


def test_no_statement_is_translated_outside_of_a_migration(state: ProjectState) -> None:
    with pytest.raises(ProgrammingError, match="does not exist"):
        sql("SELECT last_value FROM queries_log_id_seq")


@pytest.mark.parametrize(
    "steps",
    [
        lambda editor, model: editor.delete_model(model, handle_autom2m=False),
        lambda editor, _: editor.execute("DROP TABLE queries_row"),
        lambda editor, _: editor.connection.cursor().execute("DELETE FROM queries_row"),
    ],
)
def test_a_rebuild_by_unknown_steps_fails_and_changes_nothing(state: ProjectState, monkeypatch, steps: Any) -> None:
    monkeypatch.setattr(DjangoEditor, "_remake_table", lambda editor, model, *_: steps(editor, model))
    with pytest.raises(NotSupportedError, match="unknown steps"), connection.schema_editor(atomic=False) as editor:
        editor._remake_table(state.apps.get_model("queries", "Row"))
    assert_both_work()


def test_an_unknown_collation_is_named_whatever_its_name(state: ProjectState) -> None:
    with pytest.raises(DatabaseError, match=r"collation.*sv_SE\.utf8"):
        applied(state, ops.AlterField("Row", "code", text(9, db_collation="sv_SE.utf8")))


def test_a_rebuild_leaves_percent_signs_as_they_are(databases: Databases) -> None:
    def run() -> Any:
        with tables() as state:
            sql("INSERT INTO queries_row (code, log_id) VALUES ('%s', 1)")
            unique = models.UniqueConstraint(fields=["code"], condition=models.Q(code="%s"), name="one_code")
            filled = ops.AlterField("Row", "note", models.TextField(default="Dear %s, 5%% off"))
            applied(state, ops.AddConstraint("Row", unique), filled)
            with pytest.raises(IntegrityError):
                sql("INSERT INTO queries_row (code, note, log_id) VALUES ('%s', '', 1)")
            return sql("SELECT note FROM queries_row")

    assert databases.same(run).value == [["Dear %s, 5%% off"]]


def test_no_id_comes_again_after_a_table_has_got_another_name(state: ProjectState) -> None:
    state = applied(state, ops.AddField("Row", "seen", models.ManyToManyField("Log", related_name="+")))
    sql("INSERT INTO queries_row_seen VALUES (7, 1, 1)")
    sql("DELETE FROM queries_row_seen")
    sql("DELETE FROM queries_row")
    state = applied(state, ops.RenameField("Row", "seen", "read"))
    try:
        applied(state, ops.AlterModelTable("Row", "Queries_Row"), WIDEN)
        assert sql("INSERT INTO queries_row (code, log_id) VALUES ('a', 1) RETURNING id") == [(3,)]
        assert sql("INSERT INTO queries_row_read (row_id, log_id) VALUES (3, 1) RETURNING id") == [(8,)]
    finally:
        sql("DROP TABLE queries_row_read")


def test_a_deleted_model_takes_its_views_along(state: ProjectState, caplog: pytest.LogCaptureFixture) -> None:
    state = applied(state, ops.CreateModel("Old", [("id", models.AutoField(primary_key=True))]))
    sql("CREATE VIEW olds AS SELECT id FROM queries_old")
    sql("CREATE VIEW last_old AS SELECT max(id) FROM olds")
    sql("CREATE VIEW namesake AS SELECT 1 AS queries_old")
    try:
        applied(state, ops.DeleteModel("Old"), WIDEN)
        assert [each.split()[3] for each in caplog.messages if "removed table" in each] == ["olds", "last_old"]
        assert sql("SELECT * FROM namesake") == [(1,)]
    finally:
        for view in ("namesake", "last_old", "olds"):
            sql(f"DROP VIEW IF EXISTS {view}")

"""A table that differs from its model is named, with SQL that mends it. What a site keeps on purpose is not."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from datetime import date
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex
from django.db import IntegrityError, OperationalError, connection, models
from django.db import migrations as ops
from django.db.migrations.state import ProjectState
from django.db.models import F, Q
from django.db.models.functions import Lower, Now

from django_raftsqlite.backend.migrating.comparing.history import History
from django_raftsqlite.backend.migrating.comparing.tables import Comparison
from tests.support import random_migrations as randomly
from tests.support.seeds import choose_seed
from tests.support.setups import POSTGRESQL

from .databases import Databases, as_default
from .migrated_projects import MIGRATION, STEPS, project
from .migrating import TRIGGER, applied, sql, tables, text


@pytest.fixture
def state(databases: Databases, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProjectState]:
    with as_default(databases.here), tables() as state:
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "skip_postgresql_sql", ["queries.name"])
        sql("INSERT INTO queries_row (code, note, log_id) VALUES ('a', '1', 1), ('b', '2', 1)")
        yield state


def skipped(*operations: Any, statement: str = "DO $$ BEGIN END $$") -> Any:
    return ops.RunSQL([statement], state_operations=list(operations))


def compared(state: ProjectState, operations: list[Any], listed: str = "queries.name") -> Comparison:
    migration = ops.Migration("name", "queries")
    migration.operations = operations
    return Comparison(connection, state.apps.get_model("queries", "Row"), lambda: History([migration], [listed]))


def mend(state: ProjectState, found: Comparison) -> None:
    migration = ops.Migration("unlisted", "queries")
    migration.operations = [ops.RunSQL(found.statements)]
    with connection.schema_editor() as editor:
        migration.apply(state.clone(), editor)


def unique(*expressions: Any, **options: Any) -> Any:
    return ops.AddConstraint("Row", models.UniqueConstraint(*expressions, name="Rule", **options))


def check(**lookups: Any) -> Any:
    return ops.AddConstraint("Row", models.CheckConstraint(condition=Q(**lookups), name="Rule"))


def note(field: Any) -> Any:
    return ops.AlterField("Row", "note", field)


def by_hand(_: Any, editor: Any) -> None:
    editor.execute(BY_HAND)


BY_HAND = 'create unique index "Rule" on queries_row (lower(code))'
REMOVE = ops.RemoveConstraint("Row", "Rule")
INDEX = ops.AddIndex("Row", models.Index(fields=["-note", "code"], name="Rule"))
TOGETHER = ops.AlterUniqueTogether("Row", {("code", "log")})
TAGS = ops.AddField("Row", "tags", ArrayField(text(9), default=list))
LOOSE = ops.AlterField("Row", "log", models.ForeignKey("queries.Log", models.CASCADE, db_constraint=False))
DOUBLE = models.GeneratedField(expression=F("log") * 2, output_field=models.IntegerField(), db_persist=True)
DIFFERENT = [
    ([skipped(unique(fields=["code", "log"]))], "unique constraint Rule on (code, log_id) is missing"),
    ([skipped(unique(Lower("code"), condition=Q(note__contains="5 %")))], "Rule on (code, note) is missing"),
    ([skipped(unique(fields=["note"], nulls_distinct=False))], "Rule on (note) is missing"),
    ([skipped(note(text(9, null=True, unique=True)))], "unique constraint on (note) is missing"),
    ([skipped(TOGETHER)], "on (code, log_id) is missing"),
    ([skipped(check(id__gt=0))], "check Rule on (id) is missing"),
    ([skipped(INDEX)], "index Rule on (code, note) is missing"),
    ([skipped(note(text(9, null=True, db_index=True)))], "on (note) is missing"),
    ([TAGS, skipped(ops.AddIndex("Row", GinIndex(fields=["tags"], name="gin")))], "gin on (tags) is missing"),
    (
        [LOOSE, skipped(ops.AlterField("Row", "log", models.ForeignKey("queries.Log", models.CASCADE)))],
        "foreign key on (log_id) is missing",
    ),
    ([skipped(LOOSE)], "foreign key on (log_id) is left over"),
    ([unique(fields=["code"]), skipped(REMOVE)], "Rule on (code) is left over"),
    ([unique(Lower("code")), skipped(REMOVE), note(models.TextField())], "Rule on (code) is left over"),
    ([note(text(9, unique=True)), skipped(note(text(9)))], "unique constraint on (note) is left over"),
    ([TOGETHER, skipped(ops.AlterUniqueTogether("Row", set()))], "on (code, log_id) is left over"),
    ([check(id__gt=0), skipped(REMOVE)], "check Rule on (id) is left over"),
    ([note(models.PositiveIntegerField()), skipped(note(models.IntegerField()))], "check on (note) is left over"),
    ([ops.RunSQL(BY_HAND), skipped(statement='DROP INDEX IF EXISTS a, public."Rule" CASCADE')], "is left over"),
    ([INDEX, skipped(ops.RemoveIndex("Row", "Rule"), statement="drop index concurrently rule")], "is left over"),
    ([check(id__gt=-5), skipped(REMOVE, check(id__gt=0))], "is not the one"),
    ([unique(fields=["code"]), skipped(REMOVE, unique(fields=["code"], condition=Q(id__gt=1)))], "is not the one"),
    ([unique(fields=["note"]), skipped(REMOVE, unique(fields=["note"], nulls_distinct=False))], "is not the one"),
    ([skipped(TAGS)], "column tags is missing"),
    ([skipped(ops.AddField("Row", "at", models.DateTimeField(db_default=Now())))], "column at is missing"),
    ([skipped(ops.AddField("Row", "double", DOUBLE))], "column double is missing"),
    ([skipped(ops.RemoveField("Row", "code"))], "NOT NULL column code"),
    ([skipped(note(text(9)))], "note allows NULL"),
    ([note(text(9)), skipped(note(text(9, null=True)))], "note refuses NULL"),
    ([skipped(note(models.IntegerField(null=True)))], "another type"),
    ([skipped(note(text(9, null=True, db_collation="nocase")))], "another collation"),
    ([note(text(9, db_default="a")), skipped(note(text(9, db_default="b")))], "db_default"),
]


@pytest.mark.parametrize(("operations", "told"), DIFFERENT)
def test_a_difference_is_named_and_its_sql_mends_it(state: ProjectState, operations: list[Any], told: str) -> None:
    state = applied(state, *operations)
    found = compared(state, operations)
    assert [told in each for each in found.differences] == [True], found.differences
    can_lose = bool(re.search("left over|not the one|NOT NULL|refuses|another", told))
    unlisted = compared(state, operations, listed="queries.other")
    assert (bool(found.warnings), not unlisted.statements, len(unlisted.differences)) == (can_lose, can_lose, 1)
    mend(state, found)
    after = compared(state, operations)
    assert after.differences == after.notes == []
    assert sql("SELECT id, code, CAST(note AS text) FROM queries_row ORDER BY id") == [(1, "a", "1"), (2, "b", "2")]


@pytest.mark.parametrize(
    "operations",
    [
        [ops.RunSQL(BY_HAND, 'DROP INDEX "Rule"'), note(models.TextField())],
        [ops.RunPython(by_hand)],
        [ops.RunSQL(BY_HAND, state_operations=[unique(Lower("code"))])],
        [unique(fields=["code"]), REMOVE, ops.RunSQL(BY_HAND)],
        [ops.RunSQL("CREATE UNIQUE INDEX other ON queries_row (LOG_ID, code ASC)", state_operations=[TOGETHER])],
        [ops.RunSQL("ALTER TABLE queries_row ADD CONSTRAINT own CHECK (id > 0)")],
        [ops.RunSQL("ALTER TABLE queries_row ADD more int NOT NULL DEFAULT 1 CHECK (more > 0)")],
        [note(text(9, null=True, unique=True)), skipped(ops.RemoveField("Row", "note"))],
        [INDEX, skipped(ops.RemoveIndex("Row", "Rule"))],
        [TOGETHER, ops.RenameField("Row", "code", "key"), note(text(99, null=True))],
        [check(code__in=["a", "b"]), skipped(REMOVE, check(code__in=["b", "a"]))],
    ],
)
def test_what_is_meant_or_only_written_differently_is_no_difference(
    state: ProjectState, operations: list[Any]
) -> None:
    found = compared(applied(state, *operations), operations)
    assert found.differences == found.notes == []


def test_a_constraint_of_which_no_migration_knows_gets_only_a_note(state: ProjectState) -> None:
    sql(BY_HAND)
    found = compared(state, [])
    assert found.differences == [] and "constraint Rule" in found.notes[0] and "DROP" not in found.notes[0]


DROP = 'DROP INDEX IF EXISTS "Rule"'


def anew(_: Any, editor: Any) -> None:
    editor.execute(DROP)
    editor.execute('CREATE UNIQUE INDEX "Rule" ON queries_row (lower(code))')


def together(apps: Any, editor: Any) -> None:
    editor.alter_unique_together(apps.get_model("queries", "Row"), [], [("code", "note")])


CHECKED = skipped(
    ops.AddField("Row", "n", models.IntegerField(null=True)),
    statement="ALTER TABLE queries_row ADD n int CHECK (n > 0)",
)


@pytest.mark.parametrize(
    "operations", [[ops.RunPython(anew)], [ops.RunPython(together)], [CHECKED, ops.RenameField("Row", "n", "m")]]
)
def test_a_rule_that_a_migration_has_made_is_never_advised_away(state: ProjectState, operations: list[Any]) -> None:
    found = compared(applied(state, *operations), operations)
    assert found.differences == found.statements == []


def test_a_conversion_fails_rather_than_lose_a_value_that_came_after_the_advice(state: ProjectState) -> None:
    operations = [skipped(note(models.IntegerField(null=True)))]
    found = compared(state := applied(state, *operations), operations)
    sql("UPDATE queries_row SET note = '01067'")
    with pytest.raises(IntegrityError):
        mend(state, found)
    assert sql("SELECT DISTINCT note FROM queries_row") == [("01067",)]
    assert "values would be lost" in compared(state, operations).differences[0]


@pytest.mark.parametrize(
    "key",
    ["bigserial PRIMARY KEY", "serial, PRIMARY KEY (id)", "bigint PRIMARY KEY", "integer PRIMARY KEY DESC", "serial"],
)
def test_a_key_that_gives_no_ids_is_mended_and_its_rows_are_numbered(state: ProjectState, key: str) -> None:
    sql("DROP TABLE queries_row")
    sql(f"CREATE TABLE queries_row (note text, code text NOT NULL, log_id int NOT NULL, id {key}) /* sqlite */")
    sql("INSERT INTO queries_row (id, code, log_id) VALUES (NULL, 'a', 1), (1, 'b', 1), (NULL, 'c', 1)")
    mend(state, compared(state, []))
    assert state.apps.get_model("queries", "Row").objects.create(code="d", log_id=1).pk == 5
    assert sql("SELECT id, code FROM queries_row ORDER BY id") == [(1, "b"), (2, "a"), (4, "c"), (5, "d")]
    assert compared(state, []).differences == []


@pytest.mark.parametrize(
    "changes",
    [
        [ops.AlterField("Row", "id", text(9, primary_key=True, default="x"))],
        [ops.RemoveField("Row", "id"), ops.AlterField("Row", "code", text(9, primary_key=True))],
        [ops.AlterField("Row", "id", text(9)), ops.AlterField("Row", "code", text(9, primary_key=True))],
        [ops.RemoveField("Row", "id"), ops.AddField("Row", "key", models.AutoField(primary_key=True))],
    ],
)
def test_a_changed_primary_key_is_mended(state: ProjectState, changes: list[Any]) -> None:
    state = applied(state, *(operations := [skipped(*changes)]))
    mend(state, compared(state, operations))
    assert compared(state, operations).differences == []
    assert state.apps.get_model("queries", "Row").objects.create(code="c", log_id=1).pk
    assert sql("SELECT 0 + id, code FROM queries_row WHERE code < 'c' ORDER BY code /* sqlite */") == [
        (1, "a"),
        (2, "b"),
    ]


@pytest.mark.parametrize(
    "rule",
    [
        check(note__gt=date(2020, 1, 2)),
        ops.AddIndex("Row", models.Index(fields=["note"], condition=Q(note__gt=date(2020, 1, 2)), name="Rule")),
    ],
    ids=["check", "index"],
)
def test_a_missing_rule_may_have_a_constant_of_its_columns_new_type(state: ProjectState, rule: Any) -> None:
    sql("DELETE FROM queries_row")
    operations = [note(models.FloatField(null=True)), skipped(note(models.DateField(null=True)), rule)]
    state = applied(state, *operations)
    mend(state, compared(state, operations))
    assert compared(state, operations).differences == []


def test_all_advice_runs_and_each_stored_value_survives_it(databases: Databases) -> None:
    """Advice may fail only because of rows that break a new rule. It must then run without those."""

    def stored() -> dict[Any, str]:
        names = [name for (name,) in sql("SELECT name FROM pragma_table_info('random_row')")]
        rows = ((name, *row) for name in names for row in sql(f"SELECT 0 + id, +{name} FROM random_row /* sqlite */"))
        return {(name, key): str(value).removesuffix(".0") for name, key, value in rows}

    rng, key, with_rows = random.Random(choose_seed()), ("id", models.AutoField(primary_key=True)), 0
    with as_default(databases.here):
        for _ in range(randomly.HISTORIES * 4):
            make, state = randomly.Generator(rng), ProjectState()
            fields = [(name, make.field()) for name in randomly.NAMES[:4]]
            migration = ops.Migration("step", "random")
            migration.operations = [ops.CreateModel("Owner", [key]), ops.CreateModel("Row", [key, *fields])]
            assert randomly.run(connection, state, migration.operations)
            state = migration.mutate_state(state)
            sql("INSERT INTO random_owner VALUES (1), (2), (99)")
            randomly.refusals(connection, make.rows(state, range(1, 5)), keep=True)
            retyped = [ops.AlterField("Row", name, make.field()) for name, _ in rng.sample(fields, 2)]
            retyped += [ops.AlterField("Row", "id", text(9, primary_key=True))] * (rng.random() < 0.2)
            for step in [*retyped, None, None]:
                change = step or make.operation(state)
                if "Now()" not in repr(change):  # no constraint may use the time
                    change.state_forwards("random", state)
                    migration.operations.append(skipped(change))
            history = partial(History, [migration], ["random.step"] * (rng.random() < 0.8))
            found, before = Comparison(connection, state.apps.get_model("random", "Row"), history), stored()
            has_run = randomly.run(connection, state, [ops.RunSQL(found.statements)])
            assert before.items() <= stored().items(), found.statements
            with_rows += bool(has_run and before and found.warnings)
            if not has_run:
                sql("DELETE FROM random_row")
                mend(state, found)
            randomly.drop_tables(connection)
    assert with_rows > randomly.HISTORIES // 5


def test_a_mending_rebuild_keeps_the_counter_and_all_that_is_undeclared(state: ProjectState) -> None:
    own = [BY_HAND, TRIGGER, "ALTER TABLE queries_row ADD more int", "UPDATE queries_row SET more = 7"]
    operations = [note(text(9, unique=True)), ops.RunSQL(own), skipped(note(text(9)), TAGS, TOGETHER)]
    state = applied(state, *operations)
    sql("DELETE FROM queries_row WHERE id = 2")
    mend(state, compared(state, operations))
    rows = state.apps.get_model("queries", "Row").objects
    assert rows.create(code="c", note="1", log_id=1).id == 3
    with pytest.raises(IntegrityError):
        rows.create(code="C", log_id=1)
    assert sql("UPDATE queries_row SET code = 'd' WHERE id = 1 RETURNING more") == [(7,)]
    assert ("d",) in sql("SELECT note FROM queries_log")
    assert compared(state, operations).differences == []


def test_a_mending_rebuild_refuses_a_table_that_has_got_another_column(state: ProjectState) -> None:
    state = applied(state, skipped(LOOSE))
    found = compared(state, [skipped(LOOSE)])
    sql("ALTER TABLE queries_row ADD more int")
    with pytest.raises(OperationalError, match="number of result columns"):
        mend(state, found)


def test_after_random_skipped_operations_the_mended_table_refuses_what_a_migrated_one_does(
    databases: Databases, monkeypatch: pytest.MonkeyPatch
) -> None:
    def outcome(operations: list[Any]) -> tuple[list[str], list[bool]]:
        randomly.drop_tables(connection)
        migration = ops.Migration("step", "random")
        migration.operations = operations
        assert randomly.run(connection, ProjectState(), operations)
        history = partial(History, [migration], ["random.step"])
        compare = partial(Comparison, connection, state.apps.get_model("random", "Row"), history)
        mend(state, found := compare())
        assert compare().differences == [], (found.statements, operations)
        with monkeypatch.context() as patched:  # as in a project, raw SQL finds the table's model
            patched.setattr("django.apps.apps.get_models", state.apps.get_models)
            return found.differences + found.notes, randomly.refusals(connection, rows, keep=False)

    rng, key, mended = random.Random(choose_seed()), ("id", models.AutoField(primary_key=True)), 0
    with as_default(databases.here):
        for _ in range(randomly.HISTORIES // 2):
            make, state = randomly.Generator(rng), ProjectState()
            fields = [(name, make.field()) for name in randomly.NAMES[:3]]
            steps = [ops.CreateModel("Owner", [key]), ops.CreateModel("Row", [key, *fields])]
            for step in steps:
                step.state_forwards("random", state)
            for _ in range(10):
                steps.append(make.operation(state))
                steps[-1].state_forwards("random", state)
            rows = [row for row in make.rows(state, range(100, 120)) if len(row) == _written_fields(state)]
            if not randomly.run(connection, ProjectState(), steps):
                continue  # a constraint uses the time
            reported, expected = outcome(steps)
            differences, seen = outcome([*steps[:7], ops.SeparateDatabaseAndState(state_operations=steps[7:])])
            assert (reported, seen[: len(rows)]) == ([], expected[: len(rows)]), "\n".join(differences)
            mended += len(differences)
            randomly.drop_tables(connection)
    assert mended > randomly.HISTORIES // 2


def _written_fields(state: ProjectState) -> int:
    """Count the fields that Django names in an INSERT. A column may keep a default that its field has given up."""
    return sum(not field.generated for field in state.models["random", "row"].fields.values())


def test_the_trial_migrate_and_the_check_print_the_same_mending_migration(tmp_path: Path) -> None:
    def manage(*words: str) -> tuple[int, str]:
        done = site.manage(*words, status=None)
        return done.status, done.with_stderr

    field = "models.IntegerField(null=True, unique=True)"
    steps = [
        STEPS[0],
        'migrations.AddField("Page", "n", models.IntegerField(null=True))',
        'migrations.RunSQL("CREATE UNIQUE INDEX CONCURRENTLY u ON shop_page (n)", '
        f'state_operations=[migrations.AlterField("Page", "n", {field})])',
    ]
    options = POSTGRESQL | {"skip_postgresql_sql": ["shop.0003_step", "shop.0002"]}
    database = {"ENGINE": "django_raftsqlite", "NAME": "db", "OPTIONS": options}
    site = project(tmp_path, database, steps, f"from django.db import models\nclass Page(models.Model): n = {field}")
    checking = ("check", "--database", "default")
    assert "W067" not in manage("migrate", "shop", "0001")[1], "an unapplied migration is no difference"
    results = [manage("raft", "assess", "--try-migrations"), manage("migrate"), manage(*checking)]
    assert [status for status, _ in results] == [1, 0, 0], results
    assert "Trying shop.0002_step" in results[0][1] and 'migrations of "default" run' not in results[0][1]
    assert set(re.findall(r'lists "(.*)", but.*\n.*such as "(.*)"', results[2][1])) == {
        ("shop.0002", "shop.0002_step")
    }
    (remedy,) = {" ".join(re.findall(r"(?s)migrations.RunSQL\(.*?\]\)", said)[0].split()) for _, said in results}
    (tmp_path / "shop/migrations/0004_mend.py").write_text(MIGRATION.format([("shop", "0003_step")], remedy))
    assert "W067" not in manage("migrate")[1] + manage(*checking)[1]

    raw = 'migrations.RunSQL(["DROP TABLE shop_page", "CREATE TABLE shop_page (id bigserial PRIMARY KEY, n int)"])'
    (newer := tmp_path / "shop/migrations/0005_raw.py").write_text(MIGRATION.format([("shop", "0004_mend")], raw))
    assert "gives new rows no id" in manage("migrate")[1]
    newer.unlink()
    said = manage(*checking)[1]
    assert "ahead of the code, which lacks the applied shop.0005_raw" in said and "W067" in said
    assert "RunSQL" not in said


def test_a_new_database_is_compared_though_nothing_was_skipped(tmp_path: Path) -> None:
    step = f"migrations.SeparateDatabaseAndState(state_operations=[{STEPS[0]}])"
    database = {"ENGINE": "django_raftsqlite", "NAME": "db", "OPTIONS": POSTGRESQL}
    site = project(tmp_path, database, [step], "from django.db import models\nclass Page(models.Model): pass")
    site.use("new", 'INSTALLED_APPS += [f"django.contrib.{each}" for each in ("auth", "contenttypes", "sites")]')
    code = "import sys; from django.core.management import call_command; call_command('migrate', stderr=sys.stdout)"
    said = site.run("-m", "django", "shell", "-v0", "-c", code)
    assert re.findall(r"067\) default: (.*)\n *(.*)", said) == [
        ("The table shop_page differs from its model shop.Page:", "The table is missing.")
    ]


def test_an_index_that_makemigrations_cannot_see_is_not_missed(tmp_path: Path) -> None:
    model = "from django.db import models\nclass Page(models.Model): {}\n"
    hidden = 'Page._meta.indexes.append(models.Index(fields=["id"], name="By_id"))'
    database = {"ENGINE": "django_raftsqlite", "NAME": "db", "OPTIONS": POSTGRESQL}
    site = project(tmp_path, database, STEPS[:1], model.format("pass") + hidden)
    site.manage("migrate")
    assert "W067" not in site.manage("check", "--database", "default").with_stderr
    (tmp_path / "shop/models.py").write_text(model.format("n = models.IntegerField(null=True)") + hidden)
    assert "first run makemigrations" in site.manage("check", "--database", "default").with_stderr

"""An old migration gets past PostgreSQL's own SQL if that has nothing to do, or if the settings list it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from django.db import Error, IntegrityError, NotSupportedError, ProgrammingError, connection, models
from django.db import migrations as ops
from django.db.migrations.state import ProjectState
from django.test.utils import CaptureQueriesContext

from django_raftsqlite.backend.configuration import find_problems

from .databases import Databases, as_default
from .migrated_projects import STEPS, project
from .migrating import WIDEN, applied, columns_now, sql, tables

REFUSED = "UPDATE queries_row SET code = quote_ident(code)"


@pytest.fixture
def state(databases: Databases, caplog: pytest.LogCaptureFixture) -> Iterator[ProjectState]:
    """The table of Log has a row, and that of Row has none."""
    caplog.set_level("INFO", "django_raftsqlite.migrations")
    with as_default(databases.here), tables() as state:
        yield state


@pytest.fixture
def listed(state: ProjectState, monkeypatch: pytest.MonkeyPatch) -> ProjectState:
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "skip_postgresql_sql", ["queries.name"])
    return state


@pytest.mark.parametrize(
    ("statement", "params"),
    [
        (REFUSED, None),
        ('-- why\nupdate only public."queries_row" r set code = quote_ident(l.note) from queries_log l', None),
        ("DELETE FROM queries_row USING queries_log l WHERE l.id = log_id RETURNING l.note", None),
        ("WITH l AS (SELECT id::int FROM queries_log FOR SHARE) UPDATE queries_row SET log_id = l.id FROM l", None),
        ("DELETE FROM queries_row WHERE id = ANY(%s) AND code SIMILAR TO 'insert'", [[1, 2]]),
        (f"UPDATE queries_log SET note = 'a;'; {REFUSED};", None),
    ],
)
def test_a_refused_change_of_an_empty_table_passes(databases: Databases, caplog, statement: str, params: Any) -> None:
    def migrate(*_: Any) -> None:
        with connection.cursor() as cursor, CaptureQueriesContext(connection):
            cursor.execute(statement, params)
            answers.append(
                (cursor.fetchall() if "RETURNING" in statement else [], ";" in statement or cursor.rowcount)
            )

    def run() -> Any:
        with tables() as state:
            applied(state, ops.RunPython(migrate))
            return answers.pop(), sql("SELECT note FROM queries_log")

    answers: list[Any] = []
    assert databases.same(run).error is None
    (message,) = caplog.messages
    assert message.startswith("Skipped in queries.name, because the table is empty") and "queries_row" in message


@pytest.mark.parametrize(
    "statements",
    [
        ["INSERT INTO queries_row (code, log_id) VALUES ('#a', 1)", REFUSED],
        [f"INSERT INTO queries_row (code, log_id) VALUES ('#a', 1); {REFUSED}"],
        ["WITH gone AS (DELETE FROM queries_log RETURNING id) UPDATE queries_row SET log_id = gone.id FROM gone"],
        ["WITH r AS (UPDATE queries_row SET code = '' RETURNING id) SELECT id FROM r"],
        [f"{REFUSED}; DELETE FROM queries_log WHERE note::name = ''"],
        [("UPDATE queries_row SET code = %s::name; DELETE FROM queries_log", ["a"])],
        ["UPDATE queries_log l SET note = r.code::name FROM queries_row r"],
        ["INSERT INTO queries_row (code, log_id) SELECT note::name, id FROM queries_log"],
        ["UPDATE other.queries_row SET code = ''"],
        ["UPDATE queries_none SET code = ''"],
        ["CREATE VIEW nothing_yet AS SELECT * FROM queries_row", "DELETE FROM nothing_yet"],
    ],
)
def test_what_might_change_rows_fails_and_names_the_option(state: ProjectState, statements: list[Any]) -> None:
    with pytest.raises(Error, match=r'add "queries\.name" to the list OPTIONS\["skip_postgresql_sql"\]'):
        applied(state, ops.RunSQL(statements))
    assert sql("SELECT count(*) FROM queries_row") == [(0,)]


def test_nothing_is_skipped_outside_of_a_migration(listed: ProjectState) -> None:
    with pytest.raises(NotSupportedError), connection.schema_editor() as editor:
        editor.execute(REFUSED)


def test_nothing_is_skipped_in_a_migration_that_is_not_listed(listed: ProjectState) -> None:
    later = ops.Migration("name_2", "queries")
    later.operations = [ops.RunSQL("CREATE EXTENSION citext")]
    with pytest.raises(ProgrammingError), connection.schema_editor() as editor:
        later.apply(listed, editor)


SCRIPT = {
    "function": "CREATE FUNCTION f() RETURNS trigger AS $$ BEGIN DELETE FROM queries_log; END; $$ LANGUAGE plpgsql",
    "trigger": "CREATE CONSTRAINT TRIGGER t AFTER UPDATE ON queries_row FOR EACH ROW EXECUTE FUNCTION f()",
    "index": "CREATE INDEX CONCURRENTLY i ON queries_row USING gin (code gin_trgm_ops)",
    "constraint": "CREATE UNIQUE INDEX u ON queries_row USING btree (code)",
    "rows": "UPDATE queries_log SET note = note::name",
    "view": "CREATE VIEW v AS SELECT pg_backend_pid()",
    "table": "ALTER TABLE queries_row ALTER code TYPE text",
    "query": "WITH a AS (SELECT 1::oid) SELECT * FROM a",
    "other": "DO $body$ BEGIN DELETE FROM queries_log; END $body$",
}


@pytest.mark.parametrize("at_once", [True, False])
def test_a_listed_migration_runs_all_that_is_supported_and_names_the_rest(listed, caplog, at_once: bool) -> None:
    script = ";\n".join([*SCRIPT.values(), "ALTER TABLE queries_row ADD more integer;"])
    applied(listed, ops.RunSQL([script] if at_once else script))
    assert "more" in columns_now() and sql("SELECT note FROM queries_log") == [("first",)]
    for message, (kind, statement) in zip(caplog.messages, SCRIPT.items(), strict=True):
        assert f"({kind}): {statement}" in message


def test_a_skipped_query_returns_no_rows(listed: ProjectState) -> None:
    def read(apps: Any, _: Any) -> None:
        logs = apps.get_model("queries", "Log").objects
        query = "SELECT * FROM queries_log WHERE note::name <> ''"
        found.extend([sql(query), list(logs.raw(query)), list(logs.extra(where=["note::name <> ''"]))])

    found: list[Any] = []
    applied(listed, ops.RunPython(read))
    assert found == [[], [], []]


def test_the_orms_update_with_refused_sql_passes_only_while_its_table_is_empty(state: ProjectState) -> None:
    def update(model: str, field: str) -> ops.RunPython:
        quoted = models.Func(field, function="quote_ident")
        return ops.RunPython(lambda apps, _: apps.get_model("queries", model).objects.update(**{field: quoted}))

    applied(state, update("Row", "code"))
    with pytest.raises(NotSupportedError, match="quote_ident"):
        applied(state, update("Log", "note"))


def test_a_skipped_statement_replaces_no_kept_index(listed: ProjectState) -> None:
    again = ops.RunSQL("CREATE INDEX IF NOT EXISTS kept ON queries_row USING hash (code)")
    applied(listed, ops.RunSQL("CREATE INDEX kept ON queries_row (code)"), WIDEN, again)
    assert sql("SELECT name FROM sqlite_schema WHERE name = 'kept'") == [("kept",)]


def test_a_listed_migration_still_fails_on_its_data(listed: ProjectState) -> None:
    with pytest.raises(IntegrityError):
        applied(listed, ops.RunSQL("INSERT INTO queries_row (code) VALUES (NULL)"))


def test_no_step_of_a_rebuild_is_skipped(listed: ProjectState) -> None:
    def rebuild(apps: Any, editor: Any) -> None:
        field = models.GeneratedField(
            expression=models.Func("id", function="md9"), output_field=text, db_persist=True
        )
        field.contribute_to_class(log := apps.get_model("queries", "Log"), "hash")
        editor.add_field(log, field)

    text = models.TextField()
    with pytest.raises(ProgrammingError, match="md9"):
        applied(listed, ops.RunPython(rebuild))
    assert sql("SELECT note FROM queries_log") == [("first",)]


@pytest.mark.parametrize(
    "options",
    [
        {"skip_postgresql_sql": ["shop.0002_trigger"]},
        {"skip_postgresql_sql": "shop.0002_trigger", "compatibility": "postgresql"},
        {"skip_postgresql_sql": ["shop.0002_trigger.py"], "compatibility": "postgresql"},
        {"skip_postgresql_sql": [("shop", "0002_trigger")], "compatibility": "postgresql"},
    ],
)
def test_a_wrong_list_is_a_problem_of_the_settings(tmp_path: Path, options: dict[str, Any]) -> None:
    (problem,) = find_problems(
        "default", {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "db", "OPTIONS": options}
    )
    assert problem.path.endswith('["skip_postgresql_sql"]')


# ---- the trial

TRIAL = """
from django.db import connection
from django_raftsqlite.backend.migrating.trial import try_migrations
trial = try_migrations()
print(*(line for each in trial for line in each.lines()), sep="\\n")
print(all(each.passed for each in trial), connection.vendor, connection.introspection.table_names(), sep="\\n")
"""


def on_postgresql(databases: Databases) -> dict[str, Any]:
    return {
        key: databases.postgresql.settings_dict[key] for key in ("ENGINE", "NAME", "HOST", "PORT", "USER", "PASSWORD")
    }


def test_one_trial_prints_the_list_with_which_migrate_works_and_touches_nothing(databases, tmp_path: Path) -> None:
    site = project(tmp_path, on_postgresql(databases), STEPS)
    site.environment["RAFTSQLITE_DEFAULT"] = json.dumps({"NAME": str(tmp_path / "real.sqlite3")})
    before = set(tmp_path.iterdir())
    lines = site.run("-B", "-m", "django", "shell", "-v0", "-c", TRIAL).splitlines()
    assert set(tmp_path.iterdir()) == before
    assert lines[-3:] == ["False", "postgresql", "[]"]
    assert lines[0] == f"shop.0002_step ({tmp_path}/shop/migrations/0002_step.py) has SQL that SQLite refuses:"
    assert [line.split(":")[0].strip() for line in lines[1:6:2]] == [
        "index",
        "passes, since the table is empty",
        "index",
    ]
    (first,) = (place for place, line in enumerate(lines) if line.startswith("DATABASES"))
    option = lines[first : lines.index("]") + 1]
    assert option[1:-1] == ['    "shop.0002_step",', '    "shop.0004_step",']
    moved = {"ENGINE": "django_raftsqlite", "NAME": "db", "OPTIONS": {"compatibility": "postgresql"}}
    site.use("new", f'DATABASES["default"] = {moved}', *option)
    assert site.run("-m", "django", "migrate").count("Skipped in") == 3


@pytest.mark.parametrize(
    ("step", "told"),
    [
        (
            "migrations.RunPython(lambda *_: 1 / 0)",
            "0002_step.py) fails, and the option cannot help: ZeroDivisionError",
        ),
        (
            'migrations.RunSQL("ALTER TABLE shop_page ADD IF NOT EXISTS n int")',
            "The column n is missing",
        ),
        ('migrations.RunSQL("ALTER TABLE shop_page ADD m int NOT NULL")', "the NOT NULL column m, which"),
    ],
)
def test_a_trial_goes_on_and_names_what_the_option_cannot_mend(
    databases, tmp_path: Path, step: str, told: str
) -> None:
    model = "from django.db import models\nclass Page(models.Model): n = models.IntegerField()"
    site = project(tmp_path, on_postgresql(databases), [STEPS[0], step, STEPS[1]], model)
    printed = site.run("-m", "django", "shell", "-v0", "-c", TRIAL)
    assert told in printed and '"shop.0003_step",' in printed and 'migrations of "default" run' not in printed

"""Random models, rows and migrations leave the same database as on Django's own backend, forwards and backwards."""

import random

import pytest
from django.db import connection, connections, migrations, models
from django.db.backends.sqlite3.base import DatabaseWrapper as BuiltIn
from django.db.migrations.state import ProjectState

from django_raftsqlite.backend.migrating.comparing.history import History
from django_raftsqlite.backend.migrating.comparing.tables import Comparison
from tests.django_suite.schema_picture import Rebuilds, picture
from tests.support.random_migrations import HISTORIES, NAMES, Generator, drop_tables, refusals, run, sql
from tests.support.seeds import choose_seed

STEPS = 8


def observed(on, probes: list[dict]) -> dict:
    found = picture(on, "random_row")
    values = ", ".join(f'quote("{name}")' for name in sorted(found["columns"]))
    indexes = "SELECT sql FROM sqlite_schema WHERE type = 'index' AND tbl_name = 'random_row' AND sql NOT NULL"
    return found | {
        "rows": sql(on, f"SELECT {values} FROM random_row ORDER BY id"),
        "index definitions": sorted(sql(on, indexes)),
        "refused": refusals(on, probes, keep=False),
    }


@pytest.fixture
def both(database, tmp_path):
    settings = {**connection.settings_dict, "NAME": str(tmp_path / "db.sqlite3")}
    settings["OPTIONS"] = {"init_command": "PRAGMA synchronous = 0"}
    connections["built_in"] = built_in = BuiltIn(settings, "built_in")
    yield built_in, connection
    drop_tables(connection)
    built_in.close()
    del connections["built_in"]


def compare_a_history(make: Generator, both) -> None:
    key = ("id", models.AutoField(primary_key=True))
    first = [
        migrations.CreateModel("Owner", [key]),
        migrations.RunSQL("INSERT INTO random_owner VALUES (1), (2)"),
        migrations.CreateModel("Row", [key, *((name, make.field()) for name in NAMES[:3])]),
    ]
    state, applied = ProjectState(), []
    for on in both:
        drop_tables(on)
        assert run(on, state, first)
    for operation in first:
        operation.state_forwards("random", state)
    rows = make.rows(state, range(1, make.rng.choice([1, 2, 3, 6])))
    assert len({tuple(refusals(on, rows, keep=True)) for on in both}) == 1

    def step(before, operations, after, *, backwards: bool) -> bool:
        theirs, ours = (run(on, before, operations, backwards=backwards) for on in both)
        assert ours == theirs, (backwards, operations, first, applied)
        probes = make.rows(after if ours != backwards else before, range(100, 112))
        expected, found = (observed(on, probes) for on in both)
        assert found == expected, (backwards, operations, first, applied)
        model = (after if ours != backwards else before).apps.get_model("random", "Row")
        assert Comparison(connection, model, lambda: History([])).differences == [], (operations, first, applied)
        return ours

    for _ in range(STEPS):
        operations, after = [], state.clone()
        for _ in range(make.rng.choice([1, 1, 2, 3])):
            operations.append(make.operation(after))
            operations[-1].state_forwards("random", after)
        if step(state, operations, after, backwards=False):
            applied.append((state, operations, after))
            state = after
    while applied and step(*applied.pop(), backwards=True):
        pass


@pytest.mark.slow
@pytest.mark.setups("sqlite")
def test_random_migrations_leave_the_same_rows_indexes_and_refusals_as_on_the_built_in_backend(both) -> None:
    rng, theirs, ours = random.Random(choose_seed()), Rebuilds(), Rebuilds()
    with both[0].execute_wrapper(theirs), both[1].execute_wrapper(ours):
        for _ in range(HISTORIES):
            compare_a_history(Generator(rng), both)
    assert 2 * ours.count < theirs.count

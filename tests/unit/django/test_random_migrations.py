"""Random models, rows and migrations leave the same database as on Django's own backend, forwards and backwards."""

import os
import random
from datetime import date
from decimal import Decimal
from itertools import count

import pytest
from django.db import DatabaseError, IntegrityError, connection, connections, migrations, models, transaction
from django.db.backends.sqlite3.base import DatabaseWrapper as BuiltIn
from django.db.migrations.state import ProjectState
from django.db.models import F, Q
from django.db.models.functions import Coalesce, Now

from django_raftsqlite.migrating.comparing.history import History
from django_raftsqlite.migrating.comparing.tables import Comparison
from tests.django_suite.schema_picture import Rebuilds, picture
from tests.support.seeds import SOAK, choose_seed

HISTORIES = int(os.environ.get("RAFTSQLITE_HISTORIES", "200" if SOAK else "10"))
STEPS = 8
NAMES = [f"f{number}" for number in range(5)]
KINDS = [
    (models.IntegerField, {}, [0, -7, 3]),
    (models.PositiveIntegerField, {}, [3, 0]),
    (models.FloatField, {}, [1.5, 2.0]),
    (models.BooleanField, {}, [True, False]),
    (models.DecimalField, {"max_digits": 5, "decimal_places": 2}, [Decimal("1.50"), Decimal("2.00")]),
    (models.CharField, {"max_length": 5}, ["", "it's", "007", "a"]),
    (models.CharField, {"max_length": 50}, ["5 % off", "a", "A"]),
    (models.CharField, {"max_length": 50, "db_collation": "nocase"}, ["A", "a", "b"]),
    (models.TextField, {"db_collation": "rtrim"}, ["a", "a "]),
    (models.DateField, {}, [date(2020, 1, 2), date(2021, 3, 4)]),
    (models.JSONField, {}, [{"a": [1]}, [2]]),
    (models.BinaryField, {}, [b"\0\1", b""]),
    (models.ForeignKey, {"to": "random.Owner", "on_delete": models.CASCADE, "related_name": "+"}, [1, 2, 2, 1, 99]),
]
NOT_IN_CONDITIONS = (models.JSONField, models.BinaryField, models.GeneratedField)


def values_of(field) -> list:
    return [value for kind, _, values in KINDS if kind is type(field) for value in values]


class Generator:
    """Makes fields, conditions and operations that Django accepts for the model Row."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.numbers = count()
        self.mentioned: dict[str, set[str]] = {}
        """The fields that each constraint, index and generated field needs."""

    def field(self, like=None):
        rng = self.rng
        kind, options, values = rng.choice([each for each in KINDS if like is None or each[0] is type(like)])
        options = {**options, "null": rng.random() < 0.5, "db_index": rng.random() < 0.3}
        if default := rng.choice(["default", "default", "db_default", None]):
            options[default] = rng.choice(values)
        return kind(**options)

    def changed(self, field):
        """Return a field of the same kind. Most differ in one option, as in real migrations."""
        if self.rng.random() < 0.4:
            return self.field(field)
        *_, options = field.deconstruct()
        option = self.rng.choice(["null", "null", "db_index"])
        return type(field)(**{**options, option: not getattr(field, option)})

    def condition(self, fields: dict, used: set[str]) -> Q:
        rng = self.rng
        name = rng.choice(sorted(fields))
        used.add(name)
        value = rng.choice(values_of(fields[name]))
        lookups = [Q(**{name: value}), Q(**{f"{name}__gt": value}), Q(**{f"{name}__isnull": rng.random() < 0.5})]
        if type(fields[name]) is models.DateField:
            lookups.append(Q(**{f"{name}__lte": Now()}))
        found = rng.choice(lookups)
        if rng.random() < 0.3:
            other = self.condition(fields, used)
            found = found & other if rng.random() < 0.5 else found | other
        return ~found if rng.random() < 0.6 else found

    def rule(self, fields: dict):
        """Return an operation that adds a constraint or an index."""
        rng, name = self.rng, f"rule{next(self.numbers)}"
        column = rng.choice(sorted(fields))
        used = self.mentioned[name] = {column}
        condition = self.condition(fields, used)
        rule = rng.choice(
            [
                models.CheckConstraint(name=name, condition=condition),
                models.CheckConstraint(name=name, condition=condition | Q(id__lt=100)),
                models.UniqueConstraint(name=name, fields=[column], condition=condition),
                models.UniqueConstraint(F("id") / 100, name=name, condition=condition & Q(id__gte=100)),
                models.UniqueConstraint(name=name, fields=[column, "id"]),
                models.Index(name=name, fields=[column], condition=condition),
                models.Index(Coalesce(column, column), name=name),
            ]
        )
        return (migrations.AddIndex if isinstance(rule, models.Index) else migrations.AddConstraint)("row", rule)

    def generated(self, name: str, fields: dict):
        expression = self.condition(fields, self.mentioned.setdefault(name, set()))
        return models.GeneratedField(expression=expression, output_field=models.BooleanField(), db_persist=False)

    def operation(self, state: ProjectState):
        rng, model = self.rng, state.models["random", "row"]
        fields = {name: field for name, field in model.fields.items() if name != "id"}
        plain = {name: field for name, field in fields.items() if not field.generated}
        usable = {name: field for name, field in fields.items() if not isinstance(field, NOT_IN_CONDITIONS)}
        constraints, indexes = ([each.name for each in model.options[key]] for key in ("constraints", "indexes"))
        needed = {name for each in (*constraints, *indexes, *fields) for name in self.mentioned.get(each, ())}
        spare, free = sorted(fields.keys() - needed), sorted({*NAMES} - fields.keys())
        choices = [
            (free, 3, lambda name: migrations.AddField("row", name, self.field())),
            (sorted(plain), 7, lambda name: migrations.AlterField("row", name, self.changed(fields[name]))),
            (spare, 1, lambda name: migrations.RemoveField("row", name)),
            (free and sorted({*spare} & {*plain}), 1, lambda name: migrations.RenameField("row", name, free[0])),
            ([usable] * bool(usable), 5, self.rule),
            (
                usable and [f"g{next(self.numbers)}"],
                0.5,
                lambda name: migrations.AddField("row", name, self.generated(name, usable)),
            ),
            (constraints, 1, lambda name: migrations.RemoveConstraint("row", name)),
            (indexes, 0.5, lambda name: migrations.RemoveIndex("row", name)),
        ]
        possible = [choice for choice in choices if choice[0]]
        ((subjects, _, make),) = rng.choices(possible, [weight for _, weight, _ in possible])
        return make(rng.choice(subjects))

    def rows(self, state: ProjectState, ids) -> list[dict]:
        """Return the values of rows, of which some break a rule. A missing value leaves the column to its default."""
        rng, fields = self.rng, state.apps.get_model("random", "Row")._meta.local_fields[1:]
        return [
            {"id": key}
            | {
                field.column: None if rng.random() < 0.25 * (field.null or 0.2) else rng.choice(stored(field))
                for field in fields
                if not field.generated and rng.random() < 0.95
            }
            for key in ids
        ]


def stored(field) -> list:
    return [field.get_db_prep_save(value, connection) for value in values_of(field) if value != 99]


def sql(on, text: str, values=None) -> list:
    with on.cursor() as cursor:
        return cursor.execute(text, values).fetchall()


def refusals(on, rows: list[dict], *, keep: bool) -> list[bool]:
    """Insert rows, and return for each whether it was refused. A refused COMMIT adds one more True."""
    refused = []
    try:
        with transaction.atomic(on.alias):
            for row in rows:
                insert = f"INSERT INTO random_row ({', '.join(row)}) VALUES ({', '.join(['%s'] * len(row))})"
                try:
                    sql(on, insert, list(row.values()))
                    refused.append(False)
                except DatabaseError:
                    refused.append(True)
            transaction.set_rollback(not keep, on.alias)
    except IntegrityError:  # a foreign key's db_default names no row
        refused.append(True)
    return refused


def run(on, state: ProjectState, operations: list, *, backwards: bool = False) -> bool:
    """Apply or unapply a migration that begins at ``state``, and return whether that succeeded."""
    migration = migrations.Migration("step", "random")
    migration.operations = operations
    try:
        with on.schema_editor() as editor:
            (migration.unapply if backwards else migration.apply)(state.clone(), editor)
    except DatabaseError:
        if on.in_atomic_block:  # Django's editor leaves its transaction open when its check fails
            on.close()
            on.connect()
        return False
    return True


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


def drop_tables(on) -> None:
    for table in ("random_row", "random_owner"):
        sql(on, f"DROP TABLE IF EXISTS {table}")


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

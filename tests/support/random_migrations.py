"""Random models, rows and migrations, and the functions that apply them."""

from __future__ import annotations

import os
import random
from datetime import date
from decimal import Decimal
from itertools import count

from django.db import DatabaseError, IntegrityError, connection, migrations, models, transaction
from django.db.migrations.state import ProjectState
from django.db.models import F, Q
from django.db.models.functions import Coalesce, Now

from .seeds import SOAK

HISTORIES = int(os.environ.get("RAFTSQLITE_HISTORIES", "200" if SOAK else "10"))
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


def drop_tables(on) -> None:
    for table in ("random_row", "random_owner"):
        sql(on, f"DROP TABLE IF EXISTS {table}")

"""The tables that the generated code uses, and their random rows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

from .grammar import NAMES

SEEDS_PER_DATASET = 25
"""So many consecutive seeds share their rows."""

Row = dict[str, str]
"""The source code of each field's value."""


@dataclass(frozen=True)
class Values:
    """The source code of a column's values. Only one dataset in four has extreme values, which cause many errors."""

    usual: Sequence[str]
    extreme: Sequence[str] = ()


@dataclass(frozen=True)
class Table:
    family: str
    model: Any
    count: int
    columns: Mapping[str, Values | Callable[[int], str]]
    """For each field, its values, or a function of the row's number. A nullable field also gets None."""
    extensions: Sequence[str] = ()
    """The extensions that PostgreSQL needs."""

    def rows(self, dataset: int) -> list[Row]:
        """Return the rows of a dataset. Unless ``columns`` says otherwise, their ids count from 1."""
        random = Random(f"{self.model.__name__} {dataset}")

        def value(name: str, number: int) -> str:
            values = self.columns[name]
            if callable(values):
                return values(number)
            if self.model._meta.get_field(name).null and random.random() < 0.2:
                return "None"
            extreme = values.extreme and dataset % 4 == 3 and random.random() < 0.2
            return random.choice(values.extreme if extreme else values.usual)

        numbers = range(1, self.count + 1)
        return [{"id": str(number), **{name: value(name, number) for name in self.columns}} for number in numbers]

    def fill(self, dataset: int) -> None:
        """Insert the rows of a dataset into the default database."""
        self.model.objects.bulk_create(
            self.model(**{name: eval(code, NAMES) for name, code in row.items()}) for row in self.rows(dataset)
        )


TABLES: list[Table] = []


def add_table(table: Table) -> None:
    """Have the table created and filled, and let the generated code name its model."""
    TABLES.append(table)
    NAMES[table.model.__name__] = table.model

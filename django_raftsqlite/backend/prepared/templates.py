"""What is kept of a compiled query, and the store that keeps it. A template holds none of a query's values."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from itertools import repeat
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeAlias

from django.core.signals import setting_changed

from ...core.common.store import Store

Sql: TypeAlias = tuple[str, Sequence[Any]]

MOST_CHARACTERS: Final = 4_000_000
"""The size at which the store of templates is emptied, in characters of SQL plus an allowance for each key.

That is about 4,000 shapes of a model with 20 columns, and 40 MB of memory.
"""

_facts_of_model: Final = attrgetter("db_table", "concrete_fields", "pk", "ordering")
_facts_of_field: Final = attrgetter("column", "null")


class Models:
    """A record of the tables, columns and ordering of a query's models, as they were when its shape was recorded.

    Some libraries and tests change a model while the site runs. The shape must then be recorded again.
    """

    __slots__ = ("_fields", "_of_fields", "_of_models", "_options", "_without_converter")

    def __init__(self, models: Iterable[Any]) -> None:
        self._options = [model._meta for model in models]
        self._fields = [field for each in self._options for field in each.concrete_fields]
        self._of_models = [(*facts, copy(order)) for *facts, order in map(_facts_of_model, self._options)]
        self._of_fields = list(map(_facts_of_field, self._fields))
        self._without_converter = [
            each for each in set(map(type, self._fields)) if not hasattr(each, "from_db_value")
        ]

    def are_unchanged(self) -> bool:
        if any(map(hasattr, self._without_converter, repeat("from_db_value"))):
            return False
        has_same_tables = list(map(_facts_of_model, self._options)) == self._of_models
        return has_same_tables and list(map(_facts_of_field, self._fields)) == self._of_fields


class Converter(NamedTuple):
    """One converter of the column at the index ``place`` of a row.

    It is either a ``function``, or the method ``name`` of ``owner``, such as a field. An ``owner`` of None stands for
    ``connection.ops``. That object cannot be kept here, since threads share a template, and each has its own
    connection.
    """

    place: int
    column: Any
    function: Callable[..., Any] | None
    owner: Any = None
    name: str = ""


def row_converter(converters: Sequence[Converter], connection: Any) -> Callable[[Sequence[Any]], list[Any]]:
    """Return the function that gives a row its Python values."""
    steps = [
        (place, column, function or getattr(owner or connection.ops, name))
        for place, column, function, owner, name in converters
    ]

    def convert(stored: Sequence[Any]) -> list[Any]:
        row = list(stored)
        for place, column, converter in steps:
            row[place] = converter(row[place], column, connection)
        return row

    return convert


class Result(NamedTuple):
    """What Django reads from the compiler of a SELECT after it has run, under Django's names.

    ``converters`` is None if Django must find them for each query: a selected expression is not a plain column, or a
    field overrides ``get_db_converters()``, and so may return others each time.
    """

    select: list[Any]
    klass_info: dict[str, Any] | None
    annotation_col_map: dict[str, int]
    col_count: int
    has_extra_select: bool
    converters: Sequence[Converter] | None


class Template(NamedTuple):
    """The SQL of a shape. A SELECT's LIMIT and OFFSET go between ``sql`` and ``ending``.

    ``places`` has, for each parameter of the SQL, the index of its value in ``Shape.values``.
    """

    sql: str
    ending: str
    places: Sequence[int]
    result: Result | None


class Entry(NamedTuple):
    """The store's record of a shape, valid while its ``models`` are unchanged.

    If ``template`` is None, the shape's queries are compiled in full. ``fields`` keeps the fields alive whose ids are
    in the key.
    """

    template: Template | None
    models: Models
    fields: Sequence[Any]


entries: Final[Store[Entry]] = Store(MOST_CHARACTERS)


def _forget_entries(**_: Any) -> None:
    entries.clear()


setting_changed.connect(_forget_entries)

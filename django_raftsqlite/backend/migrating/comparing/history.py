"""Finds what migrations meant to do to indexes and constraints by their own SQL, or only in Django's state.

The migrations are only read. None of their code is run.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Collection, Iterable, Iterator
from types import CodeType
from typing import Any

from django.db.migrations import AddField, AlterUniqueTogether, RemoveConstraint
from django.db.migrations.operations.fields import FieldOperation

from ....core.sqlite.text import folded
from .rules import Rule, spaced

_NAMED = re.compile(
    r" (drop )?(?:index|(?<!validate )constraint) (?:concurrently )?(?:if (?:not )?exists )?"
    r"(\S+(?: [.,] (?!drop |add )\S+)*)"
)


class History:
    """For each name of an index or a constraint, what the last migration that mentions it meant to do.

    All names are in lower case.

    - ``dropped`` has the names that a migration meant to drop.
    - ``created`` has, for each name that a migration meant to create by its own SQL, that SQL.
    - ``skipped`` names the migrations in which SQL is skipped.
    """

    def __init__(self, migrations: Iterable[Any], skipped: Collection[str]) -> None:
        self.dropped: set[str] = set()
        self.created: dict[str, str] = {}
        self.skipped = skipped
        self.causes: dict[str | tuple[str, str], str] = {}
        """The migration that last meant to change a name, or a model's field or ``unique_together``."""
        self._texts: list[str] = []
        for migration in migrations:
            self._migration = migration
            self._read(migration.operations)

    def has_written(self, rule: Rule) -> bool:
        """Return whether a stored rule is what a migration's own SQL has asked for."""
        text = spaced(rule.text)
        return any(text in each for each in ([self.created.get(rule.name, "")] if rule.name else self._texts))

    def _read(self, operations: Iterable[Any], *, only_state: bool = False) -> None:
        for operation in operations:
            self._read(getattr(operation, "state_operations", ()), only_state=True)
            self._read(getattr(operation, "database_operations", ()))
            if isinstance(operation, RemoveConstraint):
                self._note(operation.name, is_dropped=True)
            elif name := getattr(getattr(operation, "constraint", getattr(operation, "index", None)), "name", None):
                self._note(name, self.created.get(folded(name), "") if only_state else None)
            elif only_state and isinstance(operation, AlterUniqueTogether):
                self._note_change(operation.name, "unique_together")
            elif only_state and isinstance(operation, FieldOperation) and not isinstance(operation, AddField):
                self._note_change(operation.model_name, operation.name)
            code = [*_strings(getattr(operation, "code", None))]
            for sql in _strings([getattr(operation, "sql", None), code]):
                if re.search(r"(?i)\b(?:index|table)\b", sql):
                    self._read_sql(spaced(f"{sql}\n;"), code)

    def _note_change(self, model: str, name: str) -> None:
        self.causes[f"{self._migration.app_label}.{model.lower()}", folded(name)] = str(self._migration)

    def _read_sql(self, text: str, code: list[str]) -> None:
        self._texts.append(text)
        # A function may create again what it drops, and its texts do not show in which order they run.
        is_final = not re.search(r"(?i)\b(?:create|add)\b", " ".join(code))
        for drops, listed in _NAMED.findall(text):
            for name in listed.split(" , "):
                self._note(name.split()[-1], None if drops else text, is_dropped=bool(drops) and is_final)

    def _note(self, name: str, sql: str | None = None, *, is_dropped: bool = False) -> None:
        name = folded(name)
        self.causes[name] = str(self._migration)
        self.dropped.discard(name)
        self.created.pop(name, None)
        if is_dropped:
            self.dropped.add(name)
        elif sql is not None:
            self.created[name] = sql


def _strings(value: Any) -> Iterator[str]:
    """Yield the texts of RunSQL, or those that a function of RunPython contains or takes from its module."""
    if type(value) is str:
        yield value
    elif type(value) in {list, tuple}:
        for each in value:
            yield from _strings(each)
    elif isinstance(value, CodeType):
        yield from _strings(value.co_consts)
    elif inspect.isfunction(value):
        used = map(value.__globals__.get, value.__code__.co_names)
        yield from _strings([value.__code__, *(each for each in used if type(each) in {str, list, tuple})])

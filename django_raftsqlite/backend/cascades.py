"""Deletes rows whose ``DB_CASCADE`` keys form a chain, such as revisions that each refer to the one before.

SQLite follows such a chain row by row, to a depth of 1,000. PostgreSQL has no such limit.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from django.db import OperationalError, models, transaction
from django.db.models.deletion import get_candidate_relations_to_delete
from django.db.models.sql import Query

from ..core.driver.errors import TOO_DEEP

Row = tuple[Any, Any]
"""A model and a primary key."""

_DB_CASCADE: Final = getattr(models, "DB_CASCADE", object())  # since Django 6.1
_LINKS_PER_STEP: Final = 200
"""The rows of a chain that one step deletes. SQLite's cascade within a step stays well below its depth of 1,000."""
_KEYS_PER_STATEMENT: Final = 5_000


class FollowingChains:
    """The part of the compiler of DELETE that allows a cascade of any depth.

    The ordinary DELETE runs first, in a savepoint. If SQLite finds the cascade too deep, the chains are deleted in
    steps instead, beginning at their far ends.
    """

    query: Any
    connection: Any

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        execute = super().execute_sql  # type: ignore[misc]
        if getattr(self.query, "is_part_of_chain", False) or not _leads_to_chain(self.query.model):
            return execute(*args, **kwargs)
        alias = self.connection.alias
        with transaction.atomic(alias, savepoint=False):
            # SQLite does not count a matching row that the cascade from another one has deleted first.
            counts = self.connection.compatibility == "postgresql" and self.query.model in _reached(self.query.model)
            matching = self._matching_keys() if counts else None
            try:
                with transaction.atomic(alias):
                    found = execute(*args, **kwargs)
            except OperationalError as error:
                if not str(error).startswith(TOO_DEEP):
                    raise
                matching = self._matching_keys()
                _delete_from_the_end([(self.query.model, key) for key in matching], alias)
                return len(matching)
        return max(found, len(matching)) if matching and isinstance(found, int) else found

    def _matching_keys(self) -> list[Any]:
        """Lock the rows that the statement names, and return their keys."""
        model = self.query.model
        matching: Any = models.QuerySet(model, self.query.chain(Query), self.connection.alias).values("pk")
        rows = _all_rows(model, self.connection.alias).filter(pk__in=matching)
        return list(rows.select_for_update().values_list("pk", flat=True))


def _all_rows(model: Any, alias: str) -> Any:
    return models.QuerySet(model, using=alias).order_by()


def _cascading_keys(model: Any) -> list[Any]:
    """Return the foreign keys through which the database deletes other rows with a model's."""
    relations: Any = get_candidate_relations_to_delete(model._meta)
    return [each.field for each in relations if each.on_delete is _DB_CASCADE]


def _reached(model: Any) -> set[Any]:
    """Return the models whose rows a cascade from a model may delete."""
    found: set[Any] = set()
    rest = [model]
    while rest:
        new = {key.model for key in _cascading_keys(rest.pop())} - found
        found |= new
        rest += new
    return found | {model} if model._meta.concrete_model in found else found


@lru_cache(maxsize=1024)
def _leads_to_chain(model: Any) -> bool:
    """Return whether a cascade from a model reaches a cycle of foreign keys, so that its depth has no bound."""
    return hasattr(models, "DB_CASCADE") and any(each in _reached(each) for each in _reached(model))


def _in_parts(keys: list[Any]) -> Iterator[list[Any]]:
    return (keys[start : start + _KEYS_PER_STATEMENT] for start in range(0, len(keys), _KEYS_PER_STATEMENT))


def _by_model(rows: list[Row]) -> Iterator[tuple[Any, list[Any]]]:
    keys = defaultdict(list)
    for model, key in rows:
        keys[model].append(key)
    return ((model, part) for model, each in keys.items() for part in _in_parts(each))


def _children(roots: list[Row], alias: str) -> dict[Row, list[Row]]:
    """Return, for each row on a chain from the roots, the rows that refer to it."""
    found: dict[Row, list[Row]] = {row: [] for row in roots}
    level = roots
    while level:
        following = []
        for model, keys in _by_model(level):
            for field in (each for each in _cascading_keys(model) if _leads_to_chain(each.model)):
                parent = f"{field.name}__pk"
                for key, own in (
                    _all_rows(field.model, alias).filter(**{f"{parent}__in": keys}).values_list(parent, "pk")
                ):
                    found[model, key].append(child := (field.model, own))
                    if child not in found:
                        found[child] = []
                        following.append(child)
        level = following
    return found


def _heights(children: dict[Row, list[Row]]) -> dict[Row, int]:
    """Return the length of the longest chain that begins at each row. A ring is cut where it closes."""
    heights: dict[Row, int] = {}
    rest = [(row, False) for row in children]
    while rest:
        row, has_children_done = rest.pop()
        if has_children_done:
            heights[row] = 1 + max((heights[each] for each in children[row]), default=0)
        elif row not in heights:
            heights[row] = 0
            rest += [(row, True), *((each, False) for each in children[row])]
    return heights


def _delete_from_the_end(roots: list[Row], alias: str) -> None:
    """Delete some rows and their chains in steps, each of which leaves only short cascades to SQLite."""
    steps = defaultdict(list)
    for row, height in _heights(_children(roots, alias)).items():
        steps[height // _LINKS_PER_STEP].append(row)
    for step in sorted(steps):
        for model, keys in _by_model(steps[step]):
            rows = _all_rows(model, alias).filter(pk__in=keys)
            rows.query.is_part_of_chain = True
            rows._raw_delete(alias)

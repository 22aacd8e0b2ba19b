"""Determines which rows of a past state come back with the named ones, as if those had never been deleted."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Any

from .rows import Past, Row

Rows = dict[Row, None]
"""An ordered set of rows."""


def _closure(rows: Iterable[Row], step: Callable[[Row], Iterable[Row]]) -> Rows:
    """Return the rows and all that repeated steps reach from them."""
    found = dict.fromkeys(rows)
    queue = list(found)
    for row in queue:
        new = dict.fromkeys(each for each in step(row) if each not in found)
        found |= new
        queue += new
    return found


@cache
def _rule(key: Any) -> str:
    """Return what the deletion of a foreign key's target does to the referring row.

    - CASCADE: the row is deleted too.
    - SET: ``on_delete`` gives the reference another value.
    - PROTECT: the row cannot exist without its target, because the database has a constraint.
    - NOTHING: the row may keep a reference to the missing target.
    """
    name = getattr(key.remote_field.on_delete, "__name__", "").upper()
    relations = key.related_model._meta.get_fields(include_hidden=True)
    links = [getattr(each, "field", each) for each in relations if each.many_to_many]
    if name.endswith("CASCADE") or any(
        each.remote_field.through is key.model and key.name in (each.m2m_field_name(), each.m2m_reverse_field_name())
        for each in links
    ):
        return "CASCADE"  # a link means nothing without both of its ends
    return "SET" if "SET_" in name else "PROTECT" if key.db_constraint else "NOTHING"


class LostRows:
    """What must change in the live database to bring back some ``named`` rows of the past state.

    - ``missing`` has the rows to insert.
    - ``needed`` has those missing rows that come back only because other rows need them.
    - ``changed`` has the named rows that still exist, but with other values.
    - ``left_out`` has the deleted rows that were not asked for, and the rows that stay deleted with them.
    - ``cleared`` has the references of named or missing rows that ``on_delete`` replaces, as their target is gone.
    - ``relinked`` has the references of live rows to a missing row that are NULL now. They get their target back.
    - ``replaced`` has such references that have another target now. They keep that target.
    """

    def __init__(self, past: Past, named: Iterable[Row]) -> None:
        self._past = past
        asked = _closure(named, past.parts)
        self.changed = [row for row in asked if self._is_changed(row)]
        deleted = self._deleted_with(asked)
        required, dropped = self._required_and_dropped(asked, deleted)
        self.needed = [row for row in required if row not in deleted]
        back = dict.fromkeys([*(row for row in deleted if row not in dropped), *required])
        back |= self._links_of_needed(back)
        self.missing = [row for row in back if row.live is None]
        absent = dict.fromkeys(each for row in dropped for each in self._gone(row, "CASCADE"))
        self.left_out = [row for row in absent | dropped if row not in back]
        self.cleared = self._cleared([*asked, *self.missing], back)
        self.relinked, self.replaced = self._references_of_live_rows()

    def _deleted_with(self, asked: Rows) -> Rows:
        """Return the rows that were asked for, and the missing rows that their deletion took along."""
        # A named row may exist unchanged, for example if an earlier run brought it back only because other rows
        # needed it. Naming it then asks for the missing rows below it, which its deletion took along.
        intact = _closure([row for row in asked if row.live and row not in self.changed], self._below)
        return _closure([*asked, *(row for row in intact if row.live is None)], self._cascade)

    def _required_and_dropped(self, asked: Rows, deleted: Rows) -> tuple[Rows, Rows]:
        """Return the rows that must come back, and those of the ``deleted`` that cannot, for lack of a parent."""
        required = _closure(asked, self._required)
        dropped: Rows = {}
        known = 0
        while known < len(required):  # a protected row that comes back may be the parent that another row lacks
            known = len(required)
            dropped = self._orphans(deleted, required)
            protected = [each for row in deleted if row not in dropped for each in self._gone(row, "PROTECT")]
            required = _closure([*asked, *protected], self._required)
        return required, dropped

    def _orphans(self, deleted: Rows, required: Rows) -> Rows:
        """Return the ``deleted`` rows with a parent that does not come back, and the rows that go with them."""
        parents = deleted | required
        orphans = [row for row in deleted if any(each not in parents for each in self._gone(row, "CASCADE"))]
        return _closure(orphans, lambda row: [each for each in self._cascade(row) if each not in required])

    def _links_of_needed(self, back: Rows) -> Rows:
        """Return the many-to-many links of the needed rows, if no end of the link stays deleted."""
        links = [each for row in self.needed for each in self._cascade(row) if each.model._meta.auto_created]
        return {link: None for link in links if all(end in back for end in self._gone(link, "CASCADE"))}

    def _cleared(self, rows: list[Row], back: Rows) -> list[tuple[Row, Any]]:
        """Return the references of these rows that ``on_delete`` sets, because their target does not come back."""
        return [
            (row, key)
            for row in dict.fromkeys(rows)
            for key, other in self._past.referred(row)
            if _rule(key) == "SET" and other.live is None and other not in back
        ]

    def _references_of_live_rows(self) -> tuple[list[tuple[Row, Any]], list[tuple[Row, Any]]]:
        """Return the former references to missing rows: those that are NULL now, and those with another target."""
        relinked: list[tuple[Row, Any]] = []
        replaced: list[tuple[Row, Any]] = []
        for row in self.missing:
            for key, other in self._past.dependent(row, lambda key: _rule(key) == "SET"):
                if other.live is not None and other not in self.changed:
                    (relinked if other.live[key.column] is None else replaced).append((other, key))
        return relinked, replaced

    def _gone(self, row: Row, *rules: str) -> Iterator[Row]:
        return (other for key, other in self._past.referred(row) if _rule(key) in rules and other.live is None)

    def _is_changed(self, row: Row) -> bool:
        """Return whether a row exists with other values, apart from the references that ``on_delete`` has set."""
        reset = {key.column for key, other in self._past.referred(row) if _rule(key) == "SET" and other.live is None}
        return any(value != row.values[column] for column, value in (row.live or {}).items() if column not in reset)

    def _below(self, row: Row) -> list[Row]:
        """Return the rows that the deletion of a row takes along, unless they have moved to another row since."""
        found = self._past.dependent(row, lambda key: _rule(key) == "CASCADE")
        own = [each for key, each in found if (each.live or each.values)[key.column] == each.values[key.column]]
        return [*self._past.parts(row), *own, *self._past.generic(row)]

    def _cascade(self, row: Row) -> list[Row]:
        return [each for each in self._below(row) if each.live is None]

    def _required(self, row: Row) -> list[Row]:
        """Return the missing rows without which a row cannot exist, or is only a part of an object."""
        return [
            *(each for each in self._past.parts(row) if each.live is None),
            *self._gone(row, "CASCADE", "PROTECT"),
        ]

"""Finds the writes that reach forbidden tables through a foreign key's action, such as ON DELETE CASCADE.

An action changes a child table, whose triggers may use a table that the client may not use. The client's model cannot
show that, because an action may pass through tables that the model lacks. So these rules are derived from the
database's own schema, and ignore a request's schema changes. They then hold even if one of those changes fails.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final, NamedTuple

import apsw

from ..backend.gateway import SQLiteConnection, actions_of, program_of
from ..core.sqlite.text import folded, quoted

Change = tuple[str, str]
"""A table's name in lower case, and one of the ``EVENTS``."""

EVENTS: Final = ("delete", "insert", "update")

_ACTIONS: Final = """
SELECT key."table", child.name, key.on_delete, key.on_update
FROM main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main') AS key
WHERE child.type = 'table' AND child.rootpage AND (child.sql LIKE '%cascade%' OR child.sql LIKE '%set%')
"""
_INERT: Final = frozenset({"NO ACTION", "RESTRICT"})
_MISSING: Final = re.compile(r"no such (?:table|view|index|trigger): (?:main\.)?(.*)", re.DOTALL | re.IGNORECASE)


def missing_names(error: apsw.Error) -> list[str]:
    """Return the name that SQLite has not found, in lower case, or no name for another error."""
    return [folded(name) for name in _MISSING.findall(str(error))]


class Reaction(NamedTuple):
    """What the triggers of a change do: the tables that they ``write``, or a table that they may not use."""

    write: Collection[str] = ()
    forbidden: str | None = None


def reactions_of(model: SQLiteConnection, table: str, triggers: Collection[str]) -> dict[Change, Reaction]:
    """Compile each change of a table on a client's model, and return those that fire any of the named ``triggers``.

    The table itself counts as forbidden if SQLite cannot show what one of them does.
    """
    name = quoted(table)
    columns: Any = model.execute("SELECT name FROM pragma_table_info(?)", (table,)).fetchall()
    update = f"UPDATE {name} SET {', '.join(f'{quoted(column)} = ?' for (column,) in columns)}"
    found = {}
    fired: set[str] = set()
    for event, sql in zip(EVENTS, (f"DELETE FROM {name}", f"INSERT INTO {name} DEFAULT VALUES", update), strict=True):
        try:
            _, *routines = program_of(model, sql)
            changes = actions_of(model, sql).changes
        except apsw.SQLError as error:
            found[table, event] = Reaction(forbidden=min(missing_names(error), default=table))
            continue
        if names := {folded(each.trigger) for each in routines}.intersection(triggers):
            fired |= names
            found[table, event] = Reaction({each for within in changes if within for each in changes[within]})
    if not fired.issuperset(triggers) and all(each.forbidden is None for each in found.values()):
        # None of the three statements fires some trigger, such as one for UPDATE OF a column that a client could
        # still add. Its effect is unknown, so the table counts as forbidden.
        return {(table, event): Reaction(forbidden=table) for event in EVENTS}
    return found


def read_actions(connection: SQLiteConnection) -> frozenset[tuple[Change, Change]]:
    """Return each change of a parent on which a foreign key acts, with the change of the child."""
    found = set()
    rows: Any = connection.execute(_ACTIONS).fetchall()
    for parent, child, on_delete, on_update in rows:
        if on_delete not in _INERT:
            found.add(((folded(parent), "delete"), (folded(child), "delete" if on_delete == "CASCADE" else "update")))
        if on_update not in _INERT:
            found.add(((folded(parent), "update"), (folded(child), "update")))
    return frozenset(found)


class KeyActions(NamedTuple):
    """The changes and tables that lead to a table which the client may not use. Each value names such a table.

    ``refused`` has the changes that lead there through a foreign key's action. ``involved`` has all tables on a path
    there, even on one without an action. A new foreign key or a new name for one of those tables would open a path
    that ``refused`` lacks.
    """

    refused: Mapping[Change, str]
    involved: Mapping[str, str]

    @classmethod
    def of(
        cls,
        actions: Iterable[tuple[Change, Change]],
        reactions: Mapping[Change, Reaction],
        excluded: Mapping[str, str],
    ) -> KeyActions:
        """Follow the ``actions`` of the foreign keys, and the ``reactions`` of the triggers."""
        causes: defaultdict[Change, set[Change]] = defaultdict(set)
        for cause, effect in actions:
            causes[effect].add(cause)
        reasons: dict[Change, str] = {}
        for cause, reaction in reactions.items():
            forbidden = cause[0] if cause[0] in excluded else reaction.forbidden
            if forbidden is not None:
                reasons[cause] = excluded.get(forbidden, forbidden)
            for effect in ((name, event) for name in reaction.write for event in EVENTS):
                causes[effect].add(cause)
        for effect in (reached := sorted(reasons)):
            for cause in sorted(causes[effect] - reasons.keys()):
                reasons[cause] = reasons[effect]
                reached.append(cause)
        refused = {cause: reasons[effect] for cause, effect in sorted(actions) if effect in reasons}
        return cls(refused, {table: reason for (table, _), reason in reasons.items()})

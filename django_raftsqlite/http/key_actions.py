"""The triggers that the actions of foreign keys fire, as far as they use tables that a client may not use.

The client's model cannot show them, because an action may pass through tables that the model lacks. These rules
follow the database's own schema, whatever a request changes. So they hold even if one of its changes fails.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from ..backend.gateway import SQLiteConnection
from ..core.sqlite.text import folded, names, tokens

Change = tuple[str, str]
"""A table's name in lower case, and one of the ``EVENTS``."""

EVENTS: Final = ("delete", "insert", "update")

_ACTIONS: Final = """
SELECT key."table", child.name, key.on_delete, key.on_update
FROM main.sqlite_schema AS child, pragma_foreign_key_list(child.name, 'main') AS key
WHERE child.type = 'table' AND child.rootpage AND (child.sql LIKE '%cascade%' OR child.sql LIKE '%set%')
"""
_INERT: Final = frozenset({"NO ACTION", "RESTRICT"})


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
    """What leads to excluded tables. Each value is the name of such a table.

    ``refused`` has the changes that get there by an action. ``involved`` has all tables that lie on a way there, even
    without an action. A new foreign key or another name for one of them would open a way that ``refused`` lacks.
    """

    refused: Mapping[Change, str]
    involved: Mapping[str, str]

    @classmethod
    def of(
        cls,
        actions: Iterable[tuple[Change, Change]],
        triggers: Iterable[tuple[str, str]],
        excluded: Mapping[str, str],
    ) -> KeyActions:
        """Follow the ``actions`` and the ``triggers``, each of which is a table and a definition."""
        causes: defaultdict[Change, set[Change]] = defaultdict(set)
        for cause, effect in actions:
            causes[effect].add(cause)
        reasons: dict[Change, str] = {}
        for table, sql in triggers:
            cause = table, _event_of(sql)
            used = _names_used(sql) | {table}
            if forbidden := used & excluded.keys():
                reasons[cause] = excluded[min(forbidden)]
            for effect in ((name, event) for name in _names_used(sql) for event in EVENTS):
                causes[effect].add(cause)
        for effect in (reached := sorted(reasons)):
            for cause in sorted(causes[effect] - reasons.keys()):
                reasons[cause] = reasons[effect]
                reached.append(cause)
        refused = {cause: reasons[effect] for cause, effect in sorted(actions) if effect in reasons}
        return cls(refused, {table: reason for (table, _), reason in reasons.items()})


def _event_of(trigger: str) -> str:
    """Return a trigger's event. These words are reserved, so no name can come before it."""
    return next(word for token in tokens(trigger) if (word := folded(token.text)) in EVENTS)


def _names_used(trigger: str) -> frozenset[str]:
    """Return all words of a trigger's condition and body, which follow `ON [schema.]table`."""
    words = [token.text for token in tokens(trigger)]
    table = [*map(folded, words)].index("on") + 1
    return names(" ".join(words[table + (3 if words[table + 1] == "." else 1) :]))

"""Finds the tables whose foreign keys a migration may have broken, so that only these are checked."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from itertools import dropwhile, islice

from ..dbapi import Connection
from ..dbapi.errors import borrowed
from ..sqlite.service_tables import DERIVED, NOT_DERIVED
from ..sqlite.text import DML, Token, folded, tokens, traits

_REFERENCES = """
SELECT child.name, lower(key."table"),
    key."to" IS NOT NULL AND NOT EXISTS (SELECT 1 FROM pragma_table_info(key."table") WHERE pk AND name = key."to")
FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS key
WHERE child.type = 'table' AND child.sql NOT LIKE 'CREATE VIRTUAL%'
"""
"""For each foreign key: its table, the table that it refers to, and whether it needs a unique index there."""

_WITH_TRIGGERS = f"SELECT lower(tbl_name) FROM sqlite_schema WHERE type = 'trigger' AND {NOT_DERIVED}"
_BEFORE_TARGET = frozenset({"OR", "ROLLBACK", "ABORT", "REPLACE", "FAIL", "IGNORE", "INTO", "FROM"})
_HEAD = 12
"""The number of tokens within which a statement names its table and its action."""


class WrittenTables:
    """Observes the writes of a connection until :meth:`close`. Owned by the connection's thread.

    ``names`` are the tables that were written, renamed or dropped, in lower case. ``recorded_migration`` says whether
    a row was added to Django's table of applied migrations.
    """

    def __init__(self, driver: Connection) -> None:
        self.driver = driver
        self.names: set[str] = set()
        self.recorded_migration = False
        # Read now, because a rebuild drops triggers that may have fired; in a transaction on the side, to take no
        # lease yet. Otherwise not, because each connection that is used parses the whole schema after each change.
        with borrowed(driver.node.readers) if driver.in_transaction else nullcontext(driver) as reader:
            found = reader.execute(_WITH_TRIGGERS).fetchall()
        self._with_triggers = {name for (name,) in found}
        self._created_trigger = False
        self._dropped_index = False
        driver.write_observers.append(self._note)

    def close(self) -> None:
        """Stop observing."""
        self.driver.write_observers.remove(self._note)

    @contextmanager
    def ignoring(self) -> Iterator[None]:
        """Ignore the writes within the block. The caller knows that they change no foreign key."""
        before = set(self.names)
        yield
        self.names = before

    def to_check(self) -> list[str] | None:
        """Return the tables that may have a broken foreign key, or None if a trigger may have written anywhere."""
        if not self.names and not self._dropped_index:
            return []
        if (self._created_trigger and self.names) or self.names & self._with_triggers:
            return None
        return sorted(
            {
                child
                for child, parent, needs_index in self.driver.execute(_REFERENCES).fetchall()
                if folded(child) in self.names or parent in self.names or (needs_index and self._dropped_index)
            }
        )

    def _note(self, sql: str) -> None:
        verb = traits(sql).verb
        head = list(islice(_after(verb, sql), _HEAD))
        words = [token.text.upper() for token in head]
        if verb in DML:
            table = _table(list(dropwhile(lambda token: token.text.upper() in _BEFORE_TARGET, head)))
            self.names.add(table)
            self.recorded_migration |= (verb, table) == ("INSERT", "django_migrations")
        elif verb == "CREATE":
            self._created_trigger |= "TRIGGER" in words[:2] and not head[1].name.startswith(DERIVED)
        elif verb == "DROP" and words[:1] == ["INDEX"]:
            self._dropped_index = True
        elif verb == "DROP" and words[:1] == ["TABLE"]:
            self.names.add(_table(head[3:] if words[1:3] == ["IF", "EXISTS"] else head[1:]))
        elif verb == "ALTER":
            action = 4 if words[2:3] == ["."] else 2
            if words[action : action + 2] == ["RENAME", "TO"]:
                self.names |= {_table(head[1:]), _table(head[action + 2 :])}
            elif {"REFERENCES", "DEFAULT"} <= {token.text.upper() for token in tokens(sql)}:
                self.names.add(_table(head[1:]))


def _after(verb: str, sql: str) -> Iterator[Token]:
    """Yield the tokens that follow the statement's verb."""
    rest, depth = tokens(sql), 0
    for token in rest:
        depth += {"(": 1, ")": -1}.get(token.text, 0)
        if depth == 0 and token.text.upper() == verb:
            yield from rest


def _table(words: list[Token]) -> str:
    """Return the name of the table with which the tokens begin, without its schema."""
    if len(words) > 2 and words[1].text == ".":
        words = words[2:]
    return folded(words[0].name) if words else ""

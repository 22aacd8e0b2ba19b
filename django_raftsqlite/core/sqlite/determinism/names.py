"""The names of the functions, collations and modules that a connection has, or that a statement or schema uses.

The three kinds have separate namespaces in SQLite, so each name includes its kind, in the form that messages show:
``"lower()"``, ``"COLLATE nocase"``, ``"module vec0"``.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final, NamedTuple

import apsw

from ..text import Token, cached_if_short, masked, quoted, tokens

Names = frozenset[str]

_LAZY_MODULE: Final = re.compile(r"pragma_\w+|jsonb?_(each|tree)|bytecode|carray|dbstat|sqlite_\w+|tables_used")
"""The built-in modules that SQLite may list only after first use."""

_OPERATORS: Final = frozenset(
    {"like", "glob", "regexp", "match", "current_date", "current_time", "current_timestamp"}
)
"""Keywords that call the function of the same name (https://sqlite.org/lang_expr.html)."""
_BEFORE_TABLE: Final = frozenset({"exists", "from", "in", "into", "join", "references", "table", "update", "using"})
_BEFORE_COLUMN_LIST: Final = frozenset({"exists", "into", "references", "table", "view"})
_ACTION: Final = re.compile(r"\b(CASCADE|SET\s+(NULL|DEFAULT))\b", re.IGNORECASE)
_EDGE: Final = Token("other", ";")


def function(name: str) -> str:
    """Return a function's name in the form ``"lower()"``."""
    return f"{name.lower()}()"


def collation(name: str) -> str:
    """Return a collation's name in the form ``"COLLATE nocase"``."""
    return f"COLLATE {name.lower()}"


def module(name: str) -> str:
    """Return the name of a virtual table module in the form ``"module vec0"``."""
    return f"module {name.lower()}"


def without_kind(name: str) -> str:
    """Return the bare SQL name, without the marker of a function, collation or module."""
    return name.removesuffix("()") if name.endswith("()") else name.partition(" ")[2]


class Registration(NamedTuple):
    """A function, collation or module registered on a connection.

    For a function, ``flags`` and ``variant`` hold the other columns of `PRAGMA function_list`.
    """

    name: str
    flags: int = apsw.SQLITE_DETERMINISTIC
    variant: tuple[Any, ...] = ()


def registrations(connection: apsw.Connection) -> frozenset[Registration]:
    """Return all functions, collations and modules of a connection, including SQLite's built-in ones."""
    functions, collations, modules = (
        connection.execute(f"PRAGMA {kind}_list").fetchall() for kind in ("function", "collation", "module")
    )
    rows: Any = functions
    return frozenset(
        chain(
            (Registration(function(name), flags, tuple(variant)) for name, *variant, flags in rows),
            (Registration(collation(str(name))) for _, name in collations if _has_collation(connection, str(name))),
            (Registration(module(str(name))) for (name,) in modules if not _LAZY_MODULE.fullmatch(str(name))),
        )
    )


def _has_collation(connection: apsw.Connection, name: str) -> bool:
    """Return whether a collation is registered. SQLite's list also includes collations that the schema only names."""
    try:
        connection.execute(f"EXPLAIN SELECT 'a' < 'b' COLLATE {quoted(name)}").fetchall()
    except apsw.SQLError:
        return False
    return True


def names_of(found: Iterable[Registration]) -> Names:
    """Return the names of registrations."""
    return frozenset(each.name for each in found)


def impure(found: Iterable[Registration]) -> Names:
    """Return the functions not declared deterministic. Calling one might register more functions or collations."""
    return names_of(each for each in found if not each.flags & apsw.SQLITE_DETERMINISTIC)


class Text(NamedTuple):
    """The result of scanning SQL text.

    ``names`` holds the functions, collations and modules that the text may use. ``words`` holds the words of the
    text, which include the names of tables and views.
    """

    names: Names
    words: frozenset[str]


@cached_if_short(1024)
def scan(sql: str) -> Text:
    """Scan SQL for the functions, collations and modules that it may use.

    No name is missed, but some of the names may not exist.
    """
    names = {collation("binary")}  # the default collation needs no mention
    words = set()
    before = token = _EDGE
    for following in chain(tokens(sql), [_EDGE]):
        name = token.name.lower()
        previous = before.text.lower()
        if previous == "collate":
            names.add(collation(name))
        elif token.text == ">" and previous == "-":
            names.add(function("->>" if following.text == ">" else "->"))
        elif token.kind in {"word", "quoted"} or (token.kind == "string" and previous in _BEFORE_TABLE):
            words.add(name)
            called = following.text == "(" and previous not in _BEFORE_COLUMN_LIST
            if called or (token.kind == "word" and name in _OPERATORS):
                names.add(function(name))
            if called or previous in _BEFORE_TABLE or (previous in {",", "."} and token.kind == "word"):
                names.add(module(name))
        before, token = token, following
    return Text(frozenset(names), frozenset(words))


@dataclass(frozen=True, slots=True)
class SchemaUses:
    """The functions, collations and modules that a statement uses implicitly through each table or view.

    ``reading`` maps a table or view to those that a read uses, through the definitions of views and columns.
    ``writing`` maps it to those that a write uses, also through indexes, triggers and foreign key actions.
    ``indexed`` maps it to those that may determine the order of its indexes.
    """

    reading: Mapping[str, Names]
    writing: Mapping[str, Names]
    indexed: Mapping[str, Names]


def has_action(sql: str) -> bool:
    """Return whether a table's definition has a foreign key that changes rows when their parent changes."""
    return _ACTION.search(sql) is not None and _ACTION.search(masked(sql)) is not None


def schema_uses(connection: apsw.Connection, wanted: Names) -> SchemaUses:
    """Return which tables and views use the functions, collations and modules in ``wanted``, judging by their SQL."""
    rows: Any = connection.execute("SELECT type, tbl_name, sql FROM sqlite_schema WHERE sql NOT NULL").fetchall()
    reading, writing, indexed, viewed, written = (defaultdict[str, set[str]](set) for _ in range(5))
    tables = {stored.lower() for _, stored, _ in rows}
    for kind, stored, sql in rows:
        table = stored.lower()
        text = scan(sql)
        used = text.names & wanted
        writing[table] |= used
        if kind == "index":
            indexed[table] |= used
        elif kind == "table":
            reading[table] |= used
            indexed[table] |= {name for name in used if name == collation(without_kind(name))}
            for parent in text.words & tables if has_action(sql) else ():
                written[parent].add(table)
        else:
            written[table] |= text.words
            if kind == "view":
                reading[table] |= used
                viewed[table] |= text.words
    return SchemaUses(_spread(reading, viewed), _spread(writing, written), _spread(indexed, viewed))


def _spread(uses: Mapping[str, set[str]], reaches: Mapping[str, set[str]]) -> dict[str, Names]:
    """Return the functions, collations and modules that each table uses, directly or through other tables.

    ``uses`` has the direct uses. ``reaches`` maps each table to the tables whose uses it inherits.
    """
    found = {table: frozenset(names) for table, names in uses.items() if names}
    while True:
        grown = {
            table: names
            for table, others in reaches.items()
            if (names := frozenset().union(*(found[each] for each in (table, *others) if each in found)))
            and names != found.get(table)
        }
        if not grown:
            return found
        found |= grown

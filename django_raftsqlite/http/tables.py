"""The part of the schema that a client may use, and a model of the database that has only this part.

A client's statement is first prepared on the model, where SQLite itself fails to find any other table. An authorizer
could not decide this: SQLite does not ask it about the columns of a `USING` join, or about rows that it copies whole.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple

import apsw

from ..backend.gateway import PREFIX, DatabaseFile, SQLiteConnection
from ..backend.gateway.files import tables_made_by
from ..backend.web.http_tables import SETTING, AllowedTables
from ..core.sqlite.sql import pragmas
from ..core.sqlite.text import folded, names, renamed
from .key_actions import Change, KeyActions, Reaction, reactions_of, read_actions
from .limits import Refused

OURS: Final = (PREFIX, PREFIX.lstrip("_"))
"""The prefixes of the package's own tables, which hold other clients' answers, keys and cache entries."""

PHYSICAL: Final = frozenset({"bytecode", "dbstat", "sqlite_dbpage", "sqlite_stmt", "tables_used"})
"""Tables that show pages, and the statements of this process."""

_DESCRIBING: Final = """
    collation_list compile_options data_version database_list foreign_key_list freelist_count function_list
    index_info index_list index_xinfo module_list page_count pragma_list table_info table_list table_xinfo
"""
ROW_PRAGMAS: Final = pragmas.READS - frozenset(_DESCRIBING.split())
"""The pragmas that may read the rows of any table."""

_ROW_FUNCTIONS: Final = frozenset(f"pragma_{name}" for name in ROW_PRAGMAS)
_STATISTICS: Final = frozenset({"sqlite_sequence", "sqlite_stat1", "sqlite_stat4"})
_WORD: Final = re.compile("[a-z_][a-z0-9_]*")


class Definition(NamedTuple):
    """A row of `sqlite_schema`, with names in lower case. ``kind`` is its type, or "virtual"."""

    kind: str
    name: str
    table: str
    sql: str


class Schema(NamedTuple):
    """A database's definitions, in the order of their creation, and the tables that a client is allowed.

    ``actions`` are those of the foreign keys, if they can matter for that client.
    """

    definitions: tuple[Definition, ...]
    allowed: AllowedTables
    actions: frozenset[tuple[Change, Change]]

    @classmethod
    def read(cls, connection: SQLiteConnection, allowed: AllowedTables) -> Schema:
        """Return the schema that a connection sees."""
        rows: Any = connection.execute(
            "SELECT iif(type = 'table' AND ifnull(rootpage, 0) = 0, 'virtual', type), name, tbl_name, sql"
            " FROM main.sqlite_schema WHERE sql IS NOT NULL ORDER BY rowid"
        )
        found = tuple(Definition(kind, folded(name), folded(table), sql) for kind, name, table, sql in rows)
        return cls(found, allowed, read_actions(connection) if allowed.limited and _triggers(found) else frozenset())

    def excluded(self) -> dict[str, str]:
        """Return the names that the client may not use, each with the name that is the reason."""
        found = {name: name for name in PHYSICAL}
        for each in self.definitions:
            if each.kind == "trigger" and not each.table.startswith(OURS):  # a trigger's name may equal a table's
                continue
            if each.table.startswith(OURS) or not self.allowed.allows(each.table):
                found[each.name] = each.table
            elif each.name.startswith(OURS):
                found[each.name] = each.name
        if self.allowed.limited:
            found |= {name: name for name in _STATISTICS | _ROW_FUNCTIONS}
            while more := self._depending_on(found):
                found |= more
        return found

    def _depending_on(self, excluded: Mapping[str, str]) -> dict[str, str]:
        """Return the further names that would show the content of ``excluded`` ones, each with its reason."""
        virtual = [each for each in self.definitions if each.kind == "virtual"]
        found = {}
        for each in self.definitions:
            if each.name in excluded or each.kind == "trigger":
                continue
            sources = {each.table}
            if each.kind == "table":
                sources |= {owner.name for owner in virtual if _is_shadow(each.name, owner)}
            if each.kind in {"view", "virtual"}:
                sources |= names(each.sql)
            if each.kind == "virtual":
                sources |= unquoted_names(each.sql, excluded)
            if reasons := [excluded[source] for source in sources if source in excluded]:
                found[each.name] = min(reasons)
        return found


def _triggers(definitions: Iterable[Definition]) -> list[Definition]:
    """Return the triggers that are not the package's own."""
    return [each for each in definitions if each.kind == "trigger" and not each.name.startswith(OURS)]


def _is_shadow(table: str, virtual: Definition) -> bool:
    """Return whether a table may hold the content of a virtual one."""
    if not table.startswith(f"{virtual.name}_"):
        return False
    shadows = _shadows_of(virtual)
    return shadows is None or table in shadows


@lru_cache(maxsize=256)
def _shadows_of(virtual: Definition) -> frozenset[str] | None:
    """Return the tables that SQLite keeps for a virtual one, or None if it cannot create that by itself."""
    try:
        made = set(map(folded, tables_made_by(virtual.sql)))
    except apsw.Error:
        return None
    return frozenset(made.union(adopted_tables(virtual.name, made)))


def adopted_tables(virtual: str, made: Collection[str]) -> list[str]:
    """Return the tables that FTS3 uses and drops, although it may not have ``made`` them."""
    return [f"{virtual}_stat", f"{virtual}_docsize"] if f"{virtual}_segdir" in made else []


def unquoted_names(definition: str, tables: Iterable[str]) -> set[str]:
    """Return the ``tables`` that a virtual table may name by several tokens, as in `content=api-keys`."""
    text = folded(definition)
    return {name for name in tables if name in text and not _WORD.fullmatch(name)}


class Model(NamedTuple):
    """A database in memory, without rows, that lacks the ``excluded`` names. It belongs to one worker process.

    ``replacing`` has the tables whose rows a write may replace although its own text does not say so.
    """

    connection: SQLiteConnection
    allowed: AllowedTables
    excluded: Mapping[str, str]
    key_actions: KeyActions
    replacing: frozenset[str]

    def refuse(self, used: Iterable[str]) -> None:
        """Raise Refused if one of the names, which are in lower case, is excluded."""
        for name in used:
            if name in self.excluded or name.startswith(OURS):
                raise not_allowed(self.excluded.get(name, name))

    def refuse_key_actions(self, sql: str, changes: Collection[Change]) -> None:
        """Raise Refused if a foreign key's action on one of a statement's changes can reach an excluded table."""
        refused = self.key_actions.refused
        for table, event in sorted(changes) if refused else ():
            reason = refused.get((table, event))
            if (table, "delete") in refused and (table in self.replacing or "replace" in names(sql)):
                reason = refused[table, "delete"]
            if reason is not None:
                raise not_allowed(reason)

    def refuse_new_ways(self, tables: Iterable[str]) -> None:
        """Raise Refused if a new name or foreign key of one of the tables may let an action reach an excluded one."""
        if involved := self.key_actions.involved.keys() & tables:
            raise not_allowed(self.key_actions.involved[min(involved)])

    def tables(self) -> set[str]:
        """Return the names of the model's tables and views, in lower case."""
        return _tables_of(self.connection)


def _tables_of(connection: SQLiteConnection) -> set[str]:
    rows = connection.execute("SELECT name FROM sqlite_schema WHERE type IN ('table', 'view')")
    return {folded(str(name)) for (name,) in rows}


@lru_cache(maxsize=2)  # for limited clients, and for the others
def model_of(file: DatabaseFile, schema: Schema) -> Model:
    """Return the model of a schema. The caller undoes its changes, since the next request gets the same model."""
    connection = file.open_other(None)
    excluded = schema.excluded()
    for name in excluded:
        if name in PHYSICAL or name in _ROW_FUNCTIONS or _is_built_in(connection, name):
            connection.create_module(name, object())  # type: ignore[arg-type]  # which is no table by itself
    # VACUUM puts a virtual table behind its shadow tables, whose names it needs.
    virtual = [each for each in schema.definitions if each.kind == "virtual"]
    for each in (*virtual, *schema.definitions):
        if not each.name.startswith(OURS) and each.table not in excluded:
            with suppress(apsw.Error):  # a virtual table has made its own tables already
                connection.execute(for_model(each.sql, schema.allowed))
    for shadow in _tables_of(connection):  # they are allowed with their virtual table
        excluded.pop(shadow, None)
    reactions = _reactions(connection, schema, excluded) if schema.allowed.limited else {}
    key_actions = KeyActions.of(schema.actions, reactions, excluded)
    return Model(connection, schema.allowed, excluded, key_actions, _replacing(schema, key_actions))


def _reactions(model: SQLiteConnection, schema: Schema, excluded: Collection[str]) -> dict[Change, Reaction]:
    """Return what the tables' triggers do. Each excluded table is added to the model only for that moment."""
    triggers = defaultdict(list)
    for trigger in _triggers(schema.definitions):
        triggers[trigger.table].append(trigger)
    found: dict[Change, Reaction] = {}
    for table in (each for each in schema.definitions if each.kind == "table" and each.name in triggers):
        model.execute("BEGIN")
        try:
            for each in (table, *triggers[table.name]) if table.name in excluded else ():
                with suppress(apsw.SQLError):  # after which the table counts as forbidden
                    model.execute(for_model(each.sql, schema.allowed))
            found |= reactions_of(model, table.name, {each.name for each in triggers[table.name]})
        finally:
            model.execute("ROLLBACK")
    return found


def _replacing(schema: Schema, key_actions: KeyActions) -> frozenset[str]:
    """Return the tables on which a write may act as REPLACE, because a definition in the schema says so.

    If a trigger says REPLACE, all tables with refused changes count, since a trigger passes REPLACE on to the
    triggers that it fires. The definitions' text decides, because a compiled write shows REPLACE only for a unique
    index, and the model may lack an index that the cluster has.
    """
    saying = [each for each in schema.definitions if key_actions.refused and "replace" in names(each.sql)]
    if _triggers(saying):
        return frozenset(table for table, _ in key_actions.refused)
    return frozenset(each.table for each in saying)


def _is_built_in(empty: SQLiteConnection, name: str) -> bool:
    """Return whether an empty database has a table such as `json_each`, which would stand in for a missing one."""
    with suppress(apsw.Error):
        return bool(empty.execute("SELECT 1 FROM pragma_table_info(?)", (name,)).fetchall())
    return False


def for_model(definition: str, allowed: AllowedTables) -> str:
    """Return a definition that gives a limited client's model no `sqlite_sequence`."""
    return renamed(definition, {"autoincrement": " "}) if allowed.limited else definition


def not_allowed(table: str) -> Refused:
    """Return the error for a table, whose name is in lower case, that the client may not use."""
    if table.startswith(OURS) or table in PHYSICAL:
        return Refused(f"the table {table} is not available to clients")
    if table.startswith("sqlite_") or table in _ROW_FUNCTIONS:
        return needs_permission(f"the table {table}")
    return Refused(
        f'the table {table} is not allowed: add it to {SETTING}, or give this user the permission "credentials"'
    )


def needs_permission(what: str) -> Refused:
    """Return the error for something that can show the content of any table."""
    return Refused(f'{what} needs the permission "credentials", since it is not limited to {SETTING}')

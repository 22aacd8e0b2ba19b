"""The keys of a table: how its rows are named, which values are unique, and to which rows it refers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter, methodcaller
from typing import Any, NamedTuple

import apsw

from ...common.properties import cached_property
from ..entry import Row, SQLiteValue, short_hash
from ..lock_modes import HASHED
from ..service_tables import DERIVED, NAMED_BY_UNIQUE_KEY
from ..text import folded, outer_tokens, quoted, tokens
from . import create_table
from .collisions import collisions_in
from .compiling import program_of

_DEFINITIONS = "SELECT type, name, sql FROM sqlite_schema WHERE tbl_name = ? COLLATE NOCASE"
_FOREIGN_KEYS = 'SELECT id, "table", "from", "to" FROM pragma_foreign_key_list(?) ORDER BY -id, seq'
_UNIQUE_INDEXES = 'SELECT name, origin FROM pragma_index_list(?) WHERE "unique" ORDER BY name'
_REQUIRED_COLUMNS = 'SELECT name FROM pragma_table_xinfo(?) WHERE "notnull"'
_COUNTED_ROWS = "SELECT max(CAST(stat AS INTEGER)) FROM sqlite_stat1 WHERE tbl = ? COLLATE NOCASE"
_ACTING_CHILDREN = """
    SELECT 1 FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS reference
    WHERE child.type = 'table' AND (child.sql LIKE '%ON%DELETE%' OR child.sql LIKE '%ON%UPDATE%')
    AND reference."table" = ? COLLATE NOCASE AND (on_delete, on_update) <> ('NO ACTION', 'NO ACTION') LIMIT 1
"""
_FEW_ROWS = 500  # SQLite scans a table for a list of keys if its statistics count fewer than about 100 rows


class Unique(NamedTuple):
    """A unique index. Each of the ``expressions`` is NULL for a row that the index leaves out.

    ``collations`` has a key function for each expression, which gives the same result for all texts that are equal
    under that expression's collation.
    """

    name: str
    expressions: list[str]
    collations: list[Callable[[str], SQLiteValue]]

    @property
    def is_exact(self) -> bool:
        """Whether values are equal under the index exactly if they are :meth:`compared` as equal."""
        return _any_text not in self.collations

    def compared(self, values: Sequence[SQLiteValue]) -> Row:
        """Return the same result for all values that the index considers equal."""
        return tuple(map(_comparable, values, self.collations))

    def key(self, values: Sequence[SQLiteValue]) -> int:
        """Return the key of a lock, which is equal for all values that the index considers equal."""
        if not self.name:
            rowid = values[0] if type(values[0]) is int else self.compared(values)[0]
            if type(rowid) is int and 0 < rowid < HASHED:
                return rowid
        return HASHED + short_hash([self.name, *map(_comparable, values, self.collations)])


@dataclass(frozen=True, eq=False)
class TableKeys:
    """The keys of an ordinary table, whose ``name`` is in lower case.

    - ``columns`` are quoted, and ordered as in a changeset. A table without a primary key begins with ``_rowid_``.
    - ``identity`` is the key that names a row, and ``stored`` is the slice of ``columns`` that a rewritten form
      writes. That is all of them, except the id of a table in NAMED_BY_UNIQUE_KEY.
    - ``parents`` holds each table to which this one refers, the referring columns, and the parent's columns if the
      foreign key names them. The foreign keys are in the order of the table's definition.
    - ``automatic`` is the INTEGER PRIMARY KEY, if there is one. ``reservable`` says that it has AUTOINCREMENT, and
      that the table has no ON CONFLICT clause.
    - ``unique_columns`` are those whose change can make a row collide with another.
    - ``is_plain`` says that the table has no triggers, no ON CONFLICT clause, and only deferred foreign keys.
    - ``cascades`` says that a foreign key acts at once if a row is deleted, or if a unique value changes.
    - ``may_scan`` says that SQLite might not use the whole key for a list of rows. The key has several columns, or
      the statistics call the table tiny, which it may no longer be.
    """

    name: str
    columns: list[str]
    stored: slice
    identity: Unique
    uniques: list[Unique]
    parents: list[tuple[str, list[str], list[str]]]
    automatic: str | None
    reservable: bool
    has_rowid: bool
    has_triggers: bool
    resolves_by_fail: bool
    unique_columns: frozenset[str]
    has_immediate_parents: bool
    is_plain: bool
    cascades: bool
    may_scan: bool

    def is_isolated(self, *, rekeys: bool) -> bool:
        """Return whether a write depends on no rows but its own. One that ``rekeys`` deletes or changes a key."""
        return self.is_plain and not (rekeys and self.cascades)

    @cached_property
    def is_named_by_rowid(self) -> bool:
        """Whether the key that names a row is its rowid, which SQLite can assign."""
        return self.automatic is not None or self.identity.expressions == ["_rowid_"]

    @cached_property
    def hides_rowid(self) -> bool:
        """Whether the table has a rowid beside its primary key."""
        return self.has_rowid and not self.is_named_by_rowid

    @cached_property
    def identify(self) -> Callable[[Row], Row]:
        """A function that returns the values that name a row."""
        return picker(self.places(self.identity.expressions))

    def places(self, columns: Iterable[str]) -> list[int]:
        """Return the positions of some of the ``columns``."""
        return [*map(self.columns.index, columns)]

    @cached_property
    def unique_places(self) -> frozenset[int]:
        """The positions of the ``unique_columns``."""
        return frozenset(self.places(self.unique_columns))

    @cached_property
    def key_places(self) -> frozenset[int]:
        """The positions of the columns that a unique index has as they are, so that a foreign key may name them."""
        indexed = {expression for unique in self.uniques for expression in unique.expressions}
        return frozenset(self.places(indexed.intersection(self.columns)))

    @cached_property
    def referring_places(self) -> list[list[int]]:
        """The positions of the columns that refer to each of the ``parents``."""
        return [self.places(columns) for _, columns, _ in self.parents]

    def columns_named(self, names: Collection[str]) -> set[str]:
        """Return those of the ``columns`` whose unquoted names, in lower case, are among ``names``."""
        wanted = set(map(quoted, names))
        return {column for column in self.columns if folded(column) in wanted}

    @cached_property
    def by_key(self) -> str:
        """A condition for the row that the first parameters name. SQLite plans it without the statistics."""
        return " AND ".join(f"{column} = ?{number}" for number, column in enumerate(self.identity.expressions, 1))

    @cached_property
    def selected(self) -> list[str]:
        """The columns, followed by the expressions of the unique indexes."""
        return self.columns + [expression for unique in self.uniques for expression in unique.expressions]

    @cached_property
    def select(self) -> str:
        """A SELECT of what is :attr:`selected`."""
        return f"SELECT {', '.join(self.selected)} FROM {quoted(self.name)}"

    @cached_property
    def select_by_key(self) -> str:
        """A SELECT of the stored columns of the row that the parameters name."""
        return f"SELECT {', '.join(self.columns[self.stored])} FROM {quoted(self.name)} WHERE {self.by_key}"

    def unique_keys(self, row: Row) -> list[int]:
        """Return the keys of the unique values in a row of :attr:`select`. NULLs never collide, and have no key."""
        keys = []
        end = len(self.columns)
        for unique in self.uniques:
            start = end
            end += len(unique.expressions)
            if None not in (values := row[start:end]):
                keys.append(unique.key(values))
        return keys

    @cached_property
    def highest_id(self) -> str:
        """A query for the number after which SQLite continues to assign ids. Its parameter is the table's name."""
        counter = "SELECT seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE" if self.reservable else "0 * ?"
        return f"SELECT max(ifnull(({counter}), 0), ifnull((SELECT max(_rowid_) FROM {quoted(self.name)}), 0))"


def picker(places: Sequence[int]) -> Callable[[Row], Row]:
    """Return a function that returns a row's values at some positions, of which there is at least one."""
    return itemgetter(*places) if len(places) > 1 else itemgetter(slice(places[0], places[0] + 1))


def values_clause(rows: int, width: int) -> str:
    """Return a VALUES clause that consists of parameters."""
    return "VALUES " + ", ".join([f"({', '.join('?' * width)})"] * rows)


def read_table_keys(connection: apsw.Connection, table: str) -> TableKeys | None:
    """Read the keys of a table. Return None for a view, a virtual, shadow or internal table, and an unknown name."""
    kinds = _query(connection, "SELECT wr FROM pragma_table_list(?) WHERE schema = 'main' AND type = 'table'", table)
    if not kinds or table.startswith(("sqlite_", "_raftsqlite_", *DERIVED)):
        return None
    definitions = _query(connection, _DEFINITIONS, table)
    sql_of = {name if kind == "index" else kind.upper(): sql for kind, name, sql in definitions}
    described = _query(connection, "SELECT name, pk FROM pragma_table_info(?)", table)
    naming_index, uniques = _unique_indexes(connection, table, sql_of)
    identity, automatic, columns = _naming(described, naming_index)
    has_triggers = any(kind == "trigger" and not name.startswith(DERIVED) for kind, name, _ in definitions)
    resolves_conflicts, resolves_by_fail = _conflict_clauses(connection, table, described, automatic)
    has_immediate_parents = _has_immediate_parents(connection, table, sql_of["TABLE"])
    has_counter = automatic is not None and connection.column_metadata("main", table, automatic)[4]
    return TableKeys(
        table,
        columns,
        slice(table in NAMED_BY_UNIQUE_KEY, len(columns)),
        identity,
        uniques,
        _parents(connection, table, columns),
        automatic,
        reservable=has_counter and not resolves_conflicts,
        has_rowid=not kinds[0][0],
        has_triggers=has_triggers,
        resolves_by_fail=resolves_by_fail,
        unique_columns=_unique_columns(connection, table, described, uniques, sql_of["TABLE"]),
        has_immediate_parents=has_immediate_parents,
        is_plain=not (has_triggers or resolves_conflicts or has_immediate_parents),
        cascades=bool(_query(connection, _ACTING_CHILDREN, table)),
        may_scan=len(identity.expressions) > 1 or _is_counted_as_tiny(connection, table),
    )


def _query(connection: apsw.Connection, sql: str, name: str) -> list[Any]:
    return connection.execute(sql, (name,)).fetchall()


def _conflict_clauses(
    connection: apsw.Connection, table: str, described: list[Any], automatic: str | None
) -> tuple[bool, bool]:
    """Return whether a plain INSERT may skip or replace rows, or end otherwise than by ABORT, and whether by FAIL."""
    columns = ", ".join(quoted(name) for name, _ in described)
    try:
        insert = program_of(
            connection, f"INSERT INTO {quoted(table)} ({columns}) {values_clause(1, len(described))}"
        )[0]
    # The INSERT does not compile, as when a trigger names a missing table. Assume the worst.
    except apsw.SQLError:
        return True, True
    collisions = collisions_in(insert.code)
    required = [name for (name,) in _query(connection, _REQUIRED_COLUMNS, table) if name != automatic]
    skips_nulls = sum(each.opcode == "HaltIfNull" for each in insert.code) < len(required)
    ends_otherwise = insert.may_fail or insert.may_roll_back
    return collisions.replaces or collisions.skips or skips_nulls or ends_otherwise, insert.may_fail


def _has_immediate_parents(connection: apsw.Connection, table: str, sql: str) -> bool:
    """Return False only if the definition defers each foreign key that SQLite lists. No pragma reports that."""
    words = " ".join(token.text.upper() if token.kind == "word" else "," for token in tokens(sql))
    # The last DEFERRABLE before the next foreign key counts.
    clauses = [each.rpartition(" DEFERRABLE ") for each in words.replace(" REFERENCES ", " ; ").split(";")[1:]]
    deferred = sum(
        bool(word) and not before.endswith(" NOT") and after.startswith("INITIALLY DEFERRED ")
        for before, word, after in clauses
    )
    return deferred != len({number for number, *_ in _query(connection, _FOREIGN_KEYS, table)})


def _unique_indexes(
    connection: apsw.Connection, table: str, sql_of: Mapping[str, str]
) -> tuple[Unique | None, list[Unique]]:
    """Return the unique index that names a table's rows, if there is one, and its other unique indexes."""
    identity = None
    uniques = []
    for name, origin in _query(connection, _UNIQUE_INDEXES, table):
        parts = _query(connection, "SELECT name, coll FROM pragma_index_xinfo(?) WHERE key", name)
        unique = _unique(name, [(column, _key_of(connection, each)) for column, each in parts], sql_of.get(name))
        if origin == "pk" or table in NAMED_BY_UNIQUE_KEY:
            identity = unique
        else:
            uniques.append(unique)
    return identity, uniques


def _naming(described: list[Any], naming_index: Unique | None) -> tuple[Unique, str | None, list[str]]:
    """Decide how rows are named. Return the ``identity``, ``automatic`` and ``columns`` of :class:`TableKeys`."""
    columns = [quoted(name) for name, _ in described]
    if naming_index is not None:
        return naming_index, None, columns
    automatic = next((name for name, primary in described if primary), None)
    identity = Unique("", ["_rowid_" if automatic is None else quoted(automatic)], [str])
    return identity, automatic, columns if automatic else ["_rowid_", *columns]


def _parents(connection: apsw.Connection, table: str, columns: list[str]) -> list[tuple[str, list[str], list[str]]]:
    """Return the foreign keys of a table whose referring columns are all among ``columns``."""
    references = _query(connection, _FOREIGN_KEYS, table)
    parents = [
        (folded(rows[0][1]), [quoted(row[2]) for row in rows], [quoted(row[3]) for row in rows if row[3]])
        for rows in (list(group) for _, group in groupby(references, lambda row: row[0]))
    ]
    return [parent for parent in parents if set(parent[1]) <= set(columns)]


def _unique_columns(
    connection: apsw.Connection, table: str, described: list[Any], uniques: list[Unique], sql: str
) -> frozenset[str]:
    """Return the columns on which one of ``uniques`` depends. ``sql`` is the table's definition."""
    hidden = _query(connection, "SELECT name FROM pragma_table_xinfo(?) WHERE hidden", table)
    generated = {folded(name) for (name,) in hidden}
    indexed = _inputs([each for unique in uniques for each in unique.expressions], generated, sql)
    return frozenset(quoted(name) for name, _ in described if folded(name) in indexed)


def _is_counted_as_tiny(connection: apsw.Connection, table: str) -> bool:
    if not connection.table_exists("main", "sqlite_stat1"):
        return False
    counted = _query(connection, _COUNTED_ROWS, table)[0][0]
    return counted is not None and counted < _FEW_ROWS


def _inputs(expressions: list[str], generated: set[str], sql: str) -> set[str]:
    """Return the names in some expressions, and in the definitions of the ``generated`` columns that they use."""
    names = {folded(token.name) for each in expressions for token in tokens(each)}
    if used := names & generated:
        definitions = [each for each in create_table.definitions(sql) if folded(next(tokens(each)).name) in used]
        names |= _inputs(definitions, generated - used, sql)
    return names


def _unique(name: str, parts: list[Any], definition: str | None) -> Unique:
    """Describe a unique index. SQLite reports expressions and the condition only in the text of the definition."""
    expressions = [quoted(column or "") for column, _ in parts]
    if definition is not None:
        written, condition = index_terms(definition)
        expressions = [
            quoted(column)
            if column is not None and condition == "1"
            else f"CASE WHEN {condition}\nTHEN {text if column is None else quoted(column)}\nEND"
            for (column, _), text in zip(parts, written, strict=True)
        ]
    return Unique(name, expressions, [collation for _, collation in parts])


def index_terms(definition: str) -> tuple[list[str], str]:
    """Return the columns or expressions of a `CREATE INDEX`, without their directions, and its condition."""
    written = []
    for term in create_table.definitions(definition):
        *_, (start, last) = outer_tokens(term)
        written.append(term[:start] if last.text.upper() in {"ASC", "DESC"} else term)
    outer = outer_tokens(definition)
    where = (definition[start + len("WHERE") :] for start, token in outer if token.text.upper() == "WHERE")
    return written, next(where, "1")


_KEYS: dict[str, Callable[[str], str]] = {"binary": str, "nocase": folded, "rtrim": methodcaller("rstrip", " ")}


def _key_of(connection: Any, collation: str) -> Callable[[str], SQLiteValue]:
    """Return a collation's key function. Those of the locales are registered under the collation's name."""
    name = folded(collation)
    ours = connection.registry.registered(name, 1) if name.startswith("pg2_") else None
    return ours or _KEYS.get(name, _any_text)


def _any_text(_text: str) -> str:
    return ""  # under a project's own collation, any two texts may be equal


def _comparable(value: SQLiteValue, key: Callable[[str], SQLiteValue]) -> SQLiteValue:
    """Return the same result for all values that are equal under a collation with this key function."""
    if isinstance(value, str):
        return key(value)
    return int(value) if isinstance(value, float) and value.is_integer() and abs(value) <= 2**63 else value

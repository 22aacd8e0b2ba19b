"""The rules for direct writes, which enter the log without a dry run.

Every node runs each statement in the log, and a statement cannot be withdrawn. So a direct write must have a bounded
cost, and must not be able to fail because one machine lacks a feature. Most writes qualify, by scanning at most one
table and calling no function that could take very long or use much memory. All other writes are first tried on
the speculative connection. The answer depends on the schema, so a direct write is not applied if the schema has
changed meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import islice, pairwise
from typing import Any, Final

import apsw

from ...common.protocols import OLDEST
from ..determinism.capabilities import DEFINITIONS_KEPT, c_functions_of_statement
from ..determinism.connections import SQLiteConnection
from ..entry import RowLock
from ..lock_modes import KEY, LOCKED, SHARED, WHOLE
from ..service_tables import NOT_DERIVED
from ..tables import DEFINITIONS, load_number, read_protocol
from ..text import DML, Token, folded, may_name_rowid, tokens
from ..text import names as names_in
from .classify import Classified, may_count
from .compiling import Actions, actions_of
from .expressions import COSTLY, SEARCHING, any_long, is_bounded
from .judgement import Judgement, PerStatement, judgement_of

# Each SQLite function here makes one pass over the input and returns a value of about the same size. The last lines
# list Django's functions, and those that compute PostgreSQL's answers.
_NAMES: Final = """
    -> ->> abs acos acosh asin asinh atan atan2 atanh ceil ceiling changes char coalesce concat concat_ws cos cosh
    current_date current_time current_timestamp date datetime degrees exp floor glob hex if ifnull iif instr json
    json_array json_array_length json_extract json_insert json_object json_patch json_quote json_remove json_replace
    json_set json_type json_valid jsonb jsonb_array jsonb_extract jsonb_insert jsonb_object jsonb_patch jsonb_remove
    jsonb_replace jsonb_set julianday last_insert_rowid length like likelihood likely ln log log10 log2 lower ltrim
    max min mod nullif octet_length pi pow power quote radians random round rtrim sign sin sinh sqrt strftime substr
    substring tan tanh time timediff total_changes trim trunc typeof unhex unicode unixepoch unlikely upper

    bitxor cot md5 raftsqlite_time rand reverse sha1 sha224 sha256 sha384 sha512 uuidv4 uuidv7
    django_date_extract django_date_trunc django_datetime_cast_date django_datetime_cast_time
    django_datetime_extract django_datetime_trunc django_format_dtdelta django_time_diff django_time_extract
    django_time_trunc django_timestamp_diff

    pg1_between pg1_decimal pg1_decimal_abs pg1_decimal_add pg1_decimal_divide pg1_decimal_extreme pg1_decimal_fit
    pg1_decimal_multiply pg1_decimal_round pg1_decimal_store pg1_decimal_subtract pg1_extreme pg1_float pg1_integer
    pg1_lower pg1_number pg1_parse pg1_scale pg1_shift pg1_text pg1_upper pg1_varchar pg2_caseless pg2_en_us pg2_icu
    pg3_decimal_store
    pg3_add_months pg3_age_part pg3_initcap pg3_interval pg3_make_date pg3_timestamp
"""
_ALLOWED_NAMES: Final = frozenset([*_NAMES.split(), "binary", "nocase", "rtrim"])
_KEYWORDS: Final = "AND AS BETWEEN CASE CAST CHECK ELSE IN IS KEY NOT ON OR THEN UNIQUE WHEN"
_NOT_CALLS: Final = frozenset(_KEYWORDS.split())


@dataclass(frozen=True, slots=True)
class Schema:
    """The facts about the current schema that decide which writes are direct. Names are in lower case.

    - ``definitions`` is the cluster's count of schema changes.
    - ``is_provisional`` means that the file is still at the protocol of an older release, which may not count schema
      changes. ``definitions`` then cannot show that the schema has changed.
    - ``cookie`` is SQLite's `schema_version` of this node's file.
    - ``plain`` holds the functions and collations that a direct write may use.
    - ``computing`` holds the virtual tables, and the tables whose constraints, columns or indexes make calls that a
      direct write may not make.
    - ``reacting`` holds the tables that no direct write may change: the ``computing`` tables, views, tables with
      triggers or that read the connection's counters, and all tables from which a foreign key cascades to those.
    - ``searched`` holds the tables in which deleting a row causes a full scan, for lack of an index on a foreign key.
      ``keys`` holds their referenced (table, column) pairs, whose update causes the same scan.
    - ``views_count`` means that a view may read the connection's counters, such as `changes()`.
    - ``views_name_rowids`` means that a view may read a rowid.
    - ``borrowing`` maps each table to the functions in its definitions that rely on the C library, such as `sin`.
    - ``indirect`` holds the views, virtual tables and functions through which a SELECT may read unnamed tables.
    - ``spreading`` holds the tables and views whose writes may change other tables. The package's own triggers, for
      inverted indexes and the change feed, do not count.
    - ``parents`` maps a table to the tables to which its foreign keys refer.
    - ``cascades`` maps a table to the tables that refer to it with an ON UPDATE or ON DELETE action.

    The last three fields cache what a reader has found out about each SQL text. ``judgements`` says what kind of
    write it is and whether it is refused, ``actions`` what it reads and writes, and ``hides_rowid`` whether its table
    has a rowid beside the primary key.
    """

    definitions: int
    is_provisional: bool
    cookie: int
    plain: frozenset[str]
    computing: frozenset[str]
    reacting: frozenset[str]
    searched: frozenset[str]
    keys: frozenset[tuple[str, str]]
    views_count: bool
    views_name_rowids: bool
    borrowing: dict[str, frozenset[str]]
    indirect: frozenset[str]
    spreading: frozenset[str]
    parents: dict[str, list[str]]
    cascades: dict[str, list[str]]
    judgements: PerStatement[Judgement] = field(default_factory=lambda: PerStatement(judgement_of), compare=False)
    actions: PerStatement[Actions] = field(default_factory=lambda: PerStatement(actions_of), compare=False)
    hides_rowid: PerStatement[bool] = field(default_factory=lambda: PerStatement(_hides_rowid), compare=False)

    def table_locks(self, reader: Callable[[], SQLiteConnection], sql: str) -> list[RowLock]:
        """Return a lock on each table that a direct write can change, or to whose rows it can refer."""
        judgement = self._judgement(reader, sql)
        if not judgement.operation:
            names = (name for name in judgement.redefined if not name.startswith("sqlite_"))
            return [RowLock(name, WHOLE, LOCKED | KEY) for name in sorted(names)]
        reached = [judgement.target]
        for table in reached:
            reached += [child for child in self.cascades.get(table, ()) if child not in reached]
        locks = [RowLock(table, WHOLE, LOCKED | KEY) for table in reached]
        parents = () if judgement.operation == "DELETE" else self.parents.get(judgement.target, ())
        return locks + [RowLock(each, WHOLE, SHARED) for each in parents]

    def is_direct(self, reader: Callable[[], SQLiteConnection], sql: str, found: Classified, parameters: Any) -> bool:
        """Return whether a write may enter the log without a dry run. ``reader`` lends a reader with no open read."""
        verb = found.keyword
        if found.selects or (not found.functions.isdisjoint(SEARCHING) and any_long(parameters)):
            return False
        if verb in DML:
            return (
                found.functions <= self.plain
                and found.tables.isdisjoint(self.reacting)
                and (found.functions.isdisjoint(COSTLY) or is_bounded(sql))
                and self._is_direct_change(self._judgement(reader, sql), found)
            )
        if verb == "REINDEX":
            return not self.computing
        if verb in {"CREATE", "ALTER", "DROP"}:
            return self._is_direct_definition(sql, verb) and not self._judgement(reader, sql).refusal
        return True

    def _judgement(self, reader: Callable[[], SQLiteConnection], sql: str) -> Judgement:
        """Judge a write that runs no trigger. A write that is refused here gets a dry run, which then decides."""
        try:
            return self.judgements.get(reader, sql)
        except apsw.SQLError:
            # The write does not compile, so it cannot be sent either. If it compiles later, the schema has changed,
            # and apply refuses the write for that.
            return Judgement()

    def _is_direct_change(self, judgement: Judgement, found: Classified) -> bool:
        deletes = judgement.operation == "DELETE" or judgement.collisions.replaces
        removes_keys = deletes or not found.updated.isdisjoint(self.keys)
        return not judgement.refusal and (not removes_keys or found.tables.isdisjoint(self.searched))

    def _is_direct_definition(self, sql: str, verb: str) -> bool:
        # A direct write is prepared on a read-only connection, which cannot prepare DROP TRIGGER.
        concerned = self.reacting | {"trigger"} if verb == "DROP" else self.computing
        names = [folded(token.name) for token in tokens(sql)]
        if names[:2] == ["create", "virtual"]:  # the author's connection may have a module that apply lacks
            return False
        return concerned.isdisjoint(names) and self.plain.issuperset(_calls(sql)) and is_bounded(sql)

    def may_hide_counting(self, sql: str) -> bool:
        """Return whether a query may read the connection's counters through a view."""
        return self.views_count and not self.indirect.isdisjoint(names_in(sql))

    def c_functions_for(self, found: Classified) -> frozenset[str]:
        """Return the functions relying on the C library that a write may call through triggers, indexes etc."""
        if not self.borrowing or not found.dml:
            return frozenset()
        # Triggers and views reach other tables, and a statement that could not be prepared lists no tables.
        anywhere = found.selects or not found.tables or not found.tables.isdisjoint(self.reacting)
        return frozenset(
            name for table, names in self.borrowing.items() if anywhere or table in found.tables for name in names
        )


def _hides_rowid(connection: SQLiteConnection, sql: str) -> bool:
    keyed = "SELECT 1 FROM pragma_table_list(?1), pragma_index_list(?1) WHERE origin = 'pk' AND NOT wr"
    return bool(connection.execute(keyed, (actions_of(connection, sql).target,)).fetchall())


class KnownSchema:
    """A cache of the schema of one file, as this process last read it. Any thread may use the cache."""

    def __init__(self) -> None:
        self._schema: Schema | None = None
        self._references: dict[tuple[str, ...], list[Any]] = {}  # each table's foreign keys, by its definitions

    def get(self, reader: Callable[[], SQLiteConnection]) -> Schema:
        """Return the cached schema, or read the schema if necessary.

        The cache may be stale. That is safe, because each direct write carries the count of schema changes, which is
        checked when the write is applied. Only a provisional schema is checked by every call.
        """
        schema = self._schema
        if schema is None or (schema.is_provisional and _is_outdated(schema, reader())):
            schema = self._schema = _read(reader(), self)
        return schema

    def forget(self) -> None:
        """Discard the cached schema, because the schema has changed."""
        self._schema = None

    def foreign_keys(self, connection: SQLiteConnection, stored: list[Any], cookie: int) -> list[Any]:
        """Return the foreign keys of all tables, querying only the tables whose definitions have changed.

        ``stored`` holds the schema's rows, and ``cookie`` is the `schema_version` at which they were read.
        """
        definitions: dict[str, tuple[str, ...]] = {}
        for _, table, sql in stored:
            definitions[table] = (*definitions.get(table, ()), sql)
        known = self._references
        found = {key: known.get(key, []) for key in definitions.values()}
        changed = (table for table, key in definitions.items() if key not in known)
        while tables := tuple(islice(changed, connection.limit(apsw.SQLITE_LIMIT_VARIABLE_NUMBER))):
            rows: Any = connection.execute(_FOREIGN_KEYS.format(", ".join("?" * len(tables))), tables).fetchall()
            for table, *reference in rows:
                found[definitions[table]].append(reference)
        if _cookie(connection) == cookie:  # otherwise the rows may belong to newer definitions
            self._references = found
        return [reference for references in found.values() for reference in references]


def _cookie(connection: SQLiteConnection) -> int:
    return int(connection.pragma("schema_version"))


def _is_outdated(provisional: Schema, connection: SQLiteConnection) -> bool:
    return provisional.cookie != _cookie(connection) or read_protocol(connection) >= OLDEST


def _read(connection: SQLiteConnection, known: KnownSchema) -> Schema:
    # Read the numbers first. An old number with a new schema is detected later, but the reverse is not.
    is_provisional = read_protocol(connection) < OLDEST
    definitions = load_number(connection, DEFINITIONS)
    cookie = _cookie(connection)
    direct = _ALLOWED_NAMES - connection.registry.foreign
    query = f"SELECT {_KIND}, tbl_name, sql FROM sqlite_schema WHERE sql NOT NULL AND {NOT_DERIVED}"
    stored: Any = connection.execute(query).fetchall()
    rows = [(kind, folded(table), sql) for kind, table, sql in stored]
    running, computing, borrowing = _code_in(rows, direct)
    references = known.foreign_keys(connection, stored, cookie)
    acting = [(parent, child) for parent, child, acts, _ in references if acts]
    searched = _with_parents({parent for parent, _, _, indexed in references if not indexed}, acting)
    keys: Any = ((table, key) for table in searched for (key,) in connection.execute(_KEYS, (table,)))
    reacting = _with_parents(running | computing, acting)
    views = _views_and_virtual_tables(stored)
    view_definitions = [sql for kind, _, sql in rows if kind == "view"]
    modules: Any = connection.execute("SELECT lower(name) FROM pragma_module_list WHERE name NOT LIKE 'json%'")
    indirect = connection.registry.foreign.union(views, *modules)
    spreading = views | _tables_that_change_others(stored, acting)
    return Schema(
        definitions,
        is_provisional,
        cookie,
        direct,
        frozenset(computing),
        reacting,
        searched,
        frozenset(keys),
        any(may_count(sql) for sql in view_definitions),
        any(may_name_rowid(sql) for sql in view_definitions),
        borrowing,
        indirect,
        spreading,
        _grouped((child, parent) for parent, child, *_ in references),
        _grouped(acting),
    )


def _code_in(
    rows: list[tuple[str, str, str]], direct: frozenset[str]
) -> tuple[set[str], set[str], dict[str, frozenset[str]]]:
    """Sort the definitions in ``rows`` by the code that they run, given the functions that are ``direct``.

    Return the tables that run statements or read counters, those that compute with other functions, and each table's
    functions that rely on the C library.
    """
    running = set()
    computing = set()
    borrowing: dict[str, frozenset[str]] = {}
    for kind, table, sql in rows:
        calls, bounded, counts, c_functions = _examine(sql)
        if kind in {"trigger", "view"} or counts:
            running.add(table)
        elif kind == "virtual" or not (bounded and calls <= direct):
            computing.add(table)
        if c_functions:
            borrowing[table] = c_functions.union(borrowing.get(table, ()))
    return running, computing, borrowing


def _views_and_virtual_tables(stored: list[Any]) -> frozenset[str]:
    return frozenset(folded(table) for kind, table, _ in stored if kind in {"view", "virtual"})


def _tables_that_change_others(stored: list[Any], acting: list[tuple[str, str]]) -> set[str]:
    """Return the tables that have triggers, or are the parents of ``acting`` foreign keys."""
    triggered = {folded(table) for kind, table, _ in stored if kind == "trigger"}
    return triggered | {parent for parent, _ in acting}


def _grouped(pairs: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = {}
    for key, value in sorted(set(pairs)):
        groups.setdefault(key, []).append(value)
    return groups


def _with_parents(tables: Iterable[str], acting: list[tuple[str, str]]) -> frozenset[str]:
    """Return ``tables``, plus every table from which an update or delete can cascade to one of them.

    ``acting`` holds the (parent, child) pairs of the foreign keys that have an ON UPDATE or ON DELETE action.
    """
    found = frozenset(tables)
    while parents := {parent for parent, child in acting if child in found} - found:
        found |= parents
    return found


_KIND: Final = "iif(type = 'table' AND ifnull(rootpage, 0) = 0, 'virtual', type)"

_KEYS: Final = """
SELECT 'rowid' UNION SELECT lower(name) FROM pragma_table_info(?1) WHERE pk
UNION SELECT lower(key."to") FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS key
WHERE child.type = 'table' AND child.rootpage AND lower(key."table") = ?1 AND key."to" NOT NULL
"""
"""A query for the columns of a table to which foreign keys may refer."""


_FOREIGN_KEYS: Final = """
SELECT child.tbl_name, lower(key."table"), lower(child.name),
    key.on_update NOT IN ('NO ACTION', 'RESTRICT') OR key.on_delete NOT IN ('NO ACTION', 'RESTRICT'),
    EXISTS (SELECT 1 FROM pragma_table_info(child.name) WHERE pk = 1 AND name = key."from" COLLATE NOCASE)
    OR EXISTS (
        SELECT 1 FROM pragma_index_list(child.name) AS list, pragma_index_info(list.name) AS part
        WHERE NOT list.partial AND part.seqno = 0 AND part.name = key."from" COLLATE NOCASE
    )
FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS key
WHERE child.type = 'table' AND child.rootpage AND key.seq = 0
AND child.tbl_name IN ({})
"""
"""A query for the foreign keys of some tables. Each row has the child table's name as stored, the parent and the
child in lower case, whether the key has an ON UPDATE or ON DELETE action, and whether the key is indexed.
"""


def _calls(sql: str) -> Iterator[str]:
    """Yield the functions and collations that a DDL statement names, in lower case, and possibly other names too."""
    words = [token for token in tokens(sql) if token.text != ";"]
    # In CREATE TABLE, a parenthesis directly inside the column list follows a type or a referenced table, not a call.
    min_depth = 2 if [word.text.upper() for word in words[:2]] == ["CREATE", "TABLE"] else 1
    depth = 0
    for word, following in pairwise([*words, Token("other", "")]):
        upper = word.text.upper() if word.kind == "word" else ""
        if word.text in {"(", ")"}:
            depth += 1 if word.text == "(" else -1
        elif upper == "WHERE":
            min_depth = 0
        elif upper in {"REGEXP", "MATCH"}:
            yield upper.lower()
        elif upper == "COLLATE" or (following.text == "(" and depth >= min_depth and upper not in _NOT_CALLS):
            yield (following if upper == "COLLATE" else word).name.lower()


@lru_cache(maxsize=DEFINITIONS_KEPT)
def _examine(sql: str) -> tuple[frozenset[str], bool, bool, frozenset[str]]:
    """Analyse a CREATE statement, and return a tuple of four facts.

    These are the functions called, whether the calls have a limited cost, whether `changes()` or a related function
    is called, and the functions that rely on the C library.
    """
    return frozenset(_calls(sql)), is_bounded(sql), may_count(sql), c_functions_of_statement(sql, ())

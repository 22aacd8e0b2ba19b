"""What a database stores for its inverted indexes: the stubs, the triggers and three tables."""

from __future__ import annotations

import hashlib
import json
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import astuple, dataclass
from functools import lru_cache
from typing import Any, Final, NamedTuple, TypeAlias

import apsw

from ....core.common.properties import cached_property
from ....core.sqlite.determinism.stemmer import STEMMING_FUNCTIONS, stemmer_version
from ....core.sqlite.service_tables import INVERTED
from ....core.sqlite.text import quoted, renamed, tokens
from ...migrating.stubs import STUB_MARK

KEYS_VERSION: Final = "1"

INDEXES: Final = f"{INVERTED}_indexes"
PENDING: Final = f"{INVERTED}_pending"
ENTRIES: Final = f"{INVERTED}_entries"
TABLES: Final = {
    INDEXES: "id INTEGER PRIMARY KEY, tbl_name TEXT, name TEXT, definition, version, revision, serving, building",
    PENDING: "id INTEGER, pk, stamp INTEGER, PRIMARY KEY (id, pk)",
    ENTRIES: "number INTEGER, key TEXT, place INTEGER, count INTEGER, pks TEXT, PRIMARY KEY (number, key, place)",
}
"""The columns of each table. No table has rowids, for which the core's hooks would call Python."""


LookUp: TypeAlias = Callable[..., list[Any]]
"""A function of a statement and its parameters that returns the rows."""


class Term(NamedTuple):
    """An indexed value, and the ``kind`` of its keys: "lexemes", "members" or "trigrams".

    ``template`` is the value's SQL, in which "0", "1" and so on stand for the ``columns``.
    """

    kind: str
    template: str
    columns: tuple[str, ...]


def stub_condition(terms: Sequence[Term]) -> str:
    """Return the WHERE clause of a stub, which is always false and describes the terms.

    The stub is an empty index on the terms' columns. So when a column is renamed, SQLite updates the stub.
    """
    described = json.dumps([(term.kind, term.template, len(term.columns)) for term in terms])
    return STUB_MARK + apsw.format_sql_value(described.replace("%", "\\u0025"))  # Django interprets a %


@dataclass(frozen=True)
class Definition:
    """What one inverted index holds: a ``term`` of a ``table`` whose primary key is the column ``pk``.

    ``generated`` is true if one of the term's columns is a generated column.
    """

    table: str
    pk: str
    generated: bool
    term: Term

    @cached_property
    def text(self) -> str:
        """The stored form."""
        return json.dumps(astuple(self))

    @cached_property
    def id(self) -> int:
        """A hash of the definition, which is the same in every database."""
        return int.from_bytes(hashlib.sha256(self.text.encode()).digest()[:6]) >> 1

    @cached_property
    def version(self) -> str:
        """The version of the keys that this process computes. It includes the stemmer's, if the term uses that."""
        stems = any(name in self.term.template for name in STEMMING_FUNCTIONS)
        return f"{KEYS_VERSION}, stemmer {stemmer_version()}" if stems else KEYS_VERSION

    @cached_property
    def value(self) -> str:
        """The SQL of the indexed value, for a table with the alias `source`."""
        columns = {str(place): f"source.{quoted(column)}" for place, column in enumerate(self.term.columns)}
        return renamed(self.term.template, columns)

    @cached_property
    def triggers(self) -> dict[str, str]:
        """The statements that create the triggers, by name."""
        table = quoted(self.table)
        watched = [quoted(column) for column in (self.pk, *self.term.columns)]
        changed = " OR ".join(f"old.{column} IS NOT new.{column} COLLATE BINARY" for column in watched)
        # With UPDATE OF, the trigger runs only if SET names a watched column. SET never names a generated column, so
        # a term with one needs the trigger for every update.
        of = "" if self.generated else f" OF {', '.join(watched)}, rowid, _rowid_, oid"
        events = {
            f"{INVERTED}_{self.id}_insert": f"INSERT ON {table}",
            f"{INVERTED}_{self.id}_update": f"UPDATE{of} ON {table} WHEN {changed}",
        }
        # Unlike OR REPLACE, an upsert is not overridden by the outer statement's OR IGNORE.
        row = f"{self.id}, new.{quoted(self.pk)}, 0"
        body = f"INSERT INTO {PENDING} VALUES ({row}) ON CONFLICT DO UPDATE SET stamp = stamp + 1"
        return {name: f"CREATE TRIGGER {name} AFTER {event} BEGIN {body}; END" for name, event in events.items()}


HAS_TRIGGERS: Final = "(SELECT count(*) = 2 FROM sqlite_schema WHERE type = 'trigger' AND sql IN (?, ?))"
"""The condition that a definition's triggers exist. Their text also shows that no table or column was renamed."""


@lru_cache(maxsize=1024)
def _definition(text: str) -> Definition:
    table, pk, generated, (kind, template, columns) = json.loads(text)
    return Definition(table, pk, generated, Term(kind, template, tuple(columns)))


def declared(look_up: LookUp) -> Iterator[tuple[Definition, str]]:
    """Yield the definitions that the stubs carry, each with its stub's name."""
    stubs = "SELECT name, tbl_name, sql FROM sqlite_schema WHERE type = 'index' AND instr(sql, ?) ORDER BY name"
    for name, table, sql in look_up(stubs, STUB_MARK):
        described = look_up('SELECT name, pk, "notnull", hidden FROM pragma_table_xinfo(?)', table)
        key = {column: not_null for column, pk, not_null, _ in described if pk}
        if list(key.values()) != [True]:
            continue
        generated = {column for column, _, _, hidden in described if hidden}
        rest = tuple(column for (column,) in look_up("SELECT name FROM pragma_index_info(?) ORDER BY seqno", name))
        for kind, template, count in json.loads(next(tokens(sql.partition(STUB_MARK)[2])).name):
            term, rest = Term(kind, template, rest[:count]), rest[count:]
            yield Definition(table, min(key), not generated.isdisjoint(term.columns), term), name


class Build(NamedTuple):
    """One set of an index's entries, which are stored under ``number``.

    They hold ``rows`` rows in about ``size`` bytes. A build is filled by a walk through the table. That walk has
    written ``fresh`` of the bytes, and has reached the primary key ``last``.
    """

    number: int
    rows: int = 0
    size: int = 0
    fresh: int = 0
    last: int | str | None = None

    @classmethod
    def new(cls) -> Build:
        """Return an empty build."""
        return cls(secrets.randbits(31))


class Index(NamedTuple):
    """The stored state of an index.

    ``serving`` is the complete build, and ``building`` the unfinished one. Either may be None. Each :meth:`save`
    draws a new random ``revision``.
    """

    name: str
    definition: Definition
    version: str
    revision: int = 0
    serving: Build | None = None
    building: Build | None = None

    def save(self, look_up: LookUp) -> Index:
        """Store this state, and return it with its new revision."""
        definition = self.definition
        revision = secrets.randbits(63)
        builds = (build and json.dumps(build) for build in (self.serving, self.building))
        row = definition.id, definition.table, self.name, definition.text, self.version, revision, *builds
        look_up(f"REPLACE INTO {INDEXES} VALUES (?, ?, ?, ?, ?, ?, ?, ?)", *row)
        return self._replace(revision=revision)

    def is_intact(self, look_up: LookUp) -> bool:
        """Return whether the triggers exist, and this process computes the same keys as the entries hold."""
        ((exist,),) = look_up(f"SELECT {HAS_TRIGGERS}", *self.definition.triggers.values())
        return bool(exist) and self.version == self.definition.version

    def pending(self, look_up: LookUp, most: int = -1) -> int:
        """Count the pending rows, up to ``most``."""
        query = f"SELECT count(*) FROM (SELECT 1 FROM {PENDING} WHERE id = ? LIMIT ?)"
        return int(look_up(query, self.definition.id, most)[0][0])


def has_tables(look_up: LookUp) -> bool:
    return bool(look_up("SELECT 1 FROM pragma_table_info(?) LIMIT 1", INDEXES))


def stored(look_up: LookUp, table: str | None = None) -> list[Index]:
    """Return the indexes of one table, or of all."""
    columns = "name, definition, version, revision, serving, building"
    query = f"SELECT {columns} FROM {INDEXES} WHERE tbl_name = ifnull(?, tbl_name) COLLATE NOCASE"
    return [
        Index(name, _definition(text), version, revision, *(each and Build(*json.loads(each)) for each in builds))
        for name, text, version, revision, *builds in (look_up(query, table) if has_tables(look_up) else ())
    ]


def looking_up(connection: Any) -> LookUp:
    """Return the function that runs statements on a connection of APSW or of the driver."""
    return lambda sql, *parameters: connection.execute(sql, parameters).fetchall()

"""The *companion* of an index: the same index with a sort key in place of each text.

It has the order of ``OPTIONS["collation"]``, and so serves the queries that sort or compare by those keys.
Companions follow from the stored schema alone, so they need no model, and SQLite renames their tables and columns.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final, NamedTuple

from ....core.common.interruptions import raise_if_interruption
from ....core.sqlite.determinism.capabilities import scratch_connection
from ....core.sqlite.service_tables import COMPANION, PREFIX
from ....core.sqlite.sql.create_table import ColumnClauses, clauses_of, columns_of, definitions, split
from ....core.sqlite.sql.table_keys import index_terms
from ....core.sqlite.text import folded, has_keyword, quoted, tokens, without_comments
from ... import functions
from ...functions.collation import EN_US
from ...migrating.stubs import is_stub
from ..inverted.catalog import LookUp

_SCHEMA: Final = f"""
SELECT type, name, tbl_name, sql FROM sqlite_schema
WHERE type IN ('table', 'index') AND sql NOT LIKE 'CREATE VIRTUAL%'
AND tbl_name NOT GLOB '{PREFIX}*' AND tbl_name NOT GLOB '_{PREFIX}*' AND tbl_name NOT GLOB 'sqlite_*' ORDER BY name
"""
_LITERAL: Final = r"'(?:[^']|'')*'"
_COMPARISON: Final = re.compile(
    rf"""{_LITERAL}|("[^"]+") (?:([<>]=?) ({_LITERAL})|BETWEEN ({_LITERAL}) AND ({_LITERAL}))"""
)
"""A column's comparison with constants, as Django writes it in the condition of an index. Other texts are skipped."""


class Companion(NamedTuple):
    """A companion's table, and the ``definition`` that follows the table's name in `CREATE INDEX`."""

    table: str
    definition: str

    @property
    def identity(self) -> tuple[str, ...]:
        """What stays the same if SQLite spells a name differently."""
        words = (each.text if each.kind == "string" else folded(each.name) for each in tokens(self.definition))
        return folded(self.table), *words


def differences(look_up: LookUp, *, wanted: bool) -> tuple[list[Companion], list[str]]:
    """Return the companions that are missing, and the names of the stored ones that must be dropped.

    If ``wanted`` is false, the database should have no companions, so all stored ones must be dropped.
    """
    schema: dict[str, dict[str, list[str]]] = {"table": {}, "index": {}}
    present = {}
    for kind, name, table, sql in look_up(_SCHEMA):
        if name.startswith(COMPANION):
            present[name] = Companion(table, sql.removeprefix(split(sql)[0])).identity
        else:
            schema[kind].setdefault(table, []).append(sql)
    derived = {
        identity: each
        for table, (sql,) in (schema["table"].items() if wanted else ())
        for identity, each in _companions(table, sql, *schema["index"].get(table, ())).items()
    }
    stored = set(present.values())
    missing = [each for identity, each in derived.items() if identity not in stored]
    return missing, [name for name, identity in present.items() if identity not in derived]


@lru_cache(maxsize=4096)
def _companions(name: str, *statements: str) -> dict[tuple[str, ...], Companion]:
    """Return the companions of a table by their identity, given the SQL of the table and of its indexes."""
    sql, *indexes = map(without_comments, statements)
    table = _Table(sql)
    declared = [(terms, "1") for terms in table.uniques]
    declared += [(definitions(each), index_terms(each)[1].strip()) for each in indexes if not is_stub(each)]
    found = []
    for terms, condition in declared:
        plain = [each.strip() for each in terms], condition
        if (keyed := (list(map(table.keyed_term, plain[0])), table.keyed_condition(condition))) != plain:
            where = "" if condition == "1" else f" WHERE {keyed[1]}"
            found.append(Companion(name, f"({', '.join(keyed[0])}){where}"))
    return {each.identity: each for each in found}


class _Table:
    """What a `CREATE TABLE` says of its columns, by their folded names.

    - ``columns`` has a sample of each column's values, as SQL: a text for one that has the default collation.
    - ``keys`` holds the primary and foreign keys, and ``uniques`` the terms of each unique constraint.
    """

    def __init__(self, sql: str) -> None:
        clauses = clauses_of(sql)
        columns = columns_of(clauses)
        self.columns = {name: "'a'" if _is_plain_text(each) else "NULL" for name, each in columns.items()}
        self.keys = {
            key for each in clauses if each.kind in {"PRIMARY", "REFERENCES", "FOREIGN"} for key in each.keys
        }
        self.uniques = [
            definitions(each.sql) if each.column is None else [columns[each.column].written]
            for each in clauses
            if each.kind == "UNIQUE"
        ]

    def keyed_term(self, term: str) -> str:
        """Return a term of an index, with its key if it is a text."""
        value, direction = re.fullmatch(r"(?is)(.*?)\s*(\b(?:ASC|DESC))?", term).groups()  # type: ignore[union-attr]
        return f"{EN_US}({value}) {direction or ''}".rstrip() if self._is_text(value) else term

    def keyed_condition(self, condition: str) -> str:
        """Return the condition of an index as a query writes it."""

        def keyed(found: re.Match[str]) -> str:
            column, sign, value, low, high = found.groups()
            if not column or value == "''" or not self._is_text(column):
                return found[0]
            rest = f"{sign} {EN_US}({value})" if sign else f"BETWEEN {EN_US}({low}) AND {EN_US}({high})"
            return f"{EN_US}({column}) {rest}"

        return _COMPARISON.sub(keyed, condition)

    def _is_text(self, value: str) -> bool:
        words = [folded(token.name) for token in tokens(value) if token.text not in {"(", ")"}]
        if len(words) == 1:
            return self.columns.get(words[0]) == "'a'" and words[0] not in self.keys
        if has_keyword(value, "COLLATE") or value.rstrip(")").endswith(", x''"):  # no query sorts by equal NULLs
            return False
        row = ", ".join(f"{sample} AS {quoted(name)}" for name, sample in self.columns.items() if name in words)
        return bool(row) and _gives_text(value, row)


def _is_plain_text(column: ColumnClauses) -> bool:
    is_json = any("JSON_VALID" in each.sql for each in column.clauses)
    return column.type.partition(" ")[0] in {"varchar", "text"} and not column.collation and not is_json


@lru_cache(maxsize=1024)
def _gives_text(expression: str, row: str) -> bool:
    """Return whether an expression makes a text of a sample row, in which each key of JSON has a text."""
    with scratch_connection([functions.register]) as connection:
        for name, count in (("json_type", 2), ("->>", 2), ("pg1_json_text", 1)):
            connection.create_scalar_function(name, lambda *_: "text", count)
        try:
            return bool(connection.execute(f"SELECT typeof({expression}) FROM (SELECT {row})").get == "text")
        except Exception as error:  # such as a cast to a number, or a function of the project's
            raise_if_interruption(error)
            return False

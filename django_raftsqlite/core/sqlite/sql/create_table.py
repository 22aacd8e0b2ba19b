"""Reads the text of a `CREATE TABLE`: https://sqlite.org/lang_createtable.html."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from typing import NamedTuple

from ..text import folded, outer_tokens, tokens

_CONSTRAINTS = frozenset({"CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN"})
_CLAUSES = _CONSTRAINTS | {"NOT", "DEFAULT", "COLLATE", "REFERENCES", "GENERATED", "AS"}
"""The words that begin a clause: https://sqlite.org/syntax/column-constraint.html."""


class Clause(NamedTuple):
    """A table's constraint, or a piece of the definition of the ``column``, whose name is in lower case.

    ``kind`` is the first keyword, or "COLUMN" for a column's name and type. ``name`` is what follows CONSTRAINT.
    """

    column: str | None
    kind: str
    name: str | None
    sql: str

    @property
    def is_computed(self) -> bool:
        """Whether the clause makes its column a generated one."""
        return self.kind in {"GENERATED", "AS"}

    @property
    def keys(self) -> list[str]:
        """The columns of a unique constraint, a primary key or a foreign key, in lower case."""
        if self.column is not None:
            return [self.column]
        return [folded(next(tokens(each)).name) for each in definitions(self.sql)]

    @property
    def parent(self) -> str | None:
        """The table that a foreign key refers to, in lower case, and None for other clauses."""
        pairs = pairwise(tokens(self.sql))
        return next((folded(name.name) for word, name in pairs if word.text.upper() == "REFERENCES"), None)


class ColumnClauses(NamedTuple):
    """The clauses of a column, of which the first has its name and type."""

    clauses: list[Clause]

    @property
    def name(self) -> str:
        """The name, without quotes."""
        return next(tokens(self.clauses[0].sql)).name

    @property
    def written(self) -> str:
        """The name as it is written."""
        return next(tokens(self.clauses[0].sql)).text

    @property
    def type(self) -> str:
        """The words of the declared type, in lower case and without its size."""
        _, *rest = tokens(self.clauses[0].sql)
        return " ".join(each.text.lower() for each in rest if each.kind != "other" and each.text.upper() != "NULL")

    @property
    def collation(self) -> str | None:
        """The collation as it is written, if the column has one."""
        pairs = (pair for each in self.having("COLLATE") for pair in pairwise(tokens(each.sql)))
        return next((name.text for word, name in pairs if word.text.upper() == "COLLATE"), None)

    def having(self, *kinds: str) -> list[Clause]:
        return [each for each in self.clauses if each.kind in kinds]


def split(sql: str) -> tuple[str, str, str]:
    """Return the texts before, between and after the first parentheses."""
    marks = (start for start, token in outer_tokens(sql) if token.text in {"(", ")"})
    opening = next(marks)
    closing = next(marks)
    return sql[:opening], sql[opening + 1 : closing], sql[closing + 1 :]


def definitions(sql: str) -> list[str]:
    """Return the columns and constraints of a table, or the terms of an index or a key, each as it is written."""
    listed = split(sql)[1]
    commas = [start for start, token in outer_tokens(listed) if token.text == ","]
    return [listed[start + 1 : end] for start, end in zip([-1, *commas], [*commas, None], strict=True)]


def clauses_of(sql: str) -> list[Clause]:
    """Return the table's constraints in a `CREATE TABLE`, and the pieces of each column's definition, in order.

    For example, `(n int NOT NULL, UNIQUE (n))` has three clauses: `n int`, `NOT NULL` and `UNIQUE (n)`.
    """
    return [clause for definition in definitions(sql) for clause in _clauses(definition)]


def _clauses(definition: str) -> Iterator[Clause]:
    located = list(outer_tokens(definition))
    words = [token.text.upper() for _, token in located] + ["", ""]
    column = None if words[0] in _CONSTRAINTS else folded(located[0][1].name)
    firsts = [
        place
        for place in range(1, len(located) if column is not None else 0)
        if words[place] in _CLAUSES
        and words[place - 1] not in {"SET", "ALWAYS"}
        and words[place - 2] != "CONSTRAINT"
        and words[place + 1] != "DEFERRABLE"
    ]
    for first, following in pairwise([0, *firsts, len(located)]):
        start = located[first][0]
        last, token = located[following - 1]
        sql = definition[start : last + len(token.text)]
        if words[first] == "CONSTRAINT":
            yield Clause(column, words[first + 2], located[first + 1][1].name, sql)
        else:
            yield Clause(column, "COLUMN" if column is not None and not first else words[first], None, sql)


def joined(clauses: Sequence[Clause]) -> str:
    """Return what stands between the parentheses of a `CREATE TABLE` with these clauses."""
    columns: dict[str, list[str]] = {}
    for each in clauses:
        if each.column is not None:
            columns.setdefault(each.column, []).append(each.sql)
    return ", ".join([*map(" ".join, columns.values()), *(each.sql for each in clauses if each.column is None)])


def written_columns(clauses: Sequence[Clause]) -> list[str]:
    """Return the columns that are not generated."""
    computed = {clause.column for clause in clauses if clause.is_computed}
    return [str(clause.column) for clause in clauses if clause.kind == "COLUMN" and clause.column not in computed]


def columns_of(clauses: Sequence[Clause]) -> dict[str, ColumnClauses]:
    """Return the columns by their names in lower case."""
    return {
        name: ColumnClauses([*own]) for name, own in groupby(clauses, lambda each: each.column) if name is not None
    }

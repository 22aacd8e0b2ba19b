"""The indexes and constraints of a table, by what they mean and not by how they are written."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from ....core.sqlite.sql.create_table import Clause, columns_of, definitions, split
from ....core.sqlite.text import folded, tokens, without_comments
from ..stored import Part, Table

INDEX = "index"
UNIQUE = "unique constraint"
CHECK = "check"
PRIMARY = "primary key"
FOREIGN = "foreign key"

_KINDS = {"UNIQUE": UNIQUE, "CHECK": CHECK, "PRIMARY": PRIMARY, "REFERENCES": FOREIGN, "FOREIGN": FOREIGN}
_SYNONYMS = {"true": "1", "false": "0", "asc": "", "(": "", ")": ""}


class Rule(NamedTuple):
    """An index or a constraint, which needs these ``columns``.

    Two rules of one ``kind`` and ``meaning`` do the same. ``text`` is the SQL that SQLite stores as given.
    """

    kind: str
    meaning: tuple[str, ...]
    columns: frozenset[str]
    text: str
    source: Clause | Part

    @property
    def name(self) -> str:
        return folded(self.source.name or "")

    def does_the_work_of(self, other: Rule) -> bool:
        """Return whether this rule makes ``other`` needless, as a unique constraint does an index on its columns."""
        is_stronger = (self.kind, other.kind) in {(PRIMARY, UNIQUE), (PRIMARY, INDEX), (UNIQUE, INDEX)}
        if self.kind != other.kind and not is_stronger:
            return False
        return (
            sorted(self.meaning) == sorted(other.meaning) if other.kind == UNIQUE else self.meaning == other.meaning
        )

    def __str__(self) -> str:
        columns = f"on ({', '.join(sorted(self.columns))})" if self.columns else None
        return " ".join(filter(None, (self.kind, self.source.name, columns)))


def rules_of(table: Table) -> Iterator[Rule]:
    """Yield a table's constraints and indexes, except those of this package."""
    columns = columns_of(table.clauses)

    def needed(sql: str) -> frozenset[str]:
        return frozenset(folded(each.name) for each in tokens(sql) if each.kind != "string").intersection(columns)

    for clause in (each for each in table.clauses if each.kind in _KINDS):
        kind = _KINDS[clause.kind]
        is_inline = clause.column is not None and kind != CHECK
        terms = [columns[str(clause.column)].written] if is_inline else definitions(clause.sql)
        text = " ".join(each.sql for each in columns[clause.column].clauses) if clause.column else clause.sql
        yield Rule(kind, (*map(_meaning, terms), clause.parent or ""), needed(" ".join(terms)), text, clause)
    for part in table.parts:
        if part.kind == "index" and not part.is_ours:
            head, listed, condition = split(without_comments(part.sql))
            meaning = (*map(_meaning, definitions(part.sql)), _meaning(condition))
            text = f"({listed}){condition};"
            yield Rule(UNIQUE if head.startswith("CREATE UNIQUE") else INDEX, meaning, needed(text), text, part)


def words_of(sql: str) -> list[str]:
    """Return the tokens of a text, with names and keywords in lower case and without quotes."""
    return [each.text if each.kind == "string" else folded(each.name) for each in tokens(sql)]


def spaced(sql: str) -> str:
    """Return the :func:`words_of` a text with a space around each, so that `in` finds only whole words."""
    return f" {' '.join(words_of(sql))} "


def _meaning(sql: str) -> str:
    # The values of IN may come from a set, whose order differs between processes.
    text = re.sub(
        r"(?<=\0in\0\(\0)[^()]*(?=\0\))",
        lambda found: "\0,\0".join(sorted(found[0].split("\0,\0"))),
        "\0".join(words_of(sql)),
    )
    text = re.sub(r"\w+\0\.\0", "", text)  # the table's name before a column
    return " ".join(filter(None, (_SYNONYMS.get(word, word) for word in text.split("\0"))))

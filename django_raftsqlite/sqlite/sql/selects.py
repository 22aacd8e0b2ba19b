"""The parts of a SELECT ... FOR UPDATE that say which rows the statement locks."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote, unquote

from ..text import MAX_CACHED_LENGTH, Token, folded, outer_tokens

MARKER = "/* raftsqlite: for update"
"""The start of the comments that stand for FOR UPDATE."""

_OPTIONS = re.compile(r"/\* raftsqlite: (no key )?of ([^*]*)\*/")
_COMBINING = frozenset({"DISTINCT", "GROUP", "HAVING", "OVER", "WINDOW", "UNION", "INTERSECT", "EXCEPT", "WITH"})
_NO_ALIAS = frozenset({"INNER", "LEFT", "RIGHT", "FULL", "CROSS", "NATURAL", "JOIN", "ON", "USING", "INDEXED", "NOT"})


def locking_options(of: Iterable[str], *, no_key: bool) -> str:
    """Return the comment that follows the marker for ``FOR NO KEY UPDATE`` and ``OF``. ``of`` holds SQL names."""
    names = [Token("quoted" if name.startswith('"') else "word", name).name for name in of]
    listed = "".join(quote(name, safe="").replace("%", "=") + " " for name in names)  # Django interprets a %
    return f" /* raftsqlite: {'no key ' * no_key}of {listed}*/" if listed or no_key else ""


class LockingSelect(NamedTuple):
    """A SELECT whose rows each come from one row of every table. The first four fields divide its text.

    ``locked`` maps the alias of each table whose rows are locked to that table.
    """

    columns: str
    sources: str
    condition: str
    ending: str
    locked: dict[str, str]
    no_key: bool

    def extended(self, columns: Iterable[str], conditions: Iterable[str]) -> str:
        """Return the SELECT with further result columns at the end, and with further conditions."""
        where = " AND ".join([f"({self.condition}\n)", *conditions])
        return f"{', '.join([self.columns, *columns])} {self.sources}\nWHERE {where} {self.ending}"


def parse_locking_select(sql: str) -> LockingSelect | None:
    """Divide a SELECT with the marker. Return None if it combines rows, or if the marker is in a subquery."""
    return _parse(sql) if len(sql) <= MAX_CACHED_LENGTH else _parse.__wrapped__(sql)


@lru_cache(maxsize=256)
def _parse(sql: str) -> LockingSelect | None:
    outer = [(start, token) for start, token in outer_tokens(sql) if token.text != ";"]
    words = {token.text.upper(): start for start, token in reversed(outer) if token.kind == "word"}
    last = outer[-1][0] + len(outer[-1][1].text)
    if "FROM" not in words or not _COMBINING.isdisjoint(words) or sql.find(MARKER) < last:
        return None
    begin, ending = words["FROM"], min(words.get("ORDER", last), words.get("LIMIT", last))
    where = words.get("WHERE", ending)
    tables = _sources([token for start, token in outer if begin <= start < where])
    options = _OPTIONS.search(sql, last)
    of = [unquote(name.replace("=", "%")) for name in options[2].split()] if options else []
    if not tables.keys() >= set(of):
        return None
    condition = sql[where + len("WHERE") : ending] if "WHERE" in words else "1"
    locked = {alias: tables[alias] for alias in of or tables}
    return LockingSelect(
        sql[:begin], sql[begin:where], condition, sql[ending:last], locked, bool(options and options[1])
    )


def _sources(clause: list[Token]) -> dict[str, str]:
    """Return the tables of a FROM clause by alias. A subquery appears as a table named "("."""
    words = [*(token for token in clause if token.text.upper() != "AS"), Token("other", "")]
    found = {}
    for before, table, following in zip(words, words[1:], words[2:], strict=False):
        if before.text.upper() in {"FROM", "JOIN", ","}:
            renamed = following.kind != "other" and following.text.upper() not in _NO_ALIAS
            found[(following if renamed else table).name] = folded(table.name)
    return found

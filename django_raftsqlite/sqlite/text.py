"""Reads the text of SQL without SQLite: its tokens, what a statement does, and where each one of a script ends."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import NamedTuple

import apsw

# Each turn of a group takes a hundred bytes, so the groups take all that is between two quotes at once.
_TOKEN = re.compile(
    r"""
      (?P<space>[\s\ufeff]+ | --[^\n]* | /\*.*?(?:\*/|\Z))
    | (?P<string>'(?:[^']+|'')*'?)
    | (?P<quoted>"(?:[^"]+|"")*"? | `(?:[^`]+|``)*`? | \[[^\]]*\]?)
    | (?P<word>[A-Za-z_\u0080-\uffff\U00010000-\U0010ffff][\w$]*)
    | (?P<other>[0-9][\w.]* | .)
    """,
    re.VERBOSE | re.DOTALL,
)
_SEMICOLON = re.compile(r"""'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^\]]*\]?|--[^\n]*|/\*.*?(?:\*/|\Z)|;""", re.DOTALL)
"""Matches a semicolon, or a text or comment, whose semicolons end nothing."""

DML = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE"})
DDL = frozenset({"CREATE", "DROP", "ALTER", "ANALYZE", "REINDEX", "VACUUM", "PRAGMA"})
"""Statements that change what is not in a row: the schema, its statistics, fields of the file, connection state."""
QUERIES = DML | {"SELECT", "VALUES"}
DEFINING = frozenset({"CREATE", "DROP", "ALTER", "ANALYZE"})
"""Those that change what a statement runs into: tables, triggers and constraints, and how SQLite goes about them."""
CONTROL = frozenset({"BEGIN", "COMMIT", "END", "ROLLBACK", "ATTACH", "DETACH"})
"""Statements that end or begin a SQLite transaction, or give it another file."""

LONGEST_KEPT = 16_384
"""Characters of the longest text that is kept in a cache: a longer one costs more memory than it saves time."""


class Token(NamedTuple):
    """``kind`` is string, quoted, word or other. ``text`` is as written."""

    kind: str
    text: str

    @property
    def name(self) -> str:
        """The identifier it stands for: without its quotes."""
        if self.kind in {"quoted", "string"}:
            closing = "]" if self.text[0] == "[" else self.text[0]
            inner = self.text[1:-1] if self.text.endswith(closing) and len(self.text) > 1 else self.text[1:]
            return inner if closing == "]" else inner.replace(closing * 2, closing)
        return self.text


class Traits(NamedTuple):
    """``verb`` is what a statement does: its first keyword, or the one after `WITH ...`; upper case, "" for none.

    ``may_return``: it may return rows. Never wrong in saying that it doesn't.
    """

    verb: str
    may_return: bool

    @property
    def dml(self) -> bool:
        return self.verb in DML

    @property
    def insert(self) -> bool:
        return self.verb in {"INSERT", "REPLACE"}


def tokens(sql: str) -> Iterator[Token]:
    """The tokens of ``sql`` without white space and comments, as SQLite cuts them (https://sqlite.org/lang.html)."""
    for match in _TOKEN.finditer(sql):
        kind = match.lastgroup
        assert kind is not None
        if kind != "space":
            yield Token(kind, match.group())


def located_tokens(sql: str) -> Iterator[tuple[int, Token]]:
    """Return the same as :func:`tokens`, each with its position in the text."""
    for match in _TOKEN.finditer(sql):
        if match.lastgroup != "space":
            yield match.start(), Token(str(match.lastgroup), match.group())


def without_comments(sql: str) -> str:
    """The text with a space in the place of each comment; what is quoted stays as it is."""
    return _TOKEN.sub(lambda found: " " if found.lastgroup == "space" else found.group(), sql)


def renamed(sql: str, names: Mapping[str, str]) -> str:
    """The text with other words in the place of these names (lower case), but where a schema stands before them."""
    parts, before = [], ""
    for match in _TOKEN.finditer(sql):
        kind, text = str(match.lastgroup), match.group()
        if kind in {"word", "quoted"} and before != ".":
            text = names.get(Token(kind, text).name.lower(), text)
        before = before if kind == "space" else match.group()
        parts.append(text)
    return "".join(parts)


def traits(sql: str) -> Traits:
    """The traits of one statement."""
    return _kept_traits(sql) if len(sql) <= LONGEST_KEPT else _traits(sql)


def _traits(sql: str) -> Traits:
    verb, upper = _verb(sql), sql.upper()
    # What follows WITH may also be the name of a common table expression, as that keyword is not reserved.
    return Traits(verb, verb not in DML or "RETURNING" in upper or (verb == "REPLACE" and "WITH" in upper))


_kept_traits = lru_cache(maxsize=2048)(_traits)


def _verb(sql: str) -> str:
    cut = tokens(sql)
    first = next((token for token in cut if token.text != ";"), None)
    if first is None:
        return ""
    verb = first.text.upper()
    if verb != "WITH":
        return verb
    depth = 0
    for token in cut:
        if token.text == "(":
            depth += 1
        elif token.text == ")":
            depth -= 1
        elif depth == 0 and token.kind == "word" and token.text.upper() in QUERIES:
            return token.text.upper()
    return verb


def has_from(sql: str) -> bool:
    """Whether the statement has the keyword FROM, outside of strings, names and comments."""
    return any(token.kind == "word" and token.text.upper() == "FROM" for token in tokens(sql))


def quoted(name: str) -> str:
    """Return a name as an identifier that means it, whatever is in it."""
    return '"' + name.replace('"', '""') + '"'


def is_blank(sql: str) -> bool:
    """Whether there is nothing in it but white space, comments and semicolons."""
    return all(token.text == ";" for token in tokens(sql))


def statements(script: str) -> Iterator[str]:
    """The statements of a script, one by one, without preparing them: a later one may need what an earlier makes.

    A semicolon ends a statement when SQLite finds the text up to it complete, which knows of strings, comments
    and the bodies of triggers (https://sqlite.org/c3ref/complete.html).
    """
    begin = 0
    for match in _SEMICOLON.finditer(script):
        if match[0] == ";" and apsw.complete(script[begin : match.end()]):
            if not is_blank(script[begin : match.end()]):
                yield script[begin : match.end()].strip()
            begin = match.end()
    if not is_blank(script[begin:]):
        yield script[begin:].strip()

"""Analysis of SQL text without preparing it: tokens, the verb of a statement, and the statements of a script."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from itertools import dropwhile, islice
from string import ascii_uppercase
from typing import NamedTuple, TypeVar
from urllib.parse import quote, unquote

import apsw

T = TypeVar("T")

# Each repetition of a regex group costs a hundred bytes, so a group consumes all the text between two quotes at once.
_TOKEN = re.compile(
    r"""
      (?P<space>[\ \t-\r\ufeff]+ | --[^\n]* | /\*.*?(?:\*/|\Z))
    | (?P<string>'(?:[^']+|'')*'?)
    | (?P<quoted>"(?:[^"]+|"")*"? | `(?:[^`]+|``)*`? | \[[^\]]*\]?)
    | (?P<word>[A-Za-z_\u0080-\U0010ffff][0-9A-Za-z_$\u0080-\U0010ffff]*)
    | (?P<other>[0-9][\w.]* | .)
    """,
    re.VERBOSE | re.DOTALL,
)
_FORMER_WORD = re.compile(r"[^\s\ufeff][\w$]*")
_SEMICOLON = re.compile(r"""'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^\]]*\]?|--[^\n]*|/\*.*?(?:\*/|\Z)|;""", re.DOTALL)
"""A pattern for a semicolon, or for a quoted text or comment, in which a semicolon does not end a statement."""

_NOT_CODE = re.compile(
    r"""'[^']*'?|"[^"]*"?|`[^`]*`?|\[[^\]]*\]?|(?P<comment>--[^\n]*|/\*.*?(?:\*/|\Z))""", re.DOTALL
)

_REPLACE = re.compile(r"\b(REPLACE\s+INTO|(UPDATE\s+OR|ON\s+CONFLICT)\s+REPLACE)\b", re.IGNORECASE)
ONE_ROW = re.compile(r"INSERT INTO [^()]+\([^()]+\) VALUES \([^()]+\)(?: RETURNING [^()]+)?")
_ROWID = re.compile(r"\b(?:rowid|_rowid_|oid)\b", re.IGNORECASE)
_ASCII_LOWER = str.maketrans(ascii_uppercase, ascii_uppercase.lower())

DML = frozenset({"INSERT", "REPLACE", "UPDATE", "DELETE"})
DDL = frozenset({"CREATE", "DROP", "ALTER", "ANALYZE", "REINDEX", "VACUUM", "PRAGMA"})
"""The verbs that change the schema, statistics, file header or connection state, rather than rows."""
QUERIES = DML | {"SELECT", "VALUES"}
DEFINING = frozenset({"CREATE", "DROP", "ALTER", "ANALYZE"})
"""The verbs that change how later statements run, through tables, triggers, constraints or query plans."""
CONTROL = frozenset({"BEGIN", "COMMIT", "END", "ROLLBACK", "ATTACH", "DETACH"})
"""The verbs that begin or end a SQLite transaction, or attach or detach a file."""

MAX_CACHED_LENGTH = 16_384
"""The length in characters of the longest cached SQL text. A longer text costs too much memory for the time saved."""


class Token(NamedTuple):
    """A token of SQL. ``kind`` is "string", "quoted", "word" or "other". ``text`` is the token as written."""

    kind: str
    text: str

    @property
    def name(self) -> str:
        """The token as an identifier, without quotes."""
        if self.kind in {"quoted", "string"}:
            closing = "]" if self.text[0] == "[" else self.text[0]
            inner = self.text[1:-1] if self.text.endswith(closing) and len(self.text) > 1 else self.text[1:]
            return inner if closing == "]" else inner.replace(closing * 2, closing)
        return self.text


class Traits(NamedTuple):
    """The properties of a statement that follow from the text alone.

    ``verb`` is the first keyword, or the keyword after `WITH ...`, in upper case; "" for an empty statement.
    ``may_return`` says whether the statement may return rows. False is always reliable, but True is not.
    """

    verb: str
    may_return: bool
    dml: bool
    insert: bool


class _ResultsByText(dict[str, T]):
    """A function's results, which are found without running any Python code. A race only repeats a call."""

    def __init__(self, function: Callable[[str], T], most: int) -> None:
        self._function = function
        self._most = most

    def __missing__(self, sql: str) -> T:
        result = self._function(sql)
        if len(sql) <= MAX_CACHED_LENGTH:
            if len(self) >= self._most:
                self.clear()
            self[sql] = result
        return result


def cached_if_short(most: int) -> Callable[[Callable[[str], T]], Callable[[str], T]]:
    """Cache a function's results for at ``most`` so many SQL texts that are within :data:`MAX_CACHED_LENGTH`."""
    return lambda function: _ResultsByText(function, most).__getitem__


def tokens(sql: str) -> Iterator[Token]:
    """Yield the tokens of ``sql`` as SQLite splits them, without white space and comments.

    See https://sqlite.org/lang.html.
    """
    for match in _TOKEN.finditer(sql):
        kind = match.lastgroup
        assert kind is not None
        if kind != "space":
            yield Token(kind, match.group())


def located_tokens(sql: str) -> Iterator[tuple[int, Token]]:
    """Yield the same tokens as :func:`tokens`, each with its position in the text."""
    for match in _TOKEN.finditer(sql):
        if match.lastgroup != "space":
            yield match.start(), Token(str(match.lastgroup), match.group())


def former_words(sql: str) -> str:
    """Return the text as entries before protocol 11 read it, where a symbol or combining mark ended a bare name."""
    if sql.isascii():
        return sql
    return " ".join(" ".join(_FORMER_WORD.findall(text)) if kind == "word" else text for kind, text in tokens(sql))


def outer_tokens(sql: str) -> Iterator[tuple[int, Token]]:
    """Yield the tokens that are not between parentheses, each with its position in the text."""
    depth = 0
    for start, token in located_tokens(sql):
        depth -= token.text == ")"
        if depth == 0:
            yield start, token
        depth += token.text == "("


def folded(name: str) -> str:
    """Return a name in lower case as SQLite compares names, which changes only ASCII letters."""
    return name.lower() if name.isascii() else name.translate(_ASCII_LOWER)


def names(sql: str) -> frozenset[str]:
    """Return all keywords and identifiers of a text, in lower case."""
    return frozenset(folded(token.name) for token in tokens(sql) if token.kind != "other")


@cached_if_short(2048)
def target_table(sql: str) -> str:
    """Return the table that an INSERT, UPDATE or DELETE names, in lower case."""
    from_verb = dropwhile(lambda token: token.text.upper() not in DML, (token for _, token in outer_tokens(sql)))
    words = [*islice(from_verb, 1, 7), *[Token("other", "")] * 6]
    place = 2 if words[0].text.upper() == "OR" else 0
    place += words[place].text.upper() in {"INTO", "FROM"}
    return folded(words[place + 2 if words[place + 1].text == "." else place].name)


def without_comments(sql: str) -> str:
    """Return the text with each comment or run of white space replaced by a space. Quoted text is unchanged."""
    return _TOKEN.sub(lambda found: " " if found.lastgroup == "space" else found.group(), sql)


def without_literals(sql: str) -> str:
    """Return the text with a question mark in place of each string and number, since these may be parameters."""
    return _TOKEN.sub(lambda found: "?" if found.lastgroup == "string" or found[0][0].isdigit() else found[0], sql)


def masked(sql: str) -> str:
    """Return the text with quotes in place of strings and quoted names, and spaces in place of comments.

    Search the result, in which all positions are unchanged, for keywords and parameters.
    """
    return _NOT_CODE.sub(lambda found: (" " if found["comment"] else '"') * len(found[0]), sql)


def replaces(sql: str) -> bool:
    """Return whether a write or a definition resolves collisions by REPLACE."""
    return "REPLACE" in sql.upper() and _REPLACE.search(masked(sql)) is not None


@cached_if_short(2048)
def may_name_rowid(sql: str) -> bool:
    """Return whether a text has one of the rowid's names, which may also be a column's."""
    return _ROWID.search(sql) is not None


def has_keyword(sql: str, keyword: str) -> bool:
    """Return whether a text has an upper-case keyword outside of strings, longer or quoted names, and comments."""
    return keyword in sql.upper() and re.search(rf"(?<![\w$:@]){keyword}(?![\w$])", masked(sql).upper()) is not None


def comments(sql: str) -> Iterator[tuple[int, str]]:
    """Yield the comments of a text, each with its position."""
    return ((found.start(), found[0]) for found in _NOT_CODE.finditer(sql) if found["comment"])


def in_comment(name: str) -> str:
    """Return a name as one word that may stand in a comment. It has no percent sign, which Django would interpret."""
    return quote(name, safe="").replace("%", "=")


def from_comment(word: str) -> str:
    """Return the name for a result of :func:`in_comment`."""
    return unquote(word.replace("=", "%"))


def renamed(sql: str, new_names: Mapping[str, str]) -> str:
    """Return the SQL with identifiers renamed by ``new_names`` (lower-case keys), except after a dot."""
    parts = []
    before = ""
    for match in _TOKEN.finditer(sql):
        kind = str(match.lastgroup)
        text = match.group()
        if kind in {"word", "quoted"} and before != ".":
            text = new_names.get(Token(kind, text).name.lower(), text)
        before = before if kind == "space" else match.group()
        parts.append(text)
    return "".join(parts)


@cached_if_short(2048)
def traits(sql: str) -> Traits:
    """Return the traits of one statement."""
    verb = _verb(sql)
    upper = sql.upper()
    # REPLACE is not a reserved word, so after WITH it may also be the name of a common table expression.
    may_return = verb not in DML or "RETURNING" in upper or (verb == "REPLACE" and "WITH" in upper)
    return Traits(verb, may_return, dml=verb in DML, insert=verb in {"INSERT", "REPLACE"})


@cached_if_short(2048)
def first_word(sql: str) -> str:
    """Return a statement's first token in upper case, or "" if it has none."""
    return next((token.text.upper() for token in tokens(sql) if token.text != ";"), "")


def _verb(sql: str) -> str:
    verb = first_word(sql)
    if verb != "WITH":
        return verb
    return next((token.text.upper() for _, token in outer_tokens(sql) if token.text.upper() in QUERIES), verb)


def quoted(name: str) -> str:
    """Return a name as a quoted identifier, with embedded quotes escaped."""
    return '"' + name.replace('"', '""') + '"'


@cached_if_short(512)
def shortened(sql: str) -> str:
    """Return the beginning of a statement on one line, for display."""
    return " ".join(sql[:500].split())[:200]


def is_blank(sql: str) -> bool:
    """Return whether the text has only white space, comments and semicolons."""
    return all(token.text == ";" for token in tokens(sql))


def statements(script: str) -> Iterator[str]:
    """Yield the statements of a script. None is prepared, because a statement may depend on an earlier one.

    A semicolon ends a statement if SQLite considers the text up to there complete. That test accounts for strings,
    comments and trigger bodies (https://sqlite.org/c3ref/complete.html).
    """
    begin = 0
    for match in _SEMICOLON.finditer(script):
        if match[0] == ";" and apsw.complete(script[begin : match.end()]):
            if not is_blank(script[begin : match.end()]):
                yield script[begin : match.end()].strip()
            begin = match.end()
    if not is_blank(script[begin:]):
        yield script[begin:].strip()

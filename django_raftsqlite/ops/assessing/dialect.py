"""Says what SQLite makes of SQL that was written for PostgreSQL.

SQLite itself decides what it refuses: it prepares the SQL on empty tables, with the backend's functions, and runs
nothing. :data:`RULES` add what to write instead, and the SQL that SQLite accepts but reads differently.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import pairwise
from typing import Any, Final, NamedTuple

import apsw
from django.apps import apps

from ...backend.functions import everyday
from ...backend.own_sql import is_marked
from ...core.common.authorship import is_djangos
from ...core.common.unhooked import UnhookedConnection
from ...core.exceptions import ProgrammingError
from ...core.sqlite import text as sql_text
from ...core.sqlite.determinism.functions import Registrar, register
from .raw_sql import HOLE, RawSql, Shape, expression_classes


class Rule(NamedTuple):
    """A pattern for a statement's outline, and what to write instead.

    ``silent`` says that SQLite itself gives no error, but may give another answer.
    """

    pattern: str
    advice: str
    silent: bool = False


RULES: Final = (
    Rule(r":: ?[a-z]", "Write CAST(x AS text) for x::text, date(x) for x::date, and drop other casts."),
    Rule(r"\bUPDATE (?!OR |SET )[\w.]+ (?!AS |SET )\w+ SET\b", "Write AS before the alias: UPDATE table AS t SET."),
    Rule(r"\bDELETE FROM [\w.]+ (?!AS |WHERE |RETURNING |USING )\w+ (?:WHERE|USING)\b", "Write AS before the alias."),
    Rule(r"\bDELETE FROM [\w.]+ (?:\w+ ){0,2}USING\b", "Write DELETE FROM t WHERE EXISTS (SELECT ...) for USING."),
    Rule(
        r"[=<>] ?(?:ANY|ALL) ?\(|\bIN \?",
        "Write IN (SELECT value FROM json_each(%s)), and pass json.dumps() of the list. An array is JSON text.",
    ),
    Rule(r"\bARRAY ?[\[(]", "An array is JSON text: write json_array(...) or json_group_array(...)."),
    Rule(r"\bunnest ?\(", "Write FROM json_each(x), whose column is named value."),
    Rule(
        r"(?<!ARRAY)(?<=[\w)])\[(?!\])",
        "SQLite takes [1] for a name. Write x ->> 0 for the first element.",
        silent=True,
    ),
    Rule(r"\bINTERVAL ['?]", "Compute the time in Python and pass it, or write datetime(x, '-1 day')."),
    Rule(r"\bEXTRACT ?\(|\bAT TIME ZONE\b", "Use Django's Extract or Trunc, or strftime(), which gives text in UTC."),
    Rule(r"\bILIKE\b", "Use icontains or iexact. SQLite's LIKE ignores only the case of ASCII letters."),
    Rule(r"\bSIMILAR TO\b|[\w')] ?!?~\*? ?['?]", "Write x REGEXP y, with a pattern in Python's syntax."),
    Rule(
        rf"\bCOLLATE {HOLE}", 'Register each collation that it may name with OPTIONS["functions"], or remove COLLATE.'
    ),
    Rule(r"\bDISTINCT ON ?\(", "Use distinct(*fields), or row_number() OVER (PARTITION BY ...)."),
    Rule(r"\bFOR (?:NO KEY |KEY )?(?:UPDATE|SHARE)\b|^LOCK ", "Use select_for_update()."),
    Rule(r"@[>@?]|<@|#>|&&", "Use the ORM's lookups for JSON, arrays and search, or json_extract() and json_each()."),
    Rule(r"^\S.*?\bjsonb_set ?\((?!.*'\$')", "Write pg2_jsonb_set(). SQLite's jsonb_set() takes other paths."),
    Rule(r"\bpg_\w*advisory\w+", "Use django_raftsqlite.locks; see docs/locks.md."),
    Rule(r"^(?:LISTEN|NOTIFY) |\bpg_notify\b", "Use django_raftsqlite.notices."),
    Rule(
        r"\b(?:FROM|JOIN) (?:pg_|information_schema\.)\w+",
        "PostgreSQL's catalogs do not exist. Use connection.introspection, or remove the query.",
    ),
    Rule(r"\b(?:FROM|JOIN|INTO|UPDATE|TABLE) public\.", "Remove the name of the schema."),
    Rule(r"^CREATE (?:UNIQUE )?INDEX (?:CONCURRENTLY|[^(]* USING) ", "Declare the index in Meta.indexes."),
    Rule(r"^TRUNCATE ", "Write DELETE FROM."),
    Rule(r"^(?:SET|RESET|SHOW) ", 'Run it only if connection.vendor == "postgresql".'),
    Rule(
        r"^DO '|^CREATE (?:OR REPLACE )?(?:FUNCTION|PROCEDURE)\b|\bEXECUTE (?:FUNCTION|PROCEDURE)\b",
        "Write the logic in Python, or as a trigger in SQLite's syntax.",
    ),
    Rule(
        r"(?<!__(?:text|bool)__ = )(?<!__(?:text|bool)__=)'(?:true|false)'",
        "Write TRUE or FALSE without quotes. Unless a column of booleans is beside it, a quoted 'true' is text.",
        silent=True,
    ),
    Rule(
        r"\bCAST ?\(.*? AS (?:date|time|interval|bool|uuid|json|inet)\w*[ )]",
        "A cast to this type gives a number here. Use Django's Cast, or write date(x), datetime(x) or json(x).",
        silent=True,
    ),
    Rule(
        r"(?:__date__\w*|\bCURRENT_(?:DATE|TIMESTAMP)|\bnow\(\)) ?[-+](?![ ]?INTERVAL|>)",
        "Dates are text here, so + and - compute with the year. Write date(x, '+1 day'), or use F() expressions.",
        silent=True,
    ),
    Rule(
        r"__decimal__\w*\)? ?[*/]|[*/] ?(?:\w+\.)?\w*__decimal__|\b(?:avg|round) ?\((?:\w+\.)?\w*__decimal__",
        "Raw SQL computes decimals as floats or integers, so 10.00 / 4 is 2. Use Django's expressions.",
        silent=True,
    ),
    Rule(
        r"^(?: |SELECT (?:(?! FROM ).)*?)\b(?:min|max)\([\w.]*__date__\)",
        "A date that raw SQL computes reaches Python as text. Parse it, or use Django's Min or Max.",
        silent=True,
    ),
    Rule(
        r"^(?: .*?|SELECT (?:(?! FROM ).)*?)\bdate_trunc ?\(",
        "date_trunc() gives text here, such as '2026-03-01 00:00:00'. Parse it, or use Django's Trunc.",
        silent=True,
    ),
    Rule(
        r"\brandom\(\) ?[-+*/<>]",
        "Write rand() to compute with a float from 0 to 1, or to compare one.",
        silent=True,
    ),
    Rule(
        r"^(?:CREATE|ALTER) .*(?:[(,] ?| ADD (?:COLUMN )?+(?:IF NOT EXISTS )?+)(?!CONSTRAINT \w+ [A-Z ]+\()"
        r"[^ (),]+ (?:BIG|SMALL)?SERIAL[248]?\b",
        "SERIAL gives no numbers here. Write integer PRIMARY KEY AUTOINCREMENT, in CREATE TABLE.",
        silent=True,
    ),
)
"""An outline has `__bool__`, `__date__`, `__decimal__` or `__text__` for a column."""

_KINDS: Final = {
    "BooleanField": "__bool__",
    "DateField": "__date__",
    "DateTimeField": "__date__",
    "DecimalField": "__decimal__",
    **dict.fromkeys(("CharField", "TextField", "SlugField"), "__text__"),
}
_PARTS: Final = re.compile(
    r"""(?sx) '[^']*' | "[^"]*" | --[^\n]* | /\*.*?\*/ | (?P<body>(?P<tag>\$\w*\$).*?(?P=tag))
    | (?P<percent>%%) | (?P<parameter>%(?:\(\w+\))?s) | (?P<hole>\{\w*\})"""
)
_BEFORE_CALL: Final = re.compile(
    r"(?i)[^\w.:)'\"]|SELECT|DISTINCT|FROM|JOIN|LATERAL|WHERE|HAVING|BY|AND|OR|NOT|CASE|WHEN|THEN|ELSE|LIKE|BETWEEN"
    r"|RETURNING|DEFAULT"
)
_KEYWORDS: Final = frozenset(("lateral", *map(str.lower, apsw.keywords))) - {"left", "right"}
_SYNTAX: Final = re.compile(r"syntax error|unrecognized token|incomplete input")
_IN_SQL: Final = {
    "now": "pass timezone.now() as a parameter",
    "greatest": "use Django's Greatest, or max(a, b) if no value is NULL",
    "least": "use Django's Least, or min(a, b) if no value is NULL",
}
_REWRITE: Final = "Use the ORM, or SQLite's syntax (https://sqlite.org/lang.html)."


class Verdict(NamedTuple):
    """What is wrong with a statement that begins ``lines`` lines into its text.

    ``refused`` is false if SQLite only reads it differently. No ``advice`` means that too little of it is known.
    """

    sql: str
    lines: int
    what: str
    advice: list[str]
    refused: bool


class Dialect:
    """An empty database with the models' tables and the backend's functions. The caller closes it."""

    def __init__(self, registrars: Iterable[Registrar], *, postgresql: bool) -> None:
        self._rules = [(re.compile(each.pattern, re.I), each) for each in RULES if postgresql or not each.silent]
        self._postgresql = postgresql
        self._connection = UnhookedConnection(":memory:")
        self._projects = register(self._connection, registrars)[0].foreign
        self._fields: dict[str, dict[str, Any]] = defaultdict(dict)
        for model in apps.get_models(include_auto_created=True):
            for field in model._meta.local_concrete_fields if model._meta.managed else ():
                self._fields[model._meta.db_table.lower()][str(field.column).lower()] = field
        self.tables = frozenset(self._fields)
        for table, fields in self._fields.items():
            with suppress(apsw.SQLError):  # a reserved name
                columns = ", ".join(map(sql_text.quoted, fields))
                self._connection.execute(f"CREATE TABLE {sql_text.quoted(table)} ({columns})")
        self._connection.exec_trace = lambda *_: False
        # Some PRAGMAs take effect when they are prepared.
        self._connection.authorizer = lambda action, *_: apsw.SQLITE_IGNORE * (action == apsw.SQLITE_PRAGMA)

    def close(self) -> None:
        """Close the database."""
        self._connection.close()

    def judge(self, sql: RawSql, *, is_old: bool) -> Iterator[Verdict]:
        """Yield a verdict for each statement that is not fine. ``is_old`` SQL may be for the tables of the past."""
        text = _PARTS.sub(_as_sqlite_takes_it, sql.text).replace("\0", " ").encode(errors="replace").decode()
        position = 0
        for statement in _statements(text) if sql.shape in {Shape.STATEMENTS, Shape.BEGINNING} else [text]:
            position = text.index(statement, position)
            lines = text.count("\n", 0, position + next(sql_text.located_tokens(statement), (0,))[0])
            position += len(statement)
            code = sql_text.without_comments(statement).strip()
            verdict = self._judge(code, sql.shape, is_old=is_old)
            if verdict and not verdict[2] and is_marked(sql.text):
                verdict = None
            if verdict:
                yield Verdict(statement, lines, *verdict)

    def _judge(self, sql: str, shape: Shape, *, is_old: bool) -> tuple[str, list[str], bool] | None:
        found = self._matching_rules(sql, shape)
        if shape is Shape.TEMPLATE:
            shape = Shape.EXPRESSION
        if shape is Shape.EXPRESSION and sql.lower() in {"now()", f"now({HOLE})"}:
            return None  # the compiler writes Now() for it
        unknown = {name: fault for name, count in _calls(sql) if (fault := self._fault_of_call(name, count))}
        advice = _advice(found, unknown)
        error, is_certain = self._refusal(sql, shape, is_old=is_old)
        is_explained = bool(unknown) or not all(rule.silent for rule in found)
        if is_certain:
            return _refused(sql, error), advice if is_explained else [_REWRITE, *advice], True
        if is_explained:
            return _refused(sql, next(iter(unknown.values()), None)), advice, True
        if found:
            return f"SQLite may read `{_shown(sql)}` differently", advice, False
        return ("", [], True) if sql == HOLE or _SYNTAX.search(error or "") else None

    def _matching_rules(self, sql: str, shape: Shape) -> dict[Rule, str]:
        """Return the rules that apply to a statement, each with the text that it matches."""
        if "sqlite_" in sql:  # it was written for SQLite
            return {}
        outline = self._outline(sql)
        if shape is Shape.TEMPLATE and _is_call_of_date_trunc(sql):
            outline = outline[len("date_trunc") :]
        if shape in {Shape.TEMPLATE, Shape.EXPRESSION, Shape.FRAGMENT}:
            outline = f" {outline}"  # a part has no verb
        return {rule: match[0].lower() for pattern, rule in self._rules if (match := pattern.search(outline))}

    def _refusal(self, sql: str, shape: Shape, *, is_old: bool) -> tuple[str | None, bool]:
        """Return SQLite's error, and whether it would occur whatever the unknown parts and the real tables are."""
        if shape is Shape.FRAGMENT or not sql:
            return None, False
        if shape is Shape.EXPRESSION:
            sql = f"SELECT ({sql})" if self._error(f"SELECT 1 ORDER BY {sql}") else "SELECT 1"
            sql = re.sub(r"(?i) (ASC|DESC)( NULLS \w+)?\)$", ")", sql)
        error = self._error(sql)
        if error is None:
            return None, False
        message = str(error)
        is_whole = shape is Shape.STATEMENTS and HOLE not in sql
        if _SYNTAX.search(message):
            offset = getattr(error, "error_offset", -1)
            known = sql.encode()[: offset + len(HOLE)].decode(errors="ignore")
            # A parameter in place of a name shows that the text is formatted first.
            return message, is_whole or (offset >= 0 and HOLE not in known and 'near "?"' not in message)
        if message.startswith(("wrong number of arguments", "no such collation")):
            return message, HOLE not in sql
        is_current = is_whole and not is_old and sql_text.traits(sql).verb in sql_text.QUERIES
        return message, is_current and not message.startswith(("no such table", "ON CONFLICT"))

    def _error(self, sql: str) -> apsw.Error | None:
        try:
            self._connection.execute(sql)
        except (apsw.ExecTraceAbort, apsw.BindingsError):
            pass  # it was prepared
        except apsw.Error as error:
            return error
        return None

    def _fault_of_call(self, function: str, count: int | None) -> str | None:
        """Return why a function cannot be called, with ``count`` arguments if that is known."""
        if function in everyday.FUNCTIONS and function not in self._projects and count is not None:
            try:  # SQLite lets these take any number
                everyday.FUNCTIONS[function](*[None] * count)
            except ProgrammingError as error:
                return str(error)
        errors = (self._error(sql) for sql in (f"SELECT {function}(1)", f"SELECT * FROM {function}(1)"))
        return f"no such function: {function}" if all(str(each).startswith("no such") for each in errors) else None

    def _outline(self, sql: str) -> str:
        """Return a statement without quoted names and the content of strings, and with the kinds of its columns."""
        names = sql_text.names(sql)
        kinds: dict[str, set[str]] = defaultdict(set)
        for table in names & self.tables:
            for column in names & self._fields[table].keys():
                field = self._fields[table][column]
                kinds[column].add(_KINDS.get(field.get_internal_type(), ""))
        parts = []
        end = 0
        for start, token in sql_text.located_tokens(sql):
            kind = kinds.get(token.name.lower(), set())
            is_call = sql.startswith("(", start + len(token.text))
            if token.kind == "string":
                part = _outline_of_string(token.name)
            elif len(kind) == 1 and not is_call and not sql.endswith(("::", "AS "), 0, start) and any(kind):
                part = min(kind)
            else:
                part = re.sub(r"\W", "_", token.name) if token.text[0] == '"' else token.text
            parts.append(" " * (start > end) + part)
            end = start + len(token.text)
        return "".join(parts)


def _statements(script: str) -> Iterator[str]:
    """Yield the statements. SQLite would not see the end of PostgreSQL's trigger, or of a command of psql."""
    ends = re.finditer(r"(?im)\bEXECUTE\s+(?:FUNCTION|PROCEDURE)\b[^;]*;|^\\.*", sql_text.masked(script))
    for start, end in pairwise([0, *(each.end() for each in ends), len(script)]):
        yield from sql_text.statements(script[start:end])


def _as_sqlite_takes_it(found: re.Match[str]) -> str:
    """Replace a parameter as the backend does, a placeholder by a hole, and a function's body by a string."""
    body = "'" + "\n" * found[0].count("\n") + "...'"
    return {"body": body, "percent": "%", "parameter": "?", "hole": HOLE}.get(found.lastgroup or "", found[0])


def _outline_of_string(text: str) -> str:
    if text.lower() in {"true", "false"}:
        return f"'{text}'"
    return "'$'" if text.startswith("$") else "''"


def _calls(sql: str) -> Iterator[tuple[str, int | None]]:
    """Yield the functions that a statement calls, each with its number of arguments if that is known.

    SQLite would name only one that it lacks, and none after a syntax error.
    """
    words = ["(", "(", *(token.text.lower() for token in sql_text.tokens(sql))]
    tables = re.findall(r"\b(\w+) ?\([\w ,\"]*\) as (?:not )?(?:materialized )?\(", sql.lower())
    others = _KEYWORDS.union(tables)
    opened: list[list[int]] = []  # the positions of each open parenthesis and of its commas
    for position, word in enumerate([*words, ")"]):
        if word == "(":
            opened.append([position])
        elif word == "," and opened:
            opened[-1].append(position)
        elif word == ")" and len(opened) > 2:
            start, *commas = opened.pop()
            before, name = words[start - 2 : start]
            if _BEFORE_CALL.fullmatch(before) and name.isidentifier() and name not in others and HOLE not in name:
                yield name, len(commas) + (position > start + 1) if HOLE not in sql else None


def _is_call_of_date_trunc(sql: str) -> bool:
    return [token.text.lower() for _, token in sql_text.outer_tokens(sql)] == ["date_trunc", "(", ")"]


def _shown(sql: str) -> str:
    shown = sql_text.shortened(sql).replace(HOLE, "...")
    return shown if len(shown) < 80 else f"{shown[:75]} ..."


def _refused(sql: str, reason: str | None) -> str:
    return f"SQLite refuses `{_shown(sql)}`" + (f": {reason}" if reason else "")


def _advice(found: dict[Rule, str], unknown: Iterable[str]) -> list[str]:
    """Return the advice of the rules that were ``found``, and for each unknown function that none explains."""
    explained = " ".join(text for rule, text in found.items() if not rule.silent)
    return [*(rule.advice for rule in found), *(_instead_of(name) for name in unknown if name not in explained)]


def _instead_of(function: str) -> str:
    djangos = [
        each.__name__
        for each in expression_classes()
        if is_djangos(each)
        and not each.__module__.endswith(".statistics")
        and function in {str(vars(each).get("function")).lower(), each.__name__.lower()}
    ]
    instead = _IN_SQL.get(function) or (f"use Django's {djangos[0]}" if djangos else "compute it in Python")
    return f'For {function}(), {instead}, or register it with OPTIONS["functions"]; see docs/functions.md.'

"""Pinning: writing the ids that an INSERT was given into its SQL, so that a rerun gives the same ids."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import dropwhile, takewhile
from typing import NamedTuple

from ..sqlite.entry import NewIds, Result, Statement
from ..sqlite.text import Token, cached_if_short, folded, located_tokens, quoted, tokens
from .script import Step

_ROWID_NAMES = frozenset({"rowid", "oid", "_rowid_"})
_ANY_COLUMN = _ROWID_NAMES | {"*"}
_AFTER_TABLE = frozenset({"(", "DEFAULT", "VALUES", "SELECT", "WITH"})
_SHAPE = re.compile(
    r"INSERT (OR IGNORE )?INTO \S+ \( \) VALUES(?P<rows>[ (),]+)(?P<rest>(ON CONFLICT|RETURNING|;).*|)", re.DOTALL
)


class CannotPin(Exception):
    """The ids that an INSERT was given cannot be written into its SQL, so a rerun might give its rows other ids.

    Either the ids cannot be reserved, or the statement has another form than :func:`pin` handles, such as
    `INSERT ... SELECT` or `INSERT OR REPLACE`.
    """


@dataclass(slots=True)
class _NewRows:
    """One INSERT that was given ids.

    - ``seen`` means that a statement's result has shown one of the ids to the application.
    - ``reserved`` means that the ids are reserved, and that the INSERT's SQL now names them.
    - ``needs_no_pin`` means that the application's own SQL already names the ids.
    """

    step: Step
    seen: bool
    reserved: bool = False
    needs_no_pin: bool = False

    @property
    def known(self) -> bool:
        return self.seen or (self.step.inserted is not None and self.step.inserted.seen)


@dataclass(slots=True)
class Pins:
    """The INSERTs whose ids are about to be reserved, each with the SQL that names its ids.

    ``complete`` is false if the application knows an id that can neither be reserved nor is protected by a row lock.
    """

    inserts: list[tuple[_NewRows, str]] = field(default_factory=list)
    complete: bool = True

    def highest(self) -> dict[str, int]:
        """Return the highest id for each table."""
        return dict(sorted((rows.step.ids[-1].table, rows.step.ids[-1].last) for rows, _ in self.inserts))

    def ids(self) -> list[NewIds]:
        """Return the ids of each INSERT."""
        return [rows.step.ids[-1] for rows, _ in self.inserts]

    def rewrite(self) -> None:
        """Give each INSERT its explicit ids. Call this only when the ids are reserved."""
        for rows, sql in self.inserts:
            rows.step.statement = rows.step.statement._replace(sql=sql)
            rows.reserved = True


class NewRows:
    """The INSERTs of one transaction that were given ids, including those that a ROLLBACK TO has undone.

    An INSERT keeps its ids if it has returned them, or if a later result contains one of them. Any other INSERT gets
    new ids at each revalidation, so the ids that the application has not seen follow the order of the commits.
    """

    def __init__(self) -> None:
        self._all: list[_NewRows] = []
        # The INSERTs that may still have to be pinned when the transaction yields.
        self._pending: list[_NewRows] = []
        # The INSERTs that did not return their ids themselves, by table and id column. Each list is sorted by id.
        self._unseen: dict[tuple[str, str], list[_NewRows]] = {}
        # For each table, how many INSERTs _all had when a result last may have depended on the table's new ids. The
        # application may have inferred the ids of those INSERTs.
        self._mentioned: dict[str, int] = {}

    def wrote(self, step: Step, result: Result) -> None:
        """Record a write."""
        sql = step.statement.sql
        self.read(sql, result)
        if (ids := result.new_ids) is None:
            return
        step.ids.append(ids)
        key = ids.table, folded(ids.column)
        rows = _NewRows(step, seen=bool(result.rows) and _mentions(sql, *key))
        self._all.append(rows)
        self._pending.append(rows)
        if not rows.seen:
            unseen = self._unseen.setdefault(key, [])
            # An earlier INSERT whose ids are as high as the new ones has been undone, so it is dropped.
            unseen[_place(unseen, ids.first) :] = [rows]

    def read(self, sql: str, result: Result) -> None:
        """Record that the application has got a statement's result."""
        if not (self._unseen and result.rows):
            return
        for (table, column), unseen in self._unseen.items():
            if _mentions(sql, table, column):
                self._mentioned[table] = len(self._all)
                for number in (value for row in result.rows for value in row if isinstance(value, int)):
                    if (place := _place(unseen, number)) < len(unseen) and unseen[place].step.ids[-1].first <= number:
                        unseen[place].seen = True

    def pins(self, *, locked: bool = False) -> Pins:
        """Return the INSERTs whose ids must be reserved before other writers pass.

        ``locked`` means that the transaction keeps row locks on its new rows. All INSERTs then keep their ids, even
        those that the application has not seen. If one INSERT cannot be pinned, no ids of its table are reserved.
        Another writer's next INSERT into that table then gets a locked id, and waits.
        """
        inserts = []
        unpinned = set()
        parse = lru_cache(maxsize=16)(_parse)  # an import repeats a few texts, which may be too long to keep
        self._pending = [rows for rows in self._pending if not (rows.reserved or rows.needs_no_pin)]
        for rows in self._pending:
            step = rows.step
            ids = rows.step.ids[-1]
            if not (locked or rows.known):
                continue
            try:
                sql = pin(step.statement, ids, parse)
            except CannotPin:
                unpinned.add(ids.table)
                continue
            rows.needs_no_pin = sql is None
            inserts += [(rows, sql)] if sql else []
        return Pins([each for each in inserts if each[0].step.ids[-1].table not in unpinned], locked or not unpinned)

    def given(self) -> dict[NewIds, bool]:
        """Return the automatic ids that the application may know or infer, each with whether it was reserved."""
        return {
            ids: rows.reserved and ids is rows.step.ids[-1]
            for place, rows in enumerate(self._all)
            if rows.known or place < self._mentioned.get(rows.step.ids[-1].table, 0)
            if rows.reserved or has_automatic_ids(rows.step.statement, rows.step.ids[-1]) is not False
            for ids in rows.step.ids
        }


def _place(inserts: list[_NewRows], number: int) -> int:
    """Return the index of the first INSERT whose ids are not all below ``number``."""
    return bisect_left(inserts, number, key=lambda rows: rows.step.ids[-1].last)


def _mentions(sql: str, table: str, column: str) -> bool:
    words = _words(sql)
    return table in words and not words.isdisjoint((column, *_ANY_COLUMN))


@cached_if_short(256)
def _words(sql: str) -> frozenset[str]:
    return frozenset(folded(token.name) for token in tokens(sql))


def has_automatic_ids(statement: Statement, ids: NewIds) -> bool | None:
    """Return whether SQLite has chosen the ids of an INSERT, or None if that is not certain.

    Explicit ids must not be reserved: another writer would get the next one, which the transaction may name later.
    """
    columns = _columns(statement.sql)
    if columns is not None and columns.isdisjoint({folded(ids.column), *_rowid_names(statement.sql)}):
        return True
    try:
        return pin(statement, ids, _parse_recent) is not None
    except CannotPin:
        return None


def _rowid_names(sql: str) -> frozenset[str]:
    """Return the names that may stand for the rowid. In Django's quotes, ``oid`` is a model's field."""
    return _ROWID_NAMES - {"oid"} if '"oid"' in sql else _ROWID_NAMES


@cached_if_short(256)
def _columns(sql: str) -> frozenset[str] | None:
    """Return the columns that an INSERT fills, or None if it does not list them."""
    rest = dropwhile(lambda token: token.text.upper() != "INTO", tokens(sql))
    word = next((text for token in rest if (text := token.text.upper()) in _AFTER_TABLE), "")
    if word == "(":
        return frozenset(folded(token.name) for token in takewhile(lambda token: token.text != ")", rest))
    return frozenset() if word == "DEFAULT" else None


class _Value(NamedTuple):
    """An item of a parenthesized SQL list: its tokens, its offset in the SQL, and how many ``?`` precede the item."""

    tokens: list[Token]
    start: int
    parameters_before: int


_Parse = Callable[[str, frozenset[str]], list[list[_Value]]]


def pin(statement: Statement, ids: NewIds, parse: _Parse | None = None) -> str | None:
    """Return the SQL of an INSERT with its ``ids`` written into it, or None if the INSERT already names its ids.

    Each row of VALUES uses up one id, even if it is ignored or updates another row. Raise CannotPin for other forms
    of INSERT, and if the ids cannot be reserved.
    """
    column = folded(ids.column)
    rowid_names = _rowid_names(statement.sql)
    columns, *rows = (parse or _parse)(statement.sql, rowid_names | {column})
    names = [folded(value.tokens[0].name) for value in columns]
    given = [row[names.index(column)] for row in rows] if column in names else []
    if given and all(_is_explicit(value, statement) for value in given):
        return None
    automatic = rowid_names.isdisjoint(names) and all(_text(value) == "NULL" for value in given)
    if not (automatic and ids.reservable) or ids.last - ids.first + 1 != len(rows):
        raise CannotPin
    if given:
        return _with_ids_for_nulls(statement.sql, given, ids)
    return _with_id_column(statement.sql, columns, rows, ids)


def _with_ids_for_nulls(sql: str, nulls: list[_Value], ids: NewIds) -> str:
    return _edited(sql, [(null.start, len("NULL"), str(each)) for each, null in enumerate(nulls, ids.first)])


def _with_id_column(sql: str, columns: list[_Value], rows: list[list[_Value]], ids: NewIds) -> str:
    edits = [(columns[0].start, 0, f"{quoted(ids.column)}, ")]
    edits += [(row[0].start, 0, f"{each}, ") for each, row in enumerate(rows, ids.first)]
    return _edited(sql, edits)


def _text(value: _Value) -> str:
    return " ".join(token.text for token in value.tokens).upper()


def _is_explicit(value: _Value, statement: Statement) -> bool:
    """Return whether a value is a number, or a parameter that is not NULL."""
    parameters = statement.parameters
    if _text(value) != "?":
        return _text(value).removeprefix("- ").isdecimal()
    return isinstance(parameters, (tuple, list)) and parameters[value.parameters_before] is not None


def _edited(sql: str, edits: list[tuple[int, int, str]]) -> str:
    """Apply edits, sorted by position, to ``sql``. Each edit is (position, replaced length, new text)."""
    parts = []
    done = 0
    for start, length, text in edits:
        parts += [sql[done:start], text]
        done = start + length
    return "".join([*parts, sql[done:]])


def _parse(sql: str, key: frozenset[str]) -> list[list[_Value]]:
    """Return the columns and then the rows of an INSERT ... VALUES that SQLite has accepted. Raise CannotPin.

    OR REPLACE and an upsert on the id, whose names are ``key``, are refused. If another row took the same id, a rerun
    would overwrite that row and still give the same result.
    """
    outer, lists = _split_lists(sql)
    shape = _SHAPE.fullmatch(" ".join(each.text.upper() if each.kind in {"word", "other"} else "_" for each in outer))
    if shape is None or (upserts := shape["rest"].count("ON CONFLICT")) > 1 or "CONFLICT DO UPDATE" in shape["rest"]:
        raise CannotPin
    count = 1 + shape["rows"].count("(")
    if upserts and any(
        folded(value.tokens[0].name) in key for target in lists[count : count + 1] for value in target
    ):
        raise CannotPin
    return lists[:count]


def _split_lists(sql: str) -> tuple[list[Token], list[list[_Value]]]:
    """Return the tokens outside all parentheses, and the items of each outermost list. Raise CannotPin."""
    outer: list[Token] = []
    lists: list[list[_Value]] = []
    depth = 0
    parameters = 0
    before = Token("other", "")
    for start, token in located_tokens(sql):
        if token.text in {":", "@", "$"} or (before.text == "?" and token.text.isdecimal()):
            raise CannotPin  # Only unnumbered ? parameters can be counted by position.
        depth -= token.text == ")"
        if depth == 0:
            outer.append(token)
            if token.text == "(":
                lists.append([])
        elif depth > 1 or token.text != ",":
            if depth == 1 and before.text in {"(", ","} and token.text != ")":
                lists[-1].append(_Value([], start, parameters))
            lists[-1][-1].tokens.append(token)
        depth += token.text == "("
        parameters += token.text == "?"
        before = token
    return outer, lists


_parse_recent = lru_cache(maxsize=2)(_parse)
""":func:`_parse` with a small cache. A bulk import repeats a few texts, which may be too long to keep many of."""

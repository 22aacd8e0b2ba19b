"""Predicts what the reader does with a text, without a database and without the values of its parameters.

The reader gets *substitutes*: NULL for each value, and columns without a type for each table that no model describes.
A substitute can itself cause an error. So if one was needed, an error counts as a refusal only if the reader would
raise it for all values and all tables.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum, auto
from functools import partial
from typing import Any, Final, NamedTuple

from django.db import DatabaseError

from ....core.common.interruptions import raise_if_interruption
from ....core.sqlite.text import first_word, located_tokens
from ...own_sql import is_marked
from ..expressions.memo import with_memo
from . import sqlites
from .datatypes import UNTYPED
from .errors import OnlyForSqlite, invalid, naming, unsupported
from .expressions import field_of_type, read
from .listing import LISTED, items_of
from .own_expressions import parse_expression, reading_within
from .parameters import Parameters
from .parser import Tree, name_of, nodes_of, numbered
from .scopes import Reading, Scope
from .selects import read_select
from .signatures import takes
from .statements import new_compiler, read_statement
from .tables import Catalog, Table, named
from .texts import Parsed, parse_with

HOLE: Final = "_unknown_"
"""The name that stands for a *hole*: a part of the SQL text that is known only at run time."""

_ABOUT_SYNTAX: Final = (
    *("the syntax ", "the statement ", "the function ", "the type ", "the system column "),
    *("PostgreSQL's catalog ", "SQL "),
    *("SIMILAR TO", "FOR SHARE", "FOR UPDATE with", "FETCH ", "ORDER BY ... USING", "EXCEPT ALL", "INTERSECT ALL"),
    *("INSERT, UPDATE or DELETE within WITH", "DISTINCT or ORDER BY in"),
    *("WITH ORDINALITY", "an assignment to a part"),
    *("a field of a row", "a slice of several", "a string of bits", "CURRENT_", "SESSION_USER", "LOCALTIME"),
)
"""How those of the reader's error messages begin that depend on no parameter's value and on no table."""
_OF_VALUES: Final = frozenset(("whereClause", "havingClause", "limitCount", "limitOffset", "valuesLists"))
"""The clauses in which a hole adds no name that the rest of the statement could use."""
_ESCAPES: Final = frozenset(("like_escape", "similar_to_escape"))
"""The functions into whose calls the parser turns ESCAPE and SIMILAR TO."""


class Outcome(Enum):
    """What happens to a text."""

    RUNS = auto()  # as far as can be told
    REFUSED = auto()
    SQLITES = auto()  # SQLite gets it, and may refuse it
    UNPARSED = auto()  # PostgreSQL cannot parse it, so it is SQLite's unless some of it is missing
    UNDECIDED = auto()  # SQLite gets it, but in words that depend on what is unknown


class Examination(NamedTuple):
    """The outcome for a text. A refusal has the reader's ``reason``. ``sql`` is what SQLite gets, if that differs."""

    outcome: Outcome
    reason: str = ""
    sql: str | None = None


class _AnyTable(Table):
    """A table of which nothing is known, so that it has every column."""

    def declares(self, name: str) -> bool:  # noqa: ARG002 - the base's signature
        return False

    def field(self, name: str) -> Any:
        return named(UNTYPED, name)


class _Models(Catalog):
    """A catalog of the models' tables, in which any other table is an :class:`_AnyTable`, except for `pg_*`.

    With ``is_old``, the models' tables count as unknown too. ``has_others`` is set once the SQL names an unknown
    table.
    """

    def __init__(self, connection: Any, *, is_old: bool) -> None:
        super().__init__(connection, lambda *_: ())
        self._is_old = is_old
        self.has_others = False

    def table(self, name: str) -> Table | None:
        if not self._is_old and (found := super().table(name)) is not None:
            return found
        if name.startswith("pg_") and not self.has_model(name):
            return None
        self.has_others = True
        return _AnyTable(self, name, [], is_trusted=False)


def examine_statement(sql: str, connection: Any, *, is_whole: bool, is_old: bool) -> Examination:
    """Return what happens to a cursor's statement.

    - ``sql`` is one statement in Django's style, and ``connection`` belongs to the PostgreSQL setup.
    - ``is_whole`` is false if the program may still add to the text, or format it.
    - ``is_old`` marks SQL, such as a migration's, that may name tables and columns which the models no longer have.
    """
    if sqlites.says_so(sql):
        return Examination(Outcome.SQLITES)
    if first_word(sql) == "EXPLAIN":
        starts = (at for at, token in located_tokens(sql) if token.text.upper() not in {"EXPLAIN", "QUERY", "PLAN"})
        found = examine_statement(sql[next(starts, len(sql)) :], connection, is_whole=is_whole, is_old=is_old)
        return found if found.outcome is Outcome.RUNS else Examination(Outcome.SQLITES)
    return _read(sql, connection, is_whole=is_whole, is_old=is_old)


def _read(sql: str, connection: Any, *, is_whole: bool, is_old: bool) -> Examination:
    catalog = _Models(connection, is_old=is_old)
    is_definition = first_word(sql) in {"CREATE", "ALTER"}
    parsed = None
    try:
        with naming(sql):
            parsed = _parsed(sql, is_expression=False)
            prepared = read_statement(parsed, dict.fromkeys(parsed.keys), catalog).prepared
    except OnlyForSqlite:
        return Examination(Outcome.UNPARSED)
    except Exception as error:  # the reader may also fail on substitutes that no real statement has
        raise_if_interruption(error)
        if isinstance(error, DatabaseError) and is_whole and parsed and _is_certain(_reason(error), parsed, catalog):
            return Examination(Outcome.REFUSED, _reason(error))
        undecided = Examination(Outcome.UNDECIDED if is_definition else Outcome.RUNS)
        return _certain_refusal(_reason(error), parsed, connection) or undecided
    if prepared is None or is_definition:
        return Examination(Outcome.SQLITES, sql=prepared.sql if prepared else None)
    return Examination(Outcome.RUNS)


def _is_certain(reason: str, parsed: Parsed, catalog: _Models) -> bool:
    """Return whether no substitute can have caused the reader's error, whose message is ``reason``.

    That holds if the reader has needed none. A missing column is also certain if only parameters were substituted.
    """
    if catalog.has_others or HOLE in str(parsed.trees):
        return False
    if reason.startswith('column "') and reason.endswith(" does not exist"):
        return True
    # Only the schema knows the order of a table's columns.
    return not (parsed.keys or catalog.definitions or HOLE in parsed.text)


def examine_expression(sql: str, connection: Any) -> Examination:
    """Return what happens to a ``RawSQL`` or a template, in a query whose tables are unknown."""
    if is_marked(sql):
        return Examination(Outcome.SQLITES)
    is_projects = partial(sqlites.is_projects, connection)
    parsed = None
    try:
        with naming(sql):
            parsed = _parsed(sql, is_expression=True)
            if sqlites.names_sqlites(parsed.trees, connection, is_projects):
                raise OnlyForSqlite
            parameters = Parameters([None] * len(parsed.keys), connection, is_kept=False)
            compiler = new_compiler(connection)
            catalog = _Models(connection, is_old=True)
            reading = Reading(connection, compiler, parameters, catalog, read_select, is_projects, is_embedded=True)
            reading_within(compiler, with_memo, read, parsed.trees[0], Scope(reading))
    except OnlyForSqlite:
        return Examination(Outcome.UNPARSED if parsed is None else Outcome.SQLITES)
    except Exception as error:  # the reader may also fail on substitutes that no real expression has
        raise_if_interruption(error)
        return _certain_refusal(_reason(error), parsed, connection) or Examination(Outcome.RUNS)
    return Examination(Outcome.RUNS)


def items_in(sql: str, *, is_expression: bool) -> set[str]:
    """Return the items that a text uses, in the words of ``listing``, and "catalog" if it names one."""
    try:
        trees = _parsed(sql, is_expression=is_expression).trees
    except (OnlyForSqlite, DatabaseError):
        return set()
    has_catalog = any(kind == "RangeVar" and _is_catalog(parts) for kind, parts in nodes_of(trees))
    return items_of(trees) | ({"catalog"} if has_catalog else set())


def _reason(error: Exception) -> str:
    return str(vars(error).get("reason", error))


def _parsed(sql: str, *, is_expression: bool) -> Parsed:
    """Return the trees of a text, with NULL for the holes that are values. Raise OnlyForSqlite."""
    keys = numbered(sql, has_parameters=True).keys

    def parse(value: Any) -> Parsed:
        if not is_expression:
            return parse_with(sql, dict.fromkeys(keys, value))
        tree, whole = parse_expression(sql, dict.fromkeys(keys, value))
        return whole._replace(trees=[tree])

    try:
        parsed = parse(1)  # a number may also stand within a string
    except OnlyForSqlite:
        parsed = parse((1,))  # and a tuple after IN
    return parsed._replace(trees=_with_nulls(parsed.trees, is_value=is_expression)) if HOLE in sql else parsed


def _with_nulls(tree: Any, *, is_value: bool) -> Any:
    """Return a copy of a tree with NULL in place of each string that contains a hole.

    A column's name with a hole becomes NULL too, where only a value is expected. ``is_value`` says whether ``tree``
    stands at such a place.
    """
    if isinstance(tree, list):
        return [_with_nulls(each, is_value=is_value) for each in tree]
    if not isinstance(tree, dict):
        return tree
    if ("A_Const" in tree or (is_value and "ColumnRef" in tree)) and HOLE in str(tree):
        return {"A_Const": {"isnull": True, "is_hole": "ColumnRef" in tree}}
    return {
        key: _with_nulls(value, is_value=key in _OF_VALUES or (is_value and key != "SelectStmt"))
        for key, value in tree.items()
    }


def _certain_refusal(reason: str, parsed: Parsed | None, connection: Any) -> Examination | None:
    """Return a refusal that holds for all values and tables, or None if none is found.

    The reader's own ``reason`` is tried first. Then the trees are searched for anything that the reader does not
    list.
    """
    if reason.startswith(_ABOUT_SYNTAX) and HOLE not in reason:
        return Examination(Outcome.REFUSED, reason)
    nodes = list(nodes_of(parsed.trees if parsed else []))
    ctes = {parts["ctename"] for kind, parts in nodes if kind == "CommonTableExpr"}
    errors = (
        error
        for kind, parts in nodes
        if parts.get("relname") not in ctes
        for error in _unlisted(kind, parts, connection)
    )
    return next((Examination(Outcome.REFUSED, str(each)) for each in errors if HOLE not in str(each)), None)


def _unlisted(kind: str, parts: Tree, connection: Any) -> Iterator[Exception]:
    """Yield the error if a node is an unlisted function, cast or operator, or one of PostgreSQL's catalogs.

    The reader stops at its first error, so it may not have reached this node.
    """
    if kind == "FuncCall":
        yield from _unlisted_call(name_of(parts["funcname"]), parts.get("args", []), connection)
    elif kind == "TypeCast":
        try:
            field_of_type({"names": parts["typeName"]["names"]})
        except DatabaseError as error:
            yield error
    elif kind == "A_Expr" and parts["kind"] == "AEXPR_SIMILAR":
        yield unsupported("SIMILAR TO")
    elif kind == "A_Expr" and parts["kind"] == "AEXPR_OP" and "lexpr" in parts:
        if f"operator {(symbol := name_of(parts['name']))}" not in LISTED:
            yield unsupported(f"the operator {symbol}")
    elif kind == "RangeVar" and _is_catalog(parts) and not Catalog(connection).has_model(parts["relname"]):
        yield unsupported(f"PostgreSQL's catalog {parts['relname']}")


def _unlisted_call(name: str, arguments: list[Tree], connection: Any) -> Iterator[Exception]:
    if name in _ESCAPES or sqlites.is_projects(connection, name):
        return
    has_holes = any(HOLE in str(each) or each.get("A_Const", {}).get("is_hole") for each in arguments)
    if f"function {name}" not in LISTED:
        yield sqlites.no_function(name)
    elif name in sqlites.SIGNATURES and not has_holes and not takes(sqlites.SIGNATURES[name], len(arguments)):
        yield invalid(f"function {name}() does not exist with this number of arguments")


def _is_catalog(table: Tree) -> bool:
    return table.get("schemaname") in {"pg_catalog", "information_schema"} or table["relname"].startswith("pg_")

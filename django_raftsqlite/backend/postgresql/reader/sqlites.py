"""Recognizes the SQL that was written for SQLite although PostgreSQL can parse it: it names what only SQLite has."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from functools import cache, lru_cache
from importlib.resources import files
from typing import Any, Final, NamedTuple

from ....core.common.unhooked import UnhookedConnection
from ....core.sqlite import forking
from ....core.sqlite.determinism.functions import register
from ....core.sqlite.text import first_word, names
from ...own_sql import is_marked
from . import aggregates, functions, moments, set_functions
from .errors import invalid, unsupported
from .parser import Tree, name_of, nodes_of
from .signatures import Signatures, takes

SIGNATURES: Final[dict[str, Signatures]] = {
    **functions.FUNCTIONS,
    **moments.FUNCTIONS,
    **aggregates.AGGREGATES,
    **aggregates.WINDOW_FUNCTIONS,
    **set_functions.FUNCTIONS,
}
"""All listed functions, except for `make_interval()`, whose arguments have names."""

_VERBS: Final = frozenset(
    (
        *("BEGIN", "COMMIT", "END", "RELEASE", "ROLLBACK", "SAVEPOINT"),
        *("ANALYZE", "ATTACH", "DETACH", "DROP", "PRAGMA", "REINDEX", "REPLACE", "VACUUM"),
    )
)
"""SQLite's statements that have no expression to read."""
_CATALOGS: Final = frozenset(("sqlite_master", "sqlite_schema", "sqlite_sequence"))
_TABLE_PREFIXES: Final = ("sqlite_", "pragma_", "raftsqlite_", "_raftsqlite_", "new__")
"""The tables of SQLite and of this package, and the copy by which Django's backend for SQLite rebuilds a table."""
_COLLATIONS: Final = frozenset(("binary", "nocase", "rtrim"))
_TYPES: Final = frozenset(("blob", "datetime", "double", "clob", "tinyint"))
_NAMESAKES: Final = frozenset(("json_each", "json_object", "jsonb", "jsonb_object", "json_tree", "jsonb_tree"))
"""SQLite's functions that share their name with a function of PostgreSQL which the reader does not list."""
_JSON_SYNTAX: Final = frozenset(("JsonParseExpr", "JsonArrayConstructor", "JsonObjectConstructor"))
"""The nodes into which PostgreSQL 17's parser turns SQLite's `json()`, `json_array()` and `json_object()`."""
_WITH_MORE_ARGUMENTS: Final = frozenset(("date", "min", "max", "percentile_cont", "percentile_disc"))
"""The functions that take another number of arguments in SQLite, as in `max(a, b)` and `date(x, '+1 day')`."""
_WITH_PATHS: Final = frozenset(("->", "->>", "jsonb_set", "jsonb_insert", "json_array_length"))


class Registered(NamedTuple):
    """The names of all functions that a connection of an alias has, and of those that are a project's."""

    all: frozenset[str]
    projects: frozenset[str]


@lru_cache(maxsize=32)
def _registered_by(registrars: tuple[Any, ...]) -> Registered:
    with forking.opening, closing(UnhookedConnection(":memory:")) as empty:  # a system check must not start a node
        projects = frozenset(register(empty, registrars)[0].foreign)
        rows: Any = empty.execute("SELECT lower(name) FROM pragma_function_list").fetchall()
        return Registered(frozenset(name for (name,) in rows), projects)


def registrars_of(connection: Any) -> tuple[Any, ...]:
    return tuple(connection.get_connection_params()["configuration"].node.registrars)


def registered(connection: Any) -> Registered:
    return _registered_by(registrars_of(connection))


def is_projects(connection: Any, name: str) -> bool:
    """Return whether the project or an extension has registered a function of this name."""
    if connection.connection is not None and connection.connection.unusable is None:
        return bool(connection.connection._is_projects_function(name))
    return name in registered(connection).projects


@cache
def postgresqls_functions() -> frozenset[str]:
    """Return the names of PostgreSQL's functions, apart from those that only implement an operator or a type."""
    return frozenset(files(__package__).joinpath("postgresql_functions.txt").read_text().split())


def no_function(name: str) -> Exception:
    """Return the error for a function that is not listed."""
    if name in set_functions.FUNCTIONS:
        return unsupported(f"{name}() at this place, unlike in FROM,")
    if name in postgresqls_functions():
        return unsupported(f"the function {name}()")
    return invalid(f"function {name}() does not exist")


def says_so(sql: str) -> bool:
    """Return whether a statement can be recognized as SQLite's without the parser.

    That holds if it has the marking comment, begins with a verb such as PRAGMA, or names a catalog such as
    `sqlite_master`.
    """
    if first_word(sql) in {"", *_VERBS} or is_marked(sql):
        return True
    return "sqlite_" in sql and not _CATALOGS.isdisjoint(names(sql))


def names_sqlites(trees: Iterable[Tree], connection: Any, is_the_projects: Callable[[str], bool]) -> bool:
    """Return whether some trees name a table, a function, a type, a collation or an operator that only SQLite has."""
    for kind, parts in nodes_of(list(trees)):
        if kind == "FuncCall":
            name = name_of(parts["funcname"])
            if _is_sqlites_call(name, parts.get("args", []), connection) and not is_the_projects(name):
                return True
        elif kind not in {"ParamRef", "A_Const"} and _is_sqlites(kind, parts):
            return True
    return False


def _is_sqlites(kind: str, parts: Tree) -> bool:
    match kind:
        case "RangeVar":
            return bool(parts["relname"].startswith(_TABLE_PREFIXES))
        case "InsertStmt" | "UpdateStmt" | "DeleteStmt" | "CreateStmt" | "IndexStmt" | "AlterTableStmt":
            return _is_sqlites("RangeVar", parts["relation"])
        case "CollateClause":
            return name_of(parts["collname"]).lower() in _COLLATIONS
        case "TypeCast":
            return name_of(parts["typeName"]["names"]) in _TYPES
        case "A_Expr":
            return _is_sqlites_operator(name_of(parts["name"]), parts.get("lexpr"), parts["rexpr"])
    return kind in _JSON_SYNTAX


def _is_sqlites_operator(symbol: str, left: Tree | None, right: Tree) -> bool:
    if left is None:
        # The parser takes SQLite's placeholder `?1` for the operator `?` before a number.
        return symbol == "?"
    # PostgreSQL's random() is a float, which has neither of these operators. SQLite's is an integer.
    if symbol in {"%", "&"}:
        return _is_random(left)
    return symbol == "==" or (symbol in _WITH_PATHS and _is_path(right))


def _is_random(tree: Tree) -> bool:
    """Return whether a tree is `random()` or `abs(random())`."""
    call = tree.get("FuncCall", {"funcname": []})
    name = name_of(call["funcname"])
    return name == "random" or (name == "abs" and any(map(_is_random, call.get("args", []))))


def _is_sqlites_call(name: str, arguments: list[Tree], connection: Any) -> bool:
    has_path = name in _WITH_PATHS and any(map(_is_path, arguments[1:2]))
    if has_path or name.startswith("pragma_"):
        return True
    if name in _NAMESAKES:
        return not any(_is_postgresqls_argument(name, each) for each in arguments[:1])
    if name in SIGNATURES or name in functions.OF_DJANGO:
        return name in _WITH_MORE_ARGUMENTS and not takes(SIGNATURES[name], len(arguments))
    return name not in postgresqls_functions() and name in registered(connection).all


def _is_postgresqls_argument(function: str, tree: Tree) -> bool:
    """Return whether the first argument of a namesake is an array or a `json`, which only PostgreSQL has."""
    if "TypeCast" in tree:
        return "arrayBounds" in (type_name := tree["TypeCast"]["typeName"]) or name_of(type_name["names"]) == "json"
    return "A_ArrayExpr" in tree or (function.endswith("_object") and _string(tree).startswith("{"))


def _string(tree: Tree) -> str:
    """Return the value of a string literal, or an empty text for any other tree."""
    return str(tree.get("A_Const", {}).get("sval", {}).get("sval", ""))


def is_path(text: Any) -> bool:
    """Return whether a value is one of SQLite's paths into JSON, such as '$.name'."""
    return isinstance(text, str) and (text == "$" or text.startswith(("$.", "$[")))


def _is_path(tree: Tree) -> bool:
    return is_path(_string(tree))

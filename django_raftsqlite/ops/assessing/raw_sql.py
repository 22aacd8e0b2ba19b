"""Finds the SQL that a Python file writes by hand."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import cache
from importlib import import_module
from typing import Final, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.db.models.expressions import BaseExpression

from ...backend.postgresql.reader.examining import HOLE
from .sources import Source, last_name

_STATEMENT: Final = re.compile(
    r"""(?sx) (?:\s|--[^\n]*\n|/\*.*?\*/)*+ \(? (?:
      SELECT\s.*(?:FROM|\(|::) | (?:INSERT|MERGE)\s+INTO\s | UPDATE\s.*\sSET\s | DELETE\s+FROM\s | WITH\s.*\sAS\s*\(
    | (?:CREATE|ALTER|DROP|REFRESH|LOCK|TRUNCATE)\s+(?:[A-Z]+\s+){0,3}?
      (?:TABLE|INDEX|VIEW|TRIGGER|FUNCTION|SEQUENCE|EXTENSION|TYPE|SCHEMA)\s | DO\s+\$ )"""
)
"""Matches the beginning of a statement. It finds SQL that the project passes to a function of its own."""
_CURSOR: Final = re.compile(r"(?i)cur|editor|conn|^c$")
_WRITES_SQL: Final = frozenset({"as_sql", "as_sqlite", "process_lhs", "process_rhs", "get_rhs_op"})


class Shape(Enum):
    """What a text of SQL is."""

    STATEMENTS = auto()
    BEGINNING = auto()  # the beginning of a statement, or all of it
    EXPRESSION = auto()
    FRAGMENT = auto()


class RawSql(NamedTuple):
    """The SQL that begins at ``node``. The text is :data:`HOLE` if none of it can be read.

    It ``is_for_sqlite`` if it stands in a method ``as_sqlite()``.
    """

    node: ast.expr
    text: str
    shape: Shape
    is_for_sqlite: bool = False


@cache
def expression_classes() -> tuple[type, ...]:
    """Return the classes of expressions and lookups that Django and the imported modules have."""
    for module in ("aggregates", "functions", "search"):
        with suppress(ImportError, ImproperlyConfigured):  # without psycopg
            import_module(f"django.contrib.postgres.{module}")
    found = [BaseExpression]
    for each in found:
        found += each.__subclasses__()
    return tuple(dict.fromkeys(found))


def raw_sql(source: Source, tables: frozenset[str], *, postgresql: bool) -> Iterator[RawSql]:
    """Yield the SQL that a file passes to the database, and each other string that looks like a statement.

    Unless its keywords are in upper case, such a string must name one of the ``tables``. That excludes prose such as
    "Select a file from the list".
    """
    for each in _all_sql(source, tables, postgresql=postgresql):
        functions = (parent.name for _, parent in source.outwards(each.node) if isinstance(parent, ast.FunctionDef))
        yield each._replace(is_for_sqlite="as_sqlite" in functions)


def _all_sql(source: Source, tables: frozenset[str], *, postgresql: bool) -> Iterator[RawSql]:
    seen: set[ast.AST] = set()
    for argument, shape in _arguments(source):
        yield from _strings(argument, shape, source, seen)
    yield from _of_expressions(source, seen, postgresql=postgresql)
    for node in source.nodes:
        if isinstance(node, ast.expr) and node not in seen and (text := _text(node)) is not None:
            seen.update(ast.walk(node))
            is_sql = _STATEMENT.match(text) or (
                _STATEMENT.match(text.upper()) and not tables.isdisjoint(re.findall(r"\w+", text))
            )
            if is_sql and not _is_only_text(source.parents[node]):
                yield RawSql(node, text, Shape.EXPRESSION if text.lstrip().startswith("(") else Shape.BEGINNING)


def _is_only_text(parent: ast.AST) -> bool:
    """Return whether a string in this node is never executed, as a docstring, a message or a pattern."""
    if isinstance(parent, ast.keyword):
        return parent.arg in {"help", "help_text", "func"}  # the last is the body of a trigger, which E070 names
    if isinstance(parent, ast.Call):
        return bool(re.search(r"^(?:re|log|logger|logging)\.|assert|print|Error$", ast.unparse(parent.func)))
    return isinstance(parent, ast.Expr | ast.Compare)


def _arguments(source: Source) -> Iterator[tuple[ast.expr, Shape]]:
    """Yield the arguments that Django takes as SQL."""
    for call in (node for node in source.nodes if isinstance(node, ast.Call)):
        name = last_name(call)
        owner = getattr(call.func, "value", None)
        first = [*call.args, *(each.value for each in call.keywords if each.arg in {"sql", "raw_query"})][:1]
        if _takes_statements(name, owner):
            yield from ((each, Shape.STATEMENTS) for each in first)
        elif name == "RawSQL":
            yield from ((each, Shape.EXPRESSION) for each in first)
        elif owner and name == "extra":
            named = [each.value for each in call.keywords if each.arg in {"select", "where"}]
            yield from ((each, Shape.EXPRESSION) for each in (*call.args[:2], *named))


def _takes_statements(name: str, owner: ast.expr | None) -> bool:
    """Return whether a function, or a method of ``owner``, takes whole statements as its first argument."""
    if owner and name in {"execute", "executemany"}:
        return bool(_CURSOR.search(last_name(owner)))
    if owner and name == "raw":
        return "objects" in ast.unparse(owner)
    return name == "RunSQL"


def _strings(node: ast.AST, shape: Shape, source: Source, seen: set[ast.AST]) -> Iterator[RawSql]:
    """Yield the strings that an argument may be, through variables, lists and calls such as ``dedent()``."""
    if node in seen or last_name(node) == "noop" or (isinstance(node, ast.Constant) and node.value is None):
        return
    seen.add(node)
    parent = source.parents[node]
    inner: list[ast.AST]
    match node:
        case ast.expr() if (text := _text(node)) is not None:
            seen.update(ast.walk(node))
            yield RawSql(node, text, Shape.FRAGMENT if isinstance(parent, ast.AugAssign) else shape)
            return
        case ast.Tuple([value, ast.List() | ast.Tuple() | ast.Dict() | ast.Constant(None)]):  # with parameters
            inner = [value]
        case ast.List(values) | ast.Tuple(values) | ast.Dict(values=values):
            inner = [*values]
        case ast.IfExp(_, first, second):
            inner = [first, second]
        case ast.Call(args=[value]) if last_name(node) in {"dedent", "cleandoc", "SQL"}:
            inner = [value]
        case ast.Call(ast.Attribute(value, "strip" | "format" | "replace")) | ast.BinOp(value, ast.Mod()):
            inner = [value]
            shape = Shape.BEGINNING if shape is Shape.STATEMENTS else shape
        case _:
            yield from _strings_of_variable(node, shape, source, seen)
            return
    for each in inner:
        yield from _strings(each, shape, source, seen)


def _strings_of_variable(node: ast.AST, shape: Shape, source: Source, seen: set[ast.AST]) -> Iterator[RawSql]:
    """Yield the strings that are assigned to a variable, or a hole if none of its values can be read."""
    assigned = source.values(node)
    if shape is Shape.STATEMENTS and any(isinstance(source.parents[each], ast.AugAssign) for each in assigned):
        shape = Shape.BEGINNING
    values = [each for each in assigned if isinstance(each, ast.expr)]
    if not values and isinstance(node, ast.expr):
        yield RawSql(node, HOLE, shape)
    for each in values:
        yield from _strings(each, shape, source, seen)


def _text(node: ast.AST) -> str | None:
    """Return the text of a string, also of a formatted or concatenated one, or None for another node."""
    match node:
        case ast.Constant(str(text)):
            return text
        case ast.JoinedStr(parts):
            return "".join(_text(each) or HOLE for each in parts)
        case ast.BinOp(left, ast.Add(), right):
            texts = [_text(left), _text(right)]
            return None if texts == [None, None] else "".join(HOLE if each is None else each for each in texts)
        case ast.BinOp(ast.Constant(str(text)), ast.Mod()):
            return re.sub(r"%%|%(?:\(\w+\))?[sdrif]", lambda found: "%" if found[0] == "%%" else HOLE, text)
        case ast.Call(ast.Attribute(ast.Constant(str(glue)), "join"), [ast.List(parts) | ast.Tuple(parts)]):
            return glue.join(_text(each) or HOLE for each in parts)
    return None


def _own_expressions(source: Source) -> tuple[set[str], list[ast.ClassDef]]:
    """Return the names of all classes of expressions, and the classes among them that a file defines."""
    names = {each.__name__ for each in expression_classes()}
    own = []
    for node in source.nodes:
        if isinstance(node, ast.ClassDef) and not names.isdisjoint(map(last_name, node.bases)):
            names.add(node.name)
            own.append(node)
    return names, own


def _methods(node: ast.ClassDef) -> dict[str, ast.AST]:
    return {each.name: each for each in node.body if isinstance(each, ast.FunctionDef)}


def fallbacks(source: Source) -> Iterator[tuple[int, str]]:
    """Yield the line and the class of each ``as_sqlite``, unless its line names this backend."""
    for node in source.nodes if b"as_sqlite" in source.content else ():
        match node:
            case ast.FunctionDef("as_sqlite") | ast.Name("as_sqlite", ast.Store()):
                classes = (each.name for _, each in source.outwards(node) if isinstance(each, ast.ClassDef))
                name = next(classes, "")
            case ast.Attribute(owner, "as_sqlite", ast.Store()) | ast.Call(
                ast.Name("setattr"), [owner, ast.Constant("as_sqlite"), _]
            ):
                name = ast.unparse(owner)
            case _:
                continue
        if name and b"raftsqlite" not in source.content.splitlines()[node.lineno - 1]:
            yield node.lineno, name


def _of_expressions(source: Source, seen: set[ast.AST], *, postgresql: bool) -> Iterator[RawSql]:
    """Yield the functions and templates of expressions, and the strings in their methods that write SQL."""
    names, classes = _own_expressions(source)
    for node in classes:
        methods = _methods(node)
        if "as_sqlite" in methods:
            continue  # it was written for SQLite
        if postgresql and "as_postgresql" in methods:  # which may replace the class's template
            yield from _of_method(methods["as_postgresql"], source, seen)
        else:
            yield from _of_class(node, source, seen)
    for call in (node for node in source.nodes if isinstance(node, ast.Call)):
        if last_name(call) in names or last_name(call) == "as_sql":
            is_counted = last_name(call) == "Func" and not any(isinstance(each, ast.Starred) for each in call.args)
            given = {each.arg: each.value for each in call.keywords if each.arg}
            yield from _template(given, len(call.args) if is_counted else None, source, seen)


def _of_class(node: ast.ClassDef, source: Source, seen: set[ast.AST]) -> Iterator[RawSql]:
    """Yield the template of a class of expressions, and the strings in its methods that write SQL."""
    methods = _methods(node)
    given = {last_name(each.targets[0]): each.value for each in node.body if isinstance(each, ast.Assign)}
    count = getattr(given.get("arity"), "value", None)
    yield from _template(given, count if isinstance(count, int) else None, source, seen)
    for name in _WRITES_SQL & methods.keys():
        yield from _of_method(methods[name], source, seen)


def _of_method(method: ast.AST, source: Source, seen: set[ast.AST]) -> Iterator[RawSql]:
    for each in ast.walk(method):
        is_code = not _is_only_text(parent := source.parents[each]) and not isinstance(parent, ast.keyword)
        if is_code and isinstance(each, ast.expr) and each not in seen and (text := _text(each)) is not None:
            seen.update(ast.walk(each))
            yield RawSql(each, text, Shape.FRAGMENT)


def _template(given: dict[str, ast.expr], count: int | None, source: Source, seen: set[ast.AST]) -> Iterator[RawSql]:
    """Yield the SQL of an expression with these attributes, and with ``count`` arguments if that is known."""
    parts = {
        name: next(_strings(given[name], Shape.EXPRESSION, source, set()), None)
        for name in ("template", "function", "arg_joiner")
        if name in given
    }
    texts: dict[str, str] = {name: each.text for name, each in parts.items() if each}
    seen.update(each.node for each in parts.values() if each)
    if texts:
        arguments = [HOLE] * (1 + ("arg_joiner" in texts)) if count is None else ["%s"] * min(count, 100)
        texts["expressions"] = texts.get("arg_joiner", ", ").join(arguments)
        template = texts.get("template", "%(function)s(%(expressions)s)")
        text = re.sub(r"%%|%\((\w+)\)s", lambda found: texts.get(found[1], HOLE) if found[1] else "%", template)
        yield RawSql(given[next(iter(parts))], text, Shape.EXPRESSION)

"""The places where a project asks which database it has, and the code that the new answer switches off."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from typing import Final, NamedTuple

from ...backend.configuration.engines import ENGINE
from .sources import Source, last_name

ANSWERS: Final = {"ENGINE": ENGINE, "vendor": "sqlite"}
"""What a project can ask for, and the answers here."""
_DATABASES: Final = re.compile(r"(?i)postg|psycopg|sqlite|mysql|oracle")
POSTGRESQL: Final = re.compile(r"(?i)postg|psycopg")
_TESTS: Final = frozenset({"startswith", "endswith", "find", "count", "search", "match", "fullmatch"})


def may_compare_engine(content: bytes) -> bool:
    """Return False for most files that do not compare ENGINE. It must be quick: it runs in the system checks."""
    if b"ENGINE" not in content and b"engine" not in content:
        return False
    return bool(re.search(rb"""ENGINE["'](?!:)|["'][\w.]*(?:postg|psycopg|sqlite)\w*["']""", content))


def may_compare(content: bytes) -> bool:
    """Return False for most files that compare neither ENGINE nor the vendor."""
    return b"vendor" in content or may_compare_engine(content)


def advice(*, postgresql: bool) -> str:
    """Return what to write in place of a comparison."""
    instead = (
        "Unless it guards SQL that is refused here, "
        'write getattr(connection, "compatibility", connection.vendor) == "postgresql".'
        if postgresql
        else 'Write connection.vendor == "sqlite".'
    )
    return f'{instead} If the new answer is right, add the comment "# raftsqlite" to the line.'


class Comparison(NamedTuple):
    """A comparison of ``subject``, a key of :data:`ANSWERS`, with texts that name databases.

    ``names`` is empty if those texts are in another file. ``chooses`` is true for a choice among several branches.
    """

    node: ast.expr
    subject: str
    names: list[str]
    chooses: bool

    @property
    def matches(self) -> bool:
        """Whether one of the names fits this backend."""
        return any(name.lower() in ANSWERS[self.subject] for name in self.names)

    def changes(self, *, postgresql: bool) -> bool:
        """Return whether a site from PostgreSQL, or else from SQLite, may get another result here."""
        if ENGINE in self.names:
            return False
        if not postgresql:
            matched = any("sqlite" in name for name in self.names)
            return self.subject == "ENGINE" and (not self.names or matched != self.matches)
        matched = any(map(POSTGRESQL.search, self.names))
        return not self.names or matched != self.matches or (matched and self.chooses)


def changed_comparisons(source: Source, *, postgresql: bool) -> Iterator[Comparison]:
    """Yield the comparisons whose result may change, unless their lines show that they know this backend."""
    found = all_changed_comparisons(source, postgresql=postgresql)
    return (each for each in found if not _is_reviewed(each.node, source))


def all_changed_comparisons(source: Source, *, postgresql: bool) -> Iterator[Comparison]:
    """Yield the comparisons whose result may change."""
    if may_compare(source.content):
        for node in source.nodes:
            found = _comparison(node, source)
            if found and found.changes(postgresql=postgresql):
                yield found


def _is_reviewed(node: ast.expr, source: Source) -> bool:
    parent = source.parents[node]
    whole = parent if isinstance(parent, ast.BoolOp) else node
    text = b" ".join(source.content.splitlines()[whole.lineno - 1 : whole.end_lineno])
    return b"raftsqlite" in text or b"compatibility" in text


def _comparison(node: ast.AST, source: Source) -> Comparison | None:
    place: ast.expr
    operands: list[ast.AST]
    match node:
        case ast.Compare(left, [ast.Eq() | ast.NotEq() | ast.In() | ast.NotIn()], [right]):
            place = node
            operands = [left, right]
            chooses = False
        case ast.Call(ast.Attribute(text, name), arguments) if name in _TESTS:
            place = node
            operands = [text, *arguments]
            chooses = False
        case ast.Subscript(table, key) | ast.Call(ast.Attribute(table, "get"), [key, *_]) if _subject(key, source):
            place = node
            operands = [table, key]
            chooses = True
        case ast.Match(value, cases):
            place = value
            operands = [value, *(each.pattern for each in cases)]
            chooses = True
        case _:
            return None
    subjects = {each: _subject(each, source) for each in operands}
    if not (subject := next(filter(None, subjects.values()), None)):
        return None
    texts = [text for each in operands if not subjects[each] for text in _texts(each, source, set())]
    names = [text for text in texts if _DATABASES.search(text)]
    # Shops have vendors, too, and search libraries have an ENGINE.
    is_unknown = not texts and not chooses and re.search(r"DATABASES|connection", ast.unparse(place))
    return Comparison(place, subject, names, chooses) if names or is_unknown else None


def _subject(node: ast.AST, source: Source, seen: frozenset[ast.AST] = frozenset()) -> str | None:
    """Return the key of :data:`ANSWERS` whose value an expression has, or a part of that value."""
    inner: list[ast.AST]
    match node:
        case ast.Subscript(slice=ast.Constant("ENGINE")) | ast.Call(
            ast.Attribute(attr="get"), [ast.Constant("ENGINE"), *_]
        ):
            return "ENGINE"
        case ast.Attribute(attr="vendor") | ast.Call(ast.Name("getattr"), [_, ast.Constant("vendor"), *_]):
            return "vendor"
        case ast.Subscript(value) | ast.NamedExpr(value=value) | ast.Call(ast.Name("str"), [value]):
            inner = [value]
        case ast.Call(ast.Attribute(value, name)) if hasattr(str, name) and name not in _TESTS:
            inner = [value]
        case ast.BoolOp(values=values):
            inner = [*values]
        case ast.Name(name) | ast.Call(ast.Name(name)) if "engine" in name.lower() and not source.values(node):
            return "ENGINE"  # imported from another file
        case _:
            inner = source.values(node)
    return next(filter(None, (_subject(each, source, seen.union(inner)) for each in inner if each not in seen)), None)


def _texts(node: ast.AST, source: Source, seen: set[ast.AST]) -> Iterator[str]:
    """Yield the strings in an expression, and in the values of its names."""
    for each in ast.walk(node):
        if isinstance(each, ast.Constant) and isinstance(each.value, str):
            yield each.value
        for value in source.values(each):
            if value not in seen:
                seen.add(value)
                yield from _texts(value, source, seen)


class Unused(Enum):
    """Why some code does not run here."""

    GUARDED = "a comparison of ENGINE or vendor switches it off"
    BACKWARDS = "it unapplies a migration, or belongs to a method for another database"


class Guards:
    """Knows which code the comparisons switch off, also through the project's functions and decorators."""

    def __init__(self, sources: Iterable[Source], *, postgresql: bool) -> None:
        self._postgresql = postgresql
        self._results: dict[str, bool] = {}
        self._changed: set[str] = set()
        self._decorators: set[str] = set()
        functions = [(node, each) for each in sources for node in each.nodes if isinstance(node, ast.FunctionDef)]
        for function, source in functions:
            with suppress(RecursionError):
                if (result := self._result(ast.Name(function.name), source)) is not None:
                    self._results[function.name] = result
                    changed = {each.node for each in changed_comparisons(source, postgresql=postgresql)}
                    self._changed |= {function.name} if changed.intersection(ast.walk(function)) else set()
        for function, source in functions:
            with suppress(RecursionError):
                if self._switches_off(function, source):
                    self._decorators.add(function.name)

    def _switches_off(self, function: ast.FunctionDef, source: Source) -> bool:
        """Return whether a function is a decorator whose calls of the decorated function are all switched off."""
        wrapped = [use for each in function.args.args[:1] for use in source.uses[each.arg]]
        calls = [use for use in wrapped if getattr(source.parents[use], "func", None) is use]
        inside = [use for use in calls if any(parent is function for _, parent in source.outwards(use))]
        return bool(inside) and all(self.unused(use, source) for use in inside)

    def changed_calls(self, source: Source) -> Iterator[tuple[ast.Call, bool]]:
        """Yield the calls of the functions that return a changed comparison, each with its result here."""
        for node in source.nodes:
            if isinstance(node, ast.Call) and last_name(node) in self._changed and not _is_reviewed(node, source):
                yield node, self._results[last_name(node)]

    def unused(self, node: ast.AST, source: Source, seen: frozenset[ast.AST] = frozenset()) -> Unused | None:
        """Return why a node does not run here, or None if it may run."""
        for child, parent in source.outwards(node):
            if self._skips(parent, child, source):
                return Unused.GUARDED
            if _is_backwards(parent, child) or self._is_for_another_database(parent, source):
                return Unused.BACKWARDS
            if isinstance(parent, ast.Assign | ast.FunctionDef) and parent not in seen:
                name = parent.name if isinstance(parent, ast.FunctionDef) else last_name(parent.targets[0])
                seen |= {parent}
                reasons = set()
                for use in source.uses[name]:
                    reasons.add(self.unused(use, source, seen))
                    if None in reasons:
                        break
                if reasons and None not in reasons:
                    return Unused.GUARDED if Unused.GUARDED in reasons else Unused.BACKWARDS
        return None

    def _is_for_another_database(self, method: ast.AST, source: Source) -> bool:
        """Return whether a node is such a method. The PostgreSQL setup calls as_postgresql() if it stands alone."""
        name = method.name if isinstance(method, ast.FunctionDef) else ""
        if name == "as_postgresql" and self._postgresql:
            members = (part for each in ast.iter_child_nodes(source.parents[method]) for part in _defined(each))
            return "as_sqlite" in members
        return name in {"as_postgresql", "as_mysql", "as_oracle"}

    def _skips(self, parent: ast.AST, child: ast.AST, source: Source) -> bool:
        """Return whether a condition, an early return or a decorator keeps a child of ``parent`` from running."""
        if isinstance(parent, ast.If | ast.IfExp) and child is not parent.test:
            is_first = child in parent.body if isinstance(parent.body, list) else child is parent.body
            if self._result(parent.test, source) is (not is_first):
                return True
        for each in getattr(parent, "decorator_list", ()):
            match last_name(each), each:
                case ("skipUnless" | "skipIf" | "skipif") as name, ast.Call(args=[test, *_]):
                    if self._result(test, source) is (name != "skipUnless"):
                        return True
                case name, _ if name in self._decorators:
                    return True
        block = getattr(parent, "body", None)
        return isinstance(block, list) and any(
            isinstance(each, ast.If)
            and isinstance(each.body[-1], ast.Return | ast.Raise | ast.Continue)
            and self._result(each.test, source)
            for each in (block[: block.index(child)] if child in block else ())
        )

    def _result(self, test: ast.AST, source: Source, seen: frozenset[ast.AST] = frozenset()) -> bool | None:
        """Return the result of a condition on this backend, or None if it depends on something else."""
        if found := _comparison(test, source):
            is_negated = isinstance(test, ast.Compare) and isinstance(test.ops[0], ast.NotEq | ast.NotIn)
            return found.matches != is_negated if found.names and not found.chooses else None
        match test:
            case ast.UnaryOp(ast.Not(), operand):
                result = self._result(operand, source, seen)
                return None if result is None else not result
            case ast.BoolOp(operator, values):
                decisive = isinstance(operator, ast.Or)
                results = {self._result(each, source, seen) for each in values}
                return decisive if decisive in results else None if None in results else not decisive
        match source.values(test):
            case [value] if value not in seen:
                return self._result(value, source, seen | {value})
            case [] if isinstance(test, ast.Call):
                return self._results.get(last_name(test))
        return None


def _is_backwards(parent: ast.AST, child: ast.AST) -> bool:
    if isinstance(parent, ast.Call) and last_name(parent) in {"RunSQL", "RunPython"}:
        return child in parent.args[1:2] or getattr(child, "arg", None) in {"reverse_sql", "reverse_code"}
    return isinstance(parent, ast.FunctionDef) and parent.name == "database_backwards"


def _defined(statement: ast.AST) -> list[str]:
    """Return the names that a statement of a class defines."""
    if isinstance(statement, ast.FunctionDef):
        return [statement.name]
    return [last_name(each) for each in statement.targets] if isinstance(statement, ast.Assign) else []

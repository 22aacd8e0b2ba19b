"""Reads a site's own SQL within the ORM's query: ``RawSQL``, ``extra()``, and each class that writes its own.

The result is a *formula*: the same value in Django's expressions. The translations take it in the node's place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db import DatabaseError, NotSupportedError, ProgrammingError, models
from django.db.models.base import ModelBase
from django.db.models.expressions import Col

from ....core.common.store import Store
from ...migrating.skipping import is_migrating
from ...own_sql import is_marked
from ..expressions import types
from ..expressions.formulas import is_inferred, reader
from ..expressions.rewriting import walk
from ..translations import has_sql_for_postgresql, has_sql_for_sqlite, is_sites
from . import sqlites
from .conversions import resolved
from .datatypes import TEXT, UNTYPED
from .embedded import as_tables, table_of, taken_apart
from .errors import OnlyForSqlite, invalid, naming
from .expressions import read
from .nodes import Row, kind, operand, retyped
from .parameters import Parameters
from .parser import Tree
from .rows import shape_of
from .scopes import Column, OpenRelation, Reading, Relation, Scope, TableRelation, plain_column
from .selects import read_select
from .sources import Cte
from .stand_ins import Recorder
from .tables import Catalog, Table, key_of, models_by_table, with_known_type
from .texts import Parsed, parse_with, tuples_among, values_of

_ONE_VALUE: Final = frozenset(("targetList", "limitOption", "op"))
_parsed: Final[Store[Parsed | str]] = Store(300_000)
"""For each text its tree, or why PostgreSQL cannot parse it.

The limit counts the texts' characters. A tree needs about 100 bytes for each, so a full store takes about 30 MB.
"""


def parse_expression(sql: str, params: Any) -> tuple[Tree, Parsed]:
    """Return the tree of an expression. Raise OnlyForSqlite if the text is not one expression to PostgreSQL."""
    key = sql, bool(params), tuples_among(params)
    if (found := _parsed.get(key)) is None:
        try:
            found = parse_with(f"SELECT {sql}\n", params)
        except OnlyForSqlite as error:
            found = str(error)
        if isinstance(found, str) or not found.has_values:
            _parsed.put(key, found, len(sql))
    if isinstance(found, str):
        raise OnlyForSqlite(found)
    select = found.trees[0].get("SelectStmt", {}) if len(found.trees) == 1 else {}
    targets = select.get("targetList", ())
    if select.keys() != _ONE_VALUE or len(targets) != 1 or "name" in targets[0]["ResTarget"]:
        raise OnlyForSqlite("it is no single expression")
    return targets[0]["ResTarget"]["val"], found


@dataclass
class Compilation:
    """What the compilers of one statement and of its subqueries share.

    - ``formulas`` has, by the id of each node that was read, that node and its formula or None.
    - ``is_portable`` is true while the SQL would mean the same to PostgreSQL.
    - ``refusal`` is an error that waits for the execution, where a migration may skip the statement.
    """

    formulas: dict[int, tuple[Any, Any]] = field(default_factory=dict)
    is_portable: bool = True
    refusal: DatabaseError | None = None


class OwnExpressions:
    """Reads the expressions with a site's own SQL in one query.

    That SQL may name the query's tables, and those of the ``outer`` query. ``for_sqlite`` is the node that is writing
    SQLite's SQL at the moment, if any.
    """

    for_sqlite: Any = None

    def __init__(
        self, compiler: Any, compilation: Compilation, outer: OwnExpressions | None, query: Any = None
    ) -> None:
        self.compiler = compiler
        self.compilation = compilation
        self.outer = outer
        self._query = query

    @property
    def query(self) -> Any:
        return self._query or self.compiler.query

    def formula_of(self, node: Any) -> Any:
        """Return the formula of a site's node, or None if its SQL is SQLite's."""
        formulas = self.compilation.formulas
        if id(node) not in formulas:
            # Mark the node as being read, in case its SQL names the annotation that contains it.
            formulas[id(node)] = node, None
            try:
                formulas[id(node)] = node, self.read(node) if self._is_for_postgresql(node) else None
            except BaseException:
                del formulas[id(node)]
                raise
        return formulas[id(node)][1]

    def read_within(self, query: Any, nodes: list[Any]) -> None:
        """Read the own expressions within a subquery's columns, whose types the outer query is about to ask for."""
        own = [each for node in nodes if type(node) is not Col for each in walk(node) if is_sites(each)]
        if own and query is not self.query:
            inner = OwnExpressions(self.compiler, self.compilation, self, query)
            token = reader.set(inner)
            try:
                for node in nodes:
                    types.type_of(node)
            finally:
                reader.reset(token)

    def _is_for_postgresql(self, node: Any) -> bool:
        if has_sql_for_sqlite(getattr(node, "source_expression", node).__class__):
            return False
        # The nodes that SQLite's SQL compiles beside its declared operands are SQLite's too.
        return self.for_sqlite is None or any(node == each for each in walk(self.for_sqlite))

    def read(self, node: Any) -> Any:
        """Return the formula for the SQL that any node writes, or None if that is SQLite's."""
        recorder = Recorder(self.compiler, self._is_inlined)
        try:
            sql, params = recorder.write(node)
        except (EmptyResultSet, FullResultSet):
            return None  # the real compiler will raise it again, where Django catches it
        is_only_for_postgresql = has_sql_for_postgresql(node.__class__)
        try:
            with naming(sql, "" if hasattr(node, "params") else type(node).__name__):
                try:
                    return self._formula(sql, params, recorder)
                except OnlyForSqlite as error:
                    if is_only_for_postgresql:
                        raise invalid(str(error) or "PostgreSQL lacks something that as_postgresql() names") from None
                    return None
        except (NotSupportedError, ProgrammingError) as error:
            # Take the SQL for SQLite's if it is that of an index or a constraint, or if the node's as_sql() writes
            # other SQL for the vendor "sqlite".
            if not is_only_for_postgresql and (not self.query.alias_cols or self._sql_for_sqlite(node) != sql):
                return None
            connection = self.compiler.connection
            if not (self.query.alias_cols and is_migrating(connection) and connection.own_statements == []):
                raise
            self.compilation.refusal = error
            return None

    def _sql_for_sqlite(self, node: Any) -> str:
        return Recorder(self.compiler, self._is_inlined, vendor="sqlite").write(node)[0]

    def _is_inlined(self, node: Any) -> bool:
        """Return whether an operand's SQL is read as a part of its parent's text.

        A site's own SQL is, unless it is meant for SQLite. It may be a mere fragment, which cannot be parsed alone.
        """
        if not is_sites(node) or not self._is_for_postgresql(node):
            return False
        sql, params = Recorder(self.compiler, lambda _: False).write(node)
        with naming(sql):
            sql, _ = taken_apart(sql, params)
        if is_marked(sql):
            return False
        try:
            tree, _ = parse_expression(sql, params)
        except (OnlyForSqlite, ProgrammingError):
            return True
        connection = self.compiler.connection
        return not sqlites.names_sqlites([tree], connection, partial(sqlites.is_projects, connection))

    def _formula(self, sql: str, params: Any, recorder: Recorder) -> Any:
        sql, selects = taken_apart(sql, params)
        if is_marked(sql):
            return None
        connection = self.compiler.connection
        is_projects = partial(sqlites.is_projects, connection)
        tree, parsed = parse_expression(sql, params)
        if sqlites.names_sqlites([tree], connection, is_projects):
            raise OnlyForSqlite
        parameters = Parameters(values_of(params, parsed.keys), connection, is_kept=False)
        reading = Reading(connection, self.compiler, parameters, Catalog(connection), read_select, is_projects, True)
        scope = self._with_operands(self._scope(reading), recorder)
        scope.ctes |= as_tables(selects, [tree], parameters, reading)
        with connection.wrap_database_errors:
            found = read(tree, scope)
        return found if isinstance(found, Row) else resolved(found) if kind(found) != "unknown" else _untyped(found)

    # ---- the names that the text can see

    def _scope(self, reading: Reading) -> Scope:
        query = self.query
        outer = None if self.outer is None else self.outer._scope(reading)
        relations = list(_relations(getattr(query, "inner_query", query), reading))
        reading.aliases.update(str(each.alias).lower() for each in relations)
        return Scope(reading, outer, relations, named_values=self._annotation)

    def _annotation(self, name: str) -> Any:
        """Return the selected annotation that ORDER BY would mean by a name, unless it is the one being read."""
        node = self.query.annotation_select.get(name)
        formulas = self.compilation.formulas
        is_open = node is not None and any(formulas.get(id(each), (0, 0))[1] is None for each in walk(node))
        return None if node is None or is_open else _as_operand(node)

    def _with_operands(self, outer: Scope, recorder: Recorder) -> Scope:
        by_table: dict[str | None, list[Column]] = {}
        for (*table, name), node in recorder.operands.items():
            by_table.setdefault(table[0] if table else None, []).append(Column(name, self._operand(node)))
        relations = [Relation(table, table, columns) for table, columns in by_table.items()]
        for each in relations:
            each.is_visible = each.name is None
            outer.reading.aliases.add(str(each.alias).lower())
        scope = outer.inner(relations)
        scope.ctes = {name: self._rows_of(query) for name, query in recorder.queries.items()}
        return scope

    def _operand(self, node: Any) -> Any:
        """Return an operand. A column of a project's own class of field gets the type that it declares."""
        known = with_known_type(node.target, self.compiler.connection) if type(node) is Col else None
        return _as_operand(node) if known is None or known is node.target else plain_column(node.alias, known)

    def _rows_of(self, query: Any) -> Cte:
        """Return one of the ORM's subqueries as a table."""
        query = query.clone()
        query.subquery = True
        query.selects_exactly = not query.combinator
        compiler = query.get_compiler(connection=self.compiler.connection, elide_empty=False)
        sql = compiler.as_sql()
        selected = compiler.select[: compiler.col_count]
        shapes = [shape_of(Column(name_of_column(node, alias), node), compiler) for node, _, alias in selected]
        if query.combinator:
            shapes = [each._replace(is_exact=False) for each in shapes]
        return table_of(sql, shapes)


def name_of_column(node: Any, alias: str | None) -> str:
    """Return the name of a column that the ORM selects."""
    return alias or (str(node.target.column) if isinstance(node, Col) else "?column?")


def _untyped(literal: Any) -> Any:
    """Return a literal as the Value that takes its type from the ORM's expression around it."""
    value = literal.value_now()
    return models.Value(None, UNTYPED) if value is None else literal.typed(TEXT)


def _as_operand(node: Any) -> Any:
    """Return an operand for the reader. Django only guesses the type of SQL for SQLite that declares none."""
    is_guessed = is_sites(node) and types.formula_of(node) is None and is_inferred(node)
    return retyped(node, UNTYPED) if is_guessed else operand(node)


def _is_model(joined: Any) -> bool:
    """Return whether a query reads a real model. A library such as django-cte joins something that resembles one."""
    return isinstance(joined, ModelBase)


def _relations(query: Any, reading: Reading) -> Iterator[Relation]:
    """Yield the tables that a query reads. Its own models describe them, since it may be a migration's."""
    joined = [getattr(getattr(each, "join_field", None), "related_model", None) for each in query.alias_map.values()]
    own = [each._meta.concrete_model for each in (query.model, *joined) if _is_model(each)]
    known = models_by_table([*own, *(parent for each in own for parent in each._meta.get_parent_list())])
    used = {alias: each.table_name for alias, each in query.alias_map.items() if query.alias_refcount.get(alias)}
    if _is_model(query.model) and query.model._meta.db_table not in used.values():
        used = {query.model._meta.db_table: query.model._meta.db_table} | used
    catalog = reading.catalog
    for alias, name in [*used.items(), *((each, each) for each in query.extra_tables if each not in used)]:
        described_by = known.get(key_of(name.strip('"')))
        table = Table(catalog, name.strip('"'), described_by, is_trusted=True) if described_by else None
        if table is None and (catalog.has_model(name) or name in query.extra_tables):
            table = catalog.table(name.strip('"'))
        shown = alias.strip('"')
        if table is None:
            yield OpenRelation(shown, shown)
        else:
            yield TableRelation(shown, alias if query.alias_cols else None, table)


def reading_within(compiler: Any, function: Callable[..., Any], *arguments: Any) -> Any:
    """Call ``function`` while the context variable ``reader`` has the OwnExpressions of the compiler's query.

    A compiler that runs within another on the same connection, as for a subquery, shares the outer one's Compilation.
    """
    outer = reader.get()
    if outer is not None and outer.compiler is compiler:
        return function(*arguments)
    if outer is not None and outer.compiler.connection is compiler.connection:
        compiler.compilation = outer.compilation
    else:
        outer = None
        compiler.compilation = compiler.compilation or Compilation()
    token = reader.set(OwnExpressions(compiler, compiler.compilation, outer))
    try:
        return function(*arguments)
    finally:
        reader.reset(token)

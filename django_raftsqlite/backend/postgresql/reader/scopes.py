"""The names that an expression can see, and the state that is shared while one text is translated (a *reading*)."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from django.db.models.expressions import Col
from django.db.models.sql.constants import INNER, LOUTER
from django.db.models.sql.datastructures import BaseTable

from ....core.sqlite.text import folded, quoted
from ..expressions import types
from . import datatypes
from .errors import OnlyForSqlite, invalid, unsupported
from .nodes import Compiled, Row, Written
from .parameters import Parameters
from .parser import Tree
from .tables import Catalog, Table, key_of, named

_ROWIDS = frozenset(("rowid", "_rowid_", "oid"))
_SYSTEM_COLUMNS = frozenset(("ctid", "xmin", "xmax", "cmin", "cmax", "tableoid"))


def sql_name(name: str) -> str:
    """Return a name for SQL in Django's style."""
    return quoted(name).replace("%", "%%")


class Column(NamedTuple):
    """A column of a table or of a result, and the expression for its value."""

    name: str
    node: Any


def plain_column(alias: Any, column: Any) -> Col:
    node = Col(alias, column, types.column_field(column))
    vars(node)["identity"] = Col, alias, column.column  # Django would tell columns apart by their models
    return node


def _needs_escapes(name: str) -> bool:
    """Return whether Django would quote a name wrongly."""
    return "%" in name or '"' in name.strip('"')


def column_of(alias: str | None, column: Any) -> Any:
    """Return the node for a field's column. Without an alias, it is a part of the table's own definition."""
    if _needs_escapes(column.column):
        column = named(column, sql_name(column.column), null=column.null)
    node = plain_column(sql_name(alias) if alias and _needs_escapes(alias) else alias, column)
    if getattr(column, "is_of_schema", False):
        # SQL for SQLite may have stored these in any spelling, and the column's affinity may have made a number.
        kind = datatypes.kind_of_field(column)
        if kind == "json":
            return Written("pg1_json({0})", datatypes.field_of_value(node), node)
        if kind == "uuid":
            return Written("pg1_parse('uuid', {0})", datatypes.UUID, node)
    return node


class Relation:
    """An item of FROM. ``name`` is what the text calls it, and ``alias`` what our SQL does.

    - ``is_visible`` is false if its columns can be named only as `relation.column`, as for the two sides of USING.
    - ``is_scalar`` marks a function whose name alone also means its only column.
    - ``is_optional`` says that an outer join may leave its columns NULL.
    """

    is_visible = True
    is_scalar = False
    is_optional = False

    def __init__(self, name: str | None, alias: str | None, columns: Sequence[Column] = ()) -> None:
        self.name = name
        self.alias = alias
        self._columns = columns
        self._by_key: dict[str, list[Column]] = {}
        for each in columns:
            self._by_key.setdefault(key_of(each.name), []).append(each)

    def columns(self) -> Sequence[Column]:
        return self._columns

    def find(self, name: str) -> list[Any]:
        """Return the nodes of the columns that have a name."""
        found = self._by_key.get(key_of(name), [])
        return [each.node for each in found if each.name == name] or [each.node for each in found]

    def knows(self, name: str) -> bool:
        """Return whether a column is known without a look at the schema."""
        return key_of(name) in self._by_key


class TableRelation(Relation):
    """A table or a view."""

    def __init__(self, name: str, alias: str | None, table: Table) -> None:
        super().__init__(name, alias)
        self.table = table

    def columns(self) -> Sequence[Column]:
        return [Column(each.column, column_of(self.alias, each)) for each in self.table.fields]

    def find(self, name: str) -> list[Any]:
        column = self.table.field(name)
        return [] if column is None else [column_of(self.alias, column)]

    def knows(self, name: str) -> bool:
        return self.table.declares(name)


class OpenRelation(Relation):
    """Something of which only a library's compiler knows the columns, such as its CTE."""

    def columns(self) -> Sequence[Column]:
        raise OnlyForSqlite


def visible_columns(relations: Sequence[Relation]) -> list[Column]:
    """Return the columns that a star stands for."""
    return [column for each in relations if each.is_visible for column in each.columns()]


def untyped_column(*names: str) -> Any:
    """Return a column that SQLite must find. In double quotes, SQLite would take an unknown name for a string."""
    quoted_names = ("`" + each.replace("`", "``").replace("%", "%%") + "`" for each in names)
    return Compiled((".".join(quoted_names), []), datatypes.UNTYPED)


@dataclass
class Reading:
    """What all scopes of one text share.

    - ``compiler`` writes the SQL of expressions.
    - ``read_select`` reads a subquery, given its tree and the scope around it.
    - ``is_projects`` tells whether the project has registered a function of some name.
    - ``is_embedded`` says that the text is a part of the ORM's query, which may have names that we do not see.
    - ``aliases`` are the names that our SQL has given away, in lower case.
    - ``locks_rows`` is set once a FOR UPDATE has been read.
    """

    connection: Any
    compiler: Any
    parameters: Parameters
    catalog: Catalog
    read_select: Callable[..., Any]
    is_projects: Callable[[str], bool]
    is_embedded: bool = False
    aliases: set[str] = field(default_factory=set)
    locks_rows: bool = False

    def new_alias(self, wanted: str) -> str:
        """Return an alias that no other relation of the statement has, so that SQLite's rules do not matter."""
        base = wanted if re.fullmatch(r"\w+", wanted) else "t"
        alias = base if folded(base) not in self.aliases else f"{base}_{len(self.aliases)}"
        while folded(alias) in self.aliases:
            alias += "_"
        self.aliases.add(folded(alias))
        if not self.is_embedded:
            query = self.compiler.query
            query.alias_map[alias] = BaseTable(alias, alias)
            query.alias_map[alias].join_type = INNER
            query.table_map[alias] = [alias]
        return alias

    def make_nullable(self, relation: Relation) -> None:
        """Tell the compiler that an outer join may leave a relation's columns NULL."""
        relation.is_optional = True
        if not self.is_embedded and relation.alias is not None:
            self.compiler.query.alias_map[relation.alias].join_type = LOUTER


@dataclass
class Scope:
    """The relations, the CTEs and the named windows of one SELECT or write.

    - ``named_values`` gives the ORM's annotation of some name, or None.
    - ``set_calls`` has each call that has moved from the SELECT list to FROM: its outline, and its column there.
    """

    reading: Reading
    outer: Scope | None = None
    relations: list[Relation] = field(default_factory=list)
    ctes: dict[str, Any] = field(default_factory=dict)
    windows: dict[str, Tree] = field(default_factory=dict)
    named_values: Callable[[str], Any] = lambda _: None
    set_calls: list[tuple[list[Any], Any]] = field(default_factory=list)

    def inner(self, relations: Sequence[Relation] = ()) -> Scope:
        return Scope(self.reading, self, list(relations))

    def outwards(self) -> Iterator[Scope]:
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.outer

    def relation(self, name: str) -> Relation | None:
        """Return the nearest relation that the text calls so."""
        key = key_of(name)
        for scope in self.outwards():
            found = [each for each in scope.relations if each.name is not None and key_of(each.name) == key]
            if found:
                return next((each for each in found if each.name == name), found[0])
        return None

    def own_columns(self, name: str) -> list[Any]:
        """Return the columns of this name in this scope's own relations. The schema is asked only if necessary."""
        visible = [each for each in self.relations if each.is_visible]
        asked = [each for each in visible if each.knows(name)] or visible
        return [node for each in asked for node in each.find(name)]

    def column(self, names: list[str]) -> Any:
        """Return the node for `name` or `relation.name`. That may also be a whole row."""
        if len(names) == 3 and names[0] == "public":
            names = names[1:]
        if len(names) > 2:
            raise OnlyForSqlite if names[0] in {"main", "temp"} else invalid(f"{'.'.join(names)} does not exist")
        found = self._qualified(*names) if len(names) == 2 else self._unqualified(names[0])
        if len(found) > 1:
            raise invalid(f'column reference "{names[-1]}" is ambiguous')
        if found:
            return found[0]
        if folded(names[-1]) in _ROWIDS:
            raise OnlyForSqlite
        if names[-1] in _SYSTEM_COLUMNS:
            raise unsupported(f"the system column {names[-1]}")
        if self.reading.is_embedded:
            return untyped_column(*names)
        raise invalid(f'column "{".".join(names)}" does not exist')

    def _qualified(self, table: str, name: str) -> list[Any]:
        relation = self.relation(table)
        if relation is None and self.reading.is_embedded:  # the ORM may join that table later
            known = self.reading.catalog.table(table) if self.reading.catalog.has_model(table) else None
            relation = OpenRelation(table, table) if known is None else TableRelation(table, known.name, known)
        if relation is None:
            raise invalid(f'missing FROM-clause entry for table "{table}"')
        return [_whole_row(relation)] if name == "*" else relation.find(name)

    def _unqualified(self, name: str) -> list[Any]:
        for scope in self.outwards():
            if found := scope.own_columns(name):
                return found
            if (value := scope.named_values(name)) is not None:
                return [value]
            if any(isinstance(each, OpenRelation) for each in scope.relations):
                return []
        relation = self.relation(name)
        if relation is None:
            return []
        return [relation.columns()[0].node if relation.is_scalar else _whole_row(relation)]


def _whole_row(relation: Relation) -> Row:
    columns = relation.columns()
    return Row([each.node for each in columns], [each.name for each in columns], is_optional=relation.is_optional)

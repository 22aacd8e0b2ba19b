"""Takes a query apart into a key, which decides its SQL, and the values that only become parameters."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import date, time, timedelta
from operator import attrgetter
from types import NoneType
from typing import Any, Final
from uuid import UUID

from django.db import models
from django.db.models import lookups
from django.db.models.expressions import Col, CombinedExpression, Star
from django.db.models.fields import related_lookups
from django.db.models.functions import Coalesce
from django.db.models.sql.datastructures import BaseTable, Join
from django.db.models.sql.query import Query
from django.db.models.sql.where import WhereNode

MOST_LISTED_VALUES: Final = 200
"""The most values in an `in` lookup that can have a template.

Each length of the list is another shape. With a longer list, the time goes into converting the values, which a
template does not save.
"""
_SMALL_INTEGERS: Final = range(-(2**15), 2**15)
"""The constants that give a sum no wider type than its column has."""
_SCALARS: Final = (str, int, date, time, timedelta, UUID)
"""The types that a listed lookup may compare with. Decimals and floats are absent: their SQL depends on the digits.
"""

_unlisted_parts: Final = attrgetter(
    *("combinator", "distinct_fields", "explain_info", "external_aliases", "subquery", "_filtered_relations"),
    *("extra", "extra_order_by", "extra_tables"),
)
_options_of_select: Final = attrgetter(
    *("default_cols", "default_ordering", "standard_ordering", "distinct", "max_depth", "select_for_update"),
    *("select_for_update_nowait", "select_for_update_skip_locked", "select_for_no_key_update"),
)


class Unlisted(Exception):
    """A query has a part whose SQL is not known to follow from the shape."""


class Slot:
    """Stands for ``Shape.values[place]`` while a template is recorded."""

    __slots__ = ("place",)

    def __init__(self, place: int) -> None:
        self.place = place


class Converted:
    """A field's new value that has been converted for storing. A field must not convert it again."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value


class Shape:
    """One query, taken apart into what decides its SQL and what only becomes parameters.

    - ``key`` has all that decides the SQL: the model, tables, columns, order and kinds of lookups. Queries with equal
      keys share a template.
    - ``fields`` are the fields that the key names by ``id()``. Whoever keeps the key must keep them alive, or Python
      could give one of those ids to another field.
    - ``values`` are the parameters. A *place* is an index in this list.
    - ``places`` has the places of each lookup's or constant's values, by the id of that node.
    - ``null`` is the place of a None that an UPDATE assigns, if there is one. Any such place serves for all of them.
    - ``compared`` are the fields of lookups, and ``added`` those of sums. Their types are checked only once, when the
      template is recorded.
    """

    __slots__ = ("_compiler", "added", "compared", "fields", "key", "null", "places", "values")

    def __init__(self, compiler: Any, *key: object) -> None:
        self._compiler = compiler
        self.key: list[object] = [compiler.query.model, *key]
        self.values: list[Any] = []
        self.places: dict[int, range] = {}
        self.null: int | None = None
        self.fields: list[Any] = []
        self.compared: list[Any] = []
        self.added: list[Any] = []

    def add_fields(self, fields: Sequence[models.Field[Any, Any]]) -> None:
        self.key.append(tuple(map(id, fields)))
        self.fields += fields

    def _add_column(self, column: Any) -> None:
        if type(column) is not Col:
            raise Unlisted
        self.key += column.alias, id(column.target), id(column.output_field)
        self.fields += column.target, column.output_field

    def _add_values(self, node: object, values: Iterable[Any]) -> None:
        first = len(self.values)
        self.values += values
        self.places[id(node)] = range(first, len(self.values))

    # ---- FROM and WHERE

    def add_rows(self, query: Any) -> None:
        """Add the tables and the conditions of a query."""
        if any(_unlisted_parts(query)) or query.group_by is not None or not query.alias_cols:
            raise Unlisted
        self.key.append(len(query.alias_map))
        table: Any
        for alias, table in query.alias_map.items():
            self.key += alias, table.table_name, query.alias_refcount[alias] > 0, table.join_type
            if type(table) is Join and table.filtered_relation is None:
                self.key += table.parent_alias, id(table.join_field), table.nullable
                self.fields.append(table.join_field)
            elif type(table) is not BaseTable:
                raise Unlisted
        self._add_conditions(query.where)

    def _add_conditions(self, node: Any) -> None:
        node_class = type(node)
        if node_class is WhereNode:
            self.key += node.connector, node.negated, len(node.children)
            for child in node.children:
                self._add_conditions(child)
        elif (add_operand := LOOKUPS.get(node_class)) and not node.bilateral_transforms:
            self._add_column(node.lhs)
            self.key += node_class, add_operand(self, node)
        else:
            raise Unlisted

    def _add_flag(self, lookup: Any) -> object:
        """Add a lookup with True or False, which is a part of its SQL."""
        if type(lookup.rhs) is not bool:
            raise Unlisted
        self._add_values(lookup, ())
        return lookup.rhs

    def _add_scalar(self, lookup: Any) -> object:
        value = lookup.rhs
        if type(value) is bool:
            return self._add_flag(lookup)
        if not isinstance(value, _SCALARS) or (isinstance(value, int) and not -(2**63) <= value < 2**63):
            raise Unlisted
        self._add_parameters(lookup)
        return type(value), value == ""  # the empty text needs no collation

    def _add_list(self, lookup: Any) -> object:
        if type(lookup.rhs) is not list or len(lookup.rhs) > MOST_LISTED_VALUES:
            raise Unlisted
        classes = frozenset(map(type, lookup.rhs))
        if not all(issubclass(each, (*_SCALARS, NoneType)) for each in classes):  # `in` leaves None out
            raise Unlisted
        return classes, self._add_parameters(lookup)

    def _add_parameters(self, lookup: Any) -> int:
        """Let the lookup and its field convert the values, and return their number."""
        _, params = lookup.process_rhs(self._compiler, self._compiler.connection)
        for each in params:
            if not isinstance(each, (str, int)):
                raise Unlisted
        self._add_values(lookup, params)
        self.compared.append(lookup.lhs.output_field)
        return len(params)

    # ---- SELECT

    def add_result(self, query: Query) -> None:
        """Add the columns, the order and the locks of a SELECT, and whether it has a slice."""
        for term in query.order_by:
            if type(term) is not str:
                raise Unlisted
        names, is_deferring = query.deferred_loading
        low = query.low_mark
        high = query.high_mark
        self.key += _options_of_select(query)
        self.key += tuple(query.order_by), tuple(query.select_for_update_of), _frozen(query.select_related)
        self.key += frozenset(names), is_deferring, low == 0, high is None, high == low + 1
        self.key += tuple(query.values_select), len(query.select), len(query.annotations)
        for column in query.select:
            self._add_column(column)
        if (selected := query.selected) is not None:
            if not {int, str}.issuperset(map(type, selected.values())):
                raise Unlisted
            self.key.append(tuple(selected.items()))
        for name, node in query.annotations.items():
            self.key += name, name in query.annotation_select, type(node)
            self._add_annotation(node)

    def _add_annotation(self, node: Any) -> None:
        """Add a column under another name, or what ``count()`` or ``exists()`` selects."""
        if type(node) is models.Count and counts_rows(node):
            return
        if type(node) is models.Value and type(node.value) is int and node.value == 1:
            self._add_constant(node)
        else:
            self._add_column(node)

    def _add_constant(self, node: Any) -> None:
        if type(node.value) is not int or node.value not in _SMALL_INTEGERS:
            raise Unlisted
        if type(node.output_field) is not models.IntegerField:
            raise Unlisted
        self._add_values(node, (node.value,))

    # ---- SET

    def add_stored(self, value: Any) -> None:
        """Add a value that its field has converted for storing."""
        if hasattr(value, "as_sql"):
            raise Unlisted
        self.values.append(value)

    def add_assigned(self, value: Any) -> None:
        """Add an UPDATE's converted value. The key says whether it is None, for which Django may write NULL."""
        self.key.append(value is None)
        if value is None:
            self.null = len(self.values)
        self.add_stored(value)

    def add_assigned_sum(self, field: Any, node: Any) -> None:
        """Add a field's new value that is a sum or a difference of integers, such as ``Coalesce(F("n"), 0) - 1``."""
        self.added.append(field)
        self._add_sum(node)

    def _add_sum(self, node: Any) -> None:
        node_class = type(node)
        self.key.append(node_class)
        if node_class is models.Value:
            self._add_constant(node)
        elif node_class is Col:
            self._add_column(node)
            self.added.append(node.output_field)
        elif _is_sum(node):
            operands = node.get_source_expressions()
            self.key += getattr(node, "connector", None), len(operands)
            for each in operands:
                self._add_sum(each)
        else:
            raise Unlisted


def counts_rows(count: Any) -> bool:
    """Return whether a Count is a plain `COUNT(*)`."""
    has_options = count.distinct or count.filter or count.extra or "output_field" in count._constructor_args[1]
    return type(count.source_expressions[0]) is Star and not has_options


def _is_sum(node: Any) -> bool:
    """Return whether a node adds, subtracts or replaces NULL, and has no declared type or other option."""
    kind = type(node)
    if kind is Coalesce:
        return not node._constructor_args[1]
    is_combined = kind is CombinedExpression and node.connector in {"+", "-"}
    return is_combined and len(node._constructor_args[0]) == 3 and not node._constructor_args[1]


def _frozen(related: Any) -> object:
    """Return the relations of ``select_related()`` as a key."""
    return related if type(related) is bool else tuple([(name, _frozen(each)) for name, each in related.items()])


_COMPARISONS: Final[tuple[type, ...]] = tuple(
    getattr(module, name)
    for module, names in (
        (lookups, "Exact GreaterThan GreaterThanOrEqual LessThan LessThanOrEqual IntegerFieldExact"),
        (lookups, "IntegerGreaterThan IntegerGreaterThanOrEqual IntegerLessThan IntegerLessThanOrEqual"),
        (related_lookups, "RelatedExact RelatedGreaterThan RelatedGreaterThanOrEqual"),
        (related_lookups, "RelatedLessThan RelatedLessThanOrEqual"),
    )
    for name in names.split()
)
LOOKUPS: Final[dict[type, Callable[[Shape, Any], object]]] = {
    **dict.fromkeys(_COMPARISONS, Shape._add_scalar),
    **dict.fromkeys((lookups.In, related_lookups.RelatedIn, lookups.Range), Shape._add_list),
    **dict.fromkeys((lookups.IsNull, related_lookups.RelatedIsNull), Shape._add_flag),
}
"""The listed lookups, each with the method that adds its right side to a shape, and returns its part of the key."""

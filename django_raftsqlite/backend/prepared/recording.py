"""Makes the template of a shape, by compiling one of its queries with a slot in the place of each value.

The slots come out among the compiled parameters, and so show where each value goes. Any other parameter is a value
that the shape does not know, and that a later query could not supply. Such a shape gets no template.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, cast

from django.db import models
from django.db.models.expressions import Col, Ref
from django.db.models.sql.compiler import PositionRef
from django.db.models.sql.datastructures import Join

from ..compiler import Parameters, has_own_placeholder
from .patches import has_stock_operations, is_stock
from .shapes import Shape, Slot, Unlisted, counts_rows
from .templates import Converter, Entry, Models, Result, Sql, Template

_COMPARED_KINDS: Final = frozenset(
    ("integer", "text", "uuid", "boolean", "date", "time", "datetime", "timestamp", "duration")
)
"""The kinds of columns for which a lookup has the same SQL with any value."""


class Recording:
    """One compilation of a query with slots in place of its values.

    ``_order`` collects the terms of ORDER BY, which Django resolves only while it compiles.
    """

    def __init__(self, compiler: Any, shape: Shape) -> None:
        self._compiler = compiler
        self._shape = shape
        self._compile: Callable[[Any], Sql] = compiler.compile
        self._get_order_by: Callable[[], list[Any]] = compiler.get_order_by
        self._order: list[Any] = []

    def entry(self, write: Callable[[], Sql], limits: str) -> Entry:
        """Return the shape's entry, which has no template if the SQL may depend on more than the shape.

        ``write`` compiles the query. ``limits`` is the query's LIMIT and OFFSET clause, or empty.
        """
        try:
            self._check_fields()
            template = self._template(*self._with_slots(write), limits)
        except Unlisted:
            template = None
        query = self._compiler.query
        involved = {query.model, *(each.join_field.related_model for each in _joins(query))}
        is_fixed = template is not None and (template.result is None or all(map(_has_fixed_columns, involved)))
        return Entry(template if is_fixed else None, Models(involved), self._shape.fields)

    def _check_fields(self) -> None:
        shape = self._shape
        if not has_stock_operations(self._compiler.connection):
            raise Unlisted
        if not all(self._compiler.kind_of_field(each) in _COMPARED_KINDS for each in shape.compared):
            raise Unlisted
        if not all(self._compiler.kind_of_field(each) == "integer" for each in shape.added):
            raise Unlisted

    def _with_slots(self, write: Callable[[], Sql]) -> Sql:
        attributes = vars(self._compiler)
        try:
            attributes.update(compile=self._compile_node, get_order_by=self._note_order, is_recording=True)
            return write()
        finally:
            for name in ("compile", "get_order_by", "is_recording"):
                attributes.pop(name, None)

    def _compile_node(self, node: Any) -> Sql:
        sql, params = self._compile(node)
        places = getattr(node, "places_in_shape", None) or self._shape.places.get(id(node))
        if places is None:
            return sql, params
        if list(params) != [self._shape.values[each] for each in places]:
            raise Unlisted
        return sql, Parameters(map(Slot, places))

    def _note_order(self) -> list[Any]:
        order = self._get_order_by()
        self._order = [term for term, _ in order]
        return order

    def _template(self, sql: str, params: Sequence[Any], limits: str) -> Template:
        compiler = self._compiler
        if not all(map(_has_stock_condition, _joins(compiler.query))) or not all(map(_sorts_by_column, self._order)):
            raise Unlisted
        before, _, ending = sql.rpartition(f" {limits}") if limits else (sql, "", "")
        result = None if compiler.select is None else _result_of(compiler)
        return Template(before, ending, self._places(params), result)

    def _places(self, params: Sequence[Any]) -> list[int]:
        """Return, for each compiled parameter, the index of its value in ``Shape.values``.

        Raise Unlisted if a parameter is not one of the shape's values. Raise it too if a value is not among the
        parameters: Django may have written that value into the SQL, where a later query could not replace it. An
        UPDATE's None is exempt, since the key says that the value is None.
        """
        null = self._shape.null
        if not all(type(each) is Slot or (each is None and null is not None) for each in params):
            raise Unlisted
        places = [null if each is None else each.place for each in params]
        values = enumerate(self._shape.values)
        if not {place for place, value in values if value is not None or null is None} <= set(places):
            raise Unlisted
        return cast("list[int]", places)


def with_known_constants(node: Any, shape: Shape) -> Any:
    """Return a copy of a sum in which each constant carries its place in the shape as an attribute.

    ``Shape.places`` finds a node by its id, which fails once Django has copied the node. An attribute survives that.
    """
    copy = node.copy()
    if type(node) is models.Value:
        copy.places_in_shape = shape.places[id(node)]
    else:
        copy.set_source_expressions([with_known_constants(each, shape) for each in node.get_source_expressions()])
    return copy


def refuse_own_placeholders(fields: Sequence[Any]) -> None:
    """Raise Unlisted if one of the fields that a write sets has its own SQL around a value."""
    if any(map(has_own_placeholder, fields)):
        raise Unlisted


def _joins(query: Any) -> Iterator[Any]:
    return (each for each in query.alias_map.values() if isinstance(each, Join))


def _has_stock_condition(join: Any) -> bool:
    """Return whether a join only equates its columns. A library may add a condition, such as the present tenant."""
    relation = join.join_field
    fields = relation, getattr(relation, "field", relation)
    methods = (getattr(type(each), "get_extra_restriction", None) for each in fields)
    return type(join) is Join and all(map(is_stock, methods))


def _has_fixed_columns(model: Any) -> bool:
    """Return whether a model's fields and ``Meta.ordering`` always resolve to the same columns.

    A library's field or expression may choose its column by the active language, for example.
    """
    meta = model._meta
    terms = (each.expression if type(each) is models.OrderBy else each for each in meta.ordering or ())
    has_plain_order = all(type(vars(each)["name"] if type(each) is models.F else each) is str for each in terms)
    classes: set[Any] = set(map(type, meta.fields))
    return has_plain_order and all(is_stock(each.get_col) for each in classes)


def _sorts_by_column(term: Any) -> bool:
    node = term.expression
    if type(node) in {Ref, PositionRef}:
        (node,) = node.get_source_expressions()
    return type(term) is models.OrderBy and type(node) is Col


def _result_of(compiler: Any) -> Result:
    nodes = [node for node, _, _ in compiler.select]
    columns = [each for each in nodes if type(each) is Col]
    if not all(
        type(each) in {Col, models.Value} or (type(each) is models.Count and counts_rows(each)) for each in nodes
    ):
        raise Unlisted
    fields = {type(field) for each in columns for field in (each.target, each.output_field)}
    if not all(is_stock(each.select_format) for each in fields):
        raise Unlisted
    has_usual_converters = len(columns) == len(nodes) and all(is_stock(each.get_db_converters) for each in fields)
    return Result(
        compiler.select,
        compiler.klass_info,
        compiler.annotation_col_map,
        compiler.col_count,
        compiler.has_extra_select,
        _converters_of(compiler, nodes[: compiler.col_count]) if has_usual_converters else None,
    )


def _converters_of(compiler: Any, columns: list[Col]) -> list[Converter]:
    found = []
    for place, (functions, column) in compiler.get_converters(columns).items():
        for function in functions:
            owner = getattr(function, "__self__", None)
            name = getattr(function, "__name__", "")
            if owner is None or getattr(owner, name, None) != function:
                found.append(Converter(place, column, function))
            else:
                found.append(
                    Converter(place, column, None, None if owner is compiler.connection.ops else owner, name)
                )
    return found

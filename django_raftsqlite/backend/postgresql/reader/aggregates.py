"""The aggregates and the window functions. The first argument of each builder is the call's :class:`Group`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from django.db import DataError, models
from django.db.models import functions
from django.db.models.expressions import OrderByList, Star

from . import containers, datatypes
from .containers import call
from .conversions import canonical, cast, converted, resolved, unified
from .datatypes import BIGINT, BOOLEAN, FLOAT, INTEGER, JSON, JSONB, TEXT, UNTYPED, field_of_value, kind_of_field
from .errors import invalid, unsupported
from .nodes import Compiled, Row, Volatile, Written, all_of, kind, refuse_months, repeatable, retyped, typed
from .parameters import integer_of
from .signatures import Signatures


class Frame(Compiled):
    """The frame of a window. ``start`` is positive if the frame begins after the current row."""

    start = 0


class Over(NamedTuple):
    """What follows OVER."""

    partition: Sequence[Any] = ()
    order: Sequence[Any] = ()
    frame: Frame | None = None


class Group(NamedTuple):
    """A call's DISTINCT, ORDER BY, FILTER and OVER, which say what rows an aggregate or a window function takes."""

    is_distinct: bool = False
    order: Sequence[Any] = ()
    condition: Any = None
    over: Over | None = None

    def of(self, aggregate: Any, field: Any = None) -> Any:
        """Apply DISTINCT and OVER to one of Django's aggregates. Without ``field``, its operands decide its type."""
        aggregate.distinct = self.is_distinct
        aggregate.output_field = field or typed(aggregate).output_field
        return self.in_window(aggregate)

    def django(self, function: Any, *nodes: Any, **options: Any) -> Any:
        """Return an instance of ``function``, one of Django's aggregate classes, with this group's FILTER."""
        return function(*nodes, filter=self.condition and all_of([self.condition]), **options)

    def named(self, function: str, field: Any, *nodes: Any) -> Any:
        """Return an aggregate such as "ARRAY_AGG", which ``collecting`` translates by the name of its function.

        It is a plain ``Aggregate``, because Django's classes for these functions need psycopg.
        """
        aggregate = self.django(models.Aggregate, *nodes)
        aggregate.function = aggregate.name = function
        aggregate.order_by = OrderByList(*self.order) if self.order else None
        return self.of(aggregate, field)

    def in_window(self, function: Any) -> Any:
        if self.over is None:
            return function
        frame: Any
        partition, order, frame = self.over
        return models.Window(function, list(partition) or None, list(order) or None, frame, function.output_field)


# ---- aggregates


def _count(group: Group, node: Any = None) -> Any:
    if isinstance(node, Row):
        if group.is_distinct:
            return _count(group, containers.json_array(node.operands, JSONB))
        if node.is_of_table:
            raise unsupported("count() of a whole row, unlike count(*) or that of a column,")
        node = None
    if node is None:
        node = models.Value(1) if group.condition else Star()
    return group.of(group.django(models.Count, resolved(node)), BIGINT)


def _simple(function: Any, **options: Any) -> Callable[..., Any]:
    return lambda group, node: group.of(group.django(function, node, **options))


def _total(function: Any) -> Signatures:
    """Return the signatures of sum() or avg(). For a value of an unknown type, SQLite's own aggregate is called."""

    def build(group: Group, node: Any) -> Any:
        if kind(node) == "other":
            return of_the_project(function.function, group, [node])
        refuse_months([node])
        if kind(node) == "time":
            node = cast(node, datatypes.DURATION)
        if kind(node) not in {"integer", "numeric", "float", "duration"}:
            raise invalid(f"function {function.function.lower()}({datatypes.shown(kind(node))}) does not exist")
        return group.of(group.django(function, node))

    return {"any": build}


def _extreme(function: Any) -> Signatures:
    def build(group: Group, node: Any) -> Any:
        node = resolved(node)
        return group._replace(is_distinct=False).of(group.django(function, node), field_of_value(node))

    return {"any": build}


def _spread(function: Any, *, is_sample: bool) -> Signatures:
    return {"number": _simple(function, sample=is_sample)}


def _array(group: Group, node: Any) -> Any:
    field = field_of_value(node := resolved(node))
    return group.named("ARRAY_AGG", field if kind_of_field(field) == "array" else datatypes.array_of(field), node)


def _json(field: Any, group: Group, node: Any) -> Any:
    if group.is_distinct:
        value = containers.json_value(node, field) if isinstance(node, Row) else node
        value = canonical(value) if kind(value) == "json" else resolved(value)
        return retyped(group.named("JSONB_AGG", JSONB, value), field)
    # The value is converted to JSON here. Its field then tells the aggregate not to convert it again.
    value = Written("json_quote({0})", JSONB, containers.embedded(node, field))
    return retyped(group.named("JSONB_AGG", JSONB, value), field)


def _json_object(field: Any, group: Group, key: Any, value: Any) -> Any:
    pairs = of_the_project("json_group_object", group, [containers.json_key(key), containers.embedded(value, field)])
    found = Written("nullif({0}, '{{}}')", JSON, pairs)
    return found if field is JSON else canonical(found)


def _sorted_values(group: Group, convert: Callable[[Any], Any]) -> tuple[Any, Any]:
    """Return the array of the values of WITHIN GROUP, without NULL, and the number of those values."""
    if len(group.order) != 1 or group.over is not None:
        raise invalid("a percentile needs WITHIN GROUP (ORDER BY one value), and takes no OVER")
    value = repeatable(convert(group.order[0].expression), "a percentile")
    known = Written("({0} NOTNULL)", BOOLEAN, value)
    rows = group._replace(condition=all_of([each for each in (group.condition, known) if each is not None]))
    return _array(rows, value), _count(rows._replace(order=()))


def _continuous(group: Group, fraction: Any) -> Any:
    if any(kind(each.expression) == "duration" for each in group.order):
        raise unsupported("percentile_cont() of intervals, unlike that of their extract(epoch ...),")
    values, _ = _sorted_values(group, lambda node: converted(node, FLOAT))
    return call("pg3_percentile_cont", FLOAT, values, fraction)


def _discrete(group: Group, fraction: Any) -> Any:
    values, count = _sorted_values(group, resolved)
    return _chosen(group, values, call("pg3_percentile_place", INTEGER, count, fraction))


def _mode(group: Group) -> Any:
    values, _ = _sorted_values(group, resolved)
    return _chosen(group, values, call("pg3_mode_place", INTEGER, values))


def _chosen(group: Group, values: Any, place: Any) -> Any:
    """Return the element at ``place`` in ``values``, the sorted array of the values of WITHIN GROUP."""
    field = field_of_value(group.order[0].expression)
    if field is datatypes.NUMERIC or kind_of_field(field) in {"array", "json"}:
        raise unsupported("percentile_disc() or mode() of arrays, of JSON, or of decimals whose places vary,")
    return containers.element_of(Written("({0} ->> {1})", UNTYPED, values, place), field)


def _named(function: str, field: Any = None) -> Callable[..., Any]:
    return lambda group, *nodes: group.named(function, field or field_of_value(nodes[0]), *nodes)


AGGREGATES: Final[dict[str, Signatures]] = {
    "count": {"": _count, "any": _count},
    "sum": _total(models.Sum),
    "avg": _total(models.Avg),
    "min": _extreme(models.Min),
    "max": _extreme(models.Max),
    **dict.fromkeys(("stddev", "stddev_samp"), _spread(models.StdDev, is_sample=True)),
    **dict.fromkeys(("variance", "var_samp"), _spread(models.Variance, is_sample=True)),
    "stddev_pop": _spread(models.StdDev, is_sample=False),
    "var_pop": _spread(models.Variance, is_sample=False),
    "bool_and": {"boolean": _named("BOOL_AND")},
    "every": {"boolean": _named("BOOL_AND")},
    "bool_or": {"boolean": _named("BOOL_OR")},
    **{name: {"integer": _named(name.upper())} for name in ("bit_and", "bit_or")},
    "string_agg": {"text text": _named("STRING_AGG", TEXT)},
    "array_agg": {"any": _array},
    "jsonb_agg": {"any": partial(_json, datatypes.BUILT_JSONB)},
    "json_agg": {"any": partial(_json, JSON)},
    "jsonb_object_agg": {"any any": partial(_json_object, JSONB)},
    "json_object_agg": {"any any": partial(_json_object, JSON)},
    "percentile_cont": {"float": _continuous},
    "percentile_disc": {"float": _discrete},
    "mode": {"": _mode},
}
WITHIN_GROUP: Final = frozenset(("percentile_cont", "percentile_disc", "mode"))

# ---- window functions


def _ranking(function: Any, field: Any) -> Signatures:
    return {"": lambda group: group.in_window(function(output_field=field))}


def _positive(node: Any, function: str) -> int:
    number = integer_of(node, f"a count in {function}()")
    if number is None:
        raise unsupported(f"NULL as the count of {function}()")
    if number <= 0:
        raise DataError(f"argument of {function} must be greater than zero")
    return number


def _tile(group: Group, count: Any) -> Any:
    return group.in_window(functions.Ntile(_positive(count, "ntile"), output_field=INTEGER))


def _neighbour(name: str) -> Signatures:
    def build(group: Group, value: Any, offset: Any = None, *default: Any) -> Any:
        rows = 1 if offset is None else integer_of(offset, f"the offset of {name}()")
        if rows is None:
            raise unsupported(f"NULL as the offset of {name}()")
        (value, *otherwise), field = unified([value, *default], name)
        function = (functions.Lag if (name == "lag") == (rows >= 0) else functions.Lead)(value, output_field=field)
        function.source_expressions = [value, models.Value(abs(rows)), *otherwise]
        return group.in_window(function)

    return dict.fromkeys(("any", "any integer", "any integer any"), build)


def _value_in_frame(function: Any, group: Group, value: Any, *place: Any) -> Any:
    value = resolved(value)
    places = (_positive(each, "nth_value") for each in place)
    return group.in_window(function(value, *places, output_field=field_of_value(value)))


WINDOW_FUNCTIONS: Final[dict[str, Signatures]] = {
    "row_number": _ranking(functions.RowNumber, BIGINT),
    "rank": _ranking(functions.Rank, BIGINT),
    "dense_rank": _ranking(functions.DenseRank, BIGINT),
    "percent_rank": _ranking(functions.PercentRank, FLOAT),
    "cume_dist": _ranking(functions.CumeDist, FLOAT),
    "ntile": {"integer": _tile},
    "lag": _neighbour("lag"),
    "lead": _neighbour("lead"),
    "first_value": {"any": partial(_value_in_frame, functions.FirstValue)},
    "last_value": {"any": partial(_value_in_frame, functions.LastValue)},
    "nth_value": {"any integer": partial(_value_in_frame, functions.NthValue)},
}


def of_the_project(name: str, group: Group, nodes: Sequence[Any]) -> Any:
    """Return a call that SQLite gets as it is written. It may be of a function, an aggregate or a window function."""
    operands = [*map(resolved, nodes)]
    text = "DISTINCT " * group.is_distinct + ", ".join(f"{{{place}}}" for place in range(len(operands)))
    if group.order:
        text += f" {{{len(operands)}}}"
        operands.append(OrderByList(*group.order))
    text = f"{name}({text})"
    if group.condition is not None:
        text += f" FILTER (WHERE {{{len(operands)}}})"
        operands.append(group.condition)
    found = Volatile(text, UNTYPED, *operands)
    found.window_compatible = True
    if name in {"SUM", "AVG", "json_group_object"} and group.over is None:
        vars(found)["contains_aggregate"] = True
    return group.in_window(found)

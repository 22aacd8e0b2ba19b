"""PostgreSQL's casts, and its rules for values of different types (https://www.postgresql.org/docs/15/typeconv.html).

This module decides whether a conversion is allowed. The ORM's ``Cast`` does the work.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from django.db import models
from django.db.models.functions import Cast

from ..assignment import assigned_expression
from ..containers import element_field, element_type
from ..expressions import search, types
from ..expressions.by_value import by_value
from ..expressions.types import MOMENTS, NUMBERS, type_of
from . import datatypes
from .datatypes import JSON, JSONB, TEXT, UNTYPED, field_of_value, kind_of_field, shown
from .errors import invalid, unsupported
from .nodes import Node, Written, kind, operand, retyped

_CASTS: Final = {
    *((source, target) for family in (NUMBERS, MOMENTS) for source in family for target in family),
    *(("integer", "boolean"), ("boolean", "integer"), ("time", "duration"), ("duration", "time")),
    *(("datetime", "time"), ("timestamp", "time")),
    *(("json", target) for target in (*NUMBERS, "boolean")),
}
"""The pairs of different kinds between which PostgreSQL can cast. It also casts anything from and to text."""


class SearchCast(Node):
    """A value as a `tsvector` or a `tsquery`."""

    def __init__(self, node: Any, field: Any) -> None:
        super().__init__(field)
        self.operands = [node]

    def as_sql(self, compiler: Any, connection: Any) -> Any:  # noqa: ARG002 - Django's signature
        return search.cast(self.operands[0], compiler, self.output_field.name)


def resolved(node: Any, field: Any = TEXT) -> Any:
    """Return a node as a value. A literal without a type gets that of the field."""
    return node.typed(field) if kind(node) == "unknown" else operand(node)


def converts(source: str, target: str) -> bool:
    """Return whether PostgreSQL converts a kind to another without a cast. SQL of an unknown type may be anything."""
    if source in {target, "unknown"} or "other" in {source, target}:
        return source not in {"row", "months"}
    families = (family for family in (NUMBERS, MOMENTS) if source in family and target in family)
    return any(family.index(source) < family.index(target) or target == "timestamp" for family in families)


def common_field(nodes: Sequence[Any], context: str) -> Any:
    """Return the type that the branches of a CASE, the parts of a union and the like are converted to."""
    fields = [field_of_value(each) for each in nodes if _checked_kind(each) not in {"unknown", "other"}]
    if not fields:
        return UNTYPED if "other" in map(kind, nodes) else TEXT
    if "other" in map(kind, nodes) and all(kind_of_field(each) in NUMBERS for each in fields):
        return UNTYPED  # a cast might round that value
    if all(kind_of_field(each) == "array" for each in fields):
        return datatypes.array_of(_common([each.base_field for each in fields], context, pads=True))
    found = _common(fields, context)
    is_uncertain = kind_of_field(found) == "numeric" and len(fields) < len(nodes)
    return datatypes.NUMERIC if is_uncertain else found


def _checked_kind(node: Any) -> str:
    if (found := kind(node)) in {"row", "months"}:
        node.as_sql(None, None)  # which refuses it
    return found


def _common(fields: list[Any], context: str, *, pads: bool = False) -> Any:
    """Return the common type of some fields.

    ``pads`` is for the elements of arrays: decimals with 1 and with 3 places then give 3 places. Without it, they
    give a `numeric` whose places vary.
    """
    kinds = list(dict.fromkeys(map(kind_of_field, fields)))
    if len(kinds) > 1 and not ({*kinds} <= {*NUMBERS} or {*kinds} <= {*MOMENTS}):
        raise invalid(f"{context} types {shown(kinds[0])} and {shown(kinds[-1])} cannot be matched")
    if all(each is fields[0] for each in fields):
        return fields[0]
    found = [types.type_of_field(each) for each in fields]
    common = types.common_type(found)
    if pads and common.kind == "numeric" and None not in (places := [each.places for each in found]):
        return datatypes.numeric(max(each or 0 for each in places))
    return datatypes.field_for(common)


def converted(node: Any, field: Any) -> Any:
    """Convert a node to the kind of a field. A number that has that kind already keeps its size and its places."""
    source = kind(node)
    target = kind_of_field(field)
    if source == "unknown":
        return node.typed(datatypes.NUMERIC if target == "numeric" else field)
    if target == "other" and not isinstance(field, datatypes.SearchType):
        return operand(node)
    if source == target and target not in {"array", "json", "other"}:
        return operand(node)
    return _cast(operand(node), datatypes.NUMERIC if target == "numeric" else field)


def unified(nodes: Sequence[Any], context: str) -> tuple[list[Any], Any]:
    """Return nodes in their common type, and that type."""
    field = common_field(nodes, context)
    found = [converted(each, field) for each in nodes]
    if kind_of_field(field) == "numeric":  # NULL has no places, and a literal's are known only now
        places = {type_of(each).places for each in found if getattr(each, "sql", ("",))[0] != "NULL"}
        field = datatypes.numeric(places.pop() if len(places) == 1 else None)
        found = [each if getattr(each, "sql", ("",))[0] != "NULL" else models.Value(None, field) for each in found]
    return found, field


def cast(node: Any, field: Any) -> Any:
    """Return what `node::type` means. The field may have a length, or digits and places."""
    source = _checked_kind(node)
    target = kind_of_field(field)
    if isinstance(column := getattr(node, "target", None), datatypes.UnlistedType) and target != "text":
        raise unsupported(f"a cast from the type {column.declared_type}")
    if source == "unknown":
        node = node.typed(_without_limits(field))
    elif not (source == target or (source, target) in _CASTS or {source, target} & {"text", "other"}):
        raise invalid(f"cannot cast type {shown(source)} to {shown(target)}")
    return _cast(operand(node), field)


def _without_limits(field: Any) -> Any:
    if isinstance(field, models.DecimalField):
        return datatypes.NUMERIC
    return TEXT if isinstance(field, models.CharField) else datatypes.FLOAT if field is datatypes.REAL else field


def _cast(node: Any, field: Any) -> Any:
    source = kind(node)
    target = kind_of_field(field)
    present = field_of_value(node)
    if present is field or (source == target == "numeric" and field is datatypes.NUMERIC):
        return node
    if isinstance(field, datatypes.SearchType):
        return SearchCast(node, field)
    if field is datatypes.REAL:
        return Written("pg1_real({0})", field, _cast(node, datatypes.FLOAT))
    if "json" in {source, target} or source == target == "array":
        return _cast_of_container(node, present, field)
    return _cast_of_scalar(node, field)


def _cast_of_scalar(node: Any, field: Any) -> Any:
    source = kind(node)
    target = kind_of_field(field)
    if (source, target) in _TEMPLATES:
        return Written(_TEMPLATES[source, target], field, node)
    if source == "other" and target not in {*NUMBERS, "text"}:
        return retyped(node, field)
    return Cast(node, datatypes.numeric(0) if source == "integer" and field is datatypes.NUMERIC else field)


_TEMPLATES: Final = {
    ("datetime", "timestamp"): "{0}",  # both are stored in the connection's zone
    ("boolean", "integer"): "({0} + 0)",  # the driver would take a bare column for a boolean
    ("text", "timestamp"): "pg3_timestamp({0})",
    ("text", "duration"): "pg3_interval({0})",
}
"""The casts that the ORM lacks, or leaves to its converters."""


def _cast_of_container(node: Any, present: Any, field: Any) -> Any:
    if kind_of_field(field) == "array":
        old, new = (kind_of_field(element_field(each)) for each in (present, field))
        has_limits = element_type(field) != element_type(field, limits=False)
        if old == new == "numeric" and not has_limits:
            return node if field.base_field is datatypes.NUMERIC else retyped(node, field)
        if old == "integer" and field.base_field is datatypes.NUMERIC:
            field = datatypes.array_of(datatypes.numeric(0))
        return Cast(node, field)
    if present is JSON and kind_of_field(field) == "text":
        raise unsupported("the text of the type json, which keeps its spaces on PostgreSQL, (use jsonb)")
    if present is datatypes.BUILT_JSONB and kind_of_field(field) == "text":
        return _cast(Cast(retyped(node, JSONB), TEXT), field)
    if kind_of_field(field) == "json":
        is_right = present is JSONB or (present, field) == (datatypes.BUILT_JSONB, JSON)
        return retyped(node, field) if is_right else Written("pg1_json({0})", field, node)
    return Cast(canonical(node), field)


_STORED_AS: Final = {
    "uuid": "text",
    "json": "text",
    "array": "text",
    "inet": "text",
    "duration": "integer",
    "boolean": "integer",
}
"""The kinds for which SQLite has no type of its own, each with the kind that it is stored as."""


def adopted(node: Any, field: Any) -> Any:
    """Give a column without a model the type of ``field``, if SQLite stores that type in such a column.

    For example, CREATE TABLE AS declares a column of UUIDs as text. When that column is compared with a UUID, it is
    read as a UUID. Any other node is returned unchanged.
    """
    target = kind_of_field(field)
    if not getattr(getattr(node, "target", None), "is_of_schema", False) or _STORED_AS.get(target) != kind(node):
        return node
    if target == "array":
        return Cast(retyped(node, UNTYPED), field)
    return retyped(node, field) if kind(node) == "integer" else _cast(node, JSONB if target == "json" else field)


def canonical(node: Any) -> Any:
    """Return any JSON, or a literal, as `jsonb`."""
    return converted(node, JSONB)


def as_text(node: Any) -> Any:
    """Return the text of any value, as its cast gives it."""
    return resolved(node) if kind(node) in {"text", "unknown"} else cast(node, TEXT)


def equality_key(node: Any, field: Any) -> Any:
    """Convert a node to the field's type, in a form for which SQLite's equality agrees with PostgreSQL's."""
    return by_value(converted(node, JSONB if kind_of_field(field) == "json" else field))


def condition(node: Any, context: str) -> Any:
    """Return a node that must be a boolean."""
    found = kind(node)
    if found == "integer" and type(node) is models.Value and node.value in {0, 1}:  # as in SQLite's `WHERE 1`
        return Written(f"({node.value:d})", datatypes.BOOLEAN)
    if found not in {"boolean", "unknown", "other"}:
        raise invalid(f"argument of {context} must be type boolean, not type {shown(found)}")
    return node if found == "boolean" else converted(node, datatypes.BOOLEAN)


def assignment(node: Any, column: Any) -> Any:
    """Return a node as the value of a column: converted as PostgreSQL does on assignment, and within its limits."""
    field = types.column_field(column)
    node = adopted(node, field)
    source = _checked_kind(node)
    target = kind_of_field(field)
    is_allowed = target == "text" or converts(source, target) or (source, target) in _CASTS
    needs_cast = (source, target) in _CASTS and not {source, target}.isdisjoint(("boolean", "json"))
    if needs_cast or not is_allowed:
        mismatch = f"is of type {shown(target)} but expression is of type {shown(source)}"
        raise invalid(f'column "{column.column}" {mismatch}')
    if name := search.search_type(field):
        return converted(node, datatypes.NAMED[name])
    if source in {"unknown", "other"} and target != "other":
        node = converted(node, _without_limits(field))
    elif target in {"json", "timestamp"}:
        node = converted(node, JSONB if target == "json" else field)
    elif target == "text":
        node = as_text(node)
    node = assigned_expression(column, resolved(node))
    if may_become_number(column):
        return Written("pg3_uuid_text({0})" if target == "uuid" else "pg3_json_intact({0})", TEXT, node)
    return node


def may_become_number(column: Any) -> bool:
    """Return whether a column holds texts, but has a declared type for which SQLite would store '123' as a number."""
    return getattr(column, "declared_type", None) in {"uuid", "json", "jsonb"}

"""How the translations learn what a site's own SQL means, and what Django itself says of such a node.

A *formula* is the same value in Django's expressions. ``reader.own_expressions`` finds it.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

from django.core.exceptions import FieldError
from django.db import models

from ....core.common.authorship import is_djangos

reader: ContextVar[Any] = ContextVar("the reader of the running compiler's own expressions", default=None)


def read_formula(node: Any) -> Any:
    """Return the formula of a site's node in the PostgreSQL setup, or None if its SQL is SQLite's."""
    present = reader.get()
    return None if present is None else present.formula_of(node)


def djangos_field(node: Any) -> Any:
    """Return a node's ``output_field``, by which Django prepares the constants of a lookup, or None."""
    try:
        return node.output_field
    except (AttributeError, FieldError):
        return None


def is_inferred(node: Any) -> bool:
    """Return whether a node declares no type. Django then takes that of its operands."""
    field = djangos_field(node)
    operands = node.get_source_expressions() if hasattr(node, "get_source_expressions") else ()
    return field is None or type(field) is models.Field or any(field is djangos_field(each) for each in operands)


def filled_template(node: Any, operands: list[str]) -> str | None:
    """Return a Func's SQL with some texts for its operands, or None if a method of its own writes that SQL."""
    if not (isinstance(node, models.Func) and is_djangos(node.as_sql) and is_djangos(node.as_sqlite)):
        return None
    if any(getattr(node, name, None) for name in ("distinct", "filter", "order_by")):
        return None
    parts = {"function": node.function, "distinct": "", "filter": "", "order_by": "", **node.extra}
    parts["expressions"] = parts["field"] = parts.get("arg_joiner", node.arg_joiner).join(operands)
    try:
        return str(parts.get("template", node.template) % parts)
    except (KeyError, TypeError, ValueError):
        return None

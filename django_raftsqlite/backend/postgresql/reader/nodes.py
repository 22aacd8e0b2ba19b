"""The few expressions that the reader needs beside Django's. All are resolved, and none is changed later."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db import models
from django.db.models.expressions import Col
from django.db.models.sql.where import AND, OR, WhereNode

from ...functions.times import DAY
from ..containers import kind_of
from ..expressions import decimals
from ..expressions.long_columns import wide_columns
from ..expressions.rewriting import walk
from ..expressions.sql import argument, call, fill, is_condition, ordinary
from ..translations import Sql
from .datatypes import BOOLEAN, DURATION, JSONB, UNTYPED, field_of_value
from .errors import unsupported


class Node(models.Expression):
    """The base of this module's classes. The translations look at its attributes.

    - ``is_constant``: the SQL is one parameter.
    - ``is_simple``: the SQL is as cheap as a column.
    - ``is_predictable``: the SQL is cheap, and gives the same value again if its operands do.
    - ``is_volatile``: the SQL may give a new value each time, as `random()` does.
    - ``db_collation``: the collation of a text, unless it follows from the operands.
    """

    is_constant = False
    is_simple = False
    is_predictable = False
    is_volatile = False
    db_collation: str | None = None
    operands: Sequence[Any] = ()

    __hash__ = object.__hash__

    def __eq__(self, other: object) -> bool:
        return self is other

    @property
    def is_canonical(self) -> bool:
        """Whether the value is JSON in its stored spelling."""
        return self.output_field is JSONB

    def get_source_expressions(self) -> list[Any]:
        return list(self.operands)

    def set_source_expressions(self, exprs: Any) -> None:
        self.operands = exprs

    def resolve_expression(self, *_args: Any, **_options: Any) -> Any:
        return self


class Written(Node):
    """SQL for SQLite, with `{0}`, `{1}` and so on for its operands. It must need no parentheses around it."""

    is_predictable = True

    def __init__(self, text: str, field: Any, *operands: Any) -> None:
        super().__init__(field)
        self.text = text
        self.operands = operands

    def as_sql(self, compiler: Any, connection: Any) -> Any:  # noqa: ARG002 - Django's signature
        sql, params = fill(self.text, *(argument(each, compiler) for each in self.operands))
        return sql, tuple(params)


class Volatile(Written):
    """A call whose value may change each time: of `random()`, or of a project's function."""

    is_predictable = False
    is_volatile = True


class Compiled(Node):
    """SQL that is complete, such as that of a subquery."""

    def __init__(self, sql: Sql, field: Any, **attributes: Any) -> None:
        super().__init__(field)
        self.sql = sql
        vars(self).update(attributes)

    def as_sql(self, compiler: Any, connection: Any) -> Any:  # noqa: ARG002 - Django's signature
        return self.sql[0], tuple(self.sql[1])


class Exact(Node):
    """A `numeric` of which ``write`` gives the exact form; see :mod:`~..expressions.decimals`."""

    def __init__(self, write: Callable[[Any], Sql], field: Any, **attributes: Any) -> None:
        super().__init__(field)
        self.write = write
        vars(self).update(attributes)

    def as_sql(self, compiler: Any, connection: Any) -> Any:  # noqa: ARG002 - Django's signature
        sql, params = call("pg1_number", self.write(compiler))
        return sql, tuple(params)


decimals.EXACT_FORMS[Exact] = lambda node, compiler: node.write(compiler)


class Unknown(Node):
    """A string literal or NULL, also as a parameter. It has no type yet."""

    kind = "unknown"

    def __init__(self, typed: Callable[[Any], Any], value: Callable[[], Any]) -> None:
        super().__init__(UNTYPED)
        self._typed = typed
        self.value_now = value

    def typed(self, field: Any) -> Any:
        """Return the value in the type that the context needs."""
        found = self._typed(field)
        found.value_now = self.value_now
        return found


class Row(Node):
    """A row value such as `(a, b)`, or a whole row of a table. It is only compared, or turned into JSON.

    A row ``is_optional`` if an outer join may leave it out.
    """

    kind = "row"

    def __init__(self, members: Sequence[Any], names: Sequence[str] = (), *, is_optional: bool = False) -> None:
        super().__init__(UNTYPED)
        self.is_optional = is_optional
        self.operands = members
        self.is_of_table = bool(names)
        self.names = names or [f"f{place}" for place in range(1, len(members) + 1)]

    def as_sql(self, compiler: Any, connection: Any) -> Any:  # noqa: ARG002 - Django's signature
        raise unsupported("a row as a value")


class Months(Node):
    """An interval with months, which has no fixed length. It is added to a moment, compared, or a result."""

    kind = "months"

    def __init__(self, months: Any, rest: Any) -> None:
        super().__init__(UNTYPED)
        self.operands = self.months, self.rest = months, rest

    def as_sql(self, compiler: Any, connection: Any) -> Any:  # noqa: ARG002 - Django's signature
        raise unsupported("this use of an interval with months or years, such as that of age(),")

    def length(self, days_of_year: float) -> Any:
        """Return a duration, in which each month beyond the whole years has 30 days.

        A year has 360 days in PostgreSQL's comparisons, 365.25 in its epoch, and 365 for psycopg.
        """
        text = f"({{0}} / 12 * {int(days_of_year * DAY)} + {{0}} %% 12 * {30 * DAY} + {{1}})"
        return Written(text, DURATION, *self.operands)


class Resolved(models.ExpressionWrapper):  # type: ignore[type-arg]
    """Keeps a lookup from resolving its left side again, which would copy it and check it by Django's rules."""

    is_predictable = True

    def resolve_expression(self, *_args: Any, **_options: Any) -> Any:
        return self


def kind(node: Any) -> str:
    """Return the kind of a node's type: a key of the table's ``KINDS``, "unknown", "other", "row" or "months"."""
    if isinstance(node, Unknown | Row | Months):
        return node.kind
    found = kind_of(node)
    return "text" if found == "unknown" else found


def refuse_months(nodes: Sequence[Any]) -> None:
    """Refuse an interval with months at a place that takes only other intervals here."""
    for each in nodes:
        if isinstance(each, Months):
            each.as_sql(None, None)


def constant(stored: Any, field: Any) -> Any:
    """Return the node for a value in its stored form, or for a parameter's ``Slot``."""
    return Compiled(("%s", [stored]), field, is_constant=True, is_simple=True)


def null(field: Any) -> Any:
    return Compiled(("NULL", []), field, is_constant=True, is_simple=True)


def retyped(node: Any, field: Any) -> Any:
    """Return a node with another type that has the same stored form."""
    return Written("{0}", field, node)


def typed(node: Any) -> Any:
    """Give one of Django's new nodes the ``output_field`` of the type that the translations find for it."""
    node.output_field = UNTYPED
    node.output_field = field_of_value(node)
    return node


def operand(node: Any) -> Any:
    """Return a node that can stand beside any operator. A condition gets parentheses."""
    return Written("{0}", BOOLEAN, node) if isinstance(node, WhereNode | models.Lookup) else node


def left_side(node: Any) -> Any:
    """Return a node as the left side of one of Django's lookups."""
    node = operand(node)
    return node if isinstance(node, Col | Node | models.Value) else Resolved(node, field_of_value(node))


def all_of(conditions: Sequence[Any]) -> Any:
    return WhereNode(list(conditions), AND)


def any_of(conditions: Sequence[Any]) -> Any:
    return WhereNode(list(conditions), OR)


def negated(condition: Any) -> Any:
    return WhereNode([condition], negated=True)


def is_volatile(node: Any) -> bool:
    return any(getattr(each, "is_volatile", False) for each in walk(node))


def is_constant(node: Any) -> bool:
    """Return whether a node has the same value in all rows.

    ORDER BY and GROUP BY leave such a node out, since SQLite could take its SQL for the position of a column.
    """
    if node.contains_aggregate or node.contains_over_clause or is_volatile(node):
        return False
    leaves = (each for each in walk(node) if not getattr(each, "get_source_expressions", list)())
    return all(isinstance(each, models.Value | Written) or getattr(each, "is_constant", False) for each in leaves)


def repeatable(node: Any, what: str) -> Any:
    """Return a node whose SQL will be written several times. Refuse one that would then give several values."""
    if is_volatile(node):
        raise unsupported(f"{what} of a random value, or of a call of your own function,")
    return node


def value_sql(node: Any, compiler: Any) -> Sql:
    """Return the SQL of any value, even of a condition of the ORM that Django knows to be always true or false."""
    try:
        return ordinary(node, compiler)
    except (EmptyResultSet, FullResultSet) as known:
        if not is_condition(node):
            raise
        return "1" if isinstance(known, FullResultSet) else "0", []


def is_exact_form(node: Any) -> bool:
    """Return whether a node is a decimal that must be passed on in its exact form, which has all of its digits."""
    return kind(node) == "numeric" and bool(decimals.is_computed(node) or wide_columns(node))


def like(node: Any, sql: Sql, **attributes: Any) -> Any:
    """Return a node of the same type as another. ``sql`` has the exact form if the other needs that."""
    field = field_of_value(node)
    if is_exact_form(node):
        return Exact(lambda _: sql, field, **attributes)
    return Compiled(sql, field, **attributes)

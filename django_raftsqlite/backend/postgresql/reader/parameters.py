"""Turns the constants and parameters of a site's SQL into Django's expressions.

A statement is translated once, and then runs with other values. So each parameter becomes a *slot*, which a later
execution fills. The reader notes each fact about a value on which the translation depends, as a *guard*. For example,
the SQL for `date_trunc(%s, %s)` depends on the first value itself, the unit, but only on the type of the second. If
an execution's values break a guard, the statement is translated again for them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from functools import partial
from itertools import compress
from typing import Any, NamedTuple

from django.db import models
from django.db.models.functions import Cast

from ...functions.decimals import as_text, places_of
from ..assignment import bound
from ..expressions.types import type_of
from ..translations import Sql
from . import datatypes
from .datatypes import kind_of_field
from .errors import invalid, unsupported
from .nodes import Exact, Unknown, constant, null
from .values import Speller, Unfit, as_sqlites, literal, stored_form, type_of_value


@dataclass(frozen=True, slots=True)
class Slot:
    """Stands among the parameters of SQL for the value at ``place``, which ``spell`` turns into what SQLite gets."""

    place: int
    spell: Speller


class Guard(NamedTuple):
    """A condition for reusing a translation: ``fact(values[place])`` must equal ``expected``."""

    place: int
    fact: Callable[[Any], Any]
    expected: Any


def _value_itself(value: Any) -> Any:
    return type(value), repr(value)


class Parameters:
    """The values for `$1`, `$2` and so on during one reading.

    If the reading ``is_kept`` for later executions, the nodes have slots. Otherwise they have the values.
    """

    def __init__(self, values: Sequence[Any], connection: Any, *, is_kept: bool) -> None:
        self._values = values
        self._connection = connection
        self._is_kept = is_kept
        self.guards: list[Guard] | None = [] if is_kept else None

    def as_constants(self) -> Parameters:
        """Return the same parameters for a part of the SQL that must have their values, such as a view."""
        constants = copy(self)
        constants._is_kept = False
        return constants

    def _note(self, place: int, fact: Callable[[Any], Any]) -> Any:
        found = fact(self._values[place])
        assert self.guards is not None
        self.guards.append(Guard(place, fact, found))
        return found

    def has_tuple(self, place: int) -> bool:
        """Return whether a value is a tuple. This needs no guard, since the key of the kept plans includes it."""
        return isinstance(self._values[place], tuple)

    def value(self, place: int) -> Any:
        """Return a parameter's value, and note in a guard that the translation holds only for that value."""
        if self.guards is not None:
            self._note(place, _value_itself)
        return self._values[place]

    def node(self, place: int) -> Any:
        """Return the node of a parameter."""
        if not self._is_kept:
            return node_of(_listed(self.value(place)), self._connection)
        field = self._note(place, _type_of_parameter)
        if field is None:
            return Unknown(partial(_slot, place), partial(self.value, place))
        found = _slot(place, field)
        found.value_now = partial(self.value, place)
        return found

    def spelled(self, place: int, spell: Speller) -> Any:
        """Return what to bind for a parameter that a speller takes, whatever its exact type. Raise Unfit."""
        if not self._is_kept:
            return spell(self.value(place), self._connection)
        spell(self._values[place], self._connection)
        return Slot(place, spell)


def _listed(value: Any) -> Any:
    return list(value) if isinstance(value, tuple) else value


def _type_of_parameter(value: Any) -> Any:
    return type_of_value(_listed(value))


def _slot(place: int, field: Any) -> Any:
    def spell(value: Any, connection: Any) -> Any:
        return as_sqlites(stored_form(_listed(value), field, connection), connection)

    def spell_exactly(value: Any, connection: Any) -> Any:
        return None if value is None else as_text(stored_form(value, field, connection))

    if kind_of_field(field) == "numeric" and field.decimal_places is None:
        return Exact(lambda _: ("%s", [Slot(place, spell_exactly)]), field, is_constant=True)
    return constant(Slot(place, spell), field)


def node_of(value: Any, connection: Any) -> Any:
    """Return the node of a constant."""
    field = type_of_value(value)
    if field is None:
        return Unknown(partial(typed_constant, value, connection=connection), lambda: value)
    found = typed_constant(value, field, connection)
    found.value_now = lambda: value
    return found


def typed_constant(value: Any, field: Any, connection: Any) -> Any:
    """Return the node of a value or of its text, in some type. The translations do best with Django's own Value."""
    if value is None:
        return null(field)
    stored = stored_form(value, field, connection)
    kind = kind_of_field(field)
    if kind == "numeric":
        number = models.Value(stored, datatypes.numeric(places_of(stored)))
        return number if type_of(number).kind == "numeric" else Cast(number, datatypes.numeric(0))
    if kind == "integer":
        number = models.Value(stored, field)
        return number if datatypes.field_of_value(number) is field else constant(stored, field)
    if kind == "text":
        return models.Value(stored, datatypes.TEXT)
    return models.Value(value) if isinstance(value, timedelta) else constant(stored, field)


def value_of(node: Any, what: str) -> Any:
    """Return the value of a constant or a parameter that decides which SQL is written. Refuse any other node."""
    if (value_now := getattr(node, "value_now", None)) is not None:
        return value_now()
    if type(node) is models.Value:
        return node.value
    raise unsupported(f"{what} that is no constant")


def integer_of(node: Any, what: str) -> int | None:
    """Return the same as :func:`value_of`, for an integer."""
    value = value_of(node, what)
    if value is None or isinstance(value, str):
        return None if value is None else int(stored_form(value, datatypes.BIGINT, None))
    if not isinstance(value, int | Decimal | float) or value != int(value):
        raise invalid(f"{what} must be an integer")
    return int(value)


def inlined(sql: Sql, *, with_floats: bool = False) -> Sql:
    """Write constant parameters into the SQL, so that an expression can match that of an index.

    Slots stay parameters. So do floats, unless ``with_floats`` is set, since SQLite may round the text of a float.
    """
    values = bound(sql[1])
    stays = [type(each) is Slot or (isinstance(each, float) and not with_floats) for each in values]
    pairs = zip(values, stays, strict=True)
    texts = ["%s" if is_kept else literal(each).replace("%", "%%") for each, is_kept in pairs]
    return sql[0].replace("%%", "%%%%") % tuple(texts), list(compress(values, stays))


def bind(template: Sequence[Any], guards: Sequence[Guard], values: Sequence[Any], connection: Any) -> list[Any]:
    """Return the parameters for SQLite. Raise Unfit if the values need another reading."""
    for place, fact, expected in guards:
        if fact(values[place]) != expected:
            raise Unfit
    return [each.spell(values[each.place], connection) if type(each) is Slot else each for each in template]

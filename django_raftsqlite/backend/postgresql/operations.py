"""The operations of an alias that answers as PostgreSQL does."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any
from uuid import UUID

from django.conf import settings
from django.db import DataError
from django.db.backends.base.operations import BaseDatabaseOperations
from django.db.models import Avg, JSONField, StdDev, Sum, Variance
from django.db.models.constants import OnConflict
from django.db.models.expressions import Col
from django.utils import timezone

from ..operations import DatabaseOperations as PlainOperations
from ..own_sql import MARK, is_marked
from .constraints import with_conflict_target
from .containers import ContainerOperations, kind_of
from .converters import converters_of, read_computed, read_decimal, read_long
from .expressions import decimals, float4, types
from .expressions.casts import as_text
from .expressions.comparisons import as_stored_uuid
from .expressions.formulas import djangos_field
from .expressions.long_columns import wide_columns
from .expressions.sql import Rewritten, is_condition
from .reader import results, values
from .reader.datatypes import JSON, JSONB, field_of_value
from .reader.texts import text_of


class DatabaseOperations(ContainerOperations, PlainOperations):
    """The SQL and the conversions of values that differ from those of an alias without the setting."""

    compiler_module = "django_raftsqlite.backend.postgresql.compiler"

    def integer_field_range(self, internal_type):
        if internal_type.endswith("AutoField"):  # SQLite counts to 64 bits, and each id that it gives must be found
            return super().integer_field_range(internal_type)
        return BaseDatabaseOperations.integer_field_range(self, internal_type)

    def adapt_datetimefield_value(self, value):
        if not settings.USE_TZ and isinstance(value, datetime) and timezone.is_aware(value):
            # PostgreSQL keeps the instant, and returns it as a local time.
            value = value.astimezone(settings.TIME_ZONE and timezone.get_default_timezone()).replace(tzinfo=None)
        return super().adapt_datetimefield_value(value)

    def adapt_unknown_value(self, value):
        """Leave a parameter of ``raw()`` to the cursor, which knows its type."""
        return value

    def zone_name(self, name: str | None) -> str | None:
        """Return a zone's name for Django's SQL functions, which take the name of a fixed "+0200" for 200 hours."""
        return name and re.sub(r"^([+-]\d\d)(\d\d)$", r"UTC\1:\2", name)

    def _convert_tznames_to_sql(self, tzname):
        return super()._convert_tznames_to_sql(self.zone_name(tzname))  # type: ignore[misc]

    def adapt_ipaddressfield_value(self, value):
        if value:
            ipaddress.ip_address(value)  # raises the ValueError that the application gets with psycopg
        return super().adapt_ipaddressfield_value(value)

    def insert_statement(self, on_conflict=None):  # noqa: ARG002 - Django's signature
        return "INSERT INTO"  # OR IGNORE would also drop the rows that break NOT NULL or CHECK

    def on_conflict_suffix_sql(self, fields, on_conflict, update_fields, unique_fields):
        if on_conflict == OnConflict.IGNORE:
            return "ON CONFLICT DO NOTHING"
        columns = list(unique_fields)
        sql = super().on_conflict_suffix_sql(fields, on_conflict, update_fields, columns)
        return with_conflict_target(sql, fields, columns, self.connection)

    def last_executed_query(self, cursor, sql, params):
        sql = text_of(sql)
        if params is not None and not params:
            return sql.replace("%%", "%")  # Django would log a statement that cannot be run again
        return super().last_executed_query(cursor, sql, params)

    def _quote_params_for_last_executed_query(self, params):
        with suppress(DataError, ValueError):  # the statement has raised it
            params = [values.shown(each, self.connection) for each in params]
        return super()._quote_params_for_last_executed_query(params)

    def prepare_sql_script(self, sql):
        """Split the text of a ``RunSQL``. Django drops its comments, so each statement gets the mark again."""
        found = super().prepare_sql_script(sql)
        return [f"{MARK} {each}" for each in found] if is_marked(sql) else found

    def lookup_cast(self, lookup_type, internal_type=None):  # noqa: ARG002 - Django's signature
        return "pg1_upper(%s)" if lookup_type in {"iexact", "icontains", "istartswith", "iendswith"} else "%s"

    def prep_for_iexact_query(self, x):
        return x

    def regex_lookup(self, lookup_type):
        return f"pg1_regex(%s, %s, {lookup_type == 'iregex':d})"

    def prepare_join_on_clause(self, lhs_table, lhs_field, rhs_table, rhs_field):
        """Join a UUID with its text, as in a generic relation. The joined table's column keeps its index."""
        lhs, rhs = super().prepare_join_on_clause(lhs_table, lhs_field, rhs_table, rhs_field)
        kinds = types.type_of_field(lhs_field).kind, types.type_of_field(rhs_field).kind
        if kinds == ("text", "uuid"):
            return Rewritten(lhs, as_stored_uuid), rhs
        if kinds == ("uuid", "text"):
            return Rewritten(lhs, as_text), rhs
        return lhs, rhs

    def check_expression_support(self, expression):
        # Django takes date_part() of a date for a date, and would refuse its sum.
        if not isinstance(expression, (Sum, Avg, StdDev, Variance)) or types.type_of(expression) != types.FLOAT:
            super().check_expression_support(expression)

    def get_db_converters(self, expression):
        """Return the converters for the type that PostgreSQL would send, whatever type the expression declares."""
        if type(expression) is Col:
            return super().get_db_converters(expression)
        found = types.type_of(expression)
        if found.kind not in {*types.NUMBERS, *types.MOMENTS}:
            return self._converters_of_others(expression)
        if found == types.FLOAT and float4.is_real(expression):
            return [float4.from_real]
        if found.kind == "numeric" and decimals.is_computed(expression):
            return [partial(read_computed, found.places)]
        if found.kind == "numeric" and wide_columns(expression):
            return [partial(read_long, found.places)]
        return super().get_db_converters(expression) if is_condition(expression) else self.converters_of(found)

    def _converters_of_others(self, expression: Any) -> list[Callable[..., Any]]:
        """Return the converters for what is no number and no moment. A site's own SQL gets psycopg's value."""
        if (formula := _formula_within(expression)) is None:
            return super().get_db_converters(expression)
        field = field_of_value(formula)
        is_parsed_later = field is JSON and isinstance(djangos_field(expression), JSONField)
        convert = results.converter(JSONB if is_parsed_later else field, self.connection)
        return [] if convert is None else [lambda value, *_: None if value is None else convert(value)]

    # raw() and Django's cache apply the converters of columns to a cursor's values, which are converted already.

    def convert_datetimefield_value(self, value, expression, connection):
        is_converted = isinstance(value, datetime) and value.tzinfo is not None
        return value if is_converted else super().convert_datetimefield_value(value, expression, connection)

    def convert_uuidfield_value(self, value, expression, connection):
        return value if isinstance(value, UUID) else super().convert_uuidfield_value(value, expression, connection)

    def convert_durationfield_value(self, value, expression, connection):
        is_converted = isinstance(value, timedelta)
        return value if is_converted else super().convert_durationfield_value(value, expression, connection)

    def converters_of(self, found: types.Type, collected: Sequence[Any] = ()) -> list[Callable[..., Any]]:
        """Return the converters for a type of numbers or of moments. ``collected`` are an array's sources."""
        if found.kind == "numeric" and any(map(wide_columns, collected)):
            return [partial(read_long, found.places)]
        return converters_of(found, self)

    def get_decimalfield_converter(self, expression):
        read = read_long if wide_columns(expression) else read_decimal
        return partial(read, types.type_of_field(expression.output_field).places)


def _formula_within(node: Any) -> Any:
    """Return the formula of the site's own SQL from which a node takes its value and its type, or None."""
    if types.formula_of(node) is not None:
        return types.formula_of(node) if types.has_known_formula(node) else None
    inner = (_formula_within(each) for each in types.passed_on(node) if type(each) is not Col)
    return next((each for each in inner if each is not None and kind_of(each) == kind_of(node)), None)

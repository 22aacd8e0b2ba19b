"""The fallback to Django's own SQL, for the few operations that need other SQL only in some cases.

These translations are tried last. Any other operation that ``table`` marks "translate" is refused if none of its
translations returns SQL.
"""

from __future__ import annotations

from typing import Any

from django.db import models
from django.db.models import functions
from django.db.models.expressions import Ref, TemporalSubtraction
from django.db.models.sql import Query

from ...compiler import WithinLimits
from ..translations import Sql, translates
from .sql import COMPARISONS
from .types import OTHER, type_of


@translates(*COMPARISONS)  # both sides have one form
@translates(models.Value, Ref, Query, models.Subquery, models.OrderBy, models.Window)  # they only pass values on
@translates(models.Sum, models.Count)  # of small integers, and of JSON without DISTINCT
@translates(functions.Replace, functions.Collate)  # with a constant, and with a collation of the project
def _by_django(node: Any, compiler: Any) -> Sql:
    found: Sql = WithinLimits.compile(compiler, node)
    return found


@translates(TemporalSubtraction)
def _between_times_of_day(node: Any, compiler: Any) -> Sql | None:
    return _by_django(node, compiler) if type_of(node.lhs).kind == type_of(node.rhs).kind == "time" else None


@translates(functions.Cast)
def _to_a_projects_type(node: Any, compiler: Any) -> Sql | None:
    return _by_django(node, compiler) if type_of(node) == OTHER else None

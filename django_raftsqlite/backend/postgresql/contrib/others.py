"""OpClass, which SQLite does not need, and the refusal of the expressions that have no translation."""

from __future__ import annotations

from typing import Any

from django.contrib.postgres import functions
from django.contrib.postgres.aggregates import statistics
from django.contrib.postgres.fields import hstore, ranges
from django.contrib.postgres.indexes import OpClass
from django.db import NotSupportedError
from django.db.models import Expression
from django.db.models.lookups import PostgresOperatorLookup

from ..translations import Sql, translates

REFUSED = [
    each
    for module in (statistics, hstore, ranges)
    for each in vars(module).values()
    if isinstance(each, type) and issubclass(each, Expression) and each.__module__ == module.__name__
] + [functions.TransactionNow]


@translates(OpClass)
def _without_class(node: Any, compiler: Any) -> Sql:
    return compiler.compile(node.get_source_expressions()[0])  # type: ignore[no-any-return]


@translates(functions.RandomUUID)
def _random_uuid(*_: Any) -> Sql:
    version = "4 || substr(hex(randomblob(2)), 2)"
    variant = "substr('89ab', 1 + (random() & 3), 1)"
    return f"lower(hex(randomblob(6)) || {version} || {variant} || substr(hex(randomblob(8)), 2))", []


@translates(*REFUSED, PostgresOperatorLookup)
def _refuse(node: Any, _: Any) -> Sql | None:
    if not any(each.__module__.startswith("django.contrib.postgres.") for each in type(node).__mro__):
        return None
    raise NotSupportedError(
        f"{type(node).__module__}.{type(node).__name__} is not supported. docs/postgresql.md lists the parts of "
        "django.contrib.postgres that are."
    )

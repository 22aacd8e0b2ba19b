"""OpClass, which SQLite does not need, and RandomUUID."""

from __future__ import annotations

from typing import Any

from django.contrib.postgres import functions
from django.contrib.postgres.indexes import OpClass

from ..expressions.sql import RANDOM_UUID
from ..translations import Sql, translates


@translates(OpClass)
def _without_class(node: Any, compiler: Any) -> Sql:
    return compiler.compile(node.get_source_expressions()[0])  # type: ignore[no-any-return]


@translates(functions.RandomUUID)
def _random_uuid(*_: Any) -> Sql:
    return RANDOM_UUID, []

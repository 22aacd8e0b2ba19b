"""OpClass, which SQLite does not need, and RandomUUID."""

from __future__ import annotations

from typing import Any

from django.contrib.postgres import functions
from django.contrib.postgres.indexes import OpClass

from ..translations import Sql, translates


@translates(OpClass)
def _without_class(node: Any, compiler: Any) -> Sql:
    return compiler.compile(node.get_source_expressions()[0])  # type: ignore[no-any-return]


@translates(functions.RandomUUID)
def _random_uuid(*_: Any) -> Sql:
    version = "4 || substr(hex(randomblob(2)), 2)"
    variant = "substr('89ab', 1 + (random() & 3), 1)"
    return f"lower(hex(randomblob(6)) || {version} || {variant} || substr(hex(randomblob(8)), 2))", []

"""The SQL compilers, which look each node up in the table of translations before they ask Django."""

from __future__ import annotations

from functools import lru_cache
from importlib import import_module
from typing import Any

from django.db.models.sql import compiler as django_compiler

from .. import compiler as plain_compiler
from . import expressions  # noqa: F401 - fills the table
from .translations import Translation, translations_of


@lru_cache(maxsize=4096)
def _translations(node_class: type) -> tuple[Translation, ...]:
    if any(base.__module__.startswith("django.contrib.postgres.") for base in node_class.__mro__):
        import_module(f"{__package__}.contrib")
    return translations_of(node_class)


class Translating(django_compiler.SQLCompiler):
    """The part that all compilers share."""

    def compile(self, node: Any) -> Any:
        for translation in _translations(type(node)):
            if (found := translation(node, self)) is not None:
                return found
        return super().compile(node)


class SQLCompiler(Translating, plain_compiler.SQLCompiler):
    """The compiler of SELECT."""


class SQLInsertCompiler(Translating, django_compiler.SQLInsertCompiler):
    """The compiler of INSERT."""


class SQLUpdateCompiler(Translating, django_compiler.SQLUpdateCompiler):
    """The compiler of UPDATE."""


class SQLDeleteCompiler(Translating, django_compiler.SQLDeleteCompiler):
    """The compiler of DELETE."""


class SQLAggregateCompiler(Translating, django_compiler.SQLAggregateCompiler):
    """The compiler of an aggregate over a subquery."""

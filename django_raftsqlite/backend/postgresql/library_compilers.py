"""Gives the backend's translations to the compilers that libraries derive from Django's."""

from __future__ import annotations

from functools import cache, lru_cache, wraps
from importlib import import_module
from typing import Any, Final

from django.db.models.sql import compiler as django_compiler

from .tried_packages import order_siblings_as_numbers

_MODULES: Final = frozenset(
    ("django_raftsqlite.backend.lossless.compiler", "django_raftsqlite.backend.postgresql.compiler")
)
_CLASSES: Final = (
    "SQLInsertCompiler",
    "SQLUpdateCompiler",
    "SQLDeleteCompiler",
    "SQLAggregateCompiler",
    "SQLCompiler",
)


@lru_cache(maxsize=256)
def _translating(theirs: type, module: str) -> type:
    """Return a subclass of a library's compiler that also derives from the matching compiler of ``module``.

    The library's methods come first, then this package's, and then Django's.
    """
    name = next(each for each in _CLASSES if issubclass(theirs, getattr(django_compiler, each)))
    ours: type = getattr(import_module(module), name)
    if issubclass(ours, theirs):
        return ours
    return type(theirs.__name__, (theirs, ours), {"__module__": theirs.__module__})


@cache
def extend_to_libraries() -> None:
    """Make every compiler translate that is created for an alias of this backend. Others keep their class.

    This is the one hook in Django's classes. A library such as django-tree-queries derives its compiler from
    Django's, and never asks the backend for one.
    """
    original = django_compiler.SQLCompiler.__init__

    @wraps(original)
    def initialize(self: Any, *args: Any, **kwargs: Any) -> None:
        original(self, *args, **kwargs)
        if not hasattr(type(self), "selects_exactly"):  # each of ours has it, from KnowingForms
            operations = getattr(self.connection, "ops", None)  # some libraries pass no connection
            if (module := getattr(operations, "compiler_module", None)) in _MODULES:
                self.__class__ = _translating(self.__class__, module)
                if self.connection.compatibility == "postgresql":
                    order_siblings_as_numbers(self.query)

    django_compiler.SQLCompiler.__init__ = initialize  # type: ignore[method-assign]

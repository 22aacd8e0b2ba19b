"""The one hook in Django's classes, which gives a library's own compiler the translations.

A library such as django-tree-queries derives its compiler from Django's, and never asks the backend for one.
"""

from __future__ import annotations

from functools import cache, lru_cache, wraps
from typing import Any, Final

from django.db.models.sql import compiler as django_compiler

from . import compiler as our_compiler

_NAMES: Final = ("SQLInsertCompiler", "SQLUpdateCompiler", "SQLDeleteCompiler", "SQLAggregateCompiler", "SQLCompiler")


@lru_cache(maxsize=256)
def _translating(theirs: type) -> type:
    """Return a compiler class in which our methods stand between a library's and Django's."""
    name = next(name for name in _NAMES if issubclass(theirs, getattr(django_compiler, name)))
    ours: type = getattr(our_compiler, name)
    if issubclass(ours, theirs):
        return ours
    return type(theirs.__name__, (theirs, ours), {"__module__": theirs.__module__})


@cache
def install() -> None:
    """Make every compiler translate that is created for an alias with the setting. Others keep their class."""
    original = django_compiler.SQLCompiler.__init__

    @wraps(original)
    def initialize(self: Any, *args: Any, **kwargs: Any) -> None:
        original(self, *args, **kwargs)
        operations = getattr(self.connection, "ops", None)  # some libraries pass no connection
        has_setting = getattr(operations, "compiler_module", None) == our_compiler.__name__
        if has_setting and not isinstance(self, our_compiler.Translating):
            self.__class__ = _translating(self.__class__)

    django_compiler.SQLCompiler.__init__ = initialize  # type: ignore[method-assign]

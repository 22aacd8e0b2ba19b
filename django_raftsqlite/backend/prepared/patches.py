"""Notices that a library has changed one of the classes with which Django writes the SQL of listed queries.

Such a library may write other SQL each time, or read the joins that only a full compilation adds to a query, as
django-cachalot does. It may patch at any time, so each query compares the classes' attributes with those last seen.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from itertools import chain
from operator import is_not
from types import FunctionType, GetSetDescriptorType, MemberDescriptorType
from typing import Any, Final

from django.db import models
from django.db.backends.sqlite3.operations import DatabaseOperations
from django.db.models.expressions import Col, CombinedExpression, Ref, Star
from django.db.models.functions import Coalesce
from django.db.models.sql import compiler
from django.db.models.sql.datastructures import BaseTable, Join
from django.db.models.sql.query import Query
from django.db.models.sql.where import WhereNode

from ...core.common.authorship import is_djangos, is_djangos_module
from .shapes import LOOKUPS

_USED: Final[tuple[type, ...]] = (
    *(compiler.SQLInsertCompiler, compiler.SQLUpdateCompiler, compiler.SQLDeleteCompiler, DatabaseOperations),
    *(Query, BaseTable, Join, WhereNode, *LOOKUPS),
    *(Col, Ref, Star, CombinedExpression, Coalesce, models.Count, models.OrderBy, models.Value),
)
_USUAL_KINDS: Final = frozenset(
    (type, property, classmethod, staticmethod, GetSetDescriptorType, MemberDescriptorType, type(lru_cache(id)))
)
"""The types, besides plain functions, of the callables and descriptors in Django's classes. They are no patches."""


def is_stock(definition: Any) -> bool:
    """Return whether Django or this package has defined a function.

    The function's globals decide, since a library's wrapper may have copied the ``__module__`` of the original.
    """
    module = definition.__globals__.get("__name__", "") if type(definition) is FunctionType else ""
    return is_djangos_module(module) or module.startswith("django_raftsqlite.")


def _is_patch(attribute: Any) -> bool:
    """Return whether an attribute of a class is a library's function, wrapper or descriptor, or a mock."""
    kind = type(attribute)
    if kind is FunctionType:
        return not is_stock(attribute)
    is_code = callable(attribute) or hasattr(kind, "__get__")
    return is_code and not (kind in _USUAL_KINDS or is_djangos(kind))


class Watch:
    """Notices patches in some classes. Any thread may use it without a lock.

    It remembers the classes' attributes, and examines them again only if one was added, removed or replaced.
    """

    def __init__(self, classes: Iterable[type]) -> None:
        self._attributes = [vars(each).values() for each in classes]
        self._seen: tuple[list[Any], bool] = [], False

    def is_patched(self) -> bool:
        """Return whether one of the classes now has a patch."""
        attributes = list(chain.from_iterable(self._attributes))
        seen, is_patched = self._seen
        if len(attributes) != len(seen) or any(map(is_not, attributes, seen)):  # a wrapper may equal its function
            is_patched = any(map(_is_patch, attributes))
            self._seen = attributes, is_patched
        return is_patched


@lru_cache(maxsize=64)
def watch_for(compiler_class: Any, operations_class: Any) -> Watch:
    """Return the Watch of Django's classes that write SQL, and of a connection's compiler and operations classes."""
    return Watch({compiler_class, operations_class, *(base for each in _USED for base in each.__mro__[:-1])})


def has_stock_operations(connection: Any) -> bool:
    """Return whether ``connection.ops`` is of one of our classes, with no method replaced on the instance."""
    operations = connection.ops
    names = vars(operations).keys()
    is_ours = type(operations).__module__.startswith("django_raftsqlite.")
    return is_ours and not any(type(getattr(type(operations), name, None)) is FunctionType for name in names)

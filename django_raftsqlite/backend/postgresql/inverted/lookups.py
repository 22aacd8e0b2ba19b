"""Recognizes the lookups that an inverted index can serve."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import lru_cache, partial
from importlib import import_module
from typing import Any, Final, NamedTuple, TypeAlias

from ....core.common.authorship import is_djangos
from ...functions.search import queries
from ...functions.unaccent import unaccent
from ..containers import field_of, is_array, is_json
from ..expressions.json import constant as json_constant
from ..expressions.search import constant
from ..expressions.types import type_of
from . import keys


class Search(NamedTuple):
    """A lookup that is true only if the keys of its ``operand`` meet a ``need``. A ``slow`` one calls Python."""

    kind: str
    operand: Any
    need: keys.Need | keys.Range
    slow: bool = False


Reader: TypeAlias = Callable[[Any, Any], Search | None]
"""A function of a lookup and a compiler that returns the search, or None unless the right side is a constant."""


def _is_null(query: Any) -> bool:
    """Return whether a node is ``SearchQuery(None)``, as for a form that was sent without its field."""
    return type(query).__name__ == "SearchQuery" and getattr(query.source_expressions[-1], "value", "") is None


def _transformed(node: Any) -> str | None:
    """Return a lookup's constant text as its bilateral transforms leave it, or None if that is unknown."""
    names = {f"{each.__module__}.{each.__name__}" for each in node.bilateral_transforms}
    if not isinstance(node.rhs, str) or names - {"django.contrib.postgres.lookups.Unaccent"}:
        return None
    return unaccent(str.__str__(node.rhs)) if names else str.__str__(node.rhs)


def _match(node: Any, compiler: Any) -> Search | None:
    vector, query = import_module("..contrib.search", __package__).match_operands(node, compiler)
    text = "" if _is_null(node.rhs) else constant(query)
    return None if text is None else Search("lexemes", vector, keys.matching(queries.parse(text)))


def _elements(node: Any, compiler: Any, *, every: bool) -> Search | None:
    text = import_module("..contrib.arrays", __package__).constant(node, compiler)
    if text is None or node.bilateral_transforms or not is_array(field_of(node.lhs)):
        return None
    return Search("members", node.lhs, keys.containing(text, every=every))


def _containment(node: Any, compiler: Any) -> Search | None:
    if not node.rhs_is_direct_value() or node.bilateral_transforms or not is_json(field_of(node.lhs)):
        return None
    return Search("members", node.lhs, keys.containing(json_constant(node.rhs, node, compiler)))


def _names(node: Any, _compiler: Any, *, every: bool) -> Search | None:
    if not node.rhs_is_direct_value() or node.bilateral_transforms:
        return None
    names = [str(each) for each in (node.rhs if isinstance(node.rhs, list | tuple) else [node.rhs])]
    return Search("members", node.lhs, keys.containing(json.dumps(names), every=every))


def _part(node: Any, _compiler: Any) -> Search | None:
    if (text := _transformed(node)) is None or type_of(node.lhs).kind != "text":
        return None
    return Search("trigrams", node.lhs, keys.including(text))


def _similar(node: Any, compiler: Any, *, threshold: float) -> Search | None:
    text = (
        _transformed(node) if node.bilateral_transforms else constant(node.process_rhs(compiler, compiler.connection))
    )
    return None if text is None else Search("trigrams", node.lhs, keys.resembling(text, threshold), slow=True)


_READERS: Final[dict[str, Reader]] = {
    "SearchVectorExact": _match,
    "ArrayContains": partial(_elements, every=True),
    "ArrayOverlap": partial(_elements, every=False),
    "DataContains": _containment,
    "HasAnyKeys": partial(_names, every=False),
    "HasKeyLookup": partial(_names, every=True),
    **dict.fromkeys(("Contains", "IStartsWith", "EndsWith"), _part),
    "TrigramSimilar": partial(_similar, threshold=0.3),
    "TrigramWordSimilar": partial(_similar, threshold=0.6),
    "TrigramStrictWordSimilar": partial(_similar, threshold=0.5),
}
"""The reader for each of Django's classes, by name, since importing ``django.contrib.postgres`` needs psycopg."""


@lru_cache(maxsize=1024)
def reader_of(node_class: type) -> Reader | None:
    """Return the reader for a class of lookup, or None. A project's subclass may mean anything."""
    if not is_djangos(node_class):
        return None
    return next((_READERS[base.__name__] for base in node_class.__mro__ if base.__name__ in _READERS), None)

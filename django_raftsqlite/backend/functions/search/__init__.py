"""PostgreSQL's full-text search. Vectors and queries pass through SQL as the text that PostgreSQL prints.

- ``parser`` divides text into tokens, and ``configurations`` turns tokens into lexemes.
- ``vectors`` and ``queries`` make, read and print the two types.
- ``matching``, ``ranks`` and ``headlines`` compare a document with a query.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, Final

from ..words import real, shortest, strict
from . import headlines, matching, queries, ranks, vectors

QUERY_FUNCTIONS: Final = ("to_tsquery", "plainto_tsquery", "phraseto_tsquery", "websearch_to_tsquery")

_FUNCTIONS: Final[dict[str, tuple[int, Callable[..., Any]]]] = {
    "tsvector": (1, vectors.normalize),
    "to_tsvector": (2, vectors.to_tsvector),
    "simple_tsvector": (1, partial(vectors.to_tsvector, "simple")),
    "setweight": (2, vectors.setweight),
    "tsvector_concat": (2, vectors.concatenate),
    "tsquery": (1, queries.normalize),
    **{name: (2, partial(queries.from_text, name)) for name in QUERY_FUNCTIONS},
    "tsquery_and": (2, partial(queries.combine, queries.AND)),
    "tsquery_or": (2, partial(queries.combine, queries.OR)),
    "tsquery_not": (1, queries.negate),
    "ts_match": (2, matching.matches),
    "ts_rank": (4, ranks.rank),
    "ts_rank_cd": (4, ranks.rank_by_covers),
    "ts_headline": (4, headlines.headline),
    "real": (1, lambda number: real(float(number))),
    "real_shortest": (1, lambda number: shortest(float(number))),
    "real_decimal": (1, lambda number: f"{Decimal(f'{float(number):.6g}'):f}"),
}
FUNCTIONS: Final = {(f"pg1_{name}", count): strict(function) for name, (count, function) in _FUNCTIONS.items()}

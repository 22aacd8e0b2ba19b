"""The similarities of PostgreSQL's extension pg_trgm (https://www.postgresql.org/docs/15/pgtrgm.html)."""

from __future__ import annotations

import re
from bisect import bisect_right
from functools import lru_cache, partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from ...exceptions import OperationalError
from .unicode import lower
from .words import LETTER, WordCache, classes, real, strict

if TYPE_CHECKING:
    from ...sqlite.determinism.functions import FunctionRegistry

_WORD: Final = re.compile(f"[A-Za-z0-9{LETTER}]+")
MAX_SEARCHED_LENGTH: Final = 2000


def _split(text: str) -> tuple[str, ...]:
    padded = (f"  {lower(text[word.start() : word.end()])} " for word in _WORD.finditer(classes(text)))
    return tuple(word[start : start + 3] for word in padded for start in range(len(word) - 2))


_cached_split = WordCache(_split).__getitem__


def _trigrams(text: str) -> set[str]:
    return set().union(*map(_cached_split, text.split(" ")))


_cached_trigrams = lru_cache(maxsize=32)(_trigrams)
"""The same for the argument that is usually equal for all rows."""


def similarity(text: str, searched: str) -> float:
    """Return the share of the trigrams of two texts that both have."""
    present = _trigrams(text)
    wanted = (_cached_trigrams if len(searched) <= MAX_SEARCHED_LENGTH else _trigrams)(searched)
    common = len(present & wanted)
    return real(common / (len(present) + len(wanted) - common)) if common else 0.0


def word_similarity(searched: str, text: str, threshold: str = "0", *, whole_words: bool = False) -> float:
    """Return the similarity of ``searched`` to the most similar extent of ``text``, or 0 if below ``threshold``.

    As in PostgreSQL, the search is greedy: the extent's end moves on, and its start follows whenever that pays.
    """
    if len(searched) > MAX_SEARCHED_LENGTH:
        raise OperationalError(f"word similarity takes a search text of at most {MAX_SEARCHED_LENGTH} characters")
    wanted = _cached_trigrams(searched)
    sequence = list(chain.from_iterable(map(_cached_split, text.split(" "))))
    present = wanted.intersection(sequence)
    if not present or real(len(present) / len(wanted)) < float(threshold):
        return 0.0
    best, common = 0.0, 0
    extent: dict[str, int] = {}  # the last place of each trigram in the extent, in the order of those places
    word_starts: list[int] | None = [] if whole_words else None
    for place, trigram in enumerate(sequence):
        is_wanted = trigram in present
        if word_starts is None and not (is_wanted or extent):
            continue
        if word_starts is not None and trigram[1] == " ":
            word_starts.append(place)
        if extent.pop(trigram, None) is None and is_wanted:
            common += 1
        extent[trigram] = place
        if common and (trigram[2] == " " if whole_words else is_wanted):
            share, common = _shorten(extent, wanted, common, word_starts)
            best = max(best, share)
    return real(best) if real(best) >= float(threshold) else 0.0


def _shorten(
    extent: dict[str, int], wanted: set[str], common: int, word_starts: list[int] | None
) -> tuple[float, int]:
    """Cut an extent to its most similar tail. Return the tail's similarity, and its number of wanted trigrams."""
    total = len(wanted) + len(extent) - common
    share, cut, kept, previous = common / total, 0, common, -1
    for count, (trigram, place) in enumerate(extent.items()):
        if common / total > share and (
            word_starts is None or word_starts[bisect_right(word_starts, place) - 1] > previous
        ):
            share, cut, kept = common / total, count, common
        previous = place
        if trigram not in wanted:
            total -= 1
        elif (common := common - 1) / len(wanted) <= share:
            break
    for trigram in list(islice(extent, cut)):
        del extent[trigram]
    return share, kept


def register(registry: FunctionRegistry) -> None:
    """Register the functions on one connection."""
    registry.create_function("pg1_similarity", 2, strict(similarity), deterministic=True)
    for name, whole_words in (("pg1_word_similarity", False), ("pg1_strict_word_similarity", True)):
        function = strict(partial(word_similarity, whole_words=whole_words))
        for count in (2, 3):
            registry.create_function(name, count, function, deterministic=True)

"""The similarities of PostgreSQL's extension pg_trgm (https://www.postgresql.org/docs/15/pgtrgm.html).

The similarity of two texts is the number of distinct trigrams that both have, divided by the number that either has.

Word similarity is the highest similarity of the search text to a window that moves over the other text's trigrams.
The window ends at each shared trigram in turn. Its start never moves back: it goes to the earliest place that gives
the highest similarity for that end. In the strict form, the window holds whole words, and ends at each word in turn.

These definitions are PostgreSQL's; see ``data/LICENSE.postgresql``.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator
from functools import lru_cache, partial
from itertools import chain
from typing import Final

from ...core.exceptions import OperationalError
from .unicode import lower
from .words import LETTER, WordCache, classes, real, strict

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
    """Return the word similarity of ``searched`` to ``text``, or 0 if it is below ``threshold``."""
    if len(searched) > MAX_SEARCHED_LENGTH:
        raise OperationalError(f"word similarity takes a search text of at most {MAX_SEARCHED_LENGTH} characters")
    wanted = _cached_trigrams(searched)
    sequence = list(chain.from_iterable(map(_cached_split, text.split(" "))))
    present = wanted.intersection(sequence)
    if not present or real(len(present) / len(wanted)) < float(threshold):
        return 0.0
    best = real(max(_windows(sequence, wanted, whole_words)))
    return best if best >= float(threshold) else 0.0


def _windows(sequence: list[str], wanted: set[str], whole_words: bool) -> Iterator[float]:
    """Yield the similarity of each window.

    A window has a trigram if it has that trigram's latest occurrence, so two sorted lists of those places give the
    similarity for any start. With ``whole_words``, all trigrams of a word have the same place.
    """
    latest: dict[str, int] = {}
    shared: list[int] = []
    others: list[int] = []
    start = place = 0
    for trigram in sequence:
        if not (shared or whole_words or trigram in wanted):
            continue  # no window begins before the first shared trigram
        places = shared if trigram in wanted else others
        if trigram in latest and latest[trigram] >= start:
            del places[bisect_left(places, latest[trigram])]
        places.append(place)
        latest[trigram] = place
        if whole_words and trigram[2] != " ":
            continue
        if shared and (whole_words or places is shared):
            best, start = _best_start(shared, others, len(wanted))
            del shared[: bisect_left(shared, start)]
            yield best
        place += 1


def _best_start(shared: list[int], others: list[int], wanted: int) -> tuple[float, int]:
    """Return the highest similarity of a window, and its start. Only a shared trigram is worth starting at."""
    best = 0.0
    start = 0
    for skipped, place in enumerate(shared):
        both = len(shared) - skipped
        if both / wanted <= best:
            break
        either = wanted + len(others) - bisect_left(others, place)
        if both / either > best:
            best = both / either
            start = place
    return best, start


FUNCTIONS: Final = {
    ("pg1_similarity", 2): strict(similarity),
    ("pg1_word_similarity", 2): strict(partial(word_similarity, whole_words=False)),
    ("pg1_word_similarity", 3): strict(partial(word_similarity, whole_words=False)),
    ("pg1_strict_word_similarity", 2): strict(partial(word_similarity, whole_words=True)),
    ("pg1_strict_word_similarity", 3): strict(partial(word_similarity, whole_words=True)),
}

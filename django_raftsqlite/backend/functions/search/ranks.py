"""The functions ts_rank and ts_rank_cd (https://www.postgresql.org/docs/15/textsearch-controls.html).

A rank is one of three scores, divided by the measures of the document that the argument "normalization" selects. The
formulas and their constants are PostgreSQL's; see ``data/LICENSE.postgresql``.

Frequency (ts_rank of one word, or of a query whose outermost operator is OR or NOT)
    The n-th occurrence of a lexeme is worth its weight / n², but the first of the heaviest is worth its whole weight.
    The score is the worth of all matching lexemes, divided by π²/6 and by the number of terms.
Closeness (ts_rank of any other query)
    Two occurrences of different terms, d positions apart, have the strength s = √(both weights / (1.005 + 0.05 e^x)),
    where x = d / 1.5 - 2. Strengths combine like independent probabilities: the score is 1 - Π(1 - s).
Density (ts_rank_cd)
    A cover is a shortest run of occurrences that satisfies the query. It is worth the harmonic mean of its weights,
    divided by 1 + the number of other words inside it. The score is the worth of all covers.

Ranks must tie as they do on PostgreSQL, so each rounding by ``real`` and the order of each sum are part of a formula.
Logarithms and powers come from :mod:`decimal`, since the last digit of the C library's differs between machines.
"""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Iterable, Iterator
from decimal import Context
from functools import lru_cache, reduce
from itertools import pairwise, product
from typing import Final, NamedTuple

from ....core.exceptions import DataError
from ..words import real
from . import queries, vectors
from .matching import CoverFinder
from .queries import OR, Chain, Query, Term
from .vectors import MAX_POSITION, Positions, read_positions

_DEFAULT_WEIGHTS: Final = {"D": 0.1, "C": 0.2, "B": 0.4, "A": 1.0}
_NUMBER: Final = re.compile(r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
_SUM_OF_INVERSE_SQUARES: Final = 1.64493406685
_FAR: Final = 101
"""The distance, in positions, from which on all pairs of words add the same tiny strength."""
_UNMOVED_BY_FAR: Final = 1e-6
"""From this score on, the strength of a pair at the distance ``_FAR`` is lost in rounding, so it is skipped."""
_UNPOSITIONED: Final[Positions] = {MAX_POSITION: "D"}
_LOG_LENGTH = 1
_LENGTH = 2
_COVER_DISTANCE = 4
_UNIQUE = 8
_LOG_UNIQUE = 16
_BELOW_ONE = 32
"""The bits of the argument "normalization"."""


@lru_cache(maxsize=16)
def read_weights(text: str) -> dict[str, float]:
    """Read an array of the weights of D, C, B and A, in JSON or as PostgreSQL prints it. "" means the defaults."""
    given = [each.strip(' "') for each in text.strip("[]{} ").split(",")] if text else ["-1"] * 4
    if len(given) < len(_DEFAULT_WEIGHTS) or not all(_NUMBER.fullmatch(each) for each in given):
        raise DataError(f"the weights of a rank must be four numbers, not {text:.80}")
    weights = {
        letter: float(each) if float(each) >= 0 else default
        for (letter, default), each in zip(_DEFAULT_WEIGHTS.items(), given, strict=False)
    }
    if max(weights.values()) > 1:
        raise DataError(f"weight out of range: the weights of a rank must be at most 1, not {text:.80}")
    return {letter: real(weight) for letter, weight in weights.items()}


def rank(weights: str, vector: str, query: str, normalization: str) -> float:
    """Implement `ts_rank`."""
    values = read_weights(weights)
    (terms, by_closeness) = _ranked_terms(query)
    flags = int(normalization)
    if not vector or not terms:
        return 0.0
    if by_closeness:
        score = _closeness(vector, terms, values)
    else:
        score = 0.0
        for term in terms:
            for _, places in vectors.find(vector, term.lexeme, term.prefix):
                score = _add_frequency(score, places, weights)
        if len(terms) > 1:
            score = real(score / len(terms))
    if not flags or not score:
        return score
    for divisor in _divisors(vector, flags, log_of_base=_log(2)):
        score = real(score / divisor)
    return real(score / real(score + 1)) if flags & _BELOW_ONE else score


@lru_cache(maxsize=16)
def _ranked_terms(query: str) -> tuple[list[Term], bool]:
    """Return the last term of each lexeme, in the order of the lexemes, and whether their closeness is the score."""
    tree = queries.parse(query)
    terms = {term.lexeme: term for term in queries.terms(tree)}
    needs_all = isinstance(tree, Chain) and tree.operator != OR
    return [terms[lexeme] for lexeme in sorted(terms)], needs_all and len(terms) > 1


@lru_cache(maxsize=4096)
def _add_frequency(score: float, places: str, weights: str) -> float:
    """Add the worth of one lexeme to a score. Many documents have a word at the same places, hence the cache."""
    found = [read_weights(weights)[letter] for letter in (read_positions(places) or _UNPOSITIONED).values()]
    shares = [real(weight / n**2) for n, weight in enumerate(found, 1)]
    total = reduce(lambda a, b: real(a + b), shares)
    heaviest = max(found)
    worth = real(real(total + heaviest) - shares[found.index(heaviest)])
    return real(score + worth / _SUM_OF_INVERSE_SQUARES)


def _closeness(vector: str, terms: list[Term], weights: dict[str, float]) -> float:
    present = [
        [read_positions(places) or _UNPOSITIONED for _, places in entries]
        for term in terms
        if (entries := vectors.find(vector, term.lexeme, term.prefix))
    ]
    score: float | None = None
    for count in range(1, len(present)):
        for one, other, distance in _pairs(present[count], present[:count]):
            if distance < _FAR or score is None or score < _UNMOVED_BY_FAR:
                strength = _strength(weights[one] * weights[other], min(distance, _FAR))
                score = strength if score is None else real(1 - (1 - score) * (1 - strength))
        if score == 1:
            break
    return real(1e-20) if score is None else score


def _pairs(lexemes: list[Positions], earlier: list[list[Positions]]) -> Iterator[tuple[str, str, int]]:
    """Yield the weights' letters and the distance for each occurrence of a term with each of an earlier term.

    An earlier prefix counts only with its last lexeme. Two words at one position are no pair.
    """
    for one, other in product(lexemes, [each[-1] for each in earlier]):
        if_equal = _FAR if one is _UNPOSITIONED or other is _UNPOSITIONED else 0
        for here, there in product(one, other):
            if distance := abs(here - there) or if_equal:
                yield one[here], other[there], distance


@lru_cache(maxsize=2048)
def _strength(weight: float, distance: int) -> float:
    context = Context(prec=30)
    power = float(context.exp(context.create_decimal_from_float(distance / 1.5 - 2)))
    nearness = 1 / (1.005 + 0.05 * power) if distance < _FAR else 1e-30
    return real(math.sqrt(real(real(weight) * real(nearness))))


class _Occurrence(NamedTuple):
    """A word of the document that the query names. ``grade`` is 0 for the weight D, and 3 for A."""

    position: int
    grade: int
    lexeme: str


def rank_by_covers(weights: str, vector: str, query: str, normalization: str) -> float:
    """Implement `ts_rank_cd`."""
    values = list(read_weights(weights).values())
    tree = queries.parse(query)
    flags = int(normalization)
    if tree is None or not (occurrences := _occurrences(vector, tree)):
        return 0.0
    covers = list(_covers(tree, occurrences))
    score = _sum([_density(cover, values) for cover in covers])
    for divisor in _divisors(vector, flags, spread=_spread(covers)) if flags else ():
        score /= divisor
    return real(score / (score + 1) if flags & _BELOW_ONE else score)


def _occurrences(vector: str, query: Query) -> dict[_Occurrence, list[Term]]:
    """Return each occurrence with the terms that it matches."""
    found: dict[_Occurrence, list[Term]] = {}
    for term in queries.terms(query):
        for lexeme, places in vectors.find(vector, term.lexeme, term.prefix):
            for position, letter in read_positions(places).items():
                if not term.weights or letter in term.weights:
                    found.setdefault(_Occurrence(position, "DCBA".index(letter), lexeme), []).append(term)
    return found


def _covers(query: Query, occurrences: dict[_Occurrence, list[Term]]) -> Iterator[list[_Occurrence]]:
    """Yield the covers. Each begins after the previous one's beginning, and ends as early as it can."""
    ordered = sorted(occurrences)
    finder = CoverFinder(query, [(each.position, occurrences[each]) for each in ordered])
    first = -1
    while run := finder.shortest(range(first + 1, len(ordered))):
        first = finder.shortest(run[::-1])[-1]
        yield ordered[first : run.stop]


def _density(cover: list[_Occurrence], weights: list[float]) -> float:
    inverses = [1 / weights[each.grade] if weights[each.grade] else math.inf for each in cover]
    others = cover[-1].position - cover[0].position + 1 - len(cover)
    if others < 0:  # words share positions, so every second gap is taken to hold another word
        others = (len(cover) - 1) // 2
    return len(cover) / _sum(inverses) / (1 + others)


def _spread(covers: list[list[_Occurrence]]) -> float:
    """Return the number of covers, divided by the sum of the inverse distances from each middle to the next."""
    middles = [(cover[0].position + cover[-1].position) / 2 for cover in covers]
    inverses = [1 / (later - earlier) for earlier, later in pairwise(middles) if later > earlier]
    return len(covers) / _sum(inverses) if inverses else 1.0


def _divisors(vector: str, flags: int, *, log_of_base: float = 1.0, spread: float = 1.0) -> list[float]:
    """Return the measures of the document that the flags select."""
    words, lexemes = vectors.counts(vector) if flags & (_LOG_LENGTH | _LENGTH | _UNIQUE | _LOG_UNIQUE) else (1, 1)
    measures = {
        _LOG_LENGTH: _log(words + 1) / log_of_base,
        _LENGTH: words,
        _COVER_DISTANCE: spread,
        _UNIQUE: lexemes,
        _LOG_UNIQUE: _log(lexemes + 1) / _log(2),
    }
    return [measure for flag, measure in measures.items() if flags & flag]


@lru_cache(maxsize=4096)
def _log(number: int) -> float:
    return float(Context(prec=30).ln(number))


def _sum(numbers: Iterable[float]) -> float:
    """Add from left to right. The built-in function rounds differently from Python 3.12 on."""
    return reduce(operator.add, numbers, 0.0)

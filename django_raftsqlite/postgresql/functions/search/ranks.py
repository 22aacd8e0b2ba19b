"""The functions ts_rank and ts_rank_cd (https://www.postgresql.org/docs/15/textsearch-controls.html).

Intermediate results are rounded where PostgreSQL rounds them, so that ranks tie and compare as they do there.
Logarithms and powers come from :mod:`decimal`, since the last digit of the C library's differs between machines.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from decimal import Context
from functools import lru_cache
from typing import Final

from ....exceptions import DataError
from ..words import real
from . import queries, vectors
from .matching import Extent
from .queries import OR, Chain, Query, Term
from .vectors import MAX_POSITION, Positions

_DEFAULT_WEIGHTS: Final = {"D": 0.1, "C": 0.2, "B": 0.4, "A": 1.0}
_NUMBER: Final = re.compile(r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
_SUM_OF_INVERSE_SQUARES: Final = 1.64493406685
_FAR: Final = 101
_UNMOVED_BY_FAR: Final = 1e-6
"""From this rank on, rounding removes what two far words add."""
_UNPOSITIONED: Final[Positions] = {MAX_POSITION: "D"}
_LOG_LENGTH, _LENGTH, _COVER_DISTANCE, _UNIQUE, _LOG_UNIQUE, _BELOW_ONE = 1, 2, 4, 8, 16, 32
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


@lru_cache(maxsize=4096)
def _log(number: int) -> float:
    return float(Context(prec=30).ln(number))


@lru_cache(maxsize=2048)
def _pair(weight: float, distance: int) -> float:
    """Return what two words add to a rank, given the product of their weights."""
    context = Context(prec=30)
    power = float(context.exp(context.create_decimal_from_float(distance / 1.5 - 2)))
    closeness = real(1 / (1.005 + 0.05 * power) if distance < _FAR else 1e-30)
    return real(math.sqrt(real(real(weight) * closeness)))


@lru_cache(maxsize=16)
def _distinct_terms(query: str) -> list[Term]:
    """Return one term for each lexeme, in the order of the lexemes. Of equal lexemes, the last one counts."""
    return [term for _, term in sorted({term.lexeme: term for term in queries.terms(queries.parse(query))}.items())]


def _divisors(vector: str, normalization: int, *, log_base: float, covers: float = 0.0) -> Iterator[float]:
    if normalization & (_LOG_LENGTH | _LENGTH | _UNIQUE | _LOG_UNIQUE):
        entries = vectors.parse(vector).values()
    if normalization & (_LOG_LENGTH | _LENGTH):
        length = sum(len(positions) or 1 for positions in entries)
        yield from [_log(length + 1) / log_base] if normalization & _LOG_LENGTH else ()
        yield from [length] if normalization & _LENGTH else ()
    yield from [covers] if normalization & _COVER_DISTANCE and covers else ()
    yield from [len(entries)] if normalization & _UNIQUE else ()
    yield from [_log(len(entries) + 1) / _log(2)] if normalization & _LOG_UNIQUE else ()


def rank(weights: str, vector: str, query: str, normalization: str) -> float:
    """Implement `ts_rank`: by the closeness of the terms if the query needs all of them, else by their frequency."""
    values, tree, flags = read_weights(weights), queries.parse(query), int(normalization)
    if not vector or tree is None:
        return 0.0
    found = [
        [positions or _UNPOSITIONED for _, positions in vectors.find(vector, term.lexeme, term.prefix)]
        for term in _distinct_terms(query)
    ]
    needs_all = isinstance(tree, Chain) and tree.operator != OR and len(found) > 1
    result = _by_closeness(found, values) if needs_all else _by_frequency(found, values)
    for divisor in _divisors(vector, flags, log_base=_log(2)) if flags and result else ():
        result = real(result / divisor)
    return real(result / real(result + 1)) if flags & _BELOW_ONE else result


def _by_frequency(found: list[list[Positions]], weights: dict[str, float]) -> float:
    result = 0.0
    for entries in found:
        for positions in entries:
            values = [weights[letter] for letter in positions.values()]
            total, highest = 0.0, max(values)
            for count, value in enumerate(values, 1):
                total = real(total + real(value / (count * count)))
            # The highest weight counts in full, wherever it occurs.
            total = real(real(highest + total) - real(highest / (values.index(highest) + 1) ** 2))
            result = real(result + total / _SUM_OF_INVERSE_SQUARES)
    return result and real(result / len(found))


def _by_closeness(found: list[list[Positions]], weights: dict[str, float]) -> float:
    result: float | None = None
    earlier: list[Positions] = []
    for entries in filter(None, found):
        for positions, others in ((positions, others) for positions in entries for others in earlier):
            unpositioned = positions is _UNPOSITIONED or others is _UNPOSITIONED
            for position, letter in positions.items():
                for other, other_letter in others.items():
                    distance = min(abs(position - other), _FAR) or _FAR * unpositioned
                    if distance and (distance < _FAR or result is None or result < _UNMOVED_BY_FAR):
                        pair = _pair(weights[letter] * weights[other_letter], distance)
                        result = pair if result is None else real(1 - (1 - result) * (1 - pair))
        if result == 1:
            break
        earlier.append(entries[-1])
    return real(1e-20) if result is None else result


def rank_by_covers(weights: str, vector: str, query: str, normalization: str) -> float:
    """Implement `ts_rank_cd`: by the number and the density of the shortest extents that satisfy the query."""
    values, tree, flags = read_weights(weights), queries.parse(query), int(normalization)
    occurring: dict[tuple[int, int, str], list[Term]] = {}
    for term in queries.terms(tree):
        for lexeme, positions in vectors.find(vector, term.lexeme, term.prefix):
            for position, letter in positions.items():
                if not term.weights or letter in term.weights:
                    occurring.setdefault((position, "DCBA".index(letter), lexeme), []).append(term)
    if tree is None or not occurring:
        return 0.0
    keys = sorted(occurring)
    inverses = [1 / value if value else math.inf for value in values.values()]
    result, closeness, count, previous = 0.0, 0.0, 0, 0.0
    for first, last in _covers(tree, [(key[0], occurring[key]) for key in keys]):
        inverse = 0.0
        for _, weight, _ in keys[first : last + 1]:  # sum() rounds differently from Python 3.12 on
            inverse += inverses[weight]
        noise = keys[last][0] - keys[first][0] - (last - first)
        result += (last - first + 1) / inverse / (1 + (noise if noise >= 0 else (last - first) // 2))
        middle = (keys[first][0] + keys[last][0]) / 2
        closeness += 1 / (middle - previous) if count and middle > previous else 0
        count, previous = count + 1, middle
    for divisor in _divisors(vector, flags, log_base=1.0, covers=closeness and count / closeness):
        result /= divisor
    return real(result / (result + 1) if flags & _BELOW_ONE else result)


def _covers(query: Query, occurrences: list[tuple[int, list[Term]]]) -> Iterator[tuple[int, int]]:
    """Yield the first and last index of each shortest run of occurrences that satisfies the query."""
    extent = Extent(query)

    def reach(indexes: range) -> int | None:
        extent.clear()
        for index in indexes:
            position, terms = occurrences[index]
            for term in terms:
                extent.add(term, position)
            if extent.is_cover():
                return index
        return None

    start = 0
    while (last := reach(range(start, len(occurrences)))) is not None:
        first = reach(range(last, start - 1, -1))
        assert first is not None  # the whole run satisfies the query
        yield first, last
        start = first + 1

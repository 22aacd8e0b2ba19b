"""The decision whether a document satisfies a query."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final, NamedTuple, TypeAlias

from ....core.exceptions import OperationalError
from . import queries, vectors
from .queries import AND, OR, PHRASE, Not, Query, Term

Locate: TypeAlias = Callable[[Term], Collection[int] | None]
"""A function that returns the positions of a term in a document, or None if the term occurs without positions."""


MAX_STEPS: Final = 2_000_000
"""The most tests of a term for the rank or the headline of one document."""


class _Places(NamedTuple):
    """Where a part of a phrase matches in a document.

    Its matches end at the positions ``ends``, or if ``negated`` at all other positions. ``width`` is the distance
    from the first word of a match to its last.
    """

    ends: Collection[int] = ()
    negated: bool = False
    width: int = 0

    @property
    def exist(self) -> bool:
        return self.negated or bool(self.ends)


def satisfies(query: Query, locate: Locate) -> bool:
    """Return whether the document, in which ``locate`` finds terms, satisfies the query."""
    if isinstance(query, Term):
        positions = locate(query)
        return positions is None or bool(positions)
    if isinstance(query, Not):
        return not satisfies(query.operand, locate)
    if query.operator == PHRASE:
        places = _places(query, locate)
        return places is not None and places.exist
    decisive = query.operator == OR
    for operand in query.operands:
        if satisfies(operand, locate) == decisive:
            return decisive
    return not decisive


def _places(query: Query, locate: Locate) -> _Places | None:
    """Return where a part of a phrase matches, or None if that is unknown for lack of positions."""
    if isinstance(query, Term):
        positions = locate(query)
        return None if positions is None else _Places(positions)
    if isinstance(query, Not):
        places = _places(query.operand, locate)
        return None if places is None else places._replace(negated=not places.negated)
    left = _places(query.operands[0], locate)
    for distance, operand in zip(query.distances[1:], query.operands[1:], strict=True):
        if query.operator != OR and left is not None and not left.exist:
            return _Places()
        right = _places(operand, locate)
        if query.operator != OR and right is not None and not right.exist:
            return _Places()
        left = None if left is None or right is None else _join(query.operator, distance, left, right)
    return left


def _join(operator: str, distance: int, left: _Places, right: _Places) -> _Places:
    if operator == PHRASE:
        width = left.width + distance + right.width
        shifts = (distance + right.width, 0)
    else:  # both sides begin at the same position
        widths = [side.width if side.exist else 0 for side in (left, right)]
        width = max(widths)
        shifts = (width - widths[0], width - widths[1])
    one, other = ({end + shift for end in side.ends} for side, shift in zip((left, right), shifts, strict=True))
    # "a or b" is "not (not a and not b)".
    either = operator not in {AND, PHRASE}
    one_negated = left.negated != either
    other_negated = right.negated != either
    if one_negated and other_negated:
        return _Places(one | other, not either, width)
    if one_negated:
        return _Places(other - one, either, width)
    return _Places(one - other if other_negated else one & other, either, width)


class CoverFinder:
    """A search for the runs of a document's words that satisfy a query. Each word is a position with its terms."""

    def __init__(self, query: Query, words: list[tuple[int, list[Term]]]) -> None:
        self._query = query
        self._words = words
        self._positions: dict[Term, list[int]] = {}
        self._steps = 0

    def shortest(self, indexes: range) -> range:
        """Return the shortest beginning of ``indexes`` whose words satisfy the query, or else an empty range.

        Raise OperationalError once all calls together have tested more than MAX_STEPS terms. The way of counting must
        never change, since a replayed write must fail on every node or on none.
        """
        self._positions.clear()
        for count, index in enumerate(indexes, 1):
            position, terms = self._words[index]
            for term in terms:
                self._positions.setdefault(term, []).append(position)
            if self._steps > MAX_STEPS:
                raise too_many_matches()
            if satisfies(self._query, self._locate):
                return indexes[:count]
        return range(0)

    def _locate(self, term: Term) -> Collection[int]:
        self._steps += 1
        return self._positions.get(term, ())


def too_many_matches() -> OperationalError:
    """Return the error for a rank or a headline that would take too long."""
    return OperationalError("the search query matches one document in too many ways: search for fewer words")


def matches(vector: str, query: str) -> bool:
    """Implement the operator `@@`."""

    def locate(term: Term) -> list[int] | None:
        found: list[int] = []
        entries = vectors.find(vector, term.lexeme, term.prefix)
        for positions in [vectors.read_positions(places) for _, places in entries] if entries else ():
            if not positions:
                return None
            found += [place for place in positions if positions[place] in term.weights] if term.weights else positions
        return found

    tree = queries.parse(query)
    return tree is not None and satisfies(tree, locate)

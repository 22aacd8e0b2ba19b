"""The function ts_headline, which chooses excerpts of a document, and marks the query's words in them.

A *hit* is a token that matches a term. A *cover* is the shortest run of tokens from a hit that satisfies the query.
A *good end* is a hit, or a word that is no number and has more than ShortWord bytes.

- By default, each cover is fitted to between MinWords and MaxWords, at good ends if possible. The headline is the
  first of the best: a whole cover counts most, then the number of hits, then a good end.
- With MaxFragments, the covers are cut into pieces of MaxWords. Those with the most hits, and then the fewest words,
  are taken unless they overlap. Each is padded towards MaxWords on both sides, as far as there are good ends.
- Without a cover, the headline is the first MinWords words.

These rules are those of PostgreSQL 15; see ``data/LICENSE.postgresql``.
"""

from __future__ import annotations

import json
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, Final, NamedTuple

from ....core.exceptions import DataError
from . import queries
from .configurations import configuration, is_too_long
from .matching import CoverFinder, too_many_matches
from .parser import Kind, tokens
from .queries import Query, Term
from .vectors import MAX_POSITION

_WHOLES: Final = (Kind.URL, Kind.HYPHENATED, Kind.HYPHENATED_NAME)
"""The kinds of tokens whose parts follow them, and are shown instead."""
_UNCOUNTED: Final = (Kind.BLANK, Kind.TAG, *_WHOLES)
_POOR_ENDS: Final = (*_UNCOUNTED, Kind.NUMBER, Kind.MARKUP)
_MAX_REPEATS: Final = 100_000
_TRUE: Final = frozenset({"1", "on", "true", "t", "y", "yes"})


@dataclass(frozen=True)
class Options:
    """The options of a headline."""

    start: str
    stop: str
    delimiter: str
    max_words: int
    min_words: int
    short_word: int
    max_fragments: int
    whole: bool


def read_options(text: str) -> Options:
    """Read a JSON object whose keys are PostgreSQL's names of the options. Raises DataError."""
    given: dict[str, Any] = json.loads(text)
    defaults = {"MaxWords": 35, "MinWords": 15, "ShortWord": 3, "MaxFragments": 0}
    try:
        most, least, short, fragments = (int(str(given.get(name, value))) for name, value in defaults.items())
    except ValueError:
        raise DataError(f"{', '.join(defaults)} of a headline must be integers") from None
    whole = str(given.get("HighlightAll")).lower() in _TRUE
    if not whole and not 0 < least < most:
        raise DataError(f"MinWords ({least}) should be positive and less than MaxWords ({most})")
    if not whole and min(short, fragments) < 0:
        raise DataError("ShortWord and MaxFragments should be >= 0")
    marks = {"StartSel": "<b>", "StopSel": "</b>", "FragmentDelimiter": " ... "}
    start, stop, delimiter = (str(given.get(name, value)) for name, value in marks.items())
    return Options(start, stop, delimiter, most, least, short, fragments, whole)


class _Token(NamedTuple):
    """A token of the document. One that matches several terms is ``repeated`` for each further term."""

    kind: Kind
    text: str
    position: int
    term: Term | None
    repeated: bool


class _Piece(NamedTuple):
    """A part of a cover that can become a fragment."""

    first: int
    last: int
    hits: int
    words: int


def _read(config: str, text: str, query: Query | None) -> Iterator[_Token]:
    chosen = configuration(config)
    position = 0
    repeats = 0
    terms = list(queries.terms(query))[::-1]
    matching: dict[str, list[Term]] = {"": []}
    for kind, token in tokens(text):
        if is_too_long(token):
            continue
        lexeme = chosen.lexeme(kind, token)
        position = min(position + (lexeme is not None), MAX_POSITION)
        if lexeme and lexeme not in matching:
            matching[lexeme] = [
                term for term in terms if (lexeme.startswith(term.lexeme) if term.prefix else lexeme == term.lexeme)
            ]
        found: list[Term | None] = [*matching[lexeme or ""]]
        if (repeats := repeats + len(found[1:])) > _MAX_REPEATS:
            raise too_many_matches()
        for count, term in enumerate(found or [None]):
            yield _Token(kind, token, position, term, count > 0)


class _Document:
    """The tokens of a document, and the choice of excerpts. An excerpt is the indexes of its first and last token."""

    def __init__(self, found: list[_Token], query: Query | None, options: Options) -> None:
        self._tokens = found
        self._query = query
        self._options = options
        self._hits = [index for index, token in enumerate(found) if token.term and not token.repeated]
        self._words_before = [0, *accumulate(token.kind not in _UNCOUNTED for token in found)]
        long_words = (
            index
            for index, token in enumerate(found)
            if token.kind not in _POOR_ENDS and len(token.text.encode()) > options.short_word
        )
        self._good_ends = sorted([-1, *self._hits, *long_words, len(found)])  # with a bound on either side

    def _words(self, first: int, last: int) -> int:
        return self._words_before[last + 1] - self._words_before[first]

    def _hits_in(self, first: int, last: int) -> list[int]:
        return self._hits[bisect_left(self._hits, first) : bisect_right(self._hits, last)]

    def _forward(self, first: int, words: int) -> int:
        """Return the token at which an excerpt from ``first`` has so many words, or else the last token."""
        return min(bisect_left(self._words_before, self._words_before[first] + words), len(self._tokens)) - 1

    def _backward(self, last: int, words: int) -> int:
        """Return the token from which an excerpt up to ``last`` has so many words, or else the first token."""
        return max(bisect_right(self._words_before, self._words_before[last + 1] - words) - 1, 0)

    def _good_end_from(self, index: int) -> int:
        return self._good_ends[bisect_left(self._good_ends, index)]

    def _good_end_until(self, index: int) -> int:
        return self._good_ends[bisect_right(self._good_ends, index) - 1]

    def _covers(self) -> Iterator[tuple[int, int]]:
        """Yield the covers, except those that are far too long to be shown."""
        if self._query is None:
            return
        longest = max(10 * self._options.max_words, 100) * max(self._options.max_fragments, 1)
        indexes = [index for index, token in enumerate(self._tokens) if token.term]
        finder = CoverFinder(self._query, [(token.position, [token.term]) for token in self._tokens if token.term])
        for count, first in enumerate(indexes):
            if run := finder.shortest(range(count, bisect_left(indexes, first + longest))):
                yield first, indexes[run[-1]]

    def _beginning(self) -> tuple[int, int]:
        return 0, self._forward(0, self._options.min_words)

    def best(self) -> tuple[int, int]:
        """Return the only excerpt of a headline without fragments."""

        def merit(cover: tuple[int, int]) -> tuple[bool, int, bool]:
            first, last = self._fitted(*cover)
            return last >= cover[1], len(self._hits_in(first, last)), self._good_end_until(last) == last

        cover = max(self._covers(), key=merit, default=None)
        return self._fitted(*cover) if cover else self._beginning()

    def _fitted(self, first: int, last: int) -> tuple[int, int]:
        """Return the excerpt for a cover. It begins before the cover only if the document ends too soon."""
        least = self._options.min_words
        most = self._options.max_words
        limit = self._forward(first, most)
        if self._words(first, last) >= most:
            beyond = min(limit + 1, last)  # the words that may be given up are counted from here
            earliest = self._backward(beyond, most - least) - 1
            return first, min(max(self._good_end_until(beyond), earliest), limit)
        last = min(self._good_end_from(max(last, self._forward(first, least))), limit)
        if self._words(first, last) < least:
            first = max(self._good_end_until(self._backward(last, least)), self._backward(last, most))
        return first, last

    def _pieces(self, first: int, end: int) -> Iterator[_Piece]:
        """Cut a cover into pieces that begin and end with hits.

        A piece is measured up to MaxWords, but may end one token later. The words that it leaves out up to that token
        are deducted.
        """
        while first <= end:
            first = min(self._hits_in(first, end), default=end)
            limit = min(self._forward(first, self._options.max_words), end)
            beyond = min(limit + 1, end)
            last = end if beyond == end else max(self._hits_in(first, beyond), default=first)
            words = self._words(first, limit) - self._words(last + 1, beyond)
            yield _Piece(first, last, len(self._hits_in(first, limit)), words)
            first = last + 1

    def fragments(self) -> list[tuple[int, int]]:
        """Return up to MaxFragments excerpts, in the order of the document."""
        pieces = [piece for cover in self._covers() for piece in self._pieces(*cover)]
        chosen: list[tuple[int, int]] = []
        for piece in sorted(pieces, key=lambda piece: (-piece.hits, piece.words)):
            if len(chosen) >= self._options.max_fragments:
                break
            if all(piece.last < first or piece.first > last for first, last in chosen):
                chosen.append(self._padded(piece, chosen))
        return sorted(chosen) or [self._beginning()]

    def _padded(self, piece: _Piece, chosen: list[tuple[int, int]]) -> tuple[int, int]:
        """Return the excerpt for a piece. At most half of the padding comes before it, and no word is shown twice."""
        shown = [i for first, last in chosen for i in range(first, last + 1) if not self._tokens[i].repeated]
        floor = max((index + 1 for index in shown if index < piece.first), default=0)
        ceiling = min((index for index in shown if index > piece.last), default=len(self._tokens)) - 1
        spare = self._options.max_words - piece.words
        earliest = max(self._backward(piece.first - 1, spare // 2), floor)
        first = min(self._good_end_from(earliest), piece.first)
        latest = min(self._forward(piece.last + 1, spare - self._words(first, piece.first - 1)), ceiling)
        return first, max(self._good_end_until(latest), piece.last)

    def show(self, excerpts: list[tuple[int, int]]) -> str:
        """Return the text of the excerpts. Those that touch each other get no delimiter."""
        options = self._options
        words = []
        previous = None
        for first, last in excerpts:
            if previous is not None and any(not token.repeated for token in self._tokens[previous + 1 : first]):
                words.append(options.delimiter)
            for token in self._tokens[first : last + 1]:
                if token.kind is Kind.TAG and not options.whole:
                    words.append(" ")
                elif not token.repeated and token.kind not in _WHOLES:
                    words.append(f"{options.start}{token.text}{options.stop}" if token.term else token.text)
            previous = last
        return "".join(words)


def headline(config: str, text: str, query: str, options: str = "{}") -> str:
    """Implement `ts_headline`."""
    chosen = read_options(options)
    tree = queries.parse(query)
    found = list(_read(config, text, tree))
    document = _Document(found, tree, chosen)
    if chosen.max_fragments:
        return document.show(document.fragments())
    return document.show([(0, len(found) - 1) if chosen.whole else document.best()])

"""The function ts_headline, which chooses excerpts as PostgreSQL 15 does, and marks the query's words in them."""

from __future__ import annotations

import json
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, Final, NamedTuple

from ....exceptions import DataError
from . import queries
from .configurations import configuration, is_too_long
from .matching import Extent, too_many_matches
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


def _read(config: str, text: str, query: Query | None) -> Iterator[_Token]:
    chosen, position, repeats = configuration(config), 0, 0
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
        self._tokens, self._query, self._options = found, query, options
        self._hits = [index for index, token in enumerate(found) if token.term and not token.repeated]
        self._words_before = [0, *accumulate(token.kind not in _UNCOUNTED for token in found)]

    def _words(self, first: int, last: int) -> int:
        return self._words_before[last + 1] - self._words_before[first]

    def _hits_in(self, first: int, last: int) -> list[int]:
        return self._hits[bisect_left(self._hits, first) : bisect_right(self._hits, last)]

    def _forward(self, first: int, words: int) -> int:
        """Return the token at which an excerpt from ``first`` has so many words, or else the last token."""
        return min(bisect_left(self._words_before, self._words_before[first] + words), len(self._tokens)) - 1

    def _is_poor_end(self, index: int) -> bool:
        token = self._tokens[index]
        is_poor = token.kind in _POOR_ENDS or len(token.text.encode()) <= self._options.short_word
        return is_poor and (token.term is None or token.repeated)

    def _covers(self) -> Iterator[tuple[int, int]]:
        """Yield, for each matching token, the shortest excerpt from there that satisfies the query."""
        if self._query is None:
            return
        longest = max(10 * self._options.max_words, 100) * max(self._options.max_fragments, 1)
        matching = [(index, token.term, token.position) for index, token in enumerate(self._tokens) if token.term]
        extent = Extent(self._query)
        for start, (first, _, _) in enumerate(matching):
            extent.clear()
            for last, term, position in matching[start : start + longest]:
                if last - first >= longest:
                    break
                extent.add(term, position)
                if extent.is_cover():
                    yield first, last
                    break

    def beginning(self) -> tuple[int, int]:
        """Return the excerpt for a document without a match."""
        return 0, self._forward(0, self._options.min_words) if self._options.min_words > 0 else -1

    def best(self) -> tuple[int, int]:
        """Return the excerpt that holds a whole match, then has the most matching words, then ends well."""
        best, score = self.beginning(), (False, -1, False)
        for cover in self._covers():
            first, last = self._around(*cover)
            found = (last >= cover[1], len(self._hits_in(first, last)), not self._is_poor_end(last))
            if found > score:
                best, score = (first, last), found
        return best

    def _around(self, first: int, end: int) -> tuple[int, int]:
        """Lengthen or shorten a cover to between MinWords and MaxWords."""
        least, most = self._options.min_words, self._options.max_words
        limit = self._forward(first, most)
        last = min(end, limit)
        if (words := self._words(first, last)) >= most:
            index = min(last + 1, end)
            while words > least and self._is_poor_end(index):
                words -= self._words(index, index)
                last = index = index - 1
            return first, last
        while last < limit and (self._is_poor_end(last) or self._words(first, last) < least):
            last += 1
        if self._words(first, last) < least:
            while first > 0:
                first -= 1
                words = self._words(first, last)
                if words >= most or (words >= least and not self._is_poor_end(first)):
                    break
        return first, last

    def _pieces(self) -> Iterator[tuple[int, int, int, int]]:
        """Cut the covers into pieces of at most MaxWords. Yield the hits, words, first and last token of each."""
        for start, end in self._covers():
            first = start
            while first <= end:
                first = next(iter(self._hits_in(first, end)), end)
                last = min(self._forward(first, self._options.max_words), end)
                hits, words = self._hits_in(first, last), self._words(first, last)
                if last + 1 < end:
                    cut = next(reversed(self._hits_in(first, last + 1)), first)
                    words, last = words - self._words(cut + 1, last + 1), cut
                else:
                    last = end
                yield len(hits), words, first, last
                first = last + 1

    def fragments(self) -> list[tuple[int, int]]:
        """Return up to MaxFragments excerpts, preferring many matching words and then few other words."""
        chosen: list[tuple[int, int]] = []
        for _, words, first, last in sorted(self._pieces(), key=lambda piece: (-piece[0], piece[1])):
            if len(chosen) >= self._options.max_fragments:
                break
            if all(last < start or first > end for start, end in chosen):
                shown = [i for start, end in chosen for i in range(start, end + 1) if not self._tokens[i].repeated]
                floor = max((index + 1 for index in shown if index < first), default=0)
                ceiling = min((index for index in shown if index > last), default=len(self._tokens)) - 1
                chosen.append(self._stretched(first, last, self._options.max_words - words, floor, ceiling))
        return sorted(chosen) or [self.beginning()]

    def _stretched(self, first: int, last: int, spare: int, floor: int, ceiling: int) -> tuple[int, int]:
        """Add ``spare`` words to a piece, up to half of them before it, within the tokens that are still free."""
        start, end = first, last
        while start > floor and self._words(start, first - 1) < spare // 2:
            start -= 1
        while start < first and self._is_poor_end(start):
            start += 1
        while end < ceiling and self._words(start, first - 1) + self._words(last + 1, end) < spare:
            end += 1
        while end > last and self._is_poor_end(end):
            end -= 1
        return start, end

    def show(self, excerpts: list[tuple[int, int]]) -> str:
        """Return the text of the excerpts. Those that touch each other get no delimiter."""
        options, words, previous = self._options, [], None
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
    chosen, tree = read_options(options), queries.parse(query)
    found = list(_read(config, text, tree))
    document = _Document(found, tree, chosen)
    if chosen.max_fragments:
        return document.show(document.fragments())
    return document.show([(0, len(found) - 1) if chosen.whole else document.best()])

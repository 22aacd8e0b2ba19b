"""The function pg2_regex, which has the answers of pg1_regex, but translates into patterns that cost much less.

- Characters that the pattern cannot tell apart become one *symbol*, both in the pattern and in the text. So classes
  are small, and Python's own word boundary can be used.
- Of a piece between two *gaps* (`.*`), only the match that ends first matters, so later ones are not tried.

pg1_regex cannot do the same, because a replayed write that it refused as too complex must fail on every member.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from itertools import accumulate
from operator import xor
from typing import Final

from ...core.exceptions import DataError
from ...core.sqlite.determinism import patterns
from . import regex
from .regex import ANY, Ranges
from .words import WordCache

_GAP: Final = f"{ANY}*?"
_GAPS: Final = {f"{ANY}*": [_GAP], f"{ANY}+": [ANY, _GAP], f"{ANY}+?": [ANY, _GAP]}
_BOUNDARIES: Final = {"m": r"\b(?=\w)", "M": r"\b(?!\w)", "y": r"\b", "Y": r"(?!\b)"}
_LETTERS = 0x20000
_SIGNS = 0xF0000
"""The first code points of the two blocks from which symbols are taken.

``_LETTERS`` begins ideographs, which Python's `re` takes for word characters. ``_SIGNS`` begins characters for
private use, which it does not.
"""
_MAX_SLACK: Final = 1000
_FEW: Final = 3
_IN_GAPS: Final = frozenset({".*", ".+", r"\W", r"\S", r"\D"})  # [\s\S]* is a gap too
_COSTLY: Final = re.compile(r"\.[*+]|\\[mMyYwWSD]|\[:")
"""Finds a gap, a word boundary or a large class. Without one, symbols would cost more time than they save."""


def _is_costly(pattern: str) -> bool:
    found = _COSTLY.findall(pattern)
    if pattern.startswith("^") and _IN_GAPS.isdisjoint(found):
        return len(found) > _FEW  # the search reads only the start of the text
    return bool(found)


def _split(parts: list[str], separator: str) -> list[list[str]]:
    found: list[list[str]] = [[]]
    for part in parts:
        if part == separator:
            found.append([])
        else:
            found[-1].append(part)
    return found


def _earliest(piece: str) -> str:
    """Return the pattern for a gap and the ``piece`` after it, for use before another gap.

    Where it can, the pattern keeps the search from trying later matches of the piece than the one that ends first.
    """
    least, most = patterns.widths(piece)
    if least == most:
        return f"(?>{_GAP}{piece})"
    if most - least > _MAX_SLACK or _GAP in piece:
        return _GAP + piece
    # A shorter match may begin a little later than the first one, and yet end sooner.
    return f"(?>{_GAP}(?={piece})){ANY}{{0,{most - least}}}?{piece}"


def _chained(pieces: list[list[str]]) -> str:
    """Return the pattern for pieces with gaps between them."""
    first, *others = map("".join, pieces)
    return "".join([first, *map(_earliest, others[:-1]), _GAP, others[-1]]) if others else first


class _Translator(regex.Translator):
    """A translator that writes one placeholder for each set of characters, until :meth:`symbols` knows them all."""

    def __init__(self, pattern: str, *, ignores_case: bool, highest: int) -> None:
        super().__init__(pattern, ignores_case=ignores_case, highest=highest)
        self._placeholders: dict[tuple[tuple[int, int], ...], str] = {}
        self._branches: dict[str, list[list[str]]] = {}  # of each group
        self._searches: set[str] = set()  # the lookaheads that begin with a gap
        self._set(self._class("word"))

    def _set(self, ranges: Ranges) -> str:
        if len(ranges) > 1 and self._merged(ranges) == [(0, self._highest)]:  # as in [\s\S]
            return ANY
        return self._placeholders.setdefault(tuple(ranges), chr(_SIGNS + len(self._placeholders)))

    def _boundary(self, letter: str) -> str:
        return _BOUNDARIES[letter]

    def _group(self, opening: str, depth: int) -> str:
        return super()._group("(?:" if opening == "(" else opening, depth)

    def _joined(self, parts: list[str], depth: int) -> str:
        plain = []
        for part in parts:
            inner = self._branches.get(part, [])
            plain += inner[0] if len(inner) == 1 else _GAPS.get(part, [part])
        branches = [each for branch in _split(plain, "|") for each in self._branches.get("".join(branch), [branch])]
        if not depth:
            return "|".join(self._anywhere(_split(branch, _GAP)) for branch in branches)
        joined = "|".join(_chained(_split(branch, _GAP)) for branch in branches)
        self._branches[f"(?:{joined})"] = branches
        if all(branch[:1] == [_GAP] for branch in branches):
            self._searches.add(f"(?={joined})")
        return joined

    def _anywhere(self, pieces: list[list[str]]) -> str:
        """Return the pattern for an outermost branch. One with gaps is tried only at the start of the text."""
        if len(pieces) > 1 and pieces[-1] in ([], [r"\Z"]):
            pieces.pop()
        if len(pieces) > 1 and pieces[0] in ([], [r"\A"]):
            pieces.pop(0)
        if not self._searches.issuperset(pieces[0]) and pieces[0][0] != r"\A":
            if len(pieces) == 1:
                return _chained(pieces)
            pieces.insert(0, [])
        texts = ["".join(piece) for piece in pieces[1:]]
        if any(_earliest(text) == _GAP + text for text in texts[:-1]):  # slow, so first see that all pieces occur
            pieces[0][:0] = [f"(?={_GAP}{text})" for text in texts]
        return r"\A" + _chained(pieces)

    def symbols(self) -> tuple[dict[int, str], Callable[[str], str]]:
        """Return the class of symbols for each placeholder, and a function that returns a character's symbol."""
        sets = [self._merged(list(ranges)) for ranges in self._placeholders]
        changes = dict.fromkeys(range(129), 0)  # one bit for each set that begins or ends at a character
        for bit, ranges in enumerate(sets):
            for edge in (edge for low, high in ranges for edge in (low, high + 1)):
                changes[edge] = changes.get(edge, 0) ^ 1 << bit
        edges = sorted(changes)
        symbols = []
        known: dict[int, int] = {}
        for edge, member_of in zip(edges, accumulate((changes[edge] for edge in edges), xor), strict=True):
            block = _LETTERS if member_of & 1 else _SIGNS  # the first set is that of words
            symbols.append(chr(edge if edge < 128 else known.setdefault(member_of, block + len(known))))

        def between(low: int, high: int) -> list[str]:
            return symbols[bisect_right(edges, low) - 1 : bisect_right(edges, high)]

        members = ("".join(sorted({symbol for each in ranges for symbol in between(*each)})) for ranges in sets)
        classes = (f"[{re.escape(each)}]" if each else regex.NOTHING for each in members)
        return dict(enumerate(classes, _SIGNS)), WordCache(lambda each: between(ord(each), ord(each))[0]).__getitem__


@lru_cache(maxsize=256)
def prepared(pattern: str, ignores_case: int, only_ascii: bool) -> regex.Prepared:
    """Do the same as :func:`.regex.prepared`."""
    if not _is_costly(pattern):
        return regex.prepared(pattern, ignores_case, only_ascii)
    translator = _Translator(pattern, ignores_case=bool(ignores_case), highest=127 if only_ascii else regex.LAST)
    with suppress(DataError, re.error):
        translated = translator.translate()
        classes, symbol = translator.symbols()
        if len(translated := translated.translate(classes)) <= regex.MAX_TRANSLATED:
            search = re.compile(translated).search
            quick_length = patterns.quick_length(translated)
            return regex.Prepared(search, translated, quick_length, None if only_ascii else symbol)
    # The plain translation raises the right error for a bad pattern. It also handles back references, which fail
    # above because no group captures there.
    return regex.prepared(pattern, ignores_case, only_ascii)
